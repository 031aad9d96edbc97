//! The recipient's end of a MySQL clone: a loopback listener that tunnels connections through the
//! donor's gate to its mysqld.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_net::{BoxIo, ClusterTls, Endpoint, Listener, Net};
use quorate_types::{ClusterId, NodeId};

use crate::accept::accept_loop;
use crate::backend::dial::{GateConnectError, GateConnector};
use crate::gate::protocol::RequestedSessionKind;
use crate::pump::{PumpHooks, pump};

/// How long the donor's gate may wait for the clone permit, which it may see slightly later than
/// the recipient.
const GATE_WAIT: Duration = Duration::from_secs(5);

/// The reason why a [`CloneTunnel`] could not connect through the donor's gate.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct CloneTunnelError(Arc<GateConnectError>);

/// Tunnels a cloning mysqld's connections to the donor's mysqld, through the donor's gate.
#[derive(Clone)]
pub struct CloneTunnel<N> {
    pub net: N,
    pub tls: Option<ClusterTls>,
    pub cluster: ClusterId,
    /// This node, which holds the clone permit.
    pub recipient: NodeId,
    pub donor: NodeId,
    /// The address of the donor's gate.
    pub gate: Option<Endpoint>,
    /// The number of bytes received from the donor, for progress reporting.
    pub received: Arc<AtomicU64>,
    /// The error from the most recent failed attempt to connect through the donor's gate.
    pub failure: Arc<Mutex<Option<CloneTunnelError>>>,
}

impl<N: Net> CloneTunnel<N> {
    /// Forwards every connection to the donor's mysqld, until the future is dropped.
    ///
    /// The listener must be bound to loopback, because anyone who reaches it can attempt to log in
    /// to the donor as if from the donor's own machine.
    pub async fn run(self, listener: Listener) {
        accept_loop(listener.incoming, "clone", |io| {
            let tunnel = self.clone();
            async move { tunnel.forward_connection(io).await }
        })
        .await;
    }

    async fn forward_connection(self, mut client: BoxIo) {
        let connector = GateConnector {
            net: &self.net,
            tls: self.tls.as_ref(),
            local_gate: None,
            endpoint: self.gate.clone(),
            cluster: self.cluster,
            from: self.recipient,
            to: self.donor,
            purpose: RequestedSessionKind::Clone,
            wait: GATE_WAIT,
            client: None,
            enforces_hosts: false,
        };
        match connector.open().await {
            Ok((mut gate, _)) => {
                *self.failure.lock() = None;
                let mut counter = ReceivedByteCounter(&self.received);
                pump(&mut client, &mut gate, &mut counter).await;
            }
            // The cloning mysqld only reports that it could not connect, so keep the real cause.
            Err(error) => {
                tracing::info!(
                    donor = %self.donor,
                    %error,
                    "failed to connect to the clone donor's gate"
                );
                *self.failure.lock() = Some(CloneTunnelError(Arc::new(error)));
            }
        }
    }
}

/// Pump hooks that count the bytes received from the donor. They allow everything, because the
/// donor's gate checks the permit.
struct ReceivedByteCounter<'a>(&'a AtomicU64);

impl PumpHooks for ReceivedByteCounter<'_> {
    fn on_sent_to_client(&mut self, bytes: &[u8]) {
        self.0.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    }
}
