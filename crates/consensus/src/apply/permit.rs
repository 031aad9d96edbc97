//! State machine rules for clone permits, which allow a member to replace its data with a clone of
//! another server (protocol 4.9).

use quorate_types::{ClonePermit, ClonePermitChange, LogIndex, Members};

/// The state of clone permits. At most one permit is open, so that only one server at a time
/// discards its data (threat A4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClonePermits {
    /// Sequence number of the last permit that was granted, whether or not it is still open.
    pub last_sequence: u64,
    pub open: Option<ClonePermit>,
}

impl ClonePermits {
    /// Returns the sequence number and the open permit, if there is one.
    #[must_use]
    pub fn current(&self) -> Option<(u64, ClonePermit)> {
        self.open.map(|permit| (self.last_sequence, permit))
    }

    pub(super) fn pinned_index(&self) -> Option<LogIndex> {
        self.open.map(|permit| permit.pinned)
    }

    /// Grants or releases a permit, and returns whether the command took effect.
    pub(super) fn apply(&mut self, cloning: ClonePermitChange, members: &Members) -> bool {
        let Some(permit) = cloning.permit else {
            // Ignore a delayed release of any permit other than the open one.
            let is_release = self.open.is_some() && cloning.sequence == self.last_sequence;
            if is_release {
                self.open = None;
            }
            return is_release;
        };
        let is_next = self.last_sequence.checked_add(1) == Some(cloning.sequence);
        let recipient = members.get(&permit.recipient);
        let is_known_recipient =
            recipient.is_some_and(|member| member.incarnation == permit.incarnation);
        let is_valid_donor =
            permit.donor != permit.recipient && members.contains_key(&permit.donor);
        if self.open.is_some() || !is_next || !is_known_recipient || !is_valid_donor {
            return false;
        }
        *self = Self {
            last_sequence: cloning.sequence,
            open: Some(permit),
        };
        true
    }
}
