//! What a side says of itself.

use quorate_types::GtidSet;

/// Bytes of a GTID set that a message names.
const SET_TEXT_MAX: usize = 2000;

#[derive(Clone, Debug)]
pub(super) struct Standing {
    pub(super) executed: GtidSet,
    /// Of clients.
    pub(super) takes_writes: bool,
    /// None if it has no source.
    pub(super) follows: Option<Follows>,
}

/// How a side fares with its source.
#[derive(Clone, Debug, Default)]
pub(super) struct Follows {
    pub(super) is_receiving: bool,
    /// It cannot apply what it received.
    pub(super) is_stuck: bool,
    /// For people; empty if there is none.
    pub(super) trouble: String,
    pub(super) is_applying: bool,
    /// Its source would not go on from what it has.
    pub(super) is_refused: bool,
    /// Empty if it is not known.
    pub(super) source_uuid: String,
}

/// Which transactions of a side count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Count {
    Prepared,
    /// Of a source whose writes are stopped: also open ones that wrote rows.
    Open,
    /// The same, and their sessions are ended.
    OpenAndEnd,
}

/// What no GTID set tells of a side.
#[derive(Clone, Debug, Default)]
pub(super) struct Inside {
    /// An XA transaction could be committed although writes are stopped.
    pub(super) may_commit: bool,
    pub(super) disabled_events: Vec<String>,
}

/// What a side gets from the one that had the writes.
#[derive(Clone, Debug, Default)]
pub(super) struct Handover {
    /// It does not open without these.
    pub(super) needed: GtidSet,
    pub(super) disabled_events: Vec<String>,
}

impl From<GtidSet> for Handover {
    fn from(needed: GtidSet) -> Self {
        Self {
            needed,
            ..Self::default()
        }
    }
}

/// For people, with their number.
pub(super) fn transactions(set: &GtidSet) -> String {
    let mut text = set.to_string();
    if text.len() > SET_TEXT_MAX {
        text.truncate(SET_TEXT_MAX);
        text.push('…');
    }
    match set.count() {
        1 => format!("1 transaction ({text})"),
        count => format!("{count} transactions ({text})"),
    }
}
