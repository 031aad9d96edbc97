//! The replication state that a source or follower reports, independent of whether it is a server
//! or a cluster.

use quorate_types::GtidSet;

/// Maximum length in bytes of a GTID set in a message. Longer sets are truncated.
const GTID_TEXT_MAX_BYTES: usize = 2000;

/// The executed GTIDs, writability and replication status of a source or follower.
#[derive(Clone, Debug)]
pub(super) struct GtidAndReplicationStatus {
    pub(super) executed: GtidSet,
    /// Whether clients can write.
    pub(super) accepts_writes: bool,
    /// The status of replication from the source. `None` if no source is configured.
    pub(super) replication: Option<ReplicationStatus>,
}

/// The status of a follower's replication from its source.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplicationStatus {
    pub(super) is_receiving: bool,
    /// Whether replication has stopped on a transaction that cannot be applied, or was refused by
    /// the source.
    pub(super) is_stuck: bool,
    /// Human-readable replication error. Empty if there is none.
    pub(super) error: String,
    pub(super) is_applying: bool,
    /// Whether the source refused to resume replication from the follower's GTID set.
    pub(super) is_refused: bool,
    /// The `server_uuid` of the source. Empty if unknown.
    pub(super) source_uuid: String,
}

/// Selects which unfinished transactions to look for on a side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenTransactionCheckMode {
    /// Only prepared XA transactions.
    Prepared,
    /// Also open transactions that have written rows. Used on a source whose writes are stopped.
    Open,
    /// Like `Open`, and additionally kills the sessions of those transactions.
    OpenAndKill,
}

/// State that matters for a switch but is not visible in a GTID set: unfinished transactions and
/// disabled scheduled events.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingXaAndDisabledEvents {
    /// Whether an XA transaction could still commit even though writes are stopped.
    pub(super) may_commit: bool,
    pub(super) disabled_events: Vec<String>,
    /// Those of them whose status this side does not know.
    pub(super) unknown_events: Vec<String>,
}

/// The state that the side taking over writes receives from the previous writer.
#[derive(Clone, Debug, Default)]
pub(super) struct SwitchoverGtidsAndDisabledEvents {
    /// Transactions that the side must have executed before it enables writes.
    pub(super) required_gtids: GtidSet,
    /// `None` if the previous writer was not asked.
    pub(super) disabled_events: Option<Vec<String>>,
}

impl From<GtidSet> for SwitchoverGtidsAndDisabledEvents {
    fn from(required_gtids: GtidSet) -> Self {
        Self {
            required_gtids,
            ..Self::default()
        }
    }
}

/// Formats a GTID set for a message, together with its number of transactions.
pub(super) fn describe_gtids(set: &GtidSet) -> String {
    let mut text = set.to_string();
    if text.len() > GTID_TEXT_MAX_BYTES {
        text.truncate(GTID_TEXT_MAX_BYTES);
        text.push('…');
    }
    match set.count() {
        1 => format!("1 transaction ({text})"),
        count => format!("{count} transactions ({text})"),
    }
}
