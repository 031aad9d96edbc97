//! Pings a session's primary while a replica does its work. The server closes connections that are idle for
//! `wait_timeout`.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::backend::proxy::Proxy;
use crate::packets::protocol::COM_PING;
use crate::session::server::BackendSession;

/// Half of the shortest `wait_timeout`.
const PING_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct PrimaryKeepalive {
    used_at: Instant,
}

impl PrimaryKeepalive {
    pub(super) fn new() -> Self {
        let used_at = Instant::now();
        Self { used_at }
    }

    pub(super) fn on_used(&mut self) {
        self.used_at = Instant::now();
    }

    /// Awaits `work`, and pings the primary whenever that is due. A lost connection is ignored, because the next command
    /// for the primary detects it.
    pub(super) async fn during<T>(
        &mut self,
        proxy: &Proxy,
        primary: &mut BackendSession,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        loop {
            let due_at = self.used_at + PING_INTERVAL;
            if Instant::now() < due_at {
                tokio::select! {
                    biased;
                    output = &mut work => return output,
                    () = sleep_until(due_at) => {}
                }
            }
            let lost = proxy.wait_until_backend_lost(primary.served_by);
            tokio::select! {
                biased;
                () = lost => primary.abandon(),
                _ = primary.run_silently(&[COM_PING]) => {}
            }
            self.on_used();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::time::sleep;

    use super::*;
    use crate::ProxySettings;
    use crate::backend::BackendConnection;
    use crate::testing::{TestCluster, epoch, packet};

    #[tokio::test(start_paused = true)]
    async fn late_response_to_a_dropped_ping_is_not_taken_for_the_next_one() {
        let cluster = TestCluster::start(1, ProxySettings::default()).await;
        cluster.make_primary(1, 5);
        let (gate, mut server) = tokio::io::duplex(64);
        let backend = BackendConnection::primary(quorate_net::BoxIo::new(gate), epoch(5));
        let mut primary = BackendSession::new(backend);
        let lose_and_regain_primary = async {
            sleep(2 * PING_INTERVAL).await;
            cluster.change_view(|view| view.epoch = None);
            sleep(PING_INTERVAL / 5).await;
            cluster.make_primary(1, 5);
        };
        let (mut keepalive, proxy) = (PrimaryKeepalive::new(), &cluster.node(1).proxy);
        let read = sleep(PING_INTERVAL * 5 / 2);
        tokio::join!(
            keepalive.during(proxy, &mut primary, read),
            lose_and_regain_primary
        );

        let _ = server.write_all(&packet(1, &[0, 0, 0, 2, 0, 0, 0])).await;
        let response = primary.execute("COMMIT").await;
        assert!(
            response.is_err(),
            "COMMIT received the response {response:?}"
        );
    }
}
