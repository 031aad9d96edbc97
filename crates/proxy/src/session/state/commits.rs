//! Uses MySQL's session state tracking to learn the GTID of each commit, and to detect state
//! changes that a statement's text does not show.

use quorate_types::Gtid;

use super::SessionState;
use crate::packets::answer::status;
use crate::packets::changes::Changes;
use crate::packets::protocol::{COM_CHANGE_USER, COM_RESET_CONNECTION};
use crate::sql::phrases::has_part;
use crate::sql::pin_reason::PinReason;
use crate::sql::reading::{Kind, Leaves};

const TRACK: &str =
    "SET SESSION session_track_gtids = OWN_GTID, SESSION session_track_state_change = ON";
/// Variant of the tracking statement for an open transaction, in which `session_track_gtids` cannot
/// be set and so cannot have changed.
const TRACK_IN_TRANSACTION: &str = "SET SESSION session_track_state_change = ON";

/// Whether the server reports the GTID of each commit, and other state changes, in its OK packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Tracking {
    /// The server does not support tracking, or the client has chosen not to use it.
    #[default]
    Impossible,
    /// Tracking must be enabled before the next command.
    Wanted,
    On,
    /// Tracking is on, but the session may have committed without the GTID being reported. The next
    /// reported GTID resolves this.
    Missed,
}

/// The changes that the server has reported since the last successful command.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// A reported commit. The inner value is `None` if its GTID could not be parsed.
    commit: Option<Option<Gtid>>,
    is_changed: bool,
}

impl SessionState {
    /// Returns whether session tracking must be enabled before the next command.
    pub(crate) fn is_due(&self) -> bool {
        self.tracking == Tracking::Wanted
    }

    /// Returns the query that enables session tracking, if it is needed.
    pub(crate) fn due(&self) -> Option<Vec<u8>> {
        let track = match self.in_transaction() {
            true => TRACK_IN_TRANSACTION,
            false => TRACK,
        };
        self.is_due().then(|| self.query(track))
    }

    /// Records whether the server accepted the query that enables session tracking.
    pub(crate) fn tracks(&mut self, does: bool) {
        self.tracking = match does {
            true => Tracking::On,
            false => Tracking::Impossible,
        };
    }

    /// Selects, from the session's `accepted` transactions, those of the command whose response was
    /// lost. Returns `None` if they cannot be distinguished from earlier ones.
    pub(crate) fn of_the_last_command(&self, accepted: Vec<Gtid>) -> Option<Vec<Gtid>> {
        match (accepted.is_empty(), self.tracking) {
            (true, _) => Some(accepted),
            (false, Tracking::On) => {
                let known = accepted
                    .iter()
                    .position(|gtid| Some(gtid) == self.last_gtid.as_ref());
                Some(accepted[known.map_or(0, |at| at + 1)..].to_vec())
            }
            (false, _) => None,
        }
    }

    /// Records that the session may have committed a transaction whose GTID the server did not
    /// report.
    pub(crate) fn miss(&mut self) {
        self.history.committed(None);
        if self.tracking == Tracking::On {
            self.tracking = Tracking::Missed;
        }
    }

    /// Collects the state changes that a packet reports. Changes made before an error are reported
    /// in the next such packet.
    pub(super) fn hear(&mut self, head: &[u8]) {
        match Changes::parse(head) {
            Some(Changes { gtid, is_changed }) => {
                self.heard.is_changed |= is_changed;
                if let Some(gtid) = gtid {
                    self.heard.commit = Some(gtid.parse().ok());
                }
            }
            None => {
                self.heard = Heard {
                    commit: Some(None),
                    is_changed: true,
                }
            }
        }
    }

    /// Applies the reported commit, if any, after the last packet of a successful command.
    pub(super) fn note_commit(&mut self) {
        let told = self.heard.commit.take();
        if !matches!(self.tracking, Tracking::On | Tracking::Missed) {
            self.history.committed(None);
            return;
        }
        let Some(gtid) = told else {
            return;
        };
        if gtid.is_some() && self.for_next == Some(PinReason::NextTransaction) {
            self.for_next = None;
        }
        self.tracking = match gtid {
            Some(_) => Tracking::On,
            None => Tracking::Missed,
        };
        self.history.committed(gtid);
        self.last_gtid = gtid;
    }

    /// Pins the session if the server reported a state change that the statement's text does not
    /// explain. A function, a trigger, a view or an earlier failed statement may have made it, and
    /// the server does not report what changed.
    pub(super) fn note_change(&mut self) {
        let was_unsure = std::mem::take(&mut self.is_unsure);
        if std::mem::take(&mut self.heard.is_changed)
            && (was_unsure || !self.names_a_change())
            && !self.begins_anew()
        {
            self.state = Some(PinReason::ChangedByProgram);
        }
    }

    fn names_a_change(&self) -> bool {
        let leaves_something = !matches!(self.reading.leaves, Leaves::Nothing | Leaves::ForNext(_));
        // A procedure may change more than the variables that are passed to it.
        self.reading.kind != Kind::Call && leaves_something || self.has_hint()
    }

    /// Returns whether the last command, or the login, discards all earlier session state.
    fn begins_anew(&self) -> bool {
        matches!(
            self.command.first(),
            None | Some(&(COM_RESET_CONNECTION | COM_CHANGE_USER))
        )
    }

    pub(crate) fn is_unsure(&self) -> bool {
        self.is_unsure
    }

    /// Marks the state as current. `head` is the response to the proxy's ping, or `None` if the
    /// last error came from the proxy itself.
    pub(crate) fn is_sure(&mut self, head: Option<&[u8]>) {
        if let Some(head) = head {
            self.hear(head);
            self.status = status(head, false);
            if std::mem::take(&mut self.heard.is_changed) {
                self.state = Some(PinReason::ChangedBeforeError);
            }
        }
        self.is_unsure = false;
    }

    /// Returns whether the last command has a `SET_VAR` hint. The hint affects only that statement,
    /// but the server reports it as a state change.
    fn has_hint(&self) -> bool {
        has_part(self.text(&self.command).unwrap_or_default(), b"set_var")
    }
}
