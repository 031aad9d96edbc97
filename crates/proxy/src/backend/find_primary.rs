//! Finds the primary and connects to it, waiting through a failover or switchover if necessary.

use std::net::IpAddr;
use std::time::Duration;

use quorate_types::NodeId;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep, timeout_at};

use crate::backend::BackendConnection;
use crate::backend::dial::REPLY_TIMEOUT;
use crate::backend::error::FindBackendError;
use crate::backend::proxy::Proxy;
use crate::gate::protocol::RequestedSessionKind;

/// How long one gate may keep a connection waiting before the proxy checks again which node is the
/// primary.
const MAX_GATE_WAIT: Duration = Duration::from_secs(1);
/// Delay after a failed attempt. It is short because usually the view is about to change or the
/// gate is about to open.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Connects to the primary for the client at `peer`, retrying until the connection wait timeout.
/// The error describes what prevented it.
pub(crate) async fn find_primary(
    proxy: &Proxy,
    peer: Option<IpAddr>,
    purpose: RequestedSessionKind,
) -> Result<BackendConnection, FindBackendError> {
    let deadline = Instant::now() + proxy.parts.settings.connection_wait;
    let mut route = proxy.route.subscribe();
    let mut last_error = None;
    loop {
        let attempt = async {
            proxy
                .switchover_pause
                .wait_until_resumed(proxy.route.subscribe())
                .await;
            let current_primary = match route.wait_for(|route| route.primary.is_some()).await {
                Ok(route) => route.primary,
                Err(_) => None,
            };
            let Some(primary) = current_primary else {
                return std::future::pending().await;
            };
            let wait = MAX_GATE_WAIT.min(deadline - Instant::now());
            let opened = tokio::select! {
                biased;
                _ = route.wait_for(|route| route.primary != current_primary) => return Ok(None),
                opened = connect_to_primary(proxy, primary, peer, purpose, wait) => opened,
            };
            opened.map(Some)
        };
        match timeout_at(deadline, attempt).await {
            Ok(Ok(Some(backend))) => return Ok(backend),
            Ok(Ok(None)) => {}
            Ok(Err(error)) => {
                tracing::debug!(
                    error = error.to_string(),
                    "failed to connect to the primary's gate"
                );
                // An attempt that fails immediately never hits the timeout, so check the deadline
                // here.
                if Instant::now() >= deadline {
                    return Err(error);
                }
                last_error = Some(error);
                tokio::select! {
                    _ = route.changed() => {}
                    () = sleep(RETRY_DELAY) => {}
                }
            }
            Err(_) if proxy.switchover_pause.is_paused(&route.borrow()) => {
                return Err(FindBackendError::PausedForSwitchover);
            }
            Err(_) if route.borrow().primary.is_none() => {
                let node = proxy.parts.node;
                return Err(FindBackendError::NoPrimary { node });
            }
            Err(_) => return Err(last_error.unwrap_or(FindBackendError::GateTimeout)),
        }
    }
}

/// Makes one attempt to open a connection that may write.
pub(crate) async fn connect_to_primary(
    proxy: &Proxy,
    node: NodeId,
    peer: Option<IpAddr>,
    purpose: RequestedSessionKind,
    wait: Duration,
) -> Result<BackendConnection, FindBackendError> {
    let (gate, epoch) = proxy
        .connect_to_gate(node, peer, purpose, wait)
        .await
        .map_err(FindBackendError::Gate)?;
    let mut backend =
        BackendConnection::primary(gate, epoch.ok_or(FindBackendError::NoEpoch { node })?);
    if proxy.is_standalone() && purpose.gets_ticket() {
        let read = backend
            .gate
            .read_exact(backend.ticket.get_or_insert_default());
        timeout_at(Instant::now() + REPLY_TIMEOUT, read)
            .await
            .ok()
            .and_then(Result::ok)
            .ok_or(FindBackendError::GateTimeout)?;
    }
    Ok(backend)
}
