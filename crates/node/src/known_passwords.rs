//! Shares the application passwords that each node's proxy has learned from client logins (protocol
//! 6).
//!
//! The proxy needs a client's password to migrate its session to another server. A restarted node
//! knows no passwords, and clients without TLS never reveal theirs, so each node regularly fetches
//! the passwords from the other members. They are encrypted in transit with a key derived from the
//! cluster's control password. A password is forgotten once its account no longer has it.

mod check;
pub(crate) mod outdated_secrets;
mod own_accounts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proxy::ProxyHandle;
use quorate_types::Secret;
use quorate_wire::v1::passwords_client::PasswordsClient;
use quorate_wire::v1::passwords_server::Passwords;
use quorate_wire::v1::{AccountReply, AccountRequest, KnownPasswordsReply, KnownPasswordsRequest};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use crate::context::Context;
use crate::rpc::{Reply, of_a_node};
pub(crate) use check::AccountChecks;
pub(crate) use own_accounts::{OwnAccounts, own_accounts};

const ASK_AFTER: Duration = Duration::from_secs(3);
/// Timeout for a password request to another node. It is longer than the time that the node's
/// mysqld has to respond.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Interval between checks whether the cached passwords are still valid.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// The gRPC service that gives other nodes the cached application passwords and the authentication
/// data of accounts.
pub(crate) struct PasswordsService {
    context: Arc<Context>,
    proxy: ProxyHandle,
    accounts: OwnAccounts,
    /// Random base for the version number of the password cache, so that versions differ after each
    /// restart.
    first_version: u64,
}

impl PasswordsService {
    pub(crate) fn new(context: &Arc<Context>, proxy: &ProxyHandle, accounts: &OwnAccounts) -> Self {
        Self {
            context: context.clone(),
            proxy: proxy.clone(),
            accounts: accounts.clone(),
            first_version: (1 + u64::from(u32::from_le_bytes(random()))) << 16,
        }
    }

    fn seal(&self, text: &[u8]) -> Result<Bytes, Status> {
        let sealed = seal(&self.context.secrets.control, text);
        sealed.ok_or_else(|| Status::internal("failed to encrypt the passwords"))
    }
}

#[tonic::async_trait]
impl Passwords for PasswordsService {
    async fn known(&self, request: Request<KnownPasswordsRequest>) -> Reply<KnownPasswordsReply> {
        let asked = of_a_node(request)?.version;
        let version = self.first_version + self.proxy.passwords_learned();
        let known = match asked == version {
            true => Zeroizing::default(),
            false => self.proxy.known_passwords(),
        };
        let sealed = match known.is_empty() {
            true => Bytes::new(),
            false => self.seal(&known)?,
        };
        Ok(Response::new(KnownPasswordsReply { version, sealed }))
    }

    async fn account(&self, request: Request<AccountRequest>) -> Reply<AccountReply> {
        let account = (self.accounts)(of_a_node(request)?.user).await;
        let account = account.map_err(Status::unavailable)?;
        Ok(Response::new(AccountReply {
            plugin: account.plugin,
            sealed: self.seal(account.made.join(",").as_bytes())?,
            obstacle: account.obstacle.unwrap_or_default(),
        }))
    }
}

/// Periodically fetches the cached passwords of all other members and drops outdated ones. Runs for
/// as long as the node does.
pub(crate) async fn follow(
    context: Arc<Context>,
    proxy: ProxyHandle,
    accounts: Arc<AccountChecks>,
) {
    let mut versions = BTreeMap::new();
    let mut looked = None;
    loop {
        let raft = context.raft_view();
        let members = raft.voters.iter().chain(&raft.learners).copied();
        for node in members.filter(|node| *node != context.node()) {
            let Some(channel) = context.clients.channel(node) else {
                continue;
            };
            let version = versions.get(&node).copied().unwrap_or_default();
            let mut client = PasswordsClient::new(channel);
            let reply = timeout(ANSWER_MAX, client.known(KnownPasswordsRequest { version }));
            // The peer is down, or its version does not support this request.
            let Ok(Ok(reply)) = reply.await else {
                continue;
            };
            let reply = reply.into_inner();
            if !reply.sealed.is_empty() {
                match open(&context.secrets.control, &reply.sealed) {
                    Some(known) => proxy.learn_passwords(&known),
                    None => {
                        tracing::debug!(%node, "ignoring passwords from peer with other secrets");
                        continue;
                    }
                }
            }
            versions.insert(node, reply.version);
        }
        let learned = proxy.passwords_learned();
        let is_due = |(at, known): (Instant, u64)| known != learned || at.elapsed() > LOOK_AGAIN;
        if looked.is_none_or(is_due) {
            looked = Some((Instant::now(), learned));
            forget_outdated(&context, &proxy, &accounts).await;
        }
        sleep(ASK_AFTER).await;
    }
}

/// Drops cached passwords that their accounts no longer have. It checks on the primary, because a
/// replica may not have applied a password change yet.
async fn forget_outdated(context: &Context, proxy: &ProxyHandle, accounts: &AccountChecks) {
    let Some(primary) = context.cluster_view().primary else {
        return;
    };
    for (user, password) in proxy.passwords() {
        if accounts.is_outdated(primary, &user, &password).await {
            tracing::debug!(user, "dropping outdated cached password");
            proxy.forget_password(&user, &password);
        }
    }
}

/// Derives the encryption key from `secret`. The key is used only for passwords and password
/// hashes.
fn key(secret: &Secret) -> Option<LessSafeKey> {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(b"Quorate: known passwords of applications\0");
    hash.update(secret.expose().as_bytes());
    let key = UnboundKey::new(&CHACHA20_POLY1305, hash.finish().as_ref());
    key.ok().map(LessSafeKey::new)
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the system provides random numbers");
    bytes
}

fn seal(secret: &Secret, known: &[u8]) -> Option<Bytes> {
    let nonce = random::<NONCE_LEN>();
    let mut sealed = nonce.to_vec();
    // Allocate the full size up front and encrypt in place, so that no plaintext copy is left in
    // memory.
    let mut text = Zeroizing::new(Vec::with_capacity(
        known.len() + CHACHA20_POLY1305.tag_len(),
    ));
    text.extend_from_slice(known);
    let nonce = Nonce::assume_unique_for_key(nonce);
    key(secret)?
        .seal_in_place_append_tag(nonce, Aad::empty(), &mut *text)
        .ok()?;
    sealed.extend_from_slice(&text);
    Some(sealed.into())
}

fn open(secret: &Secret, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (nonce, text) = sealed.split_at_checked(NONCE_LEN)?;
    let mut text = Zeroizing::new(text.to_vec());
    let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
    let opened = key(secret)?.open_in_place(nonce, Aad::empty(), &mut text);
    let len = opened.ok()?.len();
    text.truncate(len);
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_clusters_secrets_open_the_passwords() {
        let secret = |text: &str| Secret::new(text.to_owned());
        let sealed = seal(&secret("one"), b"app and its password").unwrap();
        assert!(!sealed.windows(3).any(|window| window == b"app"));
        let opened = open(&secret("one"), &sealed).unwrap();
        assert_eq!(&**opened, b"app and its password");
        assert!(open(&secret("two"), &sealed).is_none());
        for len in 0..sealed.len() {
            assert!(open(&secret("one"), &sealed[..len]).is_none());
        }
        assert_ne!(
            seal(&secret("one"), b"app and its password").unwrap(),
            sealed
        );
    }
}
