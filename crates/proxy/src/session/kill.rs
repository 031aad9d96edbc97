//! Applies a client's `KILL` to all server connections of the session that it names.
//!
//! The id is either the one that a port gave that session, or a server's. The session may be on any node's port, and may
//! be reading from a replica. Every `KILL` runs with the client's own account, so MySQL checks the privileges.
//! Once mysqld has accepted it, the proxy of that session sends the cancelled command to no other server.

use std::io;
use std::time::Duration;

use quorate_sql::split_statements;
use quorate_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::error::Interrupt;
use super::refusal::reject_unsent;
use super::relay::SessionRelay;
use super::relogin::Relogin;
use super::route::{Delivery, PendingCommand};
use super::state::SessionState;
use crate::backend::migration_state::FIRST_PROXY_SESSION_ID;
use crate::backend::proxy::Proxy;
use crate::backend::{BackendConnection, BackendPrimaryOrReplica};
use crate::gate::protocol::RequestedSessionKind;
use crate::login::authenticate::ClientAccount;
use crate::packets::error_packet;
use crate::packets::frames::{HEADER_BYTES, packet};
use crate::packets::response::error_code;
use crate::session_directory::SessionConnection;
use crate::sql::analysis::StatementInfo;
use crate::sql::kill::KillStatement;
use crate::sql::pin_reason::SessionPinReason;
use crate::{Cancellation, CancelledCommand};

/// The time for logging in to another server and executing the statement there.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a `KILL` checks whether its target has reached the new primary.
const MIGRATION_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The error for a connection that has ended already.
const NO_SUCH_THREAD: u16 = 1094;

/// The work that remains for the session's own server.
enum LocalKill {
    /// The client's command, which may fail for an unknown id.
    Unchanged,
    /// This statement takes the place of the client's command.
    Replaced(Vec<u8>),
    /// Nothing is executed, and the client gets an error with this message.
    Refused(String),
}

/// A server's id that does not identify one session. Holds the port's ids of the candidates.
#[derive(Debug, PartialEq, Eq)]
struct AmbiguousId(Vec<u32>);

/// The session that sends a `KILL`.
#[derive(Clone, Copy)]
struct Killer<'a> {
    /// The node of its server.
    node: NodeId,
    user: &'a str,
    /// Whether it is on the read-only port, where its user's other connections may have got their ids from other replicas.
    is_reader: bool,
}

/// Executes a command that has `kill` as one of its statements. It becomes `unsent` if the server is lost first.
pub(super) async fn execute(
    relay: &mut SessionRelay<'_>,
    account: &ClientAccount,
    command: PendingCommand,
    kill: KillStatement,
    unsent: &mut Option<PendingCommand>,
) -> Result<(), Interrupt> {
    relay.waiting.announce_kill(kill.id);
    let payload = &command.packet[HEADER_BYTES..];
    let Ok((local, target)) = prepare(relay, account, payload, kill).await else {
        *unsent = Some(command);
        return Err(Interrupt::ServerLost);
    };
    let sent = match local {
        LocalKill::Unchanged => relay.send(&command, Delivery::Kill(kill), unsent).await,
        LocalKill::Replaced(sql) => {
            relay.tracker.on_sending(payload);
            let replacement = packet(0, &relay.state().replacement_query(payload, &sql));
            relay
                .send_to_server(&command, Some(&replacement), unsent)
                .await
        }
        LocalKill::Refused(text) => {
            let error = |sequence| error_packet::not_routed(sequence, &text);
            return reject_unsent(relay, &command.packet, error).await;
        }
    };
    let Some(target) = target.filter(|_| unsent.is_none()) else {
        return sent;
    };
    let response = match sent {
        Ok(()) => relay.read_response().await,
        Err(interrupt) => Err(interrupt),
    };
    // A lost response counts as accepted.
    let is_error = |response: &Vec<u8>| error_code(&response[HEADER_BYTES..]).is_some();
    if !response.as_ref().is_ok_and(is_error) && !relay.proxy.migration.directory.cancel(target) {
        relay.proxy.parts.interruptions.report_kill(target).await;
    }
    relay.waiting.end();
    Ok(relay.send_to_client(&response?).await?)
}

/// Returns the work for the session's own server, and for a single `KILL` the command that it cancels.
async fn prepare(
    relay: &mut SessionRelay<'_>,
    account: &ClientAccount,
    payload: &[u8],
    kill: KillStatement,
) -> io::Result<(LocalKill, Option<CancelledCommand>)> {
    let (state, own_node) = (relay.state(), relay.server.served_by.node());
    let (text, dialect) = (state.sql_text(payload).unwrap_or_default(), state.dialect());
    let statements = split_statements(text, dialect).into_iter();
    let mut statements: Vec<_> = statements.map(<[u8]>::to_vec).collect();
    if statements.len() <= 1 {
        return kill_elsewhere(relay, account, kill).await;
    }
    // Nothing is killed on other servers, because an earlier statement may fail.
    for statement in &mut statements {
        let Some(kill) = StatementInfo::analyze(statement, dialect).kill else {
            continue;
        };
        let mut listed = find_everywhere(relay.proxy, kill.id).await.into_iter();
        if let Some(local) = listed.find(|one| one.session_id == kill.id && one.node == own_node) {
            let id = local.connection_id;
            *statement = KillStatement { id, ..kill }.to_sql().into();
        }
    }
    Ok((LocalKill::Replaced(statements.join(&b';')), None))
}

async fn find_everywhere(proxy: &Proxy, id: u32) -> Vec<SessionConnection> {
    let mut listed = proxy.migration.directory.find(id);
    if let Some(source) = proxy.parts.role.fresh_reads() {
        listed.extend(source.find_sessions_elsewhere(id).await);
    }
    listed
}

/// Kills the target's connections to other servers.
async fn kill_elsewhere(
    relay: &mut SessionRelay<'_>,
    account: &ClientAccount,
    kill: KillStatement,
) -> io::Result<(LocalKill, Option<CancelledCommand>)> {
    let (proxy, own_node) = (relay.proxy, relay.server.served_by.node());
    wait_for_target(proxy, kill.id, relay.server.served_by).await;
    let mut listed = find_everywhere(proxy, kill.id).await;
    let killer = Killer {
        node: own_node,
        user: &account.login.user,
        is_reader: !relay.port.is_writable(),
    };
    let target = match choose_session(&listed, kill, killer) {
        Ok(target) => target,
        Err(AmbiguousId(sessions)) => {
            let text = format!(
                "Quorate: connection id {} is ambiguous, because a session has read it on another server. Use the id \
                 that the driver received when it connected. The candidates are {sessions:?}",
                kill.id
            );
            return Ok((LocalKill::Refused(text), None));
        }
    };
    listed.retain(|one| Some(one.session_id) == target);
    let with_id = |id| KillStatement { id, ..kill }.to_sql();
    let local = listed.iter().find(|one| one.node == own_node);
    let mut local = local.map(|one| one.connection_id);
    if listed.is_empty() && kill.id >= FIRST_PROXY_SESSION_ID {
        relay.state_mut().found_rows.invalidate();
        local = relay.server.find_by_attribute(kill.id).await?;
    }
    // The logins on other servers would use the account that the session has given up.
    let has_own_account = relay.state().pinned_by() != Some(SessionPinReason::UserChanged);
    let relogin = Relogin::new(proxy, relay.port, account);
    let mut failure = None;
    for other in listed.iter().filter(|one| one.node != own_node) {
        let sql = with_id(other.connection_id);
        let attempt = execute_on(proxy, (relogin, relay.state()), other.node, &sql);
        if !has_own_account || timeout(REMOTE_TIMEOUT, attempt).await != Ok(Some(())) {
            failure = Some(other.node);
        }
    }
    let local = match (local, failure) {
        (Some(id), _) if id == kill.id => LocalKill::Unchanged,
        (Some(id), _) => LocalKill::Replaced(with_id(id).into()),
        (None, _) if listed.is_empty() => LocalKill::Unchanged,
        (None, None) => LocalKill::Replaced(b"DO 0".to_vec()),
        (None, Some(node)) => LocalKill::Refused(format!(
            "Quorate: failed to kill connection {} on node {node}: the server is unavailable, or this account may \
             not kill it",
            kill.id
        )),
    };
    let cancelled = listed.first().and_then(|one| {
        Some(CancelledCommand {
            session_id: one.session_id,
            command_number: one.command_number?,
            cancellation: Cancellation::new(kill.only_query),
        })
    });
    Ok((local, cancelled))
}

/// Waits while a session of this proxy is on its way to the killer's primary with a command. Only a server on which it
/// has a connection can check the killer's privileges.
async fn wait_for_target(proxy: &Proxy, session_id: u32, own: BackendPrimaryOrReplica) {
    let BackendPrimaryOrReplica::Primary(epoch) = own else {
        return;
    };
    let (directory, deadline) = (&proxy.migration.directory, Instant::now() + REMOTE_TIMEOUT);
    while directory.is_migrating_to(session_id, epoch) && Instant::now() < deadline {
        sleep(MIGRATION_POLL_INTERVAL).await;
    }
}

/// Returns the port's id of the session that `id` refers to.
fn choose_session(
    listed: &[SessionConnection],
    KillStatement { id, only_query }: KillStatement,
    killer: Killer<'_>,
) -> Result<Option<u32>, AmbiguousId> {
    let has_id = |one: &SessionConnection| {
        let is_readers = killer.is_reader && one.is_id_known && one.user == killer.user;
        one.session_id == id || one.connection_id == id && (one.node == killer.node || is_readers)
    };
    let had_id = |one: &SessionConnection| one.former_id == Some(id) && one.user == killer.user;
    let mut candidates: Vec<_> = listed
        .iter()
        .filter(|one| has_id(one) || had_id(one))
        .collect();
    candidates.dedup_by_key(|one| one.session_id);
    // Only a busy session has a query to cancel.
    let busy: Vec<_> = candidates
        .iter()
        .filter(|one| one.command_number.is_some())
        .collect();
    match (&candidates[..], &busy[..]) {
        ([], _) => Ok(None),
        // A former id only casts doubt, because it may also name a connection that has just ended.
        ([one], _) if has_id(one) => Ok(Some(one.session_id)),
        (_, [one]) if only_query && has_id(one) => Ok(Some(one.session_id)),
        (all, _) => Err(AmbiguousId(all.iter().map(|one| one.session_id).collect())),
    }
}

/// Executes the `KILL` in a copy of the session, which has its roles.
async fn execute_on(
    proxy: &Proxy,
    (relogin, state): (Relogin<'_>, &SessionState),
    node: NodeId,
    sql: &str,
) -> Option<()> {
    let purpose = RequestedSessionKind::ReadOnly;
    let gate = proxy.connect_to_gate(node, relogin.peer(), purpose, Duration::ZERO);
    let backend = match gate.await.ok()? {
        (gate, Some(epoch)) => BackendConnection::primary(gate, epoch),
        (gate, None) => BackendConnection::replica(gate, node, None),
    };
    let mut server = relogin.open_for_reads(backend, state).await.ok()?;
    let error = error_code(&server.execute(sql).await.ok()?);
    matches!(error, None | Some(NO_SUCH_THREAD)).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: u32 = FIRST_PROXY_SESSION_ID;

    fn connection(session: u32, node: u64, is_busy: bool) -> SessionConnection {
        SessionConnection {
            session_id: SESSION + session,
            node: NodeId(node),
            connection_id: 7,
            user: "web".to_owned(),
            command_number: is_busy.then_some(0),
            is_id_known: true,
            former_id: None,
        }
    }

    #[test]
    fn server_id_refers_to_another_server_only_for_its_reader() {
        let choose = |listed: &[SessionConnection], reader: Option<&str>| {
            let kill = KillStatement {
                id: 7,
                only_query: true,
            };
            let killer = Killer {
                node: NodeId(1),
                user: reader.unwrap_or("web"),
                is_reader: reader.is_some(),
            };
            choose_session(listed, kill, killer).map(|found| found.map(|id| id - SESSION))
        };
        let (local, remote) = (connection(1, 1, false), connection(2, 2, true));
        let both = [local.clone(), remote.clone()];
        assert_eq!(choose(&both, None), Ok(Some(1)));
        assert_eq!(choose(&both, Some("other")), Ok(Some(1)));
        assert_eq!(choose(&both, Some("web")), Ok(Some(2)));
        assert_eq!(
            choose(&[connection(1, 1, true), remote.clone()], Some("web")),
            Err(AmbiguousId(vec![SESSION + 1, SESSION + 2]))
        );
        assert_eq!(
            choose(&[local, connection(2, 2, false)], Some("web")),
            Err(AmbiguousId(vec![SESSION + 1, SESSION + 2]))
        );
        let unread = SessionConnection {
            is_id_known: false,
            ..remote
        };
        assert_eq!(choose(&[unread], Some("web")), Ok(None));
    }

    #[test]
    fn former_id_never_closes_the_session_that_has_it_now() {
        let choose = |listed: &[SessionConnection], only_query, user| {
            let killer = Killer {
                node: NodeId(1),
                user,
                is_reader: false,
            };
            choose_session(listed, KillStatement { id: 7, only_query }, killer).ok()
        };
        let migrated = |is_busy| SessionConnection {
            connection_id: 9,
            former_id: Some(7),
            ..connection(1, 1, is_busy)
        };
        assert_eq!(choose(&[migrated(true)], false, "web"), None);
        let running = [migrated(false), connection(2, 1, true)];
        assert_eq!(choose(&running, true, "web"), Some(Some(SESSION + 2)));
        let both = [migrated(true), connection(2, 1, false)];
        assert_eq!(choose(&both, false, "web"), None);
        assert_eq!(choose(&both, true, "web"), None);
        assert_eq!(choose(&both, false, "dba"), Some(Some(SESSION + 2)));
    }
}
