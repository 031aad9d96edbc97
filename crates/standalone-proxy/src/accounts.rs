//! Looks up the accounts of sessions on the nodes, which reveal no password hash.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_proxy::{AccountSnapshot, AccountVerifier, LoginCheckError, SharedRequests};
use quorate_types::{NodeId, Secret};
use quorate_wire::v1::{IdentifyPasswordRequest, Nothing, ProxyAccountReply, ProxyAccountRequest};
use tokio::time::Instant;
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
    /// When the last such check of each node has failed.
    found_dead_at: Mutex<BTreeMap<NodeId, Instant>>,
    /// The digest of each identified password, by a keyed hash of the password and its account's digests. Each
    /// request costs the node thousands of hash rounds.
    identified: Mutex<BTreeMap<u64, String>>,
    identifications: SharedRequests<(NodeId, u64), Option<String>>,
    hash_key: RandomState,
}

impl RemoteAccounts {
    pub(crate) fn new(cluster: Arc<RemoteCluster>) -> Self {
        Self {
            cluster,
            lookups: SharedRequests::default(),
            liveness_checks: SharedRequests::default(),
            found_dead_at: Mutex::default(),
            identified: Mutex::default(),
            identifications: SharedRequests::default(),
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
        locks_after_failures: account.locks_after_failures,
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
        let key = self
            .hash_key
            .hash_one((&account.password_hashes, password.expose()));
        if let Some(digest) = self.identified.lock().get(&key) {
            return std::future::ready(Some(digest.clone())).boxed();
        }
        let request = IdentifyPasswordRequest {
            user: user.to_owned(),
            password: password.expose().to_owned(),
            password_digests: account.password_hashes.clone(),
        };
        let call = self
            .cluster
            .call(node, RequestKind::Account, |mut node| async move {
                node.identify_password(request).await
            });
        let identify = call.map(move |reply| {
            let (digest, mut identified) = (reply.ok()?.password_digest, self.identified.lock());
            if identified.len() >= IDENTIFIED_PASSWORDS_MAX {
                identified.clear();
            }
            Some(identified.entry(key).or_insert(digest).clone())
        });
        self.identifications.get((node, key), identify).boxed()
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
        let asked_at = Instant::now();
        let check = async move {
            // A check that has waited behind a failed one could find a restarted server.
            let was_dead = self.found_dead_at.lock().get(&node) > Some(&asked_at);
            let has_survived = !was_dead && call.await.is_ok() || is_stopping();
            if !has_survived {
                self.found_dead_at.lock().insert(node, Instant::now());
            }
            has_survived
        };
        self.liveness_checks.get(node, check).boxed()
    }
}
