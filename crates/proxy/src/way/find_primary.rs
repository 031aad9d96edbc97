//! Finds the primary and connects to it, waiting through a failover or switchover if necessary.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::gate::protocol::Purpose;
use crate::way::Way;
use crate::way::proxy::Proxy;

/// How long one gate may keep a connection waiting before the proxy checks again which node is the
/// primary.
const GATE_WAIT_MAX: Duration = Duration::from_secs(1);
/// Delay after a failed attempt. It is short because usually the view is about to change or the
/// gate is about to open.
const RETRY: Duration = Duration::from_millis(25);

/// Connects to the primary, retrying until the connection wait timeout. The error describes what
/// prevented it.
pub(crate) async fn find_primary(proxy: &Proxy) -> Result<Way, String> {
    let deadline = Instant::now() + proxy.parts.settings.wait_max;
    let mut route = proxy.route.subscribe();
    let mut why = String::new();
    loop {
        let attempt = async {
            proxy.holding.over(proxy.route.subscribe()).await;
            let known = match route.wait_for(|route| route.primary.is_some()).await {
                Ok(route) => route.primary,
                Err(_) => None,
            };
            let Some(primary) = known else {
                return std::future::pending().await;
            };
            let wait = GATE_WAIT_MAX.min(deadline - Instant::now());
            let opened = tokio::select! {
                biased;
                _ = route.wait_for(|route| route.primary != known) => return Ok(None),
                opened = proxy.open_gate(primary, Purpose::ReadWrite, wait) => opened,
            };
            match opened {
                Ok((gate, Some(epoch))) => Ok(Some(Way::primary(gate, epoch))),
                Ok((_, None)) => Err(format!("the gate of node {primary} did not report an epoch")),
                Err(error) => Err(error.to_string()),
            }
        };
        match timeout_at(deadline, attempt).await {
            Ok(Ok(Some(found))) => return Ok(found),
            Ok(Ok(None)) => {}
            Ok(Err(error)) => {
                tracing::debug!(error, "failed to connect to the primary's gate");
                // An attempt that fails immediately never hits the timeout, so check the deadline
                // here.
                if Instant::now() >= deadline {
                    return Err(error);
                }
                why = error;
                tokio::select! {
                    _ = route.changed() => {}
                    () = sleep(RETRY) => {}
                }
            }
            Err(_) if proxy.holding.holds(&route.borrow()) => {
                return Err("new connections are paused for a switchover".to_owned());
            }
            Err(_) if route.borrow().primary.is_none() => {
                let node = proxy.parts.node;
                return Err(format!(
                    "node {node} does not know of a primary; a majority of the nodes may be unreachable"
                ));
            }
            Err(_) if why.is_empty() => return Err("the primary's gate did not respond".to_owned()),
            Err(_) => return Err(why),
        }
    }
}
