//! Forwards one session of the program packet by packet, and records what its client sees.

use std::io;

use parking_lot::Mutex;
use quorate_net::BoxIo;
use tokio::io::{AsyncWriteExt, BufReader, BufWriter, ReadHalf, WriteHalf, split};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{ClientFailure, CriticalPoint, Traffic};
use crate::demo::packet::RawPacket;
use crate::machine::demo_control::NodeFault;

const COM_QUIT: u8 = 0x01;
const COM_QUERY: u8 = 0x03;
const COM_STMT_EXECUTE: u8 = 0x17;
const COM_STMT_SEND_LONG_DATA: u8 = 0x18;
const COM_STMT_CLOSE: u8 = 0x19;

#[derive(Default)]
struct SessionState {
    /// When the client sent the request whose response has not begun yet.
    waiting_since: Option<Instant>,
    /// Whether that request executes a statement.
    is_statement: bool,
    has_uncommitted_rows: bool,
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
            match packet.command() {
                Some(COM_QUIT) => self.state.lock().expects_close = true,
                None | Some(COM_STMT_SEND_LONG_DATA | COM_STMT_CLOSE) => {}
                Some(command) => {
                    self.begin_request();
                    self.traffic
                        .state
                        .lock()
                        .last_use
                        .insert(node, Instant::now());
                    let mut state = self.state.lock();
                    state.is_statement = matches!(command, COM_QUERY | COM_STMT_EXECUTE);
                    state.has_uncommitted_rows &= !is_rollback(packet.bytes());
                }
            }
            // If the node has closed the connection, the other direction still delivers its last error.
            let _ = to.write_all(packet.bytes()).await;
            let _ = to.flush().await;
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
                && let Some(point) = self.on_response(&packet)
                && let Some(released) = self.traffic.enter_trap(point, node)
            {
                self.state.lock().withholds_commit = point == CriticalPoint::Commit;
                let _ = released.await;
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

    fn on_response(&self, packet: &RawPacket) -> Option<CriticalPoint> {
        let mut state = self.state.lock();
        if let Some(error) = packet.error() {
            state.expects_close = true;
            let failure = ClientFailure::Error {
                code: error.code,
                sqlstate: error.state,
                is_from_port: error.message.contains("Quorate"),
            };
            self.traffic.record_failure(failure, error.message);
        }
        let ok = std::mem::take(&mut state.is_statement).then(|| packet.ok())??;
        let has_rows = ok.has_changed_rows || state.has_uncommitted_rows;
        state.has_uncommitted_rows = has_rows && ok.is_in_transaction;
        has_rows.then_some(match ok.is_in_transaction {
            true => CriticalPoint::Transaction,
            false => CriticalPoint::Commit,
        })
    }

    fn begin_request(&self) {
        let mut state = self.state.lock();
        state.expects_close = false;
        if state.waiting_since.is_none() {
            state.waiting_since = Some(Instant::now());
            self.traffic.state.lock().begun += 1;
        }
    }

    /// Returns whether the client was waiting.
    fn end_request(&self) -> bool {
        let Some(since) = self.state.lock().waiting_since.take() else {
            return false;
        };
        let mut traffic = self.traffic.state.lock();
        traffic.ended += 1;
        traffic.summary.longest_wait = traffic.summary.longest_wait.max(since.elapsed());
        true
    }
}

impl Drop for ObservedSession<'_> {
    fn drop(&mut self) {
        let (was_waiting, state) = (self.end_request(), self.state.lock());
        let failure = match was_waiting {
            _ if state.expects_close => return,
            true if state.withholds_commit => ClientFailure::LostAfterCommit,
            true => ClientFailure::LostDuringRequest,
            false => ClientFailure::LostWhileIdle,
        };
        self.traffic.record_failure(failure, String::new());
    }
}

/// Recognizes the short forms of `ROLLBACK` that drivers send.
fn is_rollback(packet: &[u8]) -> bool {
    packet
        .windows(8)
        .take(8)
        .any(|word| word.eq_ignore_ascii_case(b"rollback"))
}
