//! The traits that sessions use, implemented by requests to the nodes.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_binlog::{TableAffectedRows, TransactionChangeSummary};
use quorate_net::Endpoint;
use quorate_proxy::{
    AccountSnapshot, AccountVerifier, CancelledStatements, ClusterWatch, CommitOutcomes,
    FreshReadError, FreshReadSource, GateAddressResolver, Interruptions, LastPeerContact,
    LoggedCommit, LoginCheckError, OnlineAlterStep, OnlineAlterStepResult, OnlineSchemaChanges,
    PeerContacts, ServerDependentViewNames, StoredPrograms, TicketedConnection, decode_cancelled,
};
use quorate_schema_change::CLIENT_SETTINGS;
use quorate_types::{
    ClusterView, Epoch, Gtid, LogIndex, NodeId, ReadFreshness, SchemaChangeSpec, Secret,
};
use quorate_wire::v1::{
    CancelledRequest, CheckSizeRequest, CommitsRequest, EffectsRequest, HasSnapshotRequest,
    LastExitReply, LastExitRequest, LocalNamesRequest, Nothing, ProxyAccountReply,
    ProxyAccountRequest, ShownRequest, effects_reply, proxy_view,
};
use tokio::sync::watch;
use tonic::Status;

use crate::cluster::RemoteCluster;
use crate::reports::NodeReport;

#[derive(Clone)]
pub(crate) struct RemoteServices {
    pub(crate) cluster: Arc<RemoteCluster>,
    pub(crate) settings: proxy_view::Settings,
}

impl RemoteServices {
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
        self.cluster
            .call(node, |mut node| async move { node.account(request).await })
            .await
    }

    fn commits_request(&self, epoch: Epoch, connection_id: u32, after: LogIndex) -> CommitsRequest {
        let cluster_id = self.cluster.view.borrow().cluster.unwrap_or_default().0;
        CommitsRequest {
            cluster_id,
            epoch: Some(epoch.into()),
            connection_id,
            after: after.0,
        }
    }
}

impl ClusterWatch for RemoteServices {
    fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.cluster.view.subscribe()
    }

    fn stored_programs(&self) -> watch::Receiver<Arc<StoredPrograms>> {
        self.cluster.programs.subscribe()
    }

    fn fresh_reads(&self) -> Option<Arc<dyn FreshReadSource>> {
        Some(Arc::new(self.clone()))
    }
}

impl GateAddressResolver for RemoteServices {
    fn gate_address(&self, node: NodeId) -> Option<Endpoint> {
        self.cluster
            .links
            .borrow()
            .get(&node)
            .map(|(address, _)| address.clone())
    }
}

impl PeerContacts for RemoteServices {
    fn last_contact(&self, node: NodeId) -> LastPeerContact {
        let status_report = self
            .cluster
            .reports
            .borrow()
            .by_node
            .get(&node)
            .map(|report| report.received_at);
        LastPeerContact {
            status_report,
            heartbeat: None,
        }
    }

    fn is_down(&self, node: NodeId) -> bool {
        !self.cluster.reports.borrow().is_connected(node)
    }
}

impl CommitOutcomes for RemoteServices {
    /// Returns a lower bound, which only makes a later search longer.
    fn applied_index(&self) -> LogIndex {
        self.cluster.view.borrow().applied
    }

    fn accepted_commits(
        &self,
        epoch: Epoch,
        connection: u32,
        after: LogIndex,
    ) -> BoxFuture<'_, Option<Vec<LoggedCommit>>> {
        let request = self.commits_request(epoch, connection, after);
        async move {
            for node in self.cluster.connected_nodes() {
                if let Ok(reply) = self
                    .cluster
                    .call(node, |mut node| async move { node.commits(request).await })
                    .await
                {
                    return reply
                        .commits
                        .into_iter()
                        .map(|commit| {
                            Some(LoggedCommit {
                                gtid: commit.gtid?.try_into().ok()?,
                                is_marked: commit.is_marked,
                            })
                        })
                        .collect();
                }
            }
            None
        }
        .boxed()
    }

    fn effects(
        &self,
        gtid: Gtid,
        after: LogIndex,
        writer: Option<TicketedConnection>,
    ) -> BoxFuture<'_, Option<TransactionChangeSummary>> {
        async move {
            let (writer, node) = (writer?, *self.cluster.connected_nodes().first()?);
            let request = EffectsRequest {
                connection: Some(self.commits_request(writer.epoch, writer.connection_id, after)),
                ticket: writer.ticket.to_vec().into(),
                gtid: Some(gtid.into()),
            };
            let reply = self
                .cluster
                .call(node, |mut node| async move { node.effects(request).await })
                .await
                .ok()?;
            Some(TransactionChangeSummary {
                schema: reply.schema.into(),
                is_ddl: reply.is_ddl,
                is_strict: reply.is_strict,
                tables: reply.tables.into_iter().map(decode_table).collect(),
            })
        }
        .boxed()
    }
}

impl Interruptions for RemoteServices {
    fn cancelled_statements(&self, epoch: Epoch) -> BoxFuture<'_, Option<CancelledStatements>> {
        let request = CancelledRequest {
            epoch: Some(epoch.into()),
        };
        let call = self
            .cluster
            .call(epoch.0.leader.node, move |mut node| async move {
                node.cancelled(request).await
            });
        call.map(|reply| reply.ok().map(decode_cancelled)).boxed()
    }

    fn last_exit(&self, node: NodeId) -> BoxFuture<'_, Option<LastExitReply>> {
        let call = self.cluster.call(node, |mut node| async move {
            node.last_exit(LastExitRequest {}).await
        });
        call.map(Result::ok).boxed()
    }
}

fn decode_table(table: effects_reply::Table) -> TableAffectedRows {
    TableAffectedRows {
        schema: table.schema.into(),
        name: table.name.into(),
        column_count: table.column_count as usize,
        inserted: table.inserted,
        updated: table.updated,
        deleted: table.deleted,
        may_cascade: table.may_cascade,
        first_row_integers: table
            .first_row
            .iter()
            .map(|value| (value.column as usize, [value.as_signed, value.as_unsigned]))
            .collect(),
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

impl AccountVerifier for RemoteServices {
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
            self.cluster
                .reports
                .borrow()
                .by_node
                .get(&node)
                .is_some_and(NodeReport::is_stopping)
        };
        let call = self.cluster.call(node, |mut node| async move {
            node.server_survived(Nothing {}).await
        });
        call.map(move |reply| reply.is_ok() || is_stopping())
            .boxed()
    }
}

fn read_error(node: NodeId) -> impl FnOnce(Status) -> FreshReadError {
    move |status| FreshReadError::Peer {
        node,
        message: status.message().to_owned(),
    }
}

impl FreshReadSource for RemoteServices {
    fn default_freshness(&self) -> ReadFreshness {
        match self.settings.max_staleness_ms {
            Some(ms) => ReadFreshness::Within(Duration::from_millis(ms)),
            None if self.settings.reads_own_commits => ReadFreshness::Session,
            None => ReadFreshness::None,
        }
    }

    fn read_index(&self) -> BoxFuture<'_, Result<LogIndex, FreshReadError>> {
        let read = async move {
            let mut view = self.cluster.view.subscribe();
            let epoch = view.borrow().epoch;
            let node = *self
                .cluster
                .connected_nodes()
                .first()
                .ok_or(FreshReadError::MajorityTimeout)?;
            let call =
                self.cluster.call(
                    node,
                    |mut node| async move { node.read_index(Nothing {}).await },
                );
            tokio::select! {
                biased;
                reply = call => Ok(LogIndex(reply.map_err(read_error(node))?.upto)),
                // The caller then asks the successor of a primary that has vanished.
                _ = view.wait_for(|view| view.epoch != epoch) => Err(FreshReadError::NoResponse { node }),
            }
        };
        read.boxed()
    }

    fn wait_until_visible(
        &self,
        node: NodeId,
        index: LogIndex,
    ) -> BoxFuture<'_, Result<LogIndex, FreshReadError>> {
        let call = self.cluster.call(node, move |mut node| async move {
            node.shown(ShownRequest { upto: index.0 }).await
        });
        call.map(move |reply| Ok(LogIndex(reply.map_err(read_error(node))?.upto)))
            .boxed()
    }

    fn has_snapshot(&self, node: NodeId, connection_id: u32) -> BoxFuture<'_, bool> {
        let call = self.cluster.call(node, move |mut node| async move {
            node.has_snapshot(HasSnapshotRequest { connection_id })
                .await
        });
        call.map(|reply| reply.is_ok_and(|reply| reply.has_snapshot))
            .boxed()
    }

    fn local_views(
        &self,
        node: NodeId,
        version: u64,
    ) -> BoxFuture<'_, Result<(u64, Option<ServerDependentViewNames>), FreshReadError>> {
        let call = self.cluster.call(node, move |mut node| async move {
            node.local_names(LocalNamesRequest { version }).await
        });
        call.map(move |reply| {
            let reply = reply.map_err(read_error(node))?;
            let names = reply.names.into_iter().map(Vec::from);
            Ok((
                reply.version,
                (!reply.is_known).then(|| ServerDependentViewNames::from_list(names)),
            ))
        })
        .boxed()
    }
}

/// Only the first step is a request. The session leaves the others to the primary's node, which has the ticket.
impl OnlineSchemaChanges for RemoteServices {
    fn relevant_settings(&self) -> &'static [&'static str] {
        &CLIENT_SETTINGS
    }

    fn allows_plain_alter(&self) -> bool {
        self.settings.allows_plain_alter
    }

    fn new_ticket(&self) -> String {
        String::new()
    }

    fn run_step<'a>(
        &'a self,
        step: OnlineAlterStep,
        _: &'a str,
        alteration: &'a SchemaChangeSpec,
    ) -> BoxFuture<'a, Option<OnlineAlterStepResult>> {
        let SchemaChangeSpec {
            schema,
            table,
            change,
            settings,
        } = alteration.clone();
        let request = CheckSizeRequest {
            schema,
            table,
            change,
            settings: settings.into_iter().collect(),
        };
        let primary = self
            .cluster
            .view
            .borrow()
            .primary
            .filter(|_| step == OnlineAlterStep::CheckSize);
        async move {
            let reply = self
                .cluster
                .call(primary?, |mut node| async move {
                    node.check_size(request).await
                })
                .await
                .ok()?;
            Some(match reply.plain_reason {
                Some(reason) => OnlineAlterStepResult::PassThrough(reason),
                None if reply.must_wait => OnlineAlterStepResult::RetryLater,
                None => OnlineAlterStepResult::NextStep,
            })
        }
        .boxed()
    }
}
