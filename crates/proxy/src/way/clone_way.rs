//! The recipient's end of a MySQL clone: a loopback listener that tunnels connections through the
//! donor's gate to its mysqld.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_net::{BoxIo, Endpoint, Listener, Net, Tls};
use quorate_types::{ClusterId, NodeId};

use crate::accept::serve_each;
use crate::gate::protocol::Purpose;
use crate::locked::locked;
use crate::pump::{Watch, pump};
use crate::way::dial::OpenGate;

/// How long the donor's gate may wait for the clone permit, which it may see slightly later than
/// the recipient.
const GATE_WAIT: Duration = Duration::from_secs(5);

/// Tunnels a cloning mysqld's connections to the donor's mysqld, through the donor's gate.
#[derive(Clone)]
pub struct CloneWay<N> {
    pub net: N,
    pub tls: Option<Tls>,
    pub cluster: ClusterId,
    /// This node, which holds the clone permit.
    pub recipient: NodeId,
    pub donor: NodeId,
    /// The address of the donor's gate.
    pub gate: Option<Endpoint>,
    /// The number of bytes received from the donor, for progress reporting.
    pub received: Arc<AtomicU64>,
    /// The error from the most recent failed attempt to connect through the donor's gate.
    pub failure: Arc<Mutex<Option<String>>>,
}

impl<N: Net> CloneWay<N> {
    /// Forwards every connection to the donor's mysqld, until the future is dropped.
    ///
    /// The listener must be bound to loopback, because anyone who reaches it can attempt to log in
    /// to the donor as if from the donor's own machine.
    pub async fn run(self, listener: Listener) {
        serve_each(listener.incoming, "clone", |io| {
            let way = self.clone();
            async move { way.session(io).await }
        })
        .await;
    }

    async fn session(self, mut client: BoxIo) {
        let open = OpenGate {
            net: &self.net,
            tls: self.tls.as_ref(),
            own: None,
            endpoint: self.gate.clone(),
            cluster: self.cluster,
            from: self.recipient,
            to: self.donor,
            purpose: Purpose::Clone,
            wait: GATE_WAIT,
        };
        match open.open().await {
            Ok((mut gate, _)) => {
                let mut count = Count(&self.received);
                pump(&mut client, &mut gate, &mut count).await;
            }
            // The cloning mysqld only reports that it could not connect, so keep the real cause.
            Err(error) => {
                tracing::info!(donor = %self.donor, %error, "failed to connect to the clone donor's gate");
                *locked(&self.failure) = Some(error.to_string());
            }
        }
    }
}

/// Pump hooks that count the bytes received from the donor. They allow everything, because the
/// donor's gate checks the permit.
struct Count<'a>(&'a AtomicU64);

impl Watch for Count<'_> {
    fn passed_to_client(&mut self, bytes: &[u8]) {
        self.0.fetch_add(bytes.len() as u64, Ordering::Relaxed);
    }
}
