//! The traits that sessions use, implemented by requests to the nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_binlog::{TableAffectedRows, TransactionChangeSummary};
use quorate_net::Endpoint;
use quorate_proxy::{
    CancelledStatements, ClusterWatch, CommitOutcomes, FreshReadError, FreshReadSource,
    GateAddressResolver, Interruptions, LastPeerContact, LoggedCommit, PeerContacts,
    ServerDependentViewNames, SharedRequests, StoredPrograms, TicketedConnection, decode_cancelled,
};
use quorate_types::{ClusterView, Epoch, Gtid, LogIndex, NodeId, ReadFreshness};
use quorate_wire::v1::{
    CancelledRequest, CommitsRequest, EffectsRequest, HasSnapshotRequest, LastExitReply,
    LastExitRequest, LocalNamesReply, LocalNamesRequest, Nothing, ShownRequest, effects_reply,
    proxy_view,
};
use tokio::sync::watch;
use tonic::Status;

use crate::cluster::RemoteCluster;
use crate::link::RequestKind;

#[derive(Clone)]
pub(crate) struct RemoteServices {
    pub(crate) cluster: Arc<RemoteCluster>,
    pub(crate) settings: proxy_view::Settings,
    /// By node, and by the version of the names that the caller has.
    pub(crate) view_lookups: Arc<SharedRequests<(NodeId, u64), Result<LocalNamesReply, Status>>>,
}

impl RemoteServices {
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
            .map(|link| link.address.clone())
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
        let reports = self.cluster.reports.borrow();
        reports
            .by_node
            .get(&node)
            .is_none_or(|report| report.is_unreachable)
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
                    .call(node, RequestKind::LogSearch, |mut node| async move {
                        node.commits(request).await
                    })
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
                .call(node, RequestKind::LogSearch, |mut node| async move {
                    node.effects(request).await
                })
                .await
                .ok()?;
            Some(TransactionChangeSummary {
                schema: reply.schema.into(),
                is_ddl: reply.is_ddl,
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
        let call = self.cluster.call(
            epoch.0.leader.node,
            RequestKind::ServerLoss,
            move |mut node| async move { node.cancelled(request).await },
        );
        call.map(|reply| reply.ok().map(decode_cancelled)).boxed()
    }

    fn last_exit(&self, node: NodeId) -> BoxFuture<'_, Option<LastExitReply>> {
        let call = self
            .cluster
            .call(node, RequestKind::ServerLoss, |mut node| async move {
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

fn read_error(node: NodeId) -> impl FnOnce(Status) -> FreshReadError {
    move |status| FreshReadError::Peer {
        node,
        message: status.message().to_owned(),
    }
}

impl FreshReadSource for RemoteServices {
    fn configured_freshness(&self) -> Option<ReadFreshness> {
        Some(match self.settings.max_staleness_ms {
            Some(ms) => ReadFreshness::Within(Duration::from_millis(ms)),
            None if self.settings.reads_own_commits => ReadFreshness::Session,
            None => ReadFreshness::None,
        })
    }

    fn is_node(&self) -> bool {
        false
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
            let call = self
                .cluster
                .call(node, RequestKind::ReadIndex, |mut node| async move {
                    node.read_index(Nothing {}).await
                });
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
        let call = self.cluster.call(
            node,
            RequestKind::ReplicaProgress,
            move |mut node| async move { node.shown(ShownRequest { upto: index.0 }).await },
        );
        call.map(move |reply| Ok(LogIndex(reply.map_err(read_error(node))?.upto)))
            .boxed()
    }

    fn has_snapshot(&self, node: NodeId, connection_id: u32) -> BoxFuture<'_, bool> {
        let call = self
            .cluster
            .call(node, RequestKind::ReadCheck, move |mut node| async move {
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
        let call = self
            .cluster
            .call(node, RequestKind::ReadCheck, move |mut node| async move {
                node.local_names(LocalNamesRequest { version }).await
            });
        self.view_lookups
            .get((node, version), call)
            .map(move |reply| {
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
