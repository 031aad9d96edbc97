//! A standalone proxy's online schema change.
//!
//! A node alters the table with its own account, so it cannot take a proxy's word for the client's privileges. The proxy
//! therefore sends the statement in a copy of the session to the read-write port of the primary's node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_types::{NodeId, Role};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::change::wait_for_kill;
use super::client_query;
use crate::backend::port_kind::{PortKind, is_primary_alive};
use crate::backend::proxy::Proxy;
use crate::backend::{BackendConnection, BackendPrimaryOrReplica};
use crate::login::authenticate::ClientAccount;
use crate::packets::frames::LOGIN_STEP_TIMEOUT;
use crate::packets::internal_query::{query_row, send_command};
use crate::session::error::{CloseReason, Interrupt};
use crate::session::relay::SessionRelay;
use crate::session::relogin::Relogin;
use crate::session::server::BackendSession;
use crate::session::state::SessionState;
use crate::standalone::ProxyPortService;

const RETRY_DELAY: Duration = Duration::from_millis(250);
const NOT_COPIED: &str = "Quorate: the table was not changed, because the proxy failed to copy this session for an online \
    schema change. That needs a session that can migrate, and nodes that enforce host_restrictions. \
    Run the statement on a node's read-write port, or add ALGORITHM=DEFAULT";
const NODE_LOST: &str = "Quorate: lost the node that ran the online schema change, which may still be running or may have \
    completed: check `quorate status` and the table definition.";

/// Executes the statement `text`, whose meaning depends on the variables `settings`. Returns the response's payload.
pub(super) async fn alter(
    relay: &mut SessionRelay<'_>,
    account: &ClientAccount,
    settings: &[&str],
    text: &[u8],
) -> Result<Vec<u8>, Interrupt> {
    let variables = settings
        .iter()
        .map(|name| format!(", @@SESSION.{name}"))
        .collect::<Vec<_>>()
        .concat();
    let context = format!(
        "SELECT CURRENT_USER(), CURRENT_ROLE(), DATABASE(), @@character_set_client{variables} LIMIT 1"
    );
    let original = match relay.server.query_row(&context).await? {
        Ok(row) => row,
        Err(error) => return Ok(error),
    };
    let (proxy, primary, command) = (
        relay.proxy,
        relay.server.served_by,
        client_query(relay, text),
    );
    // Mark the session idle, because a switchover need not wait for the change.
    relay.tracker.pause.set_busy(false);
    let (state, server) = (&relay.tracker.state, &mut relay.server);
    let work = async {
        let open = async {
            let mut copy = open_copy(proxy, account, state, primary).await?;
            // The session can have inherited other settings, or have some that were not replayed.
            let row = query_row(
                &mut copy.io,
                &state.status.query_payload(&context),
                state.status.capabilities(),
            )
            .await;
            (row.ok()?.ok()? == original).then_some(copy)
        };
        let Some(BackendSession {
            mut io,
            connection_id,
            ..
        }) = open.await
        else {
            return Some(
                ServerError::new(ServerError::UNKNOWN_ERROR, "HY000", NOT_COPIED).to_payload(),
            );
        };
        let is_done = AtomicBool::new(false);
        let execute = async {
            let response = send_command(&mut io, &command).await;
            is_done.store(true, Ordering::Relaxed);
            response.ok()
        };
        let forward_kill = forward_kills(proxy, account, state, server, connection_id, &is_done);
        tokio::join!(execute, forward_kill).0
    };
    let response = tokio::select! {
        biased;
        response = work => response,
        reason = relay.client.wait_for_close() => return Err(reason.into()),
        () = wait_until_down(proxy, primary.node()) => None,
    };
    relay.tracker.update_activity();
    response.ok_or_else(|| CloseReason::WithError("primary_changed", NODE_LOST.to_owned()).into())
}

/// Passes each `KILL` of the session to its copy, which has the id `copy_id`, until `is_done` is set.
async fn forward_kills(
    proxy: &Proxy,
    account: &ClientAccount,
    state: &SessionState,
    original: &mut BackendSession,
    copy_id: u32,
    is_done: &AtomicBool,
) {
    let (primary, port) = (original.served_by, PortKind::ReadWrite);
    let kill = state.status.query_payload(format!("KILL QUERY {copy_id}"));
    // After a switchover, a `KILL` finds this connection in place of the original.
    let (mut substitute, mut is_killed) = (None, false);
    let mut next_login = Instant::now();
    while !is_done.load(Ordering::Relaxed) {
        if is_killed {
            if let Some(mut killer) = open_copy(proxy, account, state, primary).await {
                let _ = timeout(LOGIN_STEP_TIMEOUT, send_command(&mut killer.io, &kill)).await;
            }
            sleep(RETRY_DELAY).await;
            continue;
        }
        let server = substitute.as_mut().unwrap_or(&mut *original);
        if let Ok(was_killed) = wait_for_kill(server).await {
            is_killed = was_killed;
            continue;
        }
        server.abandon();
        // A session that cannot migrate loses its locks with its server, so its change must not continue.
        let lost = server.served_by;
        is_killed = state.migration_blocker().is_some() || is_primary_alive(proxy, lost).await;
        if !is_killed {
            // A `KILL` during the login is lost, so only repeated attempts wait.
            sleep_until(next_login).await;
            next_login = Instant::now() + RETRY_DELAY;
            let relogin = Relogin::new(proxy, &port, account);
            let Ok(credential) = relogin.credential() else {
                return;
            };
            substitute = Box::pin(relogin.connect(account.peer, None, &credential, state))
                .await
                .ok();
        }
    }
}

/// Logs in to the port of the node that has, or had, the server `primary`.
async fn open_copy(
    proxy: &Proxy,
    account: &ClientAccount,
    state: &SessionState,
    primary: BackendPrimaryOrReplica,
) -> Option<BackendSession> {
    let (parts, node) = (&proxy.parts, primary.node());
    let address = parts.gate_resolver.gate_address(node)?;
    let connect =
        ProxyPortService::Session.connect(&*parts.net, parts.tls.as_ref(), node, &address);
    let io = timeout(LOGIN_STEP_TIMEOUT, connect).await.ok()?.ok()?;
    // With TLS the node learns the password, so that the copy survives a switchover.
    let account = ClientAccount {
        has_tls: true,
        ..account.clone()
    };
    // The node marks and tracks the copy's commits itself.
    let port = PortKind::ReadOnly(None);
    let relogin = Relogin::new(proxy, &port, &account);
    let mut route = proxy.route.subscribe();
    let epoch = timeout(
        LOGIN_STEP_TIMEOUT,
        route.wait_for(|route| route.epoch.is_some()),
    )
    .await
    .ok()?
    .ok()?
    .epoch?;
    // Inherited settings are not restored, because the query that reads them would pin the copy to its server.
    let (backend, credential) = (
        BackendConnection::primary(io, epoch),
        relogin.credential().ok()?,
    );
    let mut copy = Box::pin(relogin.open(backend, &credential, &SessionState::default()))
        .await
        .ok()?;
    let commands = state.replay_commands();
    (commands.is_empty()
        || timeout(LOGIN_STEP_TIMEOUT, copy.execute_pipelined(&commands))
            .await
            .ok()?
            .ok()?)
    .then_some(copy)
}

async fn wait_until_down(proxy: &Proxy, node: NodeId) {
    let _ = proxy
        .parts
        .role
        .view()
        .wait_for(|view| {
            view.nodes
                .get(&node)
                .is_none_or(|node| node.role == Role::Down)
        })
        .await;
}
