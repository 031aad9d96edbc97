//! Checks whether a server would accept a password, before the proxy logs in on behalf of a client.
//!
//! A failed login could lock the account, so the check fetches the account's password hashes and
//! compares the password locally.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::{CONTROL_USER, ClientAccount, ClientHost};
use quorate_proxy::{AccountSnapshot, AccountVerifier, LoginCheckError, SharedRequests};
use quorate_types::{NodeId, Role, Secret};
use quorate_wire::v1::passwords_client::PasswordsClient;
use ring::digest;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::local_accounts::{LocalAccountLookup, LookupTiming};
use super::{RESPONSE_TIMEOUT, client_host, random_bytes, unseal};
use crate::core::context::NodeContext;

/// Maximum number of cached comparison results, which take about 1 MB. They are cached because each
/// comparison computes several thousand hashes.
const MAX_CACHED_RESULTS: usize = 10_000;

/// How long to retry the check whether a server is still running. A promotion kills all sessions,
/// so the first queries may fail on a running server. The value is shorter than any restart of
/// mysqld.
const LIVENESS_RETRY_TIMEOUT: Duration = Duration::from_millis(250);
const LIVENESS_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum time that a client waits for the check whether its server is still running.
const LIVENESS_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

type AccountLookupResult = Result<ClientAccount, AccountLookupError>;

/// The reason why an account could not be looked up on a node.
#[derive(Clone, Debug)]
enum AccountLookupError {
    /// The node responded, but encrypted its reply with a different secret.
    SecretsMismatch,
    /// The lookup failed, and may succeed later.
    Failed(LoginCheckError),
}

/// Looks up MySQL accounts on any node's server and verifies passwords against them, for this
/// node's proxy.
pub(crate) struct MysqlPasswordVerifier {
    context: Arc<NodeContext>,
    local_accounts: LocalAccountLookup,
    lookups: SharedRequests<(NodeId, String, ClientHost), AccountLookupResult>,
    /// Cached comparison results, keyed by [`Self::cache_key`]. Locked during a comparison, because
    /// concurrent callers usually need the same result.
    comparisons: tokio::sync::Mutex<BTreeMap<[u8; 32], bool>>,
    /// Random salt that keeps the cache keys from revealing passwords.
    salt: [u8; 32],
}

impl MysqlPasswordVerifier {
    pub(crate) fn new(context: &Arc<NodeContext>, local_accounts: &LocalAccountLookup) -> Self {
        Self {
            context: context.clone(),
            local_accounts: local_accounts.clone(),
            lookups: SharedRequests::default(),
            comparisons: tokio::sync::Mutex::default(),
            salt: random_bytes(),
        }
    }

    /// Returns whether `password` is no longer valid for any of the user's accounts on `node`.
    /// Returns false if the lookup fails.
    pub(crate) async fn is_outdated(&self, node: NodeId, user: &str, password: &Secret) -> bool {
        match self.account(node, user, ClientHost::Any).await {
            Ok(account) => !self.has_password(account, password).await,
            Err(_) => false,
        }
    }

    /// Returns whether mysqld on `node` responds to a query right now, or is being shut down on
    /// request.
    async fn responds(&self, node: NodeId) -> bool {
        let deadline = Instant::now() + LIVENESS_RETRY_TIMEOUT;
        while Instant::now() < deadline {
            let result = self.account(node, CONTROL_USER, ClientHost::LOOPBACK).await;
            if matches!(result, Ok(_) | Err(AccountLookupError::SecretsMismatch))
                || self.is_shutting_down(node)
            {
                return true;
            }
            // The node knows that its server is gone, and the clients of that server are waiting.
            let role = self
                .context
                .cluster_view()
                .nodes
                .get(&node)
                .map(|node| node.role);
            if role == Some(Role::Repairing) {
                return false;
            }
            sleep(LIVENESS_RETRY_INTERVAL).await;
        }
        false
    }

    /// Returns whether `node` is shutting down. Such a node reports its role as down, like an
    /// unreachable node, but still has a server version.
    fn is_shutting_down(&self, node: NodeId) -> bool {
        let view = self.context.cluster_view();
        let node = view.nodes.get(&node);
        node.is_some_and(|node| node.role == Role::Down && !node.server_version.is_empty())
    }

    /// Returns the state of the account at some time after this call began. Concurrent callers
    /// share a lookup that started after their calls.
    async fn account(&self, node: NodeId, user: &str, host: ClientHost) -> AccountLookupResult {
        let lookup = Box::pin(self.fetch_account(node, user, host, LookupTiming::BeforeLogin));
        self.lookups
            .get((node, user.to_owned(), host), lookup)
            .await
    }

    async fn fetch_account(
        &self,
        node: NodeId,
        user: &str,
        host: ClientHost,
        timing: LookupTiming,
    ) -> AccountLookupResult {
        let mut request = client_host::to_request(user, host, self.context.enforces_hosts());
        request.is_after_login = timing == LookupTiming::AfterLogin;
        if node == self.context.node() {
            let host = client_host::from_request(&request, request.enforces_hosts);
            let result = self.local_accounts.find(user, host, timing).await;
            return result.map_err(|error| {
                AccountLookupError::Failed(LoginCheckError::Mysqld(Arc::new(error)))
            });
        }
        let failed = AccountLookupError::Failed;
        let channel = self.context.clients.channel(node);
        let channel = channel.ok_or_else(|| failed(LoginCheckError::UnknownAddress { node }))?;
        let mut client = PasswordsClient::new(channel);
        let reply = timeout(RESPONSE_TIMEOUT, client.account(request)).await;
        let reply = match reply.map_err(|_| failed(LoginCheckError::Timeout { node }))? {
            Ok(reply) => reply.into_inner(),
            Err(status) => {
                let message = status.message().to_owned();
                return Err(failed(LoginCheckError::Peer { node, message }));
            }
        };
        let hashes = unseal(&self.context.secrets.control, &reply.sealed);
        let hashes = hashes.ok_or(AccountLookupError::SecretsMismatch)?;
        Ok(ClientAccount {
            plugin: reply.plugin,
            password_hashes: String::from_utf8_lossy(&hashes)
                .split(',')
                .map(str::to_owned)
                .collect(),
            denial_reason: Some(reply.obstacle).filter(|reason| !reason.is_empty()),
            name: reply.name,
            password_set_at: reply.password_set_at,
            tls_requirement: reply.tls_requirement,
            locks_after_failures: reply.locks_after_failures,
        })
    }

    /// Returns whether `password` matches one of the account's password hashes.
    async fn has_password(&self, account: ClientAccount, password: &Secret) -> bool {
        let cache_key = self.cache_key(&account, password);
        let mut comparisons = self.comparisons.lock().await;
        if let Some(cached) = comparisons.get(&cache_key) {
            return *cached;
        }
        let password = password.clone();
        let matches = match password.expose().is_empty() {
            // An empty password needs no hashing. Checking it inline keeps the order of events
            // independent of another thread's timing.
            true => Ok(account.matches_password(&password)),
            false => spawn_blocking(move || account.matches_password(&password)).await,
        };
        let Ok(matches) = matches else {
            return false;
        };
        if comparisons.len() >= MAX_CACHED_RESULTS {
            comparisons.clear();
        }
        comparisons.insert(cache_key, matches);
        matches
    }

    /// Returns the cache key for a comparison: a salted hash of the account's authentication data
    /// and the password.
    fn cache_key(&self, account: &ClientAccount, password: &Secret) -> [u8; 32] {
        let mut hash = digest::Context::new(&digest::SHA256);
        hash.update(&self.salt);
        for part in account.password_hashes.iter().chain([&account.plugin]) {
            hash.update(part.as_bytes());
            hash.update(b",");
        }
        hash.update(password.expose().as_bytes());
        let mut cache_key = [0; 32];
        cache_key.copy_from_slice(hash.finish().as_ref());
        cache_key
    }

    async fn validate_login(
        &self,
        account: ClientAccount,
        password: &Secret,
    ) -> Result<Option<AccountSnapshot>, LoginCheckError> {
        if account.plugin.is_empty() {
            return Err(LoginCheckError::AccountMissing);
        }
        if let Some(reason) = &account.denial_reason {
            return Err(LoginCheckError::AccountDenied(reason.clone()));
        }
        let snapshot = to_snapshot(account.clone());
        match self.has_password(account, password).await {
            true => Ok(Some(snapshot)),
            false => Err(LoginCheckError::PasswordChanged),
        }
    }
}

/// Converts the result of a lookup. A missing account has no hashes, so that no account matches it.
fn to_snapshot(account: ClientAccount) -> AccountSnapshot {
    match account.plugin.is_empty() {
        true => AccountSnapshot::default(),
        false => AccountSnapshot {
            name: account.name,
            password_hashes: account.password_hashes,
            password_set_at: account.password_set_at,
            tls_requirement: account.tls_requirement,
            locks_after_failures: account.locks_after_failures,
            needs_all_hashes: false,
            used_hash: None,
        },
    }
}

impl AccountVerifier for MysqlPasswordVerifier {
    fn server_survived(&self, node: NodeId) -> BoxFuture<'_, bool> {
        let responds = timeout(LIVENESS_CHECK_TIMEOUT, self.responds(node));
        responds.map(|responds| responds.unwrap_or(false)).boxed()
    }

    fn snapshot<'a>(
        &'a self,
        node: NodeId,
        client: Option<IpAddr>,
        user: &'a str,
    ) -> BoxFuture<'a, Option<AccountSnapshot>> {
        let lookup = self.account(node, user, ClientHost::Address(client));
        lookup.map(|account| account.ok().map(to_snapshot)).boxed()
    }

    fn snapshot_after_login<'a>(
        &'a self,
        node: NodeId,
        client: Option<IpAddr>,
        user: &'a str,
    ) -> BoxFuture<'a, Option<AccountSnapshot>> {
        let host = ClientHost::Address(client);
        let lookup = self.fetch_account(node, user, host, LookupTiming::AfterLogin);
        lookup.map(|account| account.ok().map(to_snapshot)).boxed()
    }

    fn verify_login<'a>(
        &'a self,
        node: NodeId,
        client: Option<IpAddr>,
        user: &'a str,
        password: &'a Secret,
    ) -> BoxFuture<'a, Result<Option<AccountSnapshot>, LoginCheckError>> {
        async move {
            let host = ClientHost::Address(client);
            match self.account(node, user, host).await {
                Ok(account) => self.validate_login(account, password).await,
                Err(AccountLookupError::Failed(error)) => Err(error),
                Err(AccountLookupError::SecretsMismatch) => {
                    Err(LoginCheckError::SecretsMismatch { node })
                }
            }
        }
        .boxed()
    }
}
