//! Determines the outcome of a command whose server was lost before it responded, and reports that
//! outcome to the client.

use std::io;

use futures_util::FutureExt;
use quorate_types::Gtid;

use super::known_answer::Counts;
use super::{Carried, Over};
use crate::packets::error_packet;
use crate::packets::frames::packet;
use crate::packets::framing::Ending;
use crate::packets::protocol::COM_PING;
use crate::sql::reading::Fate;

/// The response that a client receives once its session has migrated.
pub(super) enum Next {
    Nothing,
    /// A response packet that is known without consulting the Raft log.
    Answer(Vec<u8>),
    /// The outcome of the command must be looked up in the Raft log. Holds the sequence id that the
    /// client expects in the response.
    Ask(u8),
}

/// The state of a transaction that was rolled back with its server, but that the client may still
/// consider open.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LostTransaction {
    None,
    /// The client has not yet received the rollback error.
    Untold,
    /// The client received the rollback error, but had already sent further commands.
    Told,
}

impl Carried<'_> {
    /// Responds to a command of the lost transaction with the rollback error. Commands that the
    /// client has already sent belong to that transaction too, and must be rejected: executed
    /// alone, they would autocommit.
    pub(super) async fn tell_of_rollback(&mut self, sequence: u8, is_last: bool) -> io::Result<()> {
        let has_more = !is_last
            && (!self.up.is_empty() || self.up.fill(&mut self.client).now_or_never() == Some(true));
        self.followed.transaction = match has_more {
            true => LostTransaction::Told,
            false => LostTransaction::None,
        };
        self.tell(&error_packet::rolled_back(sequence)).await?;
        self.followed.state.is_sure(None);
        Ok(())
    }

    /// Decides how to respond to the client after the backend connection was lost. Returns the
    /// reason as an error if the session cannot be migrated.
    pub(super) fn verdict(&mut self) -> Result<Next, &'static str> {
        let (framing, state) = (&self.followed.framing, &mut self.followed.state);
        if let Some(obstacle) = state.obstacle() {
            return Err(obstacle.description());
        }
        let untold = match state.in_transaction() {
            true => LostTransaction::Untold,
            false => self.followed.transaction,
        };
        if self.is_again {
            // The pending command will be sent again.
            return Ok(Next::Nothing);
        }
        if framing.is_between_commands() {
            self.followed.transaction = untold;
            state.lose_transaction();
            return Ok(Next::Nothing);
        }
        let (true, Ending::Packet(sequence)) = (framing.awaits_an_answer(), framing.ending())
        else {
            return Err("a command or its response was only partly transferred");
        };
        let ok = error_packet::ok(sequence, state.status_after_rollback());
        let answer = match state.fate() {
            _ if state.last_command() == Some(COM_PING) => {
                self.followed.transaction = untold;
                ok
            }
            Fate::Rollback => ok,
            // Consult the log even inside a transaction, because an error may have ended the
            // transaction unnoticed.
            _ => return Ok(Next::Ask(sequence)),
        };
        state.lose_transaction();
        Ok(Next::Answer(answer))
    }

    /// Responds to a command that may have committed, based on the session's accepted transactions
    /// in the Raft log.
    pub(super) async fn settle(
        &mut self,
        sequence: u8,
        accepted: Option<Vec<Gtid>>,
        server_survived: bool,
    ) -> Result<(), Over> {
        let is_repeatable = self.is_repeatable();
        let state = &mut self.followed.state;
        let of_it = accepted.and_then(|accepted| state.of_the_last_command(accepted));
        let Some(of_it) = of_it else {
            return Err(self.followed.lost());
        };
        let was_open = state.in_transaction();
        let status = state.status_after_rollback();
        let fate = state.fate();
        let again = state
            .whole_command()
            .filter(|_| is_repeatable)
            .map(|command| packet(0, command));
        state.lose_transaction();
        match of_it.as_slice() {
            // No transaction of the command is in the log, and none can be accepted any more.
            [] => match again {
                Some(_) if !server_survived => {
                    self.tell(&error_packet::not_retried(sequence)).await?;
                    self.followed.state.is_sure(None);
                }
                Some(command) => {
                    self.waiting = Some(command);
                    self.is_again = true;
                    self.followed.state.repeats();
                }
                None => {
                    let is_last = !was_open || fate == Fate::Commit;
                    self.tell_of_rollback(sequence, is_last).await?;
                }
            },
            [_] if fate == Fate::Commit => self.tell(&error_packet::ok(sequence, status)).await?,
            [.., last] => {
                if let Some(Counts { rows, id }) = self.known_answer(&of_it, was_open).await {
                    let ok = error_packet::ok_with(sequence, status, rows, id);
                    return Ok(self.tell(&ok).await?);
                }
                let committed = match was_open && of_it.len() == 1 && fate == Fate::Unknown {
                    // DDL commits the open transaction before it starts.
                    true => format!(
                        "The open transaction was committed with GTID {last}, but the statement \
                         itself may not have been"
                    ),
                    false => format!("The statement was committed with GTID {last}"),
                };
                let text = format!(
                    "Quorate: the primary changed and the response was lost. {committed}. \
                     Reconnect to continue."
                );
                return Err(Over::Told("primary_changed", text));
            }
        }
        Ok(())
    }
}
