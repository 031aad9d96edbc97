//! Forwards one session of the program packet by packet, and records what its client sees.

use std::io;

use parking_lot::Mutex;
use quorate_net::BoxIo;
use quorate_proxy::unknown_outcome_error;
use tokio::io::{AsyncWriteExt, BufReader, BufWriter, ReadHalf, WriteHalf, split};
use tokio::sync::watch;
use tokio::time::Instant;

use super::commits::CommitTracker;
use super::{ClientFailure, CriticalPoint, Traffic};
use crate::demo::packet::{
    COM_QUERY, COM_QUIT, COM_STMT_CLOSE, COM_STMT_PREPARE, COM_STMT_SEND_LONG_DATA, RawPacket,
};
use crate::demo::proxy::PROXY;
use crate::machine::demo_control::NodeFault;

/// Enough of a query for [`unknown_outcome_error`].
const QUERY_START_BYTES: usize = 16;

#[derive(Default)]
struct SessionState {
    /// The client's handshake response.
    login: Option<RawPacket>,
    /// When the client sent the request whose response has not begun yet.
    waiting_since: Option<Instant>,
    commits: CommitTracker,
    query_start: Vec<u8>,
    withholds_commit: bool,
    /// Whether the client has left, or has just got an error.
    expects_close: bool,
}

/// Dropping this records the end of the session.
pub(in crate::demo) struct ObservedSession<'a> {
    traffic: &'a Traffic,
    state: Mutex<SessionState>,
}

impl<'a> ObservedSession<'a> {
    /// Begins with the client's wait for a greeting.
    pub(in crate::demo) fn new(traffic: &'a Traffic) -> Self {
        let session = Self {
            traffic,
            state: Mutex::default(),
        };
        session.begin_request();
        session
    }

    /// Forwards a session with `node`, whose `greeting` the client has received.
    pub(in crate::demo) async fn forward(
        &self,
        (mut client, mut server): (BoxIo, BoxIo),
        greeting: &RawPacket,
        node: u16,
        fault: watch::Receiver<Option<NodeFault>>,
    ) -> io::Result<()> {
        self.on_response(greeting);
        self.end_request();
        // A client may only check that the port is open, or may reject the certificate.
        self.state.lock().expects_close = true;
        let first = RawPacket::read(&mut client).await?;
        server.write_all(first.bytes()).await?;
        if first.requests_tls() {
            let tls = &self.traffic.tls;
            (client, server) =
                tokio::try_join!(Box::pin(tls.accept(client)), Box::pin(tls.connect(server)))?;
        } else {
            self.state.lock().login = Some(first);
        }
        self.begin_request();
        let ((from_client, to_client), (from_server, to_server)) = (split(client), split(server));
        tokio::select! {
            biased;
            result = self.forward_responses(from_server, to_client, node, fault) => result,
            () = self.forward_requests(from_client, to_server, node) => Ok(()),
        }
    }

    async fn forward_requests(&self, from: ReadHalf<BoxIo>, mut to: WriteHalf<BoxIo>, node: u16) {
        let mut from = BufReader::new(from);
        while let Ok(packet) = RawPacket::read(&mut from).await {
            if let Some(point) = self.on_request(&packet, node)
                && let Some(released) = self.traffic.enter_trap(point, node)
            {
                let _ = released.await;
            }
            // If the node has closed the connection, the other direction still delivers its last error.
            let _ = to.write_all(packet.bytes()).await;
            let _ = to.flush().await;
            self.state.lock().login.get_or_insert(packet);
        }
        self.state.lock().expects_close = true;
    }

    async fn forward_responses(
        &self,
        from: ReadHalf<BoxIo>,
        to: WriteHalf<BoxIo>,
        node: u16,
        mut fault: watch::Receiver<Option<NodeFault>>,
    ) -> io::Result<()> {
        let (mut from, mut to, mut is_continuation) =
            (BufReader::new(from), BufWriter::new(to), false);
        while let Ok(packet) = RawPacket::read(&mut from).await {
            if !std::mem::replace(&mut is_continuation, packet.is_continued())
                && self.on_response(&packet)
                && let Some(released) = self.traffic.enter_trap(CriticalPoint::AfterCommit, node)
            {
                self.state.lock().withholds_commit = true;
                if released.await.is_ok() {
                    let error = self.replace_lost_response(&packet, node);
                    to.write_all(error.as_ref().map_or(&[], RawPacket::bytes))
                        .await?;
                    break;
                }
                // The response is treated as if it had not left the node's machine.
                let _ = fault
                    .wait_for(|fault| matches!(fault, None | Some(NodeFault::Partition)))
                    .await;
                self.state.lock().withholds_commit = false;
            }
            self.end_request();
            to.write_all(packet.bytes()).await?;
            if from.buffer().is_empty() {
                to.flush().await?;
            }
        }
        to.shutdown().await
    }

    /// Returns the error that a standalone proxy sends if it cannot find the outcome of a commit. A node's client gets
    /// none, as if it had been connected through the node that has crashed.
    fn replace_lost_response(&self, response: &RawPacket, node: u16) -> Option<RawPacket> {
        let state = self.state.lock();
        let login = state.login.as_ref().filter(|_| node == PROXY)?;
        let bytes = unknown_outcome_error(login.bytes(), &state.query_start, response.sequence())?;
        let error = RawPacket::from_bytes(bytes)?;
        self.record_error(&error);
        Some(error)
    }

    /// Returns the point that the session has reached, if the packet executes a statement.
    fn on_request(&self, packet: &RawPacket, node: u16) -> Option<CriticalPoint> {
        let (command, query) = (packet.command()?, packet.query());
        match command {
            COM_QUIT => self.state.lock().expects_close = true,
            COM_STMT_SEND_LONG_DATA | COM_STMT_CLOSE => {}
            _ => {
                self.begin_request();
                let last_use = &mut self.traffic.state.lock().last_use;
                last_use.insert(node, Instant::now());
            }
        }
        if matches!(command, COM_QUERY | COM_STMT_PREPARE) {
            self.traffic.record_query(query);
        }
        let state = &mut *self.state.lock();
        state.query_start = query[..query.len().min(QUERY_START_BYTES)].to_vec();
        self.track(state, |commits| commits.on_request(packet))
    }

    /// Returns whether the packet confirms a commit.
    fn on_response(&self, packet: &RawPacket) -> bool {
        let state = &mut *self.state.lock();
        state.expects_close |= self.record_error(packet);
        let omits_eof = state.login.as_ref().is_some_and(RawPacket::declines_eof);
        self.track(state, |commits| commits.on_response(packet, omits_eof))
    }

    /// Returns whether the packet is an error.
    fn record_error(&self, packet: &RawPacket) -> bool {
        let Some(error) = packet.error() else {
            return false;
        };
        let failure = ClientFailure::Error {
            code: error.code,
            sqlstate: error.state,
            is_from_port: error.message.contains("Quorate"),
        };
        self.traffic.record_failure(failure, error.message);
        true
    }

    /// Updates the session's tracker, and the program's count of running statements.
    fn track<T>(
        &self,
        state: &mut SessionState,
        update: impl FnOnce(&mut CommitTracker) -> T,
    ) -> T {
        let was_running = state.commits.is_running_statement();
        let result = update(&mut state.commits);
        let running = &mut self.traffic.state.lock().running_statements;
        *running =
            *running + u64::from(state.commits.is_running_statement()) - u64::from(was_running);
        result
    }

    fn begin_request(&self) {
        let mut state = self.state.lock();
        state.expects_close = false;
        if state.waiting_since.is_none() {
            state.waiting_since = Some(Instant::now());
            self.traffic.state.lock().counts.requests += 1;
        }
    }

    /// Returns whether the client was waiting.
    fn end_request(&self) -> bool {
        let Some(since) = self.state.lock().waiting_since.take() else {
            return false;
        };
        let summary = &mut self.traffic.state.lock().summary;
        summary.longest_wait = summary.longest_wait.max(since.elapsed());
        true
    }
}

impl Drop for ObservedSession<'_> {
    fn drop(&mut self) {
        let (was_waiting, state) = (self.end_request(), &mut *self.state.lock());
        self.track(state, std::mem::take);
        let failure = match was_waiting {
            _ if state.withholds_commit => ClientFailure::LostAfterCommit,
            _ if state.expects_close => return,
            true => ClientFailure::LostDuringRequest,
            false => ClientFailure::LostWhileIdle,
        };
        self.traffic.record_failure(failure, String::new());
    }
}
