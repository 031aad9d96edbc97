//! Shares the application passwords that each node's proxy has learned from client logins (protocol
//! 6).
//!
//! The proxy needs a client's password to migrate its session to another server. A restarted node
//! knows no passwords, and clients without TLS never reveal theirs, so each node regularly fetches
//! the passwords from the other members. They are encrypted in transit with a key derived from the
//! cluster's control password. A password is forgotten once its account no longer has it.

mod check;
mod client_host;
mod local_accounts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proxy::{KnownPassword, ProxyHandle};
use quorate_types::{GtidSet, Secret};
use quorate_wire::v1::passwords_client::PasswordsClient;
use quorate_wire::v1::passwords_server::Passwords;
use quorate_wire::v1::{AccountReply, AccountRequest, KnownPasswordsReply, KnownPasswordsRequest};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use crate::core::context::NodeContext;
use crate::rpc::{RpcResult, require_node_caller, unavailable};
pub(crate) use check::MysqlPasswordVerifier;
pub(crate) use local_accounts::{LocalAccountLookup, LookupTiming};

const SYNC_INTERVAL: Duration = Duration::from_secs(3);
/// Timeout for a password request to another node. It is longer than the time that the node's
/// mysqld has to respond.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The minimum interval between the starts of two passes that check whether the cached passwords are still valid.
const REVALIDATE_INTERVAL: Duration = Duration::from_secs(60);
/// The number of passwords that such a pass checks in each [`SYNC_INTERVAL`].
const CHECKS_PER_SYNC: usize = 100;

/// The gRPC service that gives other nodes the cached application passwords and the authentication
/// data of accounts.
pub(crate) struct PasswordCacheService {
    context: Arc<NodeContext>,
    proxy: ProxyHandle,
    accounts: LocalAccountLookup,
    /// The node's main runtime. Requests arrive on the Raft thread, which must not run a query for
    /// each login.
    runtime: Handle,
    /// A version is the number of the last password sent, in its lower half. Its upper half is this random value,
    /// which differs after each restart.
    first_version: u64,
}

impl PasswordCacheService {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        proxy: &ProxyHandle,
        accounts: &LocalAccountLookup,
    ) -> Self {
        Self {
            context: context.clone(),
            proxy: proxy.clone(),
            accounts: accounts.clone(),
            runtime: Handle::current(),
            first_version: u64::from(u32::from_le_bytes(random_bytes()) | 1) << 32,
        }
    }

    fn seal(&self, text: &[u8]) -> Result<Bytes, Status> {
        let sealed = seal(&self.context.secrets.control, text);
        sealed.ok_or_else(|| Status::internal("failed to encrypt the passwords"))
    }
}

#[tonic::async_trait]
impl Passwords for PasswordCacheService {
    async fn known(
        &self,
        request: Request<KnownPasswordsRequest>,
    ) -> RpcResult<KnownPasswordsReply> {
        let client_version = require_node_caller(request)?.version;
        let is_own = (client_version ^ self.first_version) >> 32 == 0;
        let last_sent = if is_own {
            client_version - self.first_version
        } else {
            0
        };
        let (known, last_sent) = self.proxy.export_passwords(last_sent);
        let version = self.first_version + last_sent;
        let sealed = match known.is_empty() {
            true => Bytes::new(),
            false => self.seal(&known)?,
        };
        Ok(Response::new(KnownPasswordsReply { version, sealed }))
    }

    async fn account(&self, request: Request<AccountRequest>) -> RpcResult<AccountReply> {
        let request = require_node_caller(request)?;
        let host = client_host::from_request(&request, self.context.enforces_hosts());
        let timing = match request.is_after_login {
            true => LookupTiming::AfterLogin,
            false => LookupTiming::BeforeLogin,
        };
        let accounts = self.accounts.clone();
        // Dropping the set cancels the lookup if the caller gives up.
        let mut task = JoinSet::new();
        let lookup = async move { accounts.find(&request.user, host, timing).await };
        task.spawn_on(lookup, &self.runtime);
        let Some(Ok(account)) = task.join_next().await else {
            return Err(Status::unavailable("the account lookup was interrupted"));
        };
        let account = account.map_err(unavailable)?;
        Ok(Response::new(AccountReply {
            plugin: account.plugin,
            sealed: self.seal(account.password_hashes.join(",").as_bytes())?,
            obstacle: account.denial_reason.unwrap_or_default(),
            name: account.name,
            password_set_at: account.password_set_at,
            tls_requirement: account.tls_requirement,
            locks_after_failures: account.locks_after_failures,
        }))
    }
}

/// Periodically fetches the cached passwords of all other members and drops outdated ones. Runs for
/// as long as the node does.
pub(crate) async fn sync_passwords(
    context: Arc<NodeContext>,
    proxy: ProxyHandle,
    accounts: Arc<MysqlPasswordVerifier>,
) {
    let mut versions = BTreeMap::new();
    let mut pass = RevalidationPass::start(&context);
    loop {
        let raft = context.raft_view();
        let members = raft.voters.iter().chain(&raft.learners).copied();
        for node in members.filter(|node| *node != context.node()) {
            let Some(channel) = context.clients.channel(node) else {
                continue;
            };
            let version = versions.get(&node).copied().unwrap_or_default();
            let mut client = PasswordsClient::new(channel);
            let reply = timeout(
                RESPONSE_TIMEOUT,
                client.known(KnownPasswordsRequest { version }),
            );
            let Ok(Ok(reply)) = reply.await else {
                continue;
            };
            let reply = reply.into_inner();
            if !reply.sealed.is_empty() {
                match unseal(&context.secrets.control, &reply.sealed) {
                    Some(known) => proxy.import_passwords(&known),
                    None => {
                        tracing::debug!(%node, "ignoring passwords from peer with other secrets");
                        continue;
                    }
                }
            }
            versions.insert(node, reply.version);
        }
        pass.advance(&context, &proxy, &accounts).await;
        sleep(SYNC_INTERVAL).await;
    }
}

/// Checks the cached passwords in their order, which includes each new one, and drops those that their accounts no
/// longer have.
struct RevalidationPass {
    started_at: Instant,
    accepted_at_start: Arc<GtidSet>,
    last_checked: u64,
}

impl RevalidationPass {
    fn start(context: &NodeContext) -> Self {
        Self {
            started_at: Instant::now(),
            accepted_at_start: context.accepted(),
            last_checked: 0,
        }
    }

    /// Checks on the primary, because a replica may not have applied a password change yet.
    async fn advance(
        &mut self,
        context: &NodeContext,
        proxy: &ProxyHandle,
        accounts: &MysqlPasswordVerifier,
    ) {
        let Some(primary) = context.cluster_view().primary else {
            return;
        };
        let next = proxy.passwords_after(self.last_checked, CHECKS_PER_SYNC);
        // No account can have changed in an idle cluster.
        if next.is_empty()
            && self.started_at.elapsed() > REVALIDATE_INTERVAL
            && self.accepted_at_start != context.accepted()
        {
            *self = Self::start(context);
        }
        for KnownPassword { number, user, .. } in next {
            self.last_checked = number;
            // A new password often replaces another.
            for password in proxy.passwords_of(&user) {
                if accounts.is_outdated(primary, &user, &password).await {
                    tracing::debug!(user, "dropping outdated cached password");
                    proxy.forget_password(&user, &password);
                }
            }
        }
    }
}

/// Derives the encryption key from `secret`. The key is used only for passwords and password
/// hashes.
fn derive_key(secret: &Secret) -> Option<LessSafeKey> {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(b"Quorate: known passwords of applications\0");
    hash.update(secret.expose().as_bytes());
    let key = UnboundKey::new(&CHACHA20_POLY1305, hash.finish().as_ref());
    key.ok().map(LessSafeKey::new)
}

fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the system provides random numbers");
    bytes
}

fn seal(secret: &Secret, known: &[u8]) -> Option<Bytes> {
    let nonce = random_bytes::<NONCE_LEN>();
    let mut sealed = nonce.to_vec();
    // Allocate the full size up front and encrypt in place, so that no plaintext copy is left in
    // memory.
    let mut text = Zeroizing::new(Vec::with_capacity(
        known.len() + CHACHA20_POLY1305.tag_len(),
    ));
    text.extend_from_slice(known);
    let nonce = Nonce::assume_unique_for_key(nonce);
    derive_key(secret)?
        .seal_in_place_append_tag(nonce, Aad::empty(), &mut *text)
        .ok()?;
    sealed.extend_from_slice(&text);
    Some(sealed.into())
}

pub(crate) fn unseal(secret: &Secret, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (nonce, text) = sealed.split_at_checked(NONCE_LEN)?;
    let mut text = Zeroizing::new(text.to_vec());
    let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
    let opened = derive_key(secret)?.open_in_place(nonce, Aad::empty(), &mut text);
    let len = opened.ok()?.len();
    text.truncate(len);
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unseals_only_with_same_secret() {
        let secret = |text: &str| Secret::new(text.to_owned());
        let sealed = seal(&secret("one"), b"app and its password").unwrap();
        assert!(!sealed.windows(3).any(|window| window == b"app"));
        let opened = unseal(&secret("one"), &sealed).unwrap();
        assert_eq!(&**opened, b"app and its password");
        assert!(unseal(&secret("two"), &sealed).is_none());
        for len in 0..sealed.len() {
            assert!(unseal(&secret("one"), &sealed[..len]).is_none());
        }
        assert_ne!(
            seal(&secret("one"), b"app and its password").unwrap(),
            sealed
        );
    }
}
