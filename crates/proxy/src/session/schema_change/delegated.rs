//! Has a node authorize a standalone proxy's online schema change.
//!
//! A node alters the table with its own account, so it cannot trust a proxy to check the client's privileges. The proxy
//! therefore sends the statement in a copy of the session to the port of the primary's node, which executes it at most once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_types::{NodeId, Role};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::authorization::AlterAuthorization;
use super::change::{interruption_error, wait_for_kill};
use super::client_query;
use super::session_copy::{SessionCopyError, StatementContext, open_copy};
use crate::OnlineSchemaChanges;
use crate::backend::BackendPrimaryOrReplica;
use crate::backend::port_kind::{PortKind, is_primary_alive};
use crate::backend::proxy::Proxy;
use crate::login::authenticate::ClientAccount;
use crate::packets::frames::LOGIN_STEP_TIMEOUT;
use crate::packets::internal_query::send_command;
use crate::packets::response::error_code;
use crate::session::error::{CloseReason, Interrupt};
use crate::session::relay::SessionRelay;
use crate::session::relogin::Relogin;
use crate::session::server::BackendSession;
use crate::session::state::SessionState;

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The error with which a node closes a session without having executed its command.
const NOT_EXECUTED: u16 = 2006;
const NODE_LOST: &str = "Quorate: lost the node that had received the online schema change, which may still be running or may \
    have completed: check `quorate status` and the table definition.";

/// Sends the statement `text` to a node. The session's own server may be lost afterwards.
pub(super) async fn authorize(
    relay: &mut SessionRelay<'_>,
    account: &ClientAccount,
    changes: &dyn OnlineSchemaChanges,
    text: &[u8],
    allows_plain: bool,
) -> Result<AlterAuthorization, Interrupt> {
    let context =
        match StatementContext::read(&mut relay.server, changes.relevant_settings()).await? {
            Ok(context) => context,
            Err(error) => return Ok(AlterAuthorization::Final(error)),
        };
    // Mark the session idle, because a switchover would otherwise wait for it while it delays the copy.
    relay.tracker.pause.set_busy(false);
    let request = AuthorizationRequest {
        proxy: relay.proxy,
        account,
        state: &relay.tracker.state,
        context,
        command: client_query(relay, text),
    };
    let result = tokio::select! {
        biased;
        result = Box::pin(request.send_to_primary(&mut relay.server)) => result,
        reason = relay.client.wait_for_close() => return Err(reason.into()),
    };
    relay.tracker.update_activity();
    match result {
        // The session's own connection was idle, so a `KILL` has interrupted nothing.
        Ok(Some(AlterAuthorization::Plain(_))) | Err(_)
            if relay.tracker.identity.command.cancellation().is_some() =>
        {
            Ok(AlterAuthorization::Final(interruption_error().to_payload()))
        }
        Ok(Some(authorization)) => Ok(authorization),
        Ok(None) => Err(CloseReason::WithError("primary_changed", NODE_LOST.to_owned()).into()),
        Err(error) if allows_plain && !matches!(error, SessionCopyError::NodeUnavailable) => {
            Ok(AlterAuthorization::Plain(error.to_string()))
        }
        Err(error) => {
            let text = format!(
                "Quorate: the table was not changed online, because {error}. \
                 Run the statement on a node's read-write port, or add ALGORITHM=DEFAULT"
            );
            let error = ServerError::new(ServerError::UNKNOWN_ERROR, "HY000", text);
            Ok(AlterAuthorization::Final(error.to_payload()))
        }
    }
}

struct AuthorizationRequest<'a> {
    proxy: &'a Proxy,
    account: &'a ClientAccount,
    state: &'a SessionState,
    context: StatementContext,
    command: Vec<u8>,
}

impl AuthorizationRequest<'_> {
    /// Tries each new primary until one has received the statement. Returns `None` if its response is lost.
    async fn send_to_primary(
        &self,
        original: &mut BackendSession,
    ) -> Result<Option<AlterAuthorization>, SessionCopyError> {
        let (proxy, mut primary) = (self.proxy, original.served_by);
        let deadline = Instant::now() + proxy.parts.settings.connection_wait;
        loop {
            let result = self.send_to(primary.node(), original).await;
            let view = proxy.parts.role.view().borrow().clone();
            let is_stopping = view
                .nodes
                .get(&primary.node())
                .is_some_and(|node| node.is_stopping);
            if !matches!(result, Err(SessionCopyError::NodeUnavailable))
                || !is_stopping
                    && (Instant::now() >= deadline || is_primary_alive(proxy, primary).await)
            {
                return result;
            }
            sleep(RETRY_DELAY).await;
            primary = proxy
                .route
                .borrow()
                .epoch
                .map_or(primary, BackendPrimaryOrReplica::Primary);
        }
    }

    async fn send_to(
        &self,
        node: NodeId,
        original: &mut BackendSession,
    ) -> Result<Option<AlterAuthorization>, SessionCopyError> {
        let mut copy = open_copy(self.proxy, self.account, self.state, node).await?;
        self.context.apply(&mut copy, self.state).await?;
        // A `KILL` must find only the original in this proxy's directory.
        let BackendSession {
            mut io,
            connection_id,
            ..
        } = { copy };
        let is_done = AtomicBool::new(false);
        let execute = async {
            let response = tokio::select! {
                biased;
                response = send_command(&mut io, &self.command) => response.ok(),
                () = wait_until_down(self.proxy, node) => None,
            };
            is_done.store(true, Ordering::Relaxed);
            response
        };
        let (response, is_killed) = tokio::join!(
            execute,
            self.forward_kills(original, node, connection_id, &is_done)
        );
        Ok(match response.map(AlterAuthorization::parse) {
            None => None,
            Some(AlterAuthorization::Final(response))
                if error_code(&response) != Some(NOT_EXECUTED) =>
            {
                Some(AlterAuthorization::Final(response))
            }
            Some(_) if is_killed => {
                Some(AlterAuthorization::Final(interruption_error().to_payload()))
            }
            Some(AlterAuthorization::Final(_)) => return Err(SessionCopyError::NodeUnavailable),
            authorization => authorization,
        })
    }

    /// Passes each `KILL` of the session to its copy, which has the id `copy_id` on `node`, until `is_done` is set. Returns
    /// whether there was one.
    async fn forward_kills(
        &self,
        original: &mut BackendSession,
        node: NodeId,
        copy_id: u32,
        is_done: &AtomicBool,
    ) -> bool {
        let Self {
            proxy,
            account,
            state,
            ..
        } = *self;
        let port = PortKind::ReadWrite;
        let kill = state.status.query_payload(format!("KILL QUERY {copy_id}"));
        // After a switchover, a `KILL` finds this connection in place of the original.
        let (mut substitute, mut is_killed) = (None, false);
        let mut next_login = Instant::now();
        while !is_done.load(Ordering::Relaxed) {
            if is_killed {
                if let Ok(mut killer) = open_copy(proxy, account, state, node).await {
                    let _ = timeout(LOGIN_STEP_TIMEOUT, send_command(&mut killer.io, &kill)).await;
                }
                sleep(RETRY_DELAY).await;
                continue;
            }
            let server = substitute.as_mut().unwrap_or(&mut *original);
            if let Ok(was_killed) = wait_for_kill(server, "a table").await {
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
                    break;
                };
                substitute = Box::pin(relogin.connect(account.peer, None, &credential, state))
                    .await
                    .ok();
            }
        }
        is_killed
    }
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
