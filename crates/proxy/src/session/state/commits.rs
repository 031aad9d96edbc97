//! The server's word on each change of a session, its commits first of all.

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
/// The other one cannot be changed there, so it is as it was.
const TRACK_IN_TRANSACTION: &str = "SET SESSION session_track_state_change = ON";

/// Whether each answer tells the GTID of its commit, and that something else changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Tracking {
    /// The server cannot, or the client chose otherwise.
    #[default]
    Impossible,
    /// The server has to be asked to.
    Wanted,
    On,
    /// A commit may have come behind an answer that does not tell: the next GTID ends the doubt.
    Missed,
}

/// What the server told since the last command that was executed.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// A commit, by its GTID if that is understood.
    commit: Option<Option<Gtid>>,
    is_changed: bool,
}

impl SessionState {
    /// A query that has to come before the next command.
    pub(crate) fn is_due(&self) -> bool {
        self.tracking == Tracking::Wanted
    }

    pub(crate) fn due(&self) -> Option<Vec<u8>> {
        let track = match self.in_transaction() {
            true => TRACK_IN_TRANSACTION,
            false => TRACK,
        };
        self.is_due().then(|| self.query(track))
    }

    /// The server's answer to that.
    pub(crate) fn tracks(&mut self, does: bool) {
        self.tracking = match does {
            true => Tracking::On,
            false => Tracking::Impossible,
        };
    }

    /// Which of the session's transactions came with the command whose answer was lost. None if that cannot be told
    /// from those before it.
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

    /// Something may have been committed for this session that its server did not tell.
    pub(crate) fn miss(&mut self) {
        self.history.committed(None);
        if self.tracking == Tracking::On {
            self.tracking = Tracking::Missed;
        }
    }

    /// A packet that may tell of changes. Those before an error come with the next one.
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

    /// Takes in the commit that was heard of, after the last packet of a command that was executed.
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

    /// A function, a trigger or a view may change what the statement's own text does not name, and so may all that was
    /// executed before an error. Nobody knows what.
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
        // A procedure may change more than the variables in its arguments.
        self.reading.kind != Kind::Call && leaves_something || self.has_hint()
    }

    /// The last command, or a login, leaves nothing of what was before it.
    fn begins_anew(&self) -> bool {
        matches!(
            self.command.first(),
            None | Some(&(COM_RESET_CONNECTION | COM_CHANGE_USER))
        )
    }

    pub(crate) fn is_unsure(&self) -> bool {
        self.is_unsure
    }

    /// The server's answer to a command of ours that changes nothing; none after an error that was the port's own.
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

    /// Whether the last command sets a variable for itself alone, which the server tells, too.
    fn has_hint(&self) -> bool {
        has_part(self.text(&self.command).unwrap_or_default(), b"set_var")
    }
}
