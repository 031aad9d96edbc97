//! Looks up the accounts of sessions on the nodes, which reveal no password hash.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_proxy::{AccountSnapshot, AccountVerifier, LoginCheckError, SharedRequests};
use quorate_types::{NodeId, Secret};
use quorate_wire::v1::{IdentifyPasswordRequest, Nothing, ProxyAccountReply, ProxyAccountRequest};
use tokio::sync::Mutex;
use tonic::Status;

use crate::cluster::RemoteCluster;
use crate::link::RequestKind;
use crate::reports::NodeReport;

const IDENTIFIED_PASSWORDS_MAX: usize = 1024;

pub(crate) struct RemoteAccounts {
    cluster: Arc<RemoteCluster>,
    /// By node, user name, and whether the login has already happened.
    lookups: SharedRequests<(NodeId, String, bool), Result<ProxyAccountReply, Status>>,
    liveness_checks: SharedRequests<NodeId, bool>,
    /// The digest of each identified password, by a keyed hash of the password and its account's digests. Locked during
    /// a request, which costs the node thousands of hash rounds.
    identified: Mutex<BTreeMap<u64, String>>,
    hash_key: RandomState,
}

impl RemoteAccounts {
    pub(crate) fn new(cluster: Arc<RemoteCluster>) -> Self {
        Self {
            cluster,
            lookups: SharedRequests::default(),
            liveness_checks: SharedRequests::default(),
            identified: Mutex::default(),
            hash_key: RandomState::new(),
        }
    }

    async fn account(
        &self,
        node: NodeId,
        user: &str,
        is_after_login: bool,
    ) -> Result<ProxyAccountReply, Status> {
        let request = ProxyAccountRequest {
            user: user.to_owned(),
            is_after_login,
        };
        let call = self
            .cluster
            .call(node, RequestKind::Account, |mut node| async move {
                node.account(request).await
            });
        self.lookups
            .get((node, user.to_owned(), is_after_login), call)
            .await
    }
}

fn to_snapshot(account: ProxyAccountReply) -> AccountSnapshot {
    AccountSnapshot {
        name: account.name,
        password_hashes: account.password_digests,
        password_set_at: account.password_set_at,
        tls_requirement: account.tls_requirement,
        needs_all_hashes: account.locks_after_failures,
        used_hash: None,
    }
}

impl AccountVerifier for RemoteAccounts {
    /// Leaves the password to mysqld. The session logs in only if the account's digests are those of its first login.
    fn verify_login<'a>(
        &'a self,
        node: NodeId,
        _: Option<IpAddr>,
        user: &'a str,
        _: &'a Secret,
    ) -> BoxFuture<'a, Result<Option<AccountSnapshot>, LoginCheckError>> {
        self.account(node, user, false)
            .map(move |reply| match reply {
                Err(status) => Err(LoginCheckError::Peer {
                    node,
                    message: status.message().to_owned(),
                }),
                Ok(account) if account.name.is_empty() => Err(LoginCheckError::AccountMissing),
                Ok(account) if !account.obstacle.is_empty() => {
                    Err(LoginCheckError::AccountDenied(account.obstacle))
                }
                Ok(account) => Ok(Some(to_snapshot(account))),
            })
            .boxed()
    }

    fn snapshot_after_login<'a>(
        &'a self,
        node: NodeId,
        _: Option<IpAddr>,
        user: &'a str,
    ) -> BoxFuture<'a, Option<AccountSnapshot>> {
        self.account(node, user, true)
            .map(|reply| reply.ok().map(to_snapshot))
            .boxed()
    }

    fn used_hash<'a>(
        &'a self,
        node: NodeId,
        user: &'a str,
        password: &'a Secret,
        account: &'a AccountSnapshot,
    ) -> BoxFuture<'a, Option<String>> {
        async move {
            let key = self
                .hash_key
                .hash_one((&account.password_hashes, password.expose()));
            let mut identified = self.identified.lock().await;
            if let Some(digest) = identified.get(&key) {
                return Some(digest.clone());
            }
            let request = IdentifyPasswordRequest {
                user: user.to_owned(),
                password: password.expose().to_owned(),
            };
            let call = self
                .cluster
                .call(node, RequestKind::Account, |mut node| async move {
                    node.identify_password(request).await
                });
            let digest = call.await.ok()?.password_digest;
            if identified.len() >= IDENTIFIED_PASSWORDS_MAX {
                identified.clear();
            }
            let is_current = account.password_hashes.contains(&digest);
            is_current.then(|| identified.entry(key).or_insert(digest).clone())
        }
        .boxed()
    }

    fn server_survived(&self, node: NodeId) -> BoxFuture<'_, bool> {
        let is_stopping = move || {
            let reports = self.cluster.reports.borrow();
            reports
                .by_node
                .get(&node)
                .is_some_and(NodeReport::is_stopping)
        };
        let call = self
            .cluster
            .call(node, RequestKind::ServerLoss, |mut node| async move {
                node.server_survived(Nothing {}).await
            });
        let check = call.map(move |reply| reply.is_ok() || is_stopping());
        self.liveness_checks.get(node, check).boxed()
    }
}
