//! At the port whose reads go to replicas, commands are offered to one before the primary gets them. Whatever a
//! replica cannot answer as the primary would, the primary answers: the client notices nothing.

use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::fate::LostTransaction;
use super::reader::{Reader, Replica};
use super::retry::is_closed;
use super::same_session::Judged;
use super::{Carried, Over};
use crate::gate::protocol::Purpose;
use crate::packets::answer::{Expected, LENGTH_MAX, error_code};
use crate::packets::ask::{ask, say};
use crate::packets::frames::{HEADER_BYTES, write};
use crate::packets::framing::Follow;
use crate::packets::protocol::{
    COM_CHANGE_USER, COM_PING, COM_QUERY, COM_RESET_CONNECTION, COM_STMT_CLOSE, COM_STMT_EXECUTE,
    COM_STMT_FETCH,
};
use crate::sql::kill::Kill;
use crate::sql::split::{Place, place};
use crate::way::ServedBy;
use crate::way::route::Route;

/// The beginning of an answer is held back until it is known to be one.
const HELD_BYTES: usize = 16 << 10;
/// Longer ones are data, which nobody looks through.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// A primary that only writes hears from a session that reads all the same.
const PRIMARY_IDLE_MAX: Duration = Duration::from_secs(1);

/// Whether a command has to be offered. Asked for every command.
pub(super) fn concerns(payload: &[u8], in_transaction: bool) -> bool {
    match payload.first() {
        Some(&COM_QUERY) => !in_transaction,
        Some(command) => {
            matches!(*command, COM_RESET_CONNECTION | COM_CHANGE_USER)
                || (COM_STMT_EXECUTE..=COM_STMT_FETCH).contains(command)
        }
        None => false,
    }
}

impl Carried<'_> {
    /// Has a replica answer a command that only reads. Gives back what is left to the primary.
    pub(super) async fn offer(&mut self, command: Vec<u8>) -> Result<Option<Vec<u8>>, Over> {
        // One that was sent before is not followed a second time.
        let Some(mut reader) = self.reader.take_if(|_| !self.is_again) else {
            return Ok(Some(command));
        };
        let left = Box::pin(self.offer_to(&mut reader, command)).await;
        self.reader = Some(reader);
        left
    }

    /// Without a primary, replicas go on with what only reads. Returns when there is one, or something for it.
    pub(super) async fn read_on(&mut self) -> Result<(), Over> {
        let mut route = self.proxy.route.subscribe();
        let lost = Some(self.server.served_by);
        let is_replaced =
            |route: &Route| route.primary.is_some() && route.epoch.map(ServedBy::Epoch) > lost;
        let may_read =
            self.reader.is_some() && !self.is_again && self.followed.framing.is_between_commands();
        if !may_read || self.has_primary().await {
            return Ok(());
        }
        while !is_replaced(&route.borrow_and_update()) {
            while self.waiting.is_none() && self.up.is_empty() {
                tokio::select! {
                    biased;
                    _ = route.wait_for(is_replaced) => return Ok(()),
                    more = self.up.fill(&mut self.client) => if !more {
                        return Err(Over::Quietly("client"));
                    },
                }
            }
            let command = match self.waiting.take() {
                Some(command) => command,
                None => self.next_packet().await?,
            };
            self.waiting = self.offer(command).await?;
            if self.waiting.is_some() {
                break;
            }
        }
        Ok(())
    }

    /// Whether the primary is there, and ended only this session.
    async fn has_primary(&self) -> bool {
        let known = self.proxy.route.borrow().clone();
        match known.primary {
            Some(primary) if known.epoch.map(ServedBy::Epoch) == Some(self.server.served_by) => {
                let gate = self
                    .proxy
                    .open_gate(primary, Purpose::ReadWrite, Duration::ZERO);
                gate.await.is_ok()
            }
            _ => false,
        }
    }

    async fn offer_to(
        &mut self,
        reader: &mut Reader,
        mut command: Vec<u8>,
    ) -> Result<Option<Vec<u8>>, Over> {
        if let Some(fault) = reader.fault() {
            let text = format!("Quorate: {fault}. Connect again.");
            return Err(Over::Told("client", text));
        }
        let place = self.place_of(&command[HEADER_BYTES..]);
        if place != Place::Primary {
            let typed = self.followed.state.with_types(command);
            let too_long = || self.cannot("a value is too long to be sent to two servers");
            command = typed.ok_or_else(too_long)?;
            let is_whole = command.len() < HEADER_BYTES + LENGTH_MAX as usize;
            let read = match is_whole {
                true => self.read(reader, place, &command).await?,
                false => ReadResult::LeftToPrimary,
            };
            if read == ReadResult::ReplicaDied {
                // The statement is not remembered either: a later `SHOW WARNINGS` would run it on the primary.
                reader.last = None;
                self.fail_read(&command).await?;
                return Ok(None);
            }
            if read == ReadResult::Answered {
                let state = &mut self.followed.state;
                if place == Place::Replica || state.read(&command[HEADER_BYTES..]).kind.is_query() {
                    state.found_at_replica();
                    reader.found = Some(command.clone());
                }
                reader.last = Some(command);
                self.keep_primary(reader).await;
                return Ok(None);
            }
        }
        let payload = &command[HEADER_BYTES..];
        match payload.first() {
            Some(&COM_STMT_CLOSE) => reader.close(&self.followed.state, &command).await,
            Some(&(COM_QUERY | COM_STMT_EXECUTE | COM_RESET_CONNECTION | COM_CHANGE_USER)) => {
                if payload.first() == Some(&COM_CHANGE_USER) {
                    // The session begins anew, and so does the one at the replica.
                    reader.replica = None;
                }
                reader.primary_used_at = Instant::now();
                let last = reader.last.take();
                let reading = self.followed.state.read(payload);
                if let Some(kill) = reading.kill_at_port() {
                    self.kill_reads(reader, kill).await;
                } else if let Some(last) = last
                    && reading.asks_about_the_last
                {
                    self.repeat(&last).await;
                } else if self.followed.state.needs_found_rows(&reading)
                    && let Some(found) = &reader.found
                {
                    self.repeat(found).await;
                }
            }
            _ => {}
        }
        Ok(Some(command))
    }

    /// Judges a command by its text alone.
    fn place_of(&self, payload: &[u8]) -> Place {
        const CURSOR: u8 = 7;
        let state = &self.followed.state;
        let opens_cursor = payload.first() == Some(&COM_STMT_EXECUTE)
            && payload.get(5).is_none_or(|flags| flags & CURSOR != 0);
        match state.text(payload) {
            Some(text) if !opens_cursor && text.len() <= TEXT_BYTES_MAX => {
                place(text, state.escapes())
            }
            _ => Place::Primary,
        }
    }

    /// Has a replica answer, if one may and can.
    async fn read(
        &mut self,
        reader: &mut Reader,
        place: Place,
        command: &[u8],
    ) -> Result<ReadResult, Over> {
        let replica = match place {
            Place::AsBefore if reader.last.is_some() => reader.replica.take(),
            Place::Replica => self.ready_for(reader, command).await,
            _ => None,
        };
        let Some(mut replica) = replica else {
            return Ok(ReadResult::LeftToPrimary);
        };
        if is_closed(&mut replica.io) {
            reader.failed();
            self.proxy.parts.metrics.read_by("primary");
            return Ok(ReadResult::LeftToPrimary);
        }
        let sent = match replica.translate(&self.followed.state, command).await {
            Ok(Some(own)) => write(&mut replica.io, &own).await,
            Err(error) if error.get_ref().is_none() => Err(error),
            // It does not have this statement, and may have others.
            Ok(None) | Err(_) => {
                reader.replica = Some(replica);
                return Ok(ReadResult::LeftToPrimary);
            }
        };
        let (node, was_sent) = (replica.seat.node, sent.is_ok());
        let answer = match sent {
            Ok(()) => self.pass_answer(&mut replica, command).await?,
            Err(_) => Attempt::Lost,
        };
        match answer {
            Attempt::Passed | Attempt::Failed => reader.replica = Some(replica),
            Attempt::Lost => reader.failed(),
        }
        let accounts = &self.proxy.parts.accounts;
        if answer == Attempt::Lost && was_sent && !accounts.server_survived(node).await {
            return Ok(ReadResult::ReplicaDied);
        }
        let has_passed = answer == Attempt::Passed;
        let server = if has_passed { "replica" } else { "primary" };
        self.proxy.parts.metrics.read_by(server);
        Ok(match has_passed {
            true => ReadResult::Answered,
            false => ReadResult::LeftToPrimary,
        })
    }

    /// A replica where this read gives what it would give at the primary.
    async fn ready_for(&mut self, reader: &mut Reader, command: &[u8]) -> Option<Replica> {
        let state = &self.followed.state;
        if !state.may_read_elsewhere() || self.followed.transaction != LostTransaction::None {
            return None;
        }
        let primary = self.server.since;
        if reader.judged.0 != primary {
            reader.judged = (primary, Judged::default());
        }
        if let Some(question) = reader.judged.1.question(state) {
            let answer = self.ask_primary(&question).await;
            reader.judged.1 = Judged::by(&self.followed.state, answer);
        }
        let state = &self.followed.state;
        let (text, escapes) = (state.text(&command[HEADER_BYTES..])?, state.escapes());
        if reader.names_locally(text, escapes).await {
            return None;
        }
        let looked_at = reader.local_names();
        let Some(ready) = reader.ready(self.proxy, state).await else {
            self.proxy.parts.metrics.read_by("primary");
            return None;
        };
        reader.replica = Some(ready);
        // It may be another one.
        let is_same = reader.local_names() == looked_at;
        if !is_same && reader.names_locally(text, escapes).await {
            return None;
        }
        reader.replica.take()
    }

    /// Passes the replica's answer on, unless the primary would give another.
    async fn pass_answer(
        &mut self,
        replica: &mut Replica,
        command: &[u8],
    ) -> Result<Attempt, Over> {
        let mut framing = self.followed.framing.clone();
        framing.client_sent(command);
        let mut held = Vec::with_capacity(HELD_BYTES);
        let mut look = Look::default();
        while !look.has_begun && held.len() < HELD_BYTES {
            let known = held.len();
            if self.more(replica, &mut held).await == 0 {
                return Ok(Attempt::Lost);
            }
            framing.server_sent_before(&held[known..], &mut look);
            if look.has_failed {
                return Ok(Attempt::Failed);
            }
        }
        self.followed.metrics.to_server.inc_by(command.len() as u64);
        self.followed.framing = framing;
        loop {
            write(&mut self.client, &held).await?;
            self.followed.metrics.to_client.inc_by(held.len() as u64);
            if self.followed.framing.is_between_commands() {
                return Ok(Attempt::Passed);
            }
            held.clear();
            if self.more(replica, &mut held).await == 0 {
                let text = "Quorate: the replica that answered became unfit or ended the session. Connect again.";
                return Err(Over::Told("replica_unfit", text.to_owned()));
            }
            self.followed.framing.server_sent(&held);
        }
    }

    /// Takes more of the answer, unless the replica becomes unfit. Nothing comes after the end.
    async fn more(&self, replica: &mut Replica, held: &mut Vec<u8>) -> usize {
        let mut route = self.proxy.route.subscribe();
        let node = replica.seat.node;
        tokio::select! {
            biased;
            _ = route.wait_for(|route| !route.fit.contains(&node)) => 0,
            count = replica.io.read_buf(held) => count.unwrap_or(0),
        }
    }

    /// Has the primary execute a read again, for a question about it that no replica can answer.
    async fn repeat(&mut self, read: &[u8]) {
        if self.ask_to_track().await.is_err() {
            return;
        }
        if let Ok(Some(own)) = self.for_this_server(read).await {
            self.ask_primary(&own[HEADER_BYTES..]).await;
            let state = &mut self.followed.state;
            if state.read(&read[HEADER_BYTES..]).kind.is_query() {
                state.found_here();
            }
        }
    }

    /// The primary ends a session that it takes for idle.
    async fn keep_primary(&mut self, reader: &mut Reader) {
        if reader.primary_used_at.elapsed() > PRIMARY_IDLE_MAX {
            reader.primary_used_at = Instant::now();
            self.ask_primary(&[COM_PING]).await;
        }
    }

    /// Says something to the primary of which the client hears nothing. Gives the number that it answers with, if any.
    /// If the primary is lost, the next command finds out.
    async fn ask_primary(&mut self, command: &[u8]) -> Option<u64> {
        let over = self.proxy.served_no_more(self.server.served_by);
        let capabilities = self.followed.state.capabilities();
        let io = &mut self.server.io;
        tokio::select! {
            biased;
            () = over => None,
            answer = ask(io, command, capabilities) => answer.ok()?,
        }
    }

    /// Ends what a session has running on a replica: any node's port may have begun it.
    async fn kill_reads(&mut self, reader: &Reader, kill: Kill) {
        let capabilities = self.followed.state.capabilities();
        for mut io in reader.everywhere(self.proxy).await {
            let state = &self.followed.state;
            let found = ask(&mut io, &state.query(&kill.question()), capabilities).await;
            if let Ok(Some(id)) = found {
                // A session that ended meanwhile is no fault.
                let _ = say(&mut io, &state.query(&kill.order(id))).await;
            }
        }
    }
}

/// The result of offering a read to a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadResult {
    Answered,
    LeftToPrimary,
    /// The replica may have died of this read, so no other server may run it.
    ReplicaDied,
}

/// What came of a read at a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Passed,
    /// It ended in an error, of which the client knows nothing.
    Failed,
    /// The session there is over.
    Lost,
}

/// Whether an answer is one that the primary would give, too.
#[derive(Default)]
struct Look {
    has_begun: bool,
    has_failed: bool,
}

impl Follow for Look {
    fn answer(&mut self, head: &[u8], before: Expected, after: Expected) {
        /// It was killed, or took longer than its session allows.
        const WANTED: [u16; 2] = [1317, 3024];
        self.has_failed |= error_code(head).is_some_and(|code| !WANTED.contains(&code));
        self.has_begun |= after.is_over() || before == Expected::Rows;
    }
}
