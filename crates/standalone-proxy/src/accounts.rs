//! Looks up the accounts of sessions on the nodes, which reveal no password hash.

use std::net::IpAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_proxy::{AccountSnapshot, AccountVerifier, LoginCheckError, SharedRequests};
use quorate_types::{NodeId, Secret};
use quorate_wire::v1::{Nothing, ProxyAccountReply, ProxyAccountRequest};
use tonic::Status;

use crate::cluster::RemoteCluster;
use crate::link::RequestKind;
use crate::reports::NodeReport;

pub(crate) struct RemoteAccounts {
    cluster: Arc<RemoteCluster>,
    /// By node, user name, and whether the login has already happened.
    lookups: SharedRequests<(NodeId, String, bool), Result<ProxyAccountReply, Status>>,
    liveness_checks: SharedRequests<NodeId, bool>,
}

impl RemoteAccounts {
    pub(crate) fn new(cluster: Arc<RemoteCluster>) -> Self {
        Self {
            cluster,
            lookups: SharedRequests::default(),
            liveness_checks: SharedRequests::default(),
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
