//! Logs in to another server on behalf of a client, and replays the session's settings there.

use std::net::IpAddr;
use std::time::Duration;

use quorate_mysql_wire::{ConnectError, Credential, log_in_as_client};
use tokio::time::{Instant, sleep, timeout};

use super::error::{LoginFailure, MigrationError};
use super::replay::{ReplayTarget, replay_settings};
use super::server::BackendSession;
use super::state::SessionState;
use crate::LoginCheckError;
use crate::account_snapshot::AccountChange;
use crate::backend::port_kind::{PortKind, RECONNECT_DELAY};
use crate::backend::proxy::Proxy;
use crate::backend::{BackendConnection, BackendPrimaryOrReplica};
use crate::login::authenticate::ClientAccount;
use crate::login::socket_tls::{self, SECURE_TRANSPORT_REQUIRED};
use crate::packets::frames::LOGIN_STEP_TIMEOUT;

/// Maximum time that the lookup of a session's account delays its first command.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens backend sessions with a client's account. Every login that the proxy makes for a session
/// goes through [`Self::open`].
#[derive(Clone, Copy)]
pub(super) struct Relogin<'a> {
    proxy: &'a Proxy,
    port: &'a PortKind,
    account: &'a ClientAccount,
}

impl<'a> Relogin<'a> {
    pub(super) fn new(proxy: &'a Proxy, port: &'a PortKind, account: &'a ClientAccount) -> Self {
        Self {
            proxy,
            port,
            account,
        }
    }

    /// Returns the address from which the client connected.
    pub(super) fn peer(self) -> Option<IpAddr> {
        self.account.peer
    }

    fn client_address(self) -> Option<IpAddr> {
        self.proxy.parts.frontend.known_client_address(self.peer())
    }

    pub(super) fn credential(self) -> Result<Credential, LoginFailure> {
        let credential = self.account.credential(&self.proxy.migration.passwords);
        credential.ok_or_else(|| match self.account.unsupported_plugin() {
            Some(plugin) => LoginFailure::UnsupportedPlugin(plugin.to_owned()),
            None => LoginFailure::PasswordNotCached,
        })
    }

    /// Records the account with which the client has just logged in to a server. Call this before
    /// the session's first command. If the lookup fails, the next login records the account.
    pub(super) async fn record_account(self, served_by: BackendPrimaryOrReplica) {
        // With the account's hash, the proof of a `mysql_native_password` login is as good as its password.
        if self.account.snapshot.get().is_some() || !self.proxy.parts.frontend.keeps_sessions {
            return;
        }
        let accounts = &self.proxy.parts.accounts;
        let (client, user) = (self.client_address(), &self.account.login.user);
        let (node, mut snapshot) = (served_by.node(), None);
        let lookup = async {
            snapshot = accounts.snapshot_after_login(node, client, user).await;
            if let Some(account) = &mut snapshot
                && account.needs_all_hashes
                && account.password_hashes.len() > 1
                && let Ok(Credential::Password(password)) = self.credential()
            {
                account.used_hash = accounts.used_hash(node, user, &password, account).await;
            }
        };
        tokio::select! {
            biased;
            _ = timeout(SNAPSHOT_TIMEOUT, lookup) => {}
            () = self.proxy.wait_until_backend_lost(served_by) => {}
        }
        if let Some(snapshot) = snapshot {
            self.account.snapshot.get_or_init(|| snapshot);
        }
    }

    /// Opens a session on the server that replaces `lost`, or else on the server that a new session
    /// would get. Retries temporary failures until the wait timeout expires.
    pub(super) async fn connect(
        self,
        peer: Option<IpAddr>,
        lost: Option<BackendPrimaryOrReplica>,
        credential: &Credential,
        state: &SessionState,
    ) -> Result<BackendSession, MigrationError> {
        let deadline = Instant::now() + self.proxy.parts.settings.connection_wait;
        loop {
            let backend = match lost {
                Some(lost) => self.port.connect_next(self.proxy, peer, lost).await?,
                None => self.port.connect_first(self.proxy, peer).await?,
            };
            match self.open(backend, credential, state).await {
                Ok(server) => return Ok(server),
                Err(failure) if failure.is_transient() && Instant::now() < deadline => {
                    tracing::debug!(
                        why = %failure,
                        "failed to open a session on the new server, will retry"
                    );
                    sleep(RECONNECT_DELAY).await;
                }
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    /// Opens a session on a replica for the split port. An account whose login a server denied is
    /// not tried again for a while.
    pub(super) async fn open_for_reads(
        self,
        backend: BackendConnection,
        state: &SessionState,
    ) -> Result<BackendSession, LoginFailure> {
        let user = &self.account.login.user;
        let denials = &self.proxy.migration.rejected_accounts;
        if denials.is_recent(user) {
            return Err(LoginFailure::RecentlyDenied);
        }
        let credential = self.credential()?;
        let result = Box::pin(self.open(backend, &credential, state)).await;
        // Credentials that fail the check before the login may be outdated for this session only.
        if result
            .as_ref()
            .is_err_and(LoginFailure::is_denied_by_server)
        {
            denials.record(user);
        }
        result
    }

    /// Opens a backend session with the given state. The password and the account are verified
    /// before the login, because a failed login could lock the account.
    pub(super) async fn open(
        self,
        backend: BackendConnection,
        credential: &Credential,
        state: &SessionState,
    ) -> Result<BackendSession, LoginFailure> {
        let served_by = backend.served_by;
        let attempt = async {
            let (node, user) = (backend.served_by.node(), &self.account.login.user);
            let accounts = &self.proxy.parts.accounts;
            let client = self.client_address();
            let current = match credential {
                Credential::Password(password) => {
                    accounts.verify_login(node, client, user, password).await?
                }
                Credential::NativeDigest(_) => {
                    let current = accounts.snapshot(node, client, user).await;
                    let current = current.ok_or(LoginFailure::Timeout)?;
                    if self.account.native_digest(&current).is_none() {
                        return Err(LoginCheckError::PasswordChanged.into());
                    }
                    Some(current)
                }
            };
            if let Some(current) = current {
                let original = self.account.snapshot.get_or_init(|| current.clone());
                original.check_unchanged(&current)?;
            }
            self.log_in(backend, credential, state).await
        };
        let is_primary = matches!(served_by, BackendPrimaryOrReplica::Primary(_));
        tokio::select! {
            biased;
            result = timeout(LOGIN_STEP_TIMEOUT, attempt) => result.unwrap_or(Err(LoginFailure::Timeout)),
            // A primary that falls silent would use up the time in which the session can reach its successor.
            () = self.proxy.wait_until_backend_lost(served_by), if is_primary => Err(LoginFailure::Timeout),
        }
    }

    async fn log_in(
        self,
        mut backend: BackendConnection,
        credential: &Credential,
        state: &SessionState,
    ) -> Result<BackendSession, LoginFailure> {
        let (proxy, account) = (self.proxy, self.account);
        let has_socket_tls = proxy.uses_socket_tls(account.peer, account.has_tls);
        let tls = (account.has_tls || has_socket_tls)
            .then(|| proxy.parts.frontend.backend_tls())
            .flatten();
        let (gate, client, credential) = (backend.gate, account.login.clone(), credential.clone());
        let first_logins = &proxy.migration.first_logins;
        let first = match backend.served_by {
            BackendPrimaryOrReplica::Primary(epoch) => {
                first_logins.acquire(epoch, &client.user).await
            }
            BackendPrimaryOrReplica::Replica(_) => None,
        };
        // Log in from a separate task, which completes even if this future is dropped: mysqld
        // counts an abandoned login as a failed one.
        let login = tokio::spawn(async move {
            let login = log_in_as_client(gate, &client, credential, tls);
            timeout(LOGIN_STEP_TIMEOUT, login).await
        });
        let Ok(Ok(login)) = login.await else {
            return Err(LoginFailure::Timeout);
        };
        if matches!(&login, Err(ConnectError::Server(error)) if error.code == SECURE_TRANSPORT_REQUIRED)
        {
            proxy.on_secure_transport_required();
        }
        let (stream, greeting) = login.map_err(LoginFailure::Connect)?;
        if let Some(first) = first {
            first.mark_succeeded();
        }
        backend.gate = stream.into_io().0;
        if has_socket_tls
            && !socket_tls::allows_account(
                &mut backend.gate,
                account.login.capabilities,
                &proxy.migration.needs_socket_tls,
            )
            .await?
        {
            return Err(AccountChange::TlsRequirement.into());
        }
        let mut server = BackendSession::new(backend);
        server.has_socket_tls = has_socket_tls;
        server.on_login(proxy, account, greeting.connection_id);
        let is_primary = matches!(server.served_by, BackendPrimaryOrReplica::Primary(_));
        let may_write = is_primary && self.port.is_writable();
        let (mut commands, target) = (state.replay_commands(), ReplayTarget::New { may_write });
        // These would otherwise cost the client's first command two more round trips.
        if may_write {
            commands.extend(state.commit_setup_commands());
        }
        replay_settings(&mut server, state, &commands, target).await?;
        Ok(server)
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::{NodeId, Secret};

    use super::*;
    use crate::AccountSnapshot;
    use crate::backend::proxy::ProxySettings;
    use crate::gate::protocol::RequestedSessionKind;
    use crate::testing::{TestCluster, UNCHECKABLE_USER, VALID_PASSWORD, account};

    /// Tries to open a session on a test node that has no real mysqld, and returns the failure.
    async fn failure(cluster: &TestCluster, user: &str, password: &str) -> LoginFailure {
        let mut account = account(0, 0);
        account.login.user = user.to_owned();
        failure_of(cluster, &account, password).await
    }

    async fn failure_of(
        cluster: &TestCluster,
        account: &ClientAccount,
        password: &str,
    ) -> LoginFailure {
        let proxy = &cluster.node(1).proxy;
        let gate = proxy.connect_to_gate(
            NodeId(2),
            None,
            RequestedSessionKind::ReadOnly,
            LOGIN_STEP_TIMEOUT,
        );
        let (gate, _) = gate.await.unwrap();
        let backend = BackendConnection::replica(gate, NodeId(2), None);
        let (password, state) = (Secret::new(password.to_owned()), SessionState::default());
        let port = PortKind::ReadWrite;
        let relogin = Relogin::new(proxy, &port, account);
        let result = relogin
            .open(backend, &Credential::Password(password), &state)
            .await;
        result.err().unwrap()
    }

    #[tokio::test]
    async fn refuses_replaced_account_with_same_password() {
        let cluster = TestCluster::start(2, ProxySettings::default()).await;
        cluster.make_replica(2, 0, 0);
        let account = account(0, 0);
        account.snapshot.get_or_init(|| AccountSnapshot {
            password_hashes: vec!["hash with another salt".to_owned()],
            ..AccountSnapshot::default()
        });
        let refused = failure_of(&cluster, &account, VALID_PASSWORD).await;
        assert!(matches!(refused, LoginFailure::AccountChanged(_)));
        assert!(!refused.is_transient());
    }

    #[tokio::test]
    async fn verifies_password_before_login_attempt() {
        let cluster = TestCluster::start(2, ProxySettings::default()).await;
        cluster.make_replica(2, 0, 0);
        let refused = failure(&cluster, "web", "wrong").await;
        assert!(matches!(
            refused,
            LoginFailure::Check(LoginCheckError::PasswordChanged)
        ));
        assert!(!refused.is_denied_by_server() && !refused.is_transient());
        let undecided = failure(&cluster, UNCHECKABLE_USER, VALID_PASSWORD).await;
        assert!(matches!(
            undecided,
            LoginFailure::Check(LoginCheckError::Timeout { .. })
        ));
        assert!(undecided.is_transient() && !undecided.is_denied_by_server());
        // Only this attempt reaches the server.
        let tried = failure(&cluster, "web", VALID_PASSWORD).await;
        assert!(matches!(tried, LoginFailure::Connect(_)), "{tried:?}");
    }
}
