//! What became of a command whose answer never came, and what its client is told.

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

/// What a client gets when its session goes on.
pub(super) enum Next {
    Nothing,
    Answer(Vec<u8>),
    /// The log's word about the command that awaits the packet with this number.
    Ask(u8),
}

/// What is left to do about a transaction that its client believes to be open.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LostTransaction {
    None,
    /// The client has to be told.
    Untold,
    /// It was told, but had sent more before.
    Told,
}

impl Carried<'_> {
    /// Tells the client that its transaction was rolled back, in answer to a command that was a part of it. Commands
    /// that are here already belong to it, too: executed alone they would commit by themselves.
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

    /// What the client is told of the session that was lost, if no other can go on with it.
    pub(super) fn verdict(&mut self) -> Result<Next, &'static str> {
        let (framing, state) = (&self.followed.framing, &mut self.followed.state);
        if let Some(obstacle) = state.obstacle() {
            return Err(obstacle.label());
        }
        let untold = match state.in_transaction() {
            true => LostTransaction::Untold,
            false => self.followed.transaction,
        };
        if self.is_again {
            // The command waits to be sent again.
            return Ok(Next::Nothing);
        }
        if framing.is_between_commands() {
            self.followed.transaction = untold;
            state.lose_transaction();
            return Ok(Next::Nothing);
        }
        let (true, Ending::Packet(sequence)) = (framing.awaits_an_answer(), framing.ending())
        else {
            return Err("half an answer");
        };
        let ok = error_packet::ok(sequence, state.status_after_rollback());
        let answer = match state.fate() {
            _ if state.last_command() == Some(COM_PING) => {
                self.followed.transaction = untold;
                ok
            }
            Fate::Rollback => ok,
            // Also within a transaction: an error may have ended that one unnoticed.
            _ => return Ok(Next::Ask(sequence)),
        };
        state.lose_transaction();
        Ok(Next::Answer(answer))
    }

    /// Answers a command that may have committed something, by what the log has of it.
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
            // Nothing of it is in the log, and nothing will be.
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
                    // A definition commits the open transaction before it begins.
                    true => format!(
                        "The open transaction was committed, as {last}; the statement perhaps not"
                    ),
                    false => format!("The statement was committed: its transaction is {last}"),
                };
                let text = format!(
                    "Quorate: the primary changed, and the answer is lost. {committed}. Connect again."
                );
                return Err(Over::Told("primary_changed", text));
            }
        }
        Ok(())
    }
}
