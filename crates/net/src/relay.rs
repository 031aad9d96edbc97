//! A TCP relay on loopback that resets, stalls or delays connections, for the demo and for tests.

#![expect(
    clippy::disallowed_types,
    reason = "the relay never runs in the simulation"
)]

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

const BUFFER_BYTES: usize = 64 << 10;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How a relay treats the traffic in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrafficMode {
    #[default]
    Pass,
    /// Traffic stalls but the connection stays open, as if a router were dropping packets.
    Hold,
    /// Each read of up to 64 KiB is delayed in turn, so this also limits the bandwidth: to about
    /// 2 MB/s at 30 ms. Between separate machines, a tenth of the packets are lost instead.
    Delay(Duration),
}

#[derive(Clone, Copy, Debug, Default)]
struct RelayState {
    /// If true, existing and new connections are reset.
    cut: bool,
    /// The number of cuts so far. It lets a connection notice a cut that was healed before its task
    /// ran.
    cut_count: u64,
    /// The relay cuts itself instead of forwarding this text.
    cut_at: Option<&'static str>,
    is_partitioned: bool,
    /// The mode for traffic from the connecting side to the target.
    forward: TrafficMode,
    /// The mode for traffic from the target to the connecting side.
    backward: TrafficMode,
}

impl RelayState {
    fn set_cut(&mut self, cut: bool) {
        self.cut = cut;
        self.cut_count += u64::from(cut);
    }

    /// Returns whether the link is cut, or has been since it had the state `earlier`.
    fn was_cut_since(&self, earlier: Self) -> bool {
        self.cut || self.cut_count != earlier.cut_count
    }
}

/// A TCP relay that forwards connections from its own port to a target port, and can inject faults.
#[derive(Clone, Debug)]
pub struct TcpRelay {
    pub port: u16,
    state: watch::Sender<RelayState>,
}

impl TcpRelay {
    /// Starts a relay from the loopback port `port`, or any free one for 0, to the loopback port `target`.
    ///
    /// # Errors
    /// Fails if the port cannot be bound.
    pub async fn bind(port: u16, target: u16) -> std::io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", port)).await?;
        let port = listener.local_addr()?.port();
        let state = watch::Sender::new(RelayState::default());
        let state_tx = state.clone();
        tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((client, _)) => drop(tokio::spawn(serve(client, target, state_tx.clone()))),
                    Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
                }
            }
        });
        Ok(Self { port, state })
    }

    /// Starts or ends a silent partition. Unlike with [`TrafficMode::Hold`], neither side learns that the other has
    /// opened or closed a connection.
    pub fn set_partitioned(&self, is_partitioned: bool) {
        self.state
            .send_modify(|state| state.is_partitioned = is_partitioned);
    }

    /// Makes the relay cut itself instead of forwarding `text`, in which backticks are left out.
    pub fn cut_at_text(&self, text: Option<&'static str>) {
        self.state.send_modify(|state| state.cut_at = text);
    }

    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.state.borrow().cut
    }

    /// Returns the traffic modes towards the target and back from it.
    #[must_use]
    pub fn traffic(&self) -> (TrafficMode, TrafficMode) {
        let state = self.state.borrow();
        (state.forward, state.backward)
    }

    /// Starts or stops resetting all connections.
    pub fn cut(&self, cut: bool) {
        self.state.send_modify(|state| state.set_cut(cut));
    }

    /// Sets the traffic modes towards the target and back from it.
    pub fn set_traffic(&self, forward: TrafficMode, backward: TrafficMode) {
        self.state
            .send_modify(|state| (state.forward, state.backward) = (forward, backward));
    }
}

/// Searches a byte stream for a text, ignoring the backticks that may enclose names in SQL.
#[derive(Default)]
struct TextSearch {
    /// The end of the stream so far, in which a match may have begun.
    tail: Vec<u8>,
}

impl TextSearch {
    /// Appends `bytes` to the stream, and returns whether they complete `text`.
    fn is_completed_by(&mut self, bytes: &[u8], text: &str) -> bool {
        self.tail.extend(bytes.iter().filter(|byte| **byte != b'`'));
        let mut windows = self.tail.windows(text.len());
        let is_found = windows.any(|window| window == text.as_bytes());
        let searched = self.tail.len().saturating_sub(text.len() - 1);
        self.tail.drain(..searched);
        is_found
    }
}

/// Holds a new connection during a partition, and returns what its client has sent meanwhile. Returns `None` if the
/// client gives up, so that a long partition does not accumulate sockets.
async fn wait_for_link(
    client: &mut TcpStream,
    state_rx: &mut watch::Receiver<RelayState>,
) -> Option<Vec<u8>> {
    let mut sent = Vec::new();
    loop {
        tokio::select! {
            biased;
            _ = state_rx.wait_for(|state| !state.is_partitioned) => return Some(sent),
            read = client.read_buf(&mut sent), if sent.len() < BUFFER_BYTES => read.ok().filter(|count| *count > 0)?,
        };
    }
}

async fn serve(mut client: TcpStream, target: u16, state_tx: watch::Sender<RelayState>) {
    let mut state_rx = state_tx.subscribe();
    let reset = |stream: &TcpStream| {
        // Close with RST instead of FIN, as if the peer's host had disappeared.
        let _ = stream.set_zero_linger();
    };
    let opened = *state_rx.borrow();
    if opened.cut {
        reset(&client);
        return;
    }
    let Some(sent) = wait_for_link(&mut client, &mut state_rx).await else {
        return;
    };
    let Ok(mut target) = TcpStream::connect(("127.0.0.1", target)).await else {
        reset(&client);
        return;
    };
    let _ = (client.set_nodelay(true), target.set_nodelay(true));
    let mut cut_rx = state_rx.clone();
    {
        let (client_read, client_write) = client.split();
        let client_read = sent.as_slice().chain(client_read);
        let (target_read, target_write) = target.split();
        let mut backward_rx = state_rx.clone();
        let must_cut = tokio::select! {
            found = forward_bytes(client_read, target_write, &mut state_rx, opened, |state| state.forward) => found,
            found = forward_bytes(target_read, client_write, &mut backward_rx, opened, |state| state.backward) => found,
            _ = cut_rx.wait_for(|state| state.was_cut_since(opened)) => false,
        };
        if must_cut {
            state_tx.send_modify(|state| state.set_cut(true));
        }
    }
    if cut_rx.borrow().was_cut_since(opened) {
        reset(&client);
        reset(&target);
    }
}

/// Copies one direction of a connection, applying the traffic mode that `select_mode` selects.
/// Returns true if it stopped at the text at which the relay must be cut.
async fn forward_bytes(
    mut from: impl tokio::io::AsyncRead + Unpin,
    mut to: impl tokio::io::AsyncWrite + Unpin,
    state_rx: &mut watch::Receiver<RelayState>,
    opened: RelayState,
    select_mode: impl Fn(&RelayState) -> TrafficMode,
) -> bool {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut search = TextSearch::default();
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        // Bytes that were already in flight when the link was stalled are held back too.
        let Ok(state) = state_rx
            .wait_for(|state| !state.is_partitioned && select_mode(state) != TrafficMode::Hold)
            .await
            .map(|state| *state)
        else {
            break;
        };
        if let TrafficMode::Delay(delay) = select_mode(&state) {
            tokio::time::sleep(delay).await;
        }
        // Drop all bytes that arrive after a cut, even if this task has not been notified yet.
        // Tests that cut a link and then write rely on this.
        if state_rx.borrow().was_cut_since(opened) {
            return false;
        }
        if let Some(text) = state.cut_at
            && search.is_completed_by(&buffer[..count], text)
        {
            return true;
        }
        if to.write_all(&buffer[..count]).await.is_err() {
            break;
        }
    }
    let _ = state_rx.wait_for(|state| !state.is_partitioned).await;
    let _ = to.shutdown().await;
    false
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    /// Sends data over a link and returns what arrives. The link is first cut or restored as listed
    /// in `cuts`, without notifying the forwarding task.
    async fn forwarded_bytes(cuts: &[bool]) -> Vec<u8> {
        let (mut client, from) = duplex(64);
        let (to, mut target) = duplex(64);
        let state = watch::Sender::new(RelayState::default());
        let mut state_rx = state.subscribe();
        let opened = *state_rx.borrow();
        for cut in cuts {
            state.send_modify(|state| state.set_cut(*cut));
        }
        client
            .write_all(b"a row")
            .await
            .expect("failed to write to the in-memory pipe");
        drop(client);
        forward_bytes(from, to, &mut state_rx, opened, |state| state.forward).await;
        let mut arrived = Vec::new();
        let read = target.read_to_end(&mut arrived).await;
        read.expect("failed to read the forwarded data");
        arrived
    }

    #[tokio::test]
    async fn partition_hides_data_connections_and_their_end() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = TcpRelay::bind(0, listener.local_addr().unwrap().port())
            .await
            .unwrap();
        let connect = async || TcpStream::connect(("127.0.0.1", relay.port)).await.unwrap();
        let old_client = connect().await;
        let (mut old, _) = listener.accept().await.unwrap();
        relay.set_partitioned(true);
        drop(old_client);
        let mut new_client = connect().await;
        new_client.write_u8(7).await.unwrap();
        tokio::select! {
            _ = old.read_u8() => panic!("the end of a connection crossed the partition"),
            _ = listener.accept() => panic!("a connection crossed the partition"),
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
        }
        relay.set_partitioned(false);
        assert!(old.read_u8().await.is_err());
        assert_eq!(
            listener.accept().await.unwrap().0.read_u8().await.unwrap(),
            7
        );
    }

    #[test]
    fn finds_text_across_reads_and_backticks() {
        let mut search = TextSearch::default();
        let reads: [&[u8]; 4] = [b"DROP TABLE `b`.`t`; DROP", b" TABLE `a`", b".`t`", b";"];
        let found = reads.map(|bytes| search.is_completed_by(bytes, "DROP TABLE a.t"));
        assert_eq!(found, [false, false, true, false]);
    }

    #[tokio::test]
    async fn forwards_nothing_after_cut() {
        assert_eq!(forwarded_bytes(&[false]).await, b"a row");
        assert_eq!(forwarded_bytes(&[true]).await, b"");
        assert_eq!(forwarded_bytes(&[true, false]).await, b"");
    }
}
