//! The client's login on the first server of its session. If that server is lost during the login,
//! the proxy completes the login on another server.

use std::collections::BTreeSet;
use std::pin::pin;

use quorate_mysql_wire::{ConnectError, Credential};
use quorate_types::Secret;
use tokio::time::{Instant, sleep, timeout};

use super::error::{CloseReason, LoginFailure};
use super::relay::SessionRelay;
use super::relogin::Relogin;
use super::server::{BackendSession, SESSION_ID_ATTRIBUTE};
use super::state::SessionState;
use crate::backend::BackendPrimaryOrReplica;
use crate::backend::find_primary::find_primary;
use crate::backend::find_read_backend::try_read_backends;
use crate::backend::port_kind::{PortKind, RECONNECT_DELAY};
use crate::gate::protocol::RequestedSessionKind;
use crate::login::attributes::with_attribute;
use crate::login::authenticate::{AuthOutcome, AuthRelay, ClientAccount, PendingLogin};
use crate::login::read_greeting;
use crate::packets::downgrade::downgrade_responses;
use crate::packets::error_packet::ER_CON_COUNT_ERROR;
use crate::packets::frames::{HEADER_BYTES, LOGIN_STEP_TIMEOUT, packet, write};
use crate::packets::protocol::MIGRATION_CAPABILITIES;
use crate::packets::response::error_code;
use crate::pump::ForwardingStopReason;

/// How far the proxy could follow a client's login.
pub(super) enum FirstLogin {
    /// Holds the account with which the session can log in again.
    Complete(Box<ClientAccount>),
    /// The client's first packet, which has not been forwarded, turns on TLS or compression up to the server.
    Opaque(Vec<u8>),
}

/// Relays the client's login.
pub(super) async fn log_in(
    relay: &mut SessionRelay<'_>,
    may_reserve: bool,
) -> Result<FirstLogin, CloseReason> {
    let (proxy, frontend) = (relay.proxy, &relay.proxy.parts.frontend);
    if !frontend.keeps_sessions {
        relay.state_mut().disable_migration();
    }
    let session = relay.tracker.identity.clone();
    let id = session.id;
    let mut greeting = first_greeting(relay).await?;
    let machine = proxy.machine_of(relay.client.peer()).await;
    let is_full = error_code(&greeting[HEADER_BYTES..]) == Some(ER_CON_COUNT_ERROR);
    // Without a certificate, the login may be unreadable.
    let is_reserved = is_full && may_reserve && frontend.tls.is_some();
    if is_reserved {
        greeting = reserved_greeting(relay).await.unwrap_or(greeting);
    }
    let (served_by, lost) = (relay.server.served_by, relay.server_lost());
    let (client, server, hooks) = (
        &mut relay.client.io,
        &mut relay.server.io,
        &mut relay.tracker,
    );
    let login_relay = frontend.login_relay(id, machine);
    let greeted = login_relay.exchange_greeting(client, server, hooks, greeting);
    let greeted = greeted.await.map_err(CloseReason::client_io)?;
    let mut greeted = greeted.map_err(|_| CloseReason::CLIENT_CLOSED)?;
    if greeted.is_opaque() {
        return Ok(FirstLogin::Opaque(greeted.login));
    }
    session.notes.lock().client_address = greeted.remote_address;
    if !proxy.is_standalone() {
        greeted.login = with_attribute(greeted.login, SESSION_ID_ATTRIBUTE, &id.to_string());
    }
    let added = greeted.add_capabilities(MIGRATION_CAPABILITIES);
    added.map_err(CloseReason::client_io)?;
    if let Some(tls) = &frontend.tls
        && proxy.uses_socket_tls(greeted.peer, greeted.has_tls)
    {
        greeted.start_socket_tls(tls, server).await;
        relay.server.has_socket_tls = true;
    }
    let server_lost = pin!(lost);
    let authentication = AuthRelay {
        client,
        server,
        hooks,
        passwords: &proxy.migration.passwords,
        session,
        is_reserved,
        is_standalone: proxy.is_standalone(),
        needs_socket_tls: &proxy.migration.needs_socket_tls,
        refusals: frontend
            .admits_without_migration
            .then_some(&proxy.migration.password_refusals),
        has_alternatives: matches!(served_by, BackendPrimaryOrReplica::Replica(_)),
        server_lost: Some(server_lost),
    };
    let outcome = authentication.run(&greeted).await;
    let outcome = outcome.map_err(CloseReason::client_io)?;
    let account = complete(relay, outcome, greeted.client_capabilities).await?;
    Ok(FirstLogin::Complete(Box::new(account)))
}

/// Prepares the session for its first command, after a second login if the first has not sufficed.
async fn complete(
    relay: &mut SessionRelay<'_>,
    outcome: AuthOutcome,
    client_capabilities: u32,
) -> Result<ClientAccount, CloseReason> {
    let proxy = relay.proxy;
    let (mut account, changed_server) = match outcome {
        AuthOutcome::Success(account, ok) => {
            relay
                .server
                .on_login(proxy, &account, account.connection_id);
            refuse_if_blocked(relay, &account, ok[HEADER_BYTES - 1]).await?;
            write(&mut relay.client.io, &ok)
                .await
                .map_err(CloseReason::client_io)?;
            (account, false)
        }
        AuthOutcome::ServerLost(login) => (finish_interrupted(relay, login).await?, true),
        AuthOutcome::NeedsSocketTls(login, error) => {
            (retry_with_socket_tls(relay, login, error).await?, true)
        }
        AuthOutcome::Declined(login, error) => (retry_declined(relay, login, error).await?, true),
        AuthOutcome::Closed(ForwardingStopReason::ServerClosed) => {
            return Err(CloseReason::Silent("server"));
        }
        AuthOutcome::Closed(_) => return Err(CloseReason::CLIENT_CLOSED),
    };
    account.keep_password(&proxy.migration.passwords);
    relay.tracker.on_login(&account);
    if !proxy.parts.frontend.keeps_sessions {
        account.forget_proof();
    }
    if changed_server {
        relay.state_mut().on_migrated();
    }
    if client_capabilities & MIGRATION_CAPABILITIES != MIGRATION_CAPABILITIES {
        let status = relay.state().status.flags_after_rollback();
        downgrade_responses(&mut relay.client.io, client_capabilities, status);
    }
    Ok(account)
}

/// Ends a replica's login with the primary's error if the account is blocked there. Each server counts failed logins
/// only in its memory, so nothing but a login shows that.
async fn refuse_if_blocked(
    relay: &mut SessionRelay<'_>,
    account: &ClientAccount,
    sequence: u8,
) -> Result<(), CloseReason> {
    const ER_ACCOUNT_BLOCKED: u16 = 3955;
    let (proxy, served_by) = (relay.proxy, relay.server.served_by);
    // A block ends with its primary.
    if matches!(served_by, BackendPrimaryOrReplica::Primary(_))
        || proxy.route.borrow().primary.is_none()
    {
        return Ok(());
    }
    let relogin = Relogin::new(proxy, relay.port, account);
    relogin.record_account(served_by).await;
    if !account
        .snapshot
        .get()
        .is_some_and(|account| account.locks_after_failures)
    {
        return Ok(());
    }
    let login = async {
        let (credential, state) = (relogin.credential().ok()?, SessionState::default());
        let primary = PortKind::ReadWrite
            .connect_first(proxy, account.peer)
            .await
            .ok()?;
        relogin.open(primary, &credential, &state).await.err()
    };
    match timeout(LOGIN_STEP_TIMEOUT, Box::pin(login)).await {
        Ok(Some(LoginFailure::Connect(ConnectError::Server(error))))
            if error.code == ER_ACCOUNT_BLOCKED =>
        {
            let error = packet(sequence, &error.to_payload());
            write(&mut relay.client.io, &error)
                .await
                .map_err(CloseReason::client_io)?;
            Err(CloseReason::Silent("server"))
        }
        _ => Ok(()),
    }
}

/// Returns the server's greeting. If the server is lost first, tries other servers until the wait
/// timeout expires.
async fn first_greeting(relay: &mut SessionRelay<'_>) -> Result<Vec<u8>, CloseReason> {
    let (proxy, port) = (relay.proxy, relay.port);
    let deadline = Instant::now() + proxy.parts.settings.connection_wait;
    loop {
        let lost = relay.server_lost();
        let greeting = tokio::select! {
            biased;
            greeting = read_greeting(&mut relay.server.io) => greeting,
            () = lost => None,
        };
        if let Some(greeting) = greeting {
            return Ok(greeting);
        }
        if Instant::now() >= deadline {
            return Err(CloseReason::ServerLost);
        }
        sleep(RECONNECT_DELAY).await;
        let backend = port.connect_first(proxy, relay.client.peer()).await;
        relay.server = BackendSession::new(backend.map_err(|cause| {
            let text = format!("Quorate: {cause}. Reconnect to try again.");
            CloseReason::WithError(port.server_lost_error().0, text)
        })?);
    }
}

/// Moves the session to one of the primary's connections for administrators. As in MySQL, only the login shows whether
/// the client is one.
async fn reserved_greeting(relay: &mut SessionRelay<'_>) -> Option<Vec<u8>> {
    let purpose = RequestedSessionKind::Administrator;
    let backend = find_primary(relay.proxy, relay.client.peer(), purpose).await;
    relay.server = BackendSession::new(backend.ok()?);
    read_greeting(&mut relay.server.io).await
}

/// Completes an interrupted login on another server, with the password that the client has proved
/// it knows.
async fn finish_interrupted(
    relay: &mut SessionRelay<'_>,
    mut login: PendingLogin,
) -> Result<ClientAccount, CloseReason> {
    let password = find_password(relay, &mut login).await?;
    let password = password.ok_or(CloseReason::ServerLost)?;
    let relogin = Relogin::new(relay.proxy, relay.port, &login.account);
    let (peer, state) = (relay.client.peer(), SessionState::default());
    let credential = Credential::Password(password.clone());
    let server = relogin.connect(peer, None, &credential, &state);
    relay.server = server.await?;
    cache_password(relay, &login, &password);
    confirm(relay, login).await
}

fn cache_password(relay: &SessionRelay<'_>, login: &PendingLogin, password: &Secret) {
    if !password.expose().is_empty() {
        let passwords = &relay.proxy.migration.passwords;
        passwords.insert(&login.account.login.user, password.expose());
    }
}

/// Repeats a login whose password mysqld has accepted before it sent `error`. The client gets that error if the proxy
/// cannot learn the password.
async fn retry_with_socket_tls(
    relay: &mut SessionRelay<'_>,
    mut login: PendingLogin,
    mut error: Vec<u8>,
) -> Result<ClientAccount, CloseReason> {
    let (proxy, port) = (relay.proxy, relay.port);
    proxy.on_secure_transport_required();
    if let Some(password) = find_password(relay, &mut login).await? {
        let backend = port
            .connect_first(proxy, None)
            .await
            .map_err(|_| CloseReason::ServerLost)?;
        let (credential, state) = (
            Credential::Password(password.clone()),
            SessionState::default(),
        );
        match Relogin::new(proxy, port, &login.account)
            .open(backend, &credential, &state)
            .await
        {
            Ok(server) => {
                relay.server = server;
                cache_password(relay, &login, &password);
                return confirm(relay, login).await;
            }
            // mysqld checks the database and the account's limits only after the transport.
            Err(LoginFailure::Connect(ConnectError::Server(refusal))) => {
                error = packet(0, &refusal.to_payload())
            }
            Err(failure) if failure.is_transient() => {
                return finish_interrupted(relay, login).await;
            }
            Err(_) => {}
        }
    }
    relay.send_to_client(&login.renumber_error(error)).await?;
    Err(CloseReason::Silent("server"))
}

/// Tries other servers for a read-only session that a replica rejected for a reason unrelated to
/// the client. If no other server accepts the login, the client receives the replica's `error`.
async fn retry_declined(
    relay: &mut SessionRelay<'_>,
    mut login: PendingLogin,
    error: Vec<u8>,
) -> Result<ClientAccount, CloseReason> {
    let (proxy, port, peer) = (relay.proxy, relay.port, relay.client.peer());
    let credential = find_password(relay, &mut login)
        .await?
        .map(Credential::Password);
    let mut tried = BTreeSet::from([relay.server.served_by.node()]);
    let search = port.read_preference();
    let state = SessionState::default();
    while let Some(credential) = &credential
        && let Some(backend) =
            try_read_backends(proxy, peer, port.freshness(), search, &mut tried).await
    {
        let relogin = Relogin::new(proxy, port, &login.account);
        let opened = relogin.open(backend, credential, &state).await;
        if let Ok(server) = opened {
            relay.server = server;
            return confirm(relay, login).await;
        }
    }
    relay.send_to_client(&login.renumber_error(error)).await?;
    Err(CloseReason::Silent("server"))
}

/// Returns the password that matches the client's authentication response. If it is not cached,
/// requests it from the client.
async fn find_password(
    relay: &mut SessionRelay<'_>,
    login: &mut PendingLogin,
) -> Result<Option<Secret>, CloseReason> {
    if login.password.is_none() {
        let (user, proof) = (&login.account.login.user, &login.account.proof);
        login.password = match proof.response.is_empty() {
            true => Some(Secret::default()),
            false => relay.proxy.migration.passwords.find(user, proof),
        };
    }
    if login.password.is_none() && relay.proxy.migration.passwords.is_enabled() {
        let request = login.request_password(&mut relay.client.io, &mut relay.tracker);
        request.await.map_err(CloseReason::client_io)?;
    }
    Ok(login.password.clone())
}

/// Reports to the client that its login has succeeded.
async fn confirm(
    relay: &mut SessionRelay<'_>,
    login: PendingLogin,
) -> Result<ClientAccount, CloseReason> {
    refuse_if_blocked(relay, &login.account, login.sequence).await?;
    for packet in login.final_packets() {
        relay.send_to_client(&packet).await?;
    }
    Ok(login.account)
}
