//! Checks whether a server would accept a password, before the proxy logs in on behalf of a client.
//!
//! A failed login could lock the account, so the check fetches the account's password hashes and
//! compares the password locally.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::{CONTROL_USER, ClientAccount};
use quorate_proxy::{Accounts, NoLogin};
use quorate_types::{NodeId, Role, Secret};
use quorate_wire::v1::AccountRequest;
use quorate_wire::v1::passwords_client::PasswordsClient;
use ring::digest;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::own_accounts::OwnAccounts;
use super::{ANSWER_MAX, open, random};
use crate::context::Context;
use crate::lock::lock;

/// Maximum number of cached comparison results, which take about 1 MB. They are cached because each
/// comparison computes several thousand hashes.
const KEPT_MAX: usize = 10_000;

/// How long to retry the check whether a server is still running. A promotion kills all sessions,
/// so the first queries may fail on a running server. The value is shorter than any restart of
/// mysqld.
const SURVIVAL_RETRY_MAX: Duration = Duration::from_millis(250);
const SURVIVAL_RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum time that a client waits for the check whether its server is still running.
const SURVIVAL_CHECK_MAX: Duration = Duration::from_secs(2);

/// The result of the most recent lookup of an account, and the time at which that lookup began.
/// Locked during a lookup.
type Question = Arc<tokio::sync::Mutex<Option<(Instant, Answer)>>>;
type Answer = Result<ClientAccount, Unknown>;

/// The reason why an account could not be looked up on a node.
#[derive(Clone, Debug)]
enum Unknown {
    /// The node runs an older version that does not support the request.
    TooOld,
    /// The node responded, but encrypted its reply with a different secret.
    OtherSecrets,
    /// The lookup failed for the given reason, and may succeed later.
    Unclear(String),
}

/// Looks up MySQL accounts on any node's server and verifies passwords against them, for this
/// node's proxy.
pub(crate) struct AccountChecks {
    context: Arc<Context>,
    own: OwnAccounts,
    questions: Mutex<BTreeMap<(NodeId, String), Question>>,
    /// Cached comparison results, keyed by [`Self::mark`]. Locked during a comparison, because
    /// concurrent callers usually need the same result.
    compared: tokio::sync::Mutex<BTreeMap<[u8; 32], bool>>,
    /// Random salt that keeps the cache keys from revealing passwords.
    salt: [u8; 32],
}

impl AccountChecks {
    pub(crate) fn new(context: &Arc<Context>, own: &OwnAccounts) -> Self {
        Self {
            context: context.clone(),
            own: own.clone(),
            questions: Mutex::default(),
            compared: tokio::sync::Mutex::default(),
            salt: random(),
        }
    }

    /// Returns whether `password` is no longer valid for the account on `node`. Returns false if
    /// the lookup fails.
    pub(crate) async fn is_outdated(&self, node: NodeId, user: &str, password: &Secret) -> bool {
        match self.account(node, user).await {
            Ok(account) => !self.has(account, password).await,
            Err(_) => false,
        }
    }

    /// Returns whether mysqld on `node` responds to a query right now, or is being shut down on
    /// request.
    async fn responds(&self, node: NodeId) -> bool {
        let deadline = Instant::now() + SURVIVAL_RETRY_MAX;
        while Instant::now() < deadline {
            let answer = self.account(node, CONTROL_USER).await;
            if matches!(answer, Ok(_) | Err(Unknown::OtherSecrets)) || self.is_shutting_down(node) {
                return true;
            }
            sleep(SURVIVAL_RETRY_INTERVAL).await;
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
    async fn account(&self, node: NodeId, user: &str) -> Answer {
        let called = Instant::now();
        let question = {
            let mut questions = lock(&self.questions);
            questions.retain(|_, question| Arc::strong_count(question) > 1);
            let question = questions.entry((node, user.to_owned()));
            question.or_default().clone()
        };
        let mut last = question.lock().await;
        if let Some((asked, answer)) = &*last
            && *asked > called
        {
            return answer.clone();
        }
        let asked = Instant::now();
        let answer = self.ask(node, user).await;
        *last = Some((asked, answer.clone()));
        answer
    }

    async fn ask(&self, node: NodeId, user: &str) -> Answer {
        if node == self.context.node() {
            let own = (self.own)(user.to_owned()).await;
            return own.map_err(Unknown::Unclear);
        }
        let unclear = |why: &str| Unknown::Unclear(format!("node {node}: {why}"));
        let channel = self.context.clients.channel(node);
        let channel = channel.ok_or_else(|| unclear("address unknown"))?;
        let request = AccountRequest {
            user: user.to_owned(),
        };
        let mut client = PasswordsClient::new(channel);
        let reply = timeout(ANSWER_MAX, client.account(request)).await;
        let reply = match reply.map_err(|_| unclear("request timed out"))? {
            Ok(reply) => reply.into_inner(),
            Err(status) if status.code() == Code::Unimplemented => return Err(Unknown::TooOld),
            Err(status) => return Err(unclear(status.message())),
        };
        let made = open(&self.context.secrets.control, &reply.sealed);
        let made = made.ok_or(Unknown::OtherSecrets)?;
        Ok(ClientAccount {
            plugin: reply.plugin,
            made: String::from_utf8_lossy(&made)
                .split(',')
                .map(str::to_owned)
                .collect(),
            obstacle: Some(reply.obstacle).filter(|why| !why.is_empty()),
        })
    }

    /// Returns whether `password` matches one of the account's password hashes.
    async fn has(&self, account: ClientAccount, password: &Secret) -> bool {
        let mark = self.mark(&account, password);
        let mut compared = self.compared.lock().await;
        if let Some(known) = compared.get(&mark) {
            return *known;
        }
        let password = password.clone();
        let found = match password.expose().is_empty() {
            // An empty password needs no hashing. Checking it inline keeps the order of events
            // independent of another thread's timing.
            true => Ok(account.has(&password)),
            false => spawn_blocking(move || account.has(&password)).await,
        };
        let Ok(found) = found else {
            return false;
        };
        if compared.len() >= KEPT_MAX {
            compared.clear();
        }
        compared.insert(mark, found);
        found
    }

    /// Returns the cache key for a comparison: a salted hash of the account's authentication data
    /// and the password.
    fn mark(&self, account: &ClientAccount, password: &Secret) -> [u8; 32] {
        let mut hash = digest::Context::new(&digest::SHA256);
        hash.update(&self.salt);
        for part in account.made.iter().chain([&account.plugin]) {
            hash.update(part.as_bytes());
            hash.update(b",");
        }
        hash.update(password.expose().as_bytes());
        let mut mark = [0; 32];
        mark.copy_from_slice(hash.finish().as_ref());
        mark
    }

    async fn judge(&self, account: ClientAccount, password: &Secret) -> Result<(), NoLogin> {
        let refused = |why: &str| Err(NoLogin::Refused(why.to_owned()));
        if account.plugin.is_empty() {
            return refused("the account no longer exists");
        }
        if let Some(why) = &account.obstacle {
            return refused(why);
        }
        match self.has(account, password).await {
            true => Ok(()),
            false => refused("the account's password has changed"),
        }
    }
}

impl Accounts for AccountChecks {
    fn server_survived(&self, node: NodeId) -> BoxFuture<'_, bool> {
        let responds = timeout(SURVIVAL_CHECK_MAX, self.responds(node));
        responds.map(|responds| responds.unwrap_or(false)).boxed()
    }

    fn lets_in<'a>(
        &'a self,
        node: NodeId,
        user: &'a str,
        password: &'a Secret,
    ) -> BoxFuture<'a, Result<(), NoLogin>> {
        async move {
            match self.account(node, user).await {
                Ok(account) => self.judge(account, password).await,
                Err(Unknown::Unclear(why)) => Err(NoLogin::Unclear(why)),
                Err(Unknown::OtherSecrets) => Err(NoLogin::Unclear(format!(
                    "node {node} uses different secrets"
                ))),
                // The local mysqld has the same accounts, apart from replication lag. If it is
                // unavailable too, allow the login attempt.
                Err(Unknown::TooOld) => match self.account(self.context.node(), user).await {
                    Ok(account) => self.judge(account, password).await,
                    Err(_) => Ok(()),
                },
            }
        }
        .boxed()
    }
}
