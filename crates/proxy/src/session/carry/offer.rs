//! Read/write splitting: on the split port, each read is offered to a replica before the primary.
//!
//! If a replica cannot return the same result as the primary, the primary executes the read
//! instead, and the client notices no difference.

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

/// Maximum number of bytes of a replica's response to buffer while it may still turn out to be an
/// error, after which the primary would execute the read.
const HELD_BYTES: usize = 16 << 10;
/// Maximum length of a statement that may go to a replica. Longer statements are mostly data, and
/// are not parsed.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// Interval at which a session that reads only from replicas pings its connection to the primary.
const PRIMARY_IDLE_MAX: Duration = Duration::from_secs(1);

/// Returns whether read/write splitting must intercept a command. Called for every command.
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
    /// Executes a read-only command on a replica if possible. Returns the command if the primary
    /// must execute it instead.
    pub(super) async fn offer(&mut self, command: Vec<u8>) -> Result<Option<Vec<u8>>, Over> {
        // A retried command goes to the primary, because the tracker must not record it twice.
        let Some(mut reader) = self.reader.take_if(|_| !self.is_again) else {
            return Ok(Some(command));
        };
        let left = Box::pin(self.offer_to(&mut reader, command)).await;
        self.reader = Some(reader);
        left
    }

    /// Keeps serving reads from replicas while there is no primary. Returns when a new primary is
    /// known, or when a command needs the primary.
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

    /// Returns whether the session's primary is still serving, which means that it closed only this
    /// connection.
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
            let text = format!("Quorate: {fault}. Reconnect to continue.");
            return Err(Over::Told("client", text));
        }
        let place = self.place_of(&command[HEADER_BYTES..]);
        if place != Place::Primary {
            let typed = self.followed.state.with_types(command);
            let too_long = || self.cannot("a parameter value is too long to be sent together with \
                 the parameter types");
            command = typed.ok_or_else(too_long)?;
            let is_whole = command.len() < HEADER_BYTES + LENGTH_MAX as usize;
            let read = match is_whole {
                true => self.read(reader, place, &command).await?,
                false => ReadResult::LeftToPrimary,
            };
            if read == ReadResult::ReplicaDied {
                // Do not remember the statement either: a later `SHOW WARNINGS` would run it on the
                // primary.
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
                    // The command resets the session, so the replica session must be reopened too.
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

    /// Chooses the server for a command, based only on its SQL text and whether it opens a cursor.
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

    /// Executes a read on a replica, if routing allows it and a replica is ready.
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
            // The replica cannot prepare this statement. Keep the connection for other statements.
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

    /// Returns a replica session on which this read gives the same result as on the primary.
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
        // The session may have switched to another replica, whose views must be checked too.
        let is_same = reader.local_names() == looked_at;
        if !is_same && reader.names_locally(text, escapes).await {
            return None;
        }
        reader.replica.take()
    }

    /// Forwards the replica's response to the client, unless it starts with an error that the
    /// primary might not return.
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
                let text = "Quorate: the replica became unhealthy or closed the connection while \
                     sending the result. Reconnect to continue.";
                return Err(Over::Told("replica_unfit", text.to_owned()));
            }
            self.followed.framing.server_sent(&held);
        }
    }

    /// Reads more of the replica's response, and returns the number of bytes. Returns 0 if the
    /// connection ends or the replica becomes unhealthy.
    async fn more(&self, replica: &mut Replica, held: &mut Vec<u8>) -> usize {
        let mut route = self.proxy.route.subscribe();
        let node = replica.seat.node;
        tokio::select! {
            biased;
            _ = route.wait_for(|route| !route.fit.contains(&node)) => 0,
            count = replica.io.read_buf(held) => count.unwrap_or(0),
        }
    }

    /// Executes a replica's read again on the primary, so that the primary can run a statement that
    /// refers to it, such as `FOUND_ROWS()`.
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

    /// Pings the primary if it has not been used recently, so that it does not close the connection
    /// as idle.
    async fn keep_primary(&mut self, reader: &mut Reader) {
        if reader.primary_used_at.elapsed() > PRIMARY_IDLE_MAX {
            reader.primary_used_at = Instant::now();
            self.ask_primary(&[COM_PING]).await;
        }
    }

    /// Sends a command to the primary without forwarding the response, and returns its result if
    /// that is a number. A lost connection is ignored here, because the next command detects it.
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

    /// Applies a `KILL` to the target session's connections on the replicas. Every healthy replica
    /// is searched, because any node's proxy may be serving that session.
    async fn kill_reads(&mut self, reader: &Reader, kill: Kill) {
        let capabilities = self.followed.state.capabilities();
        for mut io in reader.everywhere(self.proxy).await {
            let state = &self.followed.state;
            let found = ask(&mut io, &state.query(&kill.question()), capabilities).await;
            if let Ok(Some(id)) = found {
                // Ignore errors: the session may have ended in the meantime.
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
    /// The read may have crashed the replica, so no other server may run it.
    ReplicaDied,
}

/// The result of sending a read to a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Passed,
    /// The replica returned an error, which was not forwarded to the client.
    Failed,
    /// The connection to the replica was lost.
    Lost,
}

/// Inspects the start of a replica's response to decide whether it can be forwarded to the client.
#[derive(Default)]
struct Look {
    has_begun: bool,
    has_failed: bool,
}

impl Follow for Look {
    fn answer(&mut self, head: &[u8], before: Expected, after: Expected) {
        /// Errors that the client must receive: the query was killed, or exceeded the session's
        /// maximum execution time.
        const WANTED: [u16; 2] = [1317, 3024];
        self.has_failed |= error_code(head).is_some_and(|code| !WANTED.contains(&code));
        self.has_begun |= after.is_over() || before == Expected::Rows;
    }
}
