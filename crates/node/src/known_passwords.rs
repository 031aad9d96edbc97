//! Nodes tell each other which passwords of applications their ports have learned: one that starts anew knows none,
//! and clients without TLS show it none (protocol 6). Those that an account has no longer are forgotten.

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
/// It comes on top of the time that a server has for its answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Interval of looks at passwords that were right.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// Answers those who ask.
pub(crate) struct PasswordsService {
    context: Arc<Context>,
    proxy: ProxyHandle,
    accounts: OwnAccounts,
    /// Each start has another one.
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
        sealed.ok_or_else(|| Status::internal("the passwords cannot be encrypted"))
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

/// Asks all other members again and again, for as long as this node runs.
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
            // It is down, or too old to know the question.
            let Ok(Ok(reply)) = reply.await else {
                continue;
            };
            let reply = reply.into_inner();
            if !reply.sealed.is_empty() {
                match open(&context.secrets.control, &reply.sealed) {
                    Some(known) => proxy.learn_passwords(&known),
                    None => {
                        tracing::debug!(%node, "its passwords are encrypted with other secrets");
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

/// The primary knows best: other servers may lag behind a new password.
async fn forget_outdated(context: &Context, proxy: &ProxyHandle, accounts: &AccountChecks) {
    let Some(primary) = context.cluster_view().primary else {
        return;
    };
    for (user, password) in proxy.passwords() {
        if accounts.is_outdated(primary, &user, &password).await {
            tracing::debug!(
                user,
                "a password that its account has no longer is forgotten"
            );
            proxy.forget_password(&user, &password);
        }
    }
}

/// It is for passwords and their hashes: nothing else is encrypted with it.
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
        .expect("the system has random numbers");
    bytes
}

fn seal(secret: &Secret, known: &[u8]) -> Option<Bytes> {
    let nonce = random::<NONCE_LEN>();
    let mut sealed = nonce.to_vec();
    // Encrypted in its place, and large enough from the start: no copy is left behind.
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
