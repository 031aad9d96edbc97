//! Handles an intercepted command, such as one that must wait for a switchover, or the first
//! command after a migration.

use super::dump::is_dump;
use super::fate::LostTransaction;
use super::need::Need;
use super::{Carried, Over, Passed, ended};
use crate::packets::answer::LENGTH_MAX;
use crate::packets::frames::{HEADER_BYTES, write};
use crate::packets::framing::Ending;
use crate::packets::protocol::COM_STMT_PREPARE;
use crate::pump::Watch;
use crate::sql::reading::Fate;

impl Carried<'_> {
    /// Runs the preparatory steps for an intercepted command, and then sends it to the server or
    /// responds to it directly.
    pub(super) async fn say(&mut self, command: Vec<u8>) -> Result<Passed, Over> {
        let Some(command) = self.offer(command).await? else {
            return Ok(Passed::On);
        };
        let payload = &command[HEADER_BYTES..];
        let reading = loop {
            // Analyze the command in every round: the status flags of the latest response determine
            // how backslashes are parsed.
            let reading = self.followed.state.read(payload);
            self.followed.state.reads_next(Some(reading.clone()));
            let met = match self.followed.need(payload, &reading) {
                None => break reading,
                Some(Need::Wait) => {
                    self.waiting = Some(command);
                    return self.wait_for_switchover().await;
                }
                Some(Need::Refusal) => return self.refuse(command).await,
                Some(Need::End(why)) => return Err(self.cannot(why)),
                Some(Need::Word) => self.make_sure().await,
                Some(Need::Tracking) => self.ask_to_track().await,
                Some(Need::Variables) => self.read_variables().await,
                Some(Need::InsertId) => {
                    self.carry_insert_id().await?;
                    Ok(())
                }
            };
            if met.is_err() {
                self.waiting = Some(command);
                return Ok(Passed::Lost);
            }
        };
        self.followed.goes_on(payload, &reading);
        let changed = match reading.kill_at_port() {
            Some(kill) => self.translate(&command, kill).await,
            None => self.for_this_server(&command).await,
        };
        let own = match changed {
            Ok(own) => own,
            // A connection error (ours carry a message): the command was not sent.
            Err(error) if error.get_ref().is_none() => {
                self.waiting = Some(command);
                return Ok(Passed::Lost);
            }
            Err(error) => return Err(self.cannot(&error.to_string())),
        };
        if let Some(own) = own
            .as_deref()
            .filter(|_| self.followed.may_alter(&reading, &command))
        {
            return Box::pin(self.alter(&command, own)).await;
        }
        let sent = match &own {
            Some(own) => write(&mut self.server.io, own).await,
            None => Ok(()),
        };
        // Record the command even if the write failed, because part of it may have reached the
        // server.
        if !std::mem::take(&mut self.is_again) {
            self.followed.passed_to_server(&command);
        }
        if sent.is_err() || !self.pass_rest(&command, true).await? {
            return Ok(Passed::Lost);
        }
        let payload = &command[HEADER_BYTES..];
        if payload.first() == Some(&COM_STMT_PREPARE) && self.followed.statements.concerns(payload)
        {
            return self.pass_new_id().await;
        }
        if is_dump(payload) {
            return Box::pin(self.pass_dump()).await;
        }
        Ok(Passed::On)
    }

    /// Reads the continuation packets of a command of 16 MiB or more, and forwards them if
    /// `should_send` is set. Returns `false` if the backend connection is lost.
    async fn pass_rest(&mut self, command: &[u8], is_sent: bool) -> Result<bool, Over> {
        let mut length = command.len();
        while length == HEADER_BYTES + LENGTH_MAX as usize {
            let more = self.next_packet().await?;
            length = more.len();
            if is_sent && write(&mut self.server.io, &more).await.is_err() {
                return Ok(false);
            }
            self.followed.passed_to_server(&more);
        }
        Ok(true)
    }

    /// Rejects a command that would continue a transaction which was rolled back when its server
    /// was lost.
    async fn refuse(&mut self, command: Vec<u8>) -> Result<Passed, Over> {
        self.followed.passed_to_server(&command);
        self.pass_rest(&command, false).await?;
        if self.followed.framing.is_between_commands() {
            // This command type has no response. The command that it belongs to will get the error.
            return Ok(Passed::On);
        }
        if let Ending::Packet(sequence) = self.followed.framing.ending() {
            let is_last = self.followed.state.fate() == Fate::Commit;
            self.tell_of_rollback(sequence, is_last).await?;
        }
        self.followed.is_attentive = self.followed.transaction != LostTransaction::None;
        Ok(Passed::On)
    }

    async fn wait_for_switchover(&mut self) -> Result<Passed, Over> {
        let proxy = self.proxy;
        tokio::select! {
            biased;
            () = proxy.served_no_more(self.server.served_by) => Ok(Passed::Lost),
            () = proxy.holding.over(proxy.route.subscribe()) => Ok(Passed::On),
            () = ended(&mut self.up, &mut self.client) => Err(Over::Quietly("client")),
        }
    }
}
