//! Whether a server takes a password. It is asked before somebody logs in for a client, and the password is compared
//! here: a wrong attempt could lock the account.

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

/// A comparison takes a few thousand hashes, so its result is kept. That many need a megabyte.
const KEPT_MAX: usize = 10_000;

/// A promotion kills all sessions, so a server that survived may fail the first queries. They are repeated for this long,
/// which is less than any restart of mysqld takes.
const SURVIVAL_RETRY_MAX: Duration = Duration::from_millis(250);
const SURVIVAL_RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// The longest that a client waits to learn whether its server survived.
const SURVIVAL_CHECK_MAX: Duration = Duration::from_secs(2);

/// The last answer about an account, and when it was asked for. Held while somebody asks.
type Question = Arc<tokio::sync::Mutex<Option<(Instant, Answer)>>>;
type Answer = Result<ClientAccount, Unknown>;

/// Why nothing is known of an account.
#[derive(Clone, Debug)]
enum Unknown {
    /// The node's program does not know the question.
    TooOld,
    /// The server responded, but its node encrypts with another secret.
    OtherSecrets,
    Unclear(String),
}

/// What servers ask of clients, as far as the ports of this node want to know.
pub(crate) struct AccountChecks {
    context: Arc<Context>,
    own: OwnAccounts,
    questions: Mutex<BTreeMap<(NodeId, String), Question>>,
    /// By [`Self::mark`]. Held while one compares: mostly the others wait for the same.
    compared: tokio::sync::Mutex<BTreeMap<[u8; 32], bool>>,
    /// Keeps marks from telling a password.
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

    /// Whether the account has another password now. Only a server that tells knows.
    pub(crate) async fn is_outdated(&self, node: NodeId, user: &str, password: &Secret) -> bool {
        match self.account(node, user).await {
            Ok(account) => !self.has(account, password).await,
            Err(_) => false,
        }
    }

    /// Returns whether the server of `node` responds to a query right now, or is being shut down on request.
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

    /// A node that is stopping reports itself as down. The entry of an unreachable node has no server version.
    fn is_shutting_down(&self, node: NodeId) -> bool {
        let view = self.context.cluster_view();
        let node = view.nodes.get(&node);
        node.is_some_and(|node| node.role == Role::Down && !node.server_version.is_empty())
    }

    /// As it is at some moment after the call. One answer serves all who asked before it was looked for.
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
        let channel = channel.ok_or_else(|| unclear("its address is not known"))?;
        let request = AccountRequest {
            user: user.to_owned(),
        };
        let mut client = PasswordsClient::new(channel);
        let reply = timeout(ANSWER_MAX, client.account(request)).await;
        let reply = match reply.map_err(|_| unclear("no answer"))? {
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

    async fn has(&self, account: ClientAccount, password: &Secret) -> bool {
        let mark = self.mark(&account, password);
        let mut compared = self.compared.lock().await;
        if let Some(known) = compared.get(&mark) {
            return *known;
        }
        let password = password.clone();
        let found = match password.expose().is_empty() {
            // Without a hash there is nothing to compute, and no other thread's time decides what comes next.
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
            return refused("its account is gone");
        }
        if let Some(why) = &account.obstacle {
            return refused(why);
        }
        match self.has(account, password).await {
            true => Ok(()),
            false => refused("its account has another password now"),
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
                    "node {node}: it has other secrets"
                ))),
                // The own server has the same accounts, a moment later. Without one there is nobody to ask.
                Err(Unknown::TooOld) => match self.account(self.context.node(), user).await {
                    Ok(account) => self.judge(account, password).await,
                    Err(_) => Ok(()),
                },
            }
        }
        .boxed()
    }
}
