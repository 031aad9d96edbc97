//! The requests of standalone proxies. Errors have fixed texts, because those of mysqld can quote data.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use quorate_binlog::TableAffectedRows;
use quorate_mysqld::ClientHost;
use quorate_net::CallerIdentity;
use quorate_proxy::{
    AccountVerifier, ClusterWatch, CommitOutcomes, FreshReadSource, LoggedCommit, OnlineAlterStep,
    OnlineAlterStepResult, OnlineSchemaChanges,
};
use quorate_types::{Epoch, Gtid, LogIndex, SchemaChangeSpec, Secret};
use quorate_wire::v1::proxies_server::Proxies;
use quorate_wire::v1::{
    AlterReply, AlterRequest, CancelledReply, CancelledRequest, CheckSizeReply, CheckSizeRequest,
    CommitsReply, CommitsRequest, EffectsReply, EffectsRequest, HasSnapshotReply,
    HasSnapshotRequest, IdentifyPasswordReply, IdentifyPasswordRequest, LastExitReply,
    LastExitRequest, LocalNamesReply, LocalNamesRequest, Nothing, ProxyAccountReply,
    ProxyAccountRequest, ProxyHoldReply, ProxySessionsReport, ProxyUpdate, ProxyView, ShownReply,
    ShownRequest, commits_reply, effects_reply,
};
use tokio::sync::{Semaphore, watch};
use tonic::{Request, Response, Status, Streaming};

use super::accounts::{identify_password, without_hashes};
use super::schema_changes::ProxySchemaChanges;
use super::tickets::TicketKey;
use super::updates;
use crate::core::context::NodeContext;
use crate::feature_state::FeatureState;
use crate::fresh_reads::local_names;
use crate::interruptions::NodeInterruptions;
use crate::outcome::is_epoch_over;
use crate::password_cache::{LocalAccountLookup, LookupTiming};
use crate::rpc::{RpcResult, invalid, require_same_cluster};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Many pods can share one address.
const STREAMS_PER_ADDRESS: usize = 256;
/// Further requests wait.
const REQUESTS_PER_ADDRESS: usize = 32;
/// The number of searches of the Raft log at a time, for all proxies.
const SEARCHES_MAX: usize = 4;
/// Each check takes one of the node's connections to mysqld.
const SIZE_CHECKS_MAX: usize = 2;

/// The components that also serve the node's own proxy.
pub(crate) struct ProxyRequestHandlers {
    pub(crate) accounts: LocalAccountLookup,
    pub(crate) verifier: Arc<dyn AccountVerifier>,
    pub(crate) interruptions: NodeInterruptions,
    pub(crate) outcomes: Arc<dyn CommitOutcomes>,
    pub(crate) table_changes: Option<Arc<dyn OnlineSchemaChanges>>,
}

/// A semaphore for each address that uses one.
#[derive(Default)]
struct LimitPerAddress(Mutex<BTreeMap<Option<IpAddr>, Arc<Semaphore>>>);

impl LimitPerAddress {
    fn of<T>(&self, request: &Request<T>, permits: usize) -> Arc<Semaphore> {
        let mut all = self.0.lock();
        all.retain(|_, limit| Arc::strong_count(limit) > 1);
        all.entry(CallerIdentity::from_request(request).address())
            .or_insert_with(|| Arc::new(Semaphore::new(permits)))
            .clone()
    }
}

pub(super) struct ProxiesService {
    context: Arc<NodeContext>,
    handlers: ProxyRequestHandlers,
    tickets: Arc<TicketKey>,
    schema_changes: Arc<ProxySchemaChanges>,
    views: watch::Receiver<ProxyView>,
    streams: LimitPerAddress,
    requests: LimitPerAddress,
    searches: Semaphore,
    size_checks: Arc<Semaphore>,
    /// Hashing passwords takes at most one core.
    hashing: Arc<Semaphore>,
}

impl ProxiesService {
    pub(super) fn new(
        context: &Arc<NodeContext>,
        handlers: ProxyRequestHandlers,
        tickets: Arc<TicketKey>,
        schema_changes: Arc<ProxySchemaChanges>,
        views: watch::Receiver<ProxyView>,
    ) -> Self {
        Self {
            context: context.clone(),
            handlers,
            tickets,
            schema_changes,
            views,
            streams: LimitPerAddress::default(),
            requests: LimitPerAddress::default(),
            searches: Semaphore::new(SEARCHES_MAX),
            hashing: Arc::new(Semaphore::new(1)),
            size_checks: Arc::new(Semaphore::new(SIZE_CHECKS_MAX)),
        }
    }

    /// Runs `work` within the limits of the request's address. `failure` is the message if it has no result.
    async fn respond<T, R>(
        &self,
        request: &Request<T>,
        failure: &str,
        work: impl Future<Output = Option<R>>,
    ) -> RpcResult<R> {
        let limit = self.requests.of(request, REQUESTS_PER_ADDRESS);
        let result = tokio::time::timeout(REQUEST_TIMEOUT, async {
            let _permit = limit.acquire().await;
            work.await
        });
        result
            .await
            .ok()
            .flatten()
            .map(Response::new)
            .ok_or_else(|| Status::unavailable(failure))
    }

    fn reads(&self) -> Option<Arc<dyn FreshReadSource>> {
        self.context.serving.fresh_reads()
    }

    /// Waits until the request's epoch has ended, and returns it. That holds no permit, because it may never happen.
    async fn ended_epoch(&self, request: &CommitsRequest) -> Result<Epoch, Status> {
        require_same_cluster(self.context.cluster, request.cluster_id)?;
        let epoch = request
            .epoch
            .filter(|_| request.after < u64::MAX)
            .ok_or_else(|| invalid("the request has no valid position"))?
            .into();
        let (raft, mut applied) = (&self.context.raft, self.context.raft.applied());
        let ended = async {
            while !is_epoch_over(epoch, raft) {
                applied.changed().await.ok()?;
            }
            Some(epoch)
        };
        tokio::time::timeout(REQUEST_TIMEOUT, ended)
            .await
            .ok()
            .flatten()
            .ok_or_else(|| Status::unavailable("the epoch has not ended"))
    }

    async fn search(&self, epoch: Epoch, request: &CommitsRequest) -> Option<Vec<LoggedCommit>> {
        let _permit = self.searches.acquire().await;
        self.handlers
            .outcomes
            .accepted_commits(epoch, request.connection_id, LogIndex(request.after))
            .await
    }
}

#[tonic::async_trait]
impl Proxies for ProxiesService {
    type WatchStream = BoxStream<'static, Result<ProxyUpdate, Status>>;
    type AlterStream = BoxStream<'static, Result<AlterReply, Status>>;

    async fn alter(&self, request: Request<AlterRequest>) -> RpcResult<Self::AlterStream> {
        let changes = self.schema_changes.clone();
        let reply = async move { changes.run_step(request.into_inner()).await };
        Ok(Response::new(stream::once(reply).boxed()))
    }

    async fn report_sessions(&self, request: Request<ProxySessionsReport>) -> RpcResult<Nothing> {
        let address = CallerIdentity::from_request(&request).address();
        let proxies = &FeatureState::of(&self.context).proxies;
        let stored = proxies
            .on_sessions_report(address, request.into_inner())
            .await;
        stored.ok_or_else(|| Status::not_found("the request has ended"))?;
        Ok(Response::new(Nothing {}))
    }

    async fn watch(
        &self,
        request: Request<Streaming<ProxyHoldReply>>,
    ) -> RpcResult<Self::WatchStream> {
        let permit = self
            .streams
            .of(&request, STREAMS_PER_ADDRESS)
            .try_acquire_owned();
        let permit =
            permit.map_err(|_| Status::resource_exhausted("too many proxies have this address"))?;
        let address = CallerIdentity::from_request(&request).address();
        let updates = updates::stream(
            &self.context,
            self.views.clone(),
            address,
            request.into_inner(),
        );
        Ok(Response::new(
            updates
                .map(move |update| {
                    let _held = &permit;
                    update
                })
                .boxed(),
        ))
    }

    async fn account(&self, request: Request<ProxyAccountRequest>) -> RpcResult<ProxyAccountReply> {
        let host = ClientHost::Address(CallerIdentity::from_request(&request).address());
        let ProxyAccountRequest {
            user,
            is_after_login,
        } = request.get_ref();
        let timing = if *is_after_login {
            LookupTiming::AfterLogin
        } else {
            LookupTiming::BeforeLogin
        };
        let lookup = async {
            self.handlers
                .accounts
                .find(user, host, timing)
                .await
                .ok()
                .map(without_hashes)
        };
        self.respond(&request, "failed to look up the account", lookup)
            .await
    }

    async fn identify_password(
        &self,
        request: Request<IdentifyPasswordRequest>,
    ) -> RpcResult<IdentifyPasswordReply> {
        let host = ClientHost::Address(CallerIdentity::from_request(&request).address());
        let IdentifyPasswordRequest {
            user,
            password,
            password_digests,
        } = request.get_ref();
        let lookup = async {
            let account = self
                .handlers
                .accounts
                .find(user, host, LookupTiming::AfterLogin);
            let (account, password) = (account.await.ok()?, Secret::new(password.clone()));
            if without_hashes(account.clone()).password_digests != *password_digests {
                return None;
            }
            let permit = self.hashing.clone().acquire_owned().await;
            let hashing = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                identify_password(account, &password)
            });
            let password_digest = hashing.await.ok()??;
            Some(IdentifyPasswordReply { password_digest })
        };
        self.respond(&request, "found no account with two passwords", lookup)
            .await
    }

    async fn server_survived(&self, request: Request<Nothing>) -> RpcResult<Nothing> {
        // A request that waited could take a restarted server for the old one. Concurrent checks share one query.
        match self
            .handlers
            .verifier
            .server_survived(self.context.node())
            .await
        {
            true => Ok(Response::new(request.into_inner())),
            false => Err(Status::unavailable("mysqld does not respond")),
        }
    }

    async fn cancelled(&self, request: Request<CancelledRequest>) -> RpcResult<CancelledReply> {
        // Like the next method, this one only reads memory, and must not wait behind searches of the log.
        let interruptions = &self.handlers.interruptions;
        interruptions.local_cancelled(request.into_inner()).await
    }

    async fn last_exit(&self, _: Request<LastExitRequest>) -> RpcResult<LastExitReply> {
        Ok(Response::new(
            self.handlers.interruptions.local_exit().await,
        ))
    }

    async fn commits(&self, request: Request<CommitsRequest>) -> RpcResult<CommitsReply> {
        let epoch = self.ended_epoch(request.get_ref()).await?;
        let search = async {
            let found = self.search(epoch, request.get_ref()).await?.into_iter();
            Some(CommitsReply {
                commits: found
                    .map(|commit| commits_reply::Commit {
                        gtid: Some(commit.gtid.into()),
                        is_marked: commit.is_marked,
                    })
                    .collect(),
            })
        };
        self.respond(&request, "failed to search the Raft log", search)
            .await
    }

    async fn effects(&self, request: Request<EffectsRequest>) -> RpcResult<EffectsReply> {
        let EffectsRequest {
            connection,
            ticket,
            gtid,
        } = request.get_ref();
        let connection = connection.unwrap_or_default();
        if !connection.epoch.is_some_and(|epoch| {
            self.tickets
                .is_valid(ticket, epoch.into(), connection.connection_id)
        }) {
            return Err(Status::permission_denied(
                "the ticket is not for this connection",
            ));
        }
        let epoch = self.ended_epoch(&connection).await?;
        let read = async {
            let gtid = Gtid::try_from(gtid.clone()?).ok()?;
            self.search(epoch, &connection)
                .await?
                .iter()
                .find(|commit| commit.gtid == gtid && commit.is_marked)?;
            let _permit = self.searches.acquire().await;
            let effects = self
                .handlers
                .outcomes
                .effects(gtid, LogIndex(connection.after), None)
                .await?;
            Some(EffectsReply {
                schema: effects.schema.into(),
                is_ddl: effects.is_ddl,
                tables: effects.tables.into_iter().map(encode_table).collect(),
            })
        };
        self.respond(&request, "found no such commit of this connection", read)
            .await
    }

    async fn read_index(&self, request: Request<Nothing>) -> RpcResult<ShownReply> {
        let read = async {
            Some(ShownReply {
                upto: self.reads()?.read_index().await.ok()?.0,
            })
        };
        self.respond(&request, "no majority is reachable", read)
            .await
    }

    async fn shown(&self, request: Request<ShownRequest>) -> RpcResult<ShownReply> {
        let (node, index) = (self.context.node(), LogIndex(request.get_ref().upto));
        let wait = async {
            Some(ShownReply {
                upto: self.reads()?.wait_until_visible(node, index).await.ok()?.0,
            })
        };
        self.respond(&request, "the server lags, or does not respond", wait)
            .await
    }

    async fn local_names(&self, request: Request<LocalNamesRequest>) -> RpcResult<LocalNamesReply> {
        local_names(&self.context, request.get_ref().version)
    }

    async fn has_snapshot(
        &self,
        request: Request<HasSnapshotRequest>,
    ) -> RpcResult<HasSnapshotReply> {
        let (node, id) = (self.context.node(), request.get_ref().connection_id);
        let lookup = async {
            Some(HasSnapshotReply {
                has_snapshot: self.reads()?.has_snapshot(node, id).await,
            })
        };
        self.respond(&request, "the node is still starting", lookup)
            .await
    }

    async fn check_size(&self, request: Request<CheckSizeRequest>) -> RpcResult<CheckSizeReply> {
        let CheckSizeRequest {
            schema,
            table,
            change,
            settings,
        } = request.get_ref().clone();
        let alteration = SchemaChangeSpec {
            schema,
            table,
            change,
            settings: settings.into_iter().collect(),
        };
        let check = async {
            let permit = self.size_checks.clone().acquire_owned().await;
            let result = match self.handlers.table_changes.clone() {
                // A cancelled request does not stop the check, so it must not free the permit.
                Some(changes) => tokio::spawn(async move {
                    let (_permit, ticket) = (permit, changes.new_ticket());
                    changes
                        .run_step(OnlineAlterStep::CheckSize, &ticket, &alteration)
                        .await
                })
                .await
                .ok()??,
                None => OnlineAlterStepResult::PassThrough(
                    "online schema changes are turned off".to_owned(),
                ),
            };
            Some(match result {
                OnlineAlterStepResult::PassThrough(reason) => CheckSizeReply {
                    plain_reason: Some(reason),
                    must_wait: false,
                },
                other => CheckSizeReply {
                    plain_reason: None,
                    must_wait: other != OnlineAlterStepResult::NextStep,
                },
            })
        };
        self.respond(&request, "failed to inspect the table", check)
            .await
    }
}

fn encode_table(table: TableAffectedRows) -> effects_reply::Table {
    let integer = |(column, [as_signed, as_unsigned]): (usize, [u64; 2])| effects_reply::Integer {
        column: column as u32,
        as_signed,
        as_unsigned,
    };
    effects_reply::Table {
        schema: table.schema.into(),
        name: table.name.into(),
        column_count: table.column_count as u32,
        inserted: table.inserted,
        updated: table.updated,
        deleted: table.deleted,
        may_cascade: table.may_cascade,
        first_row: table.first_row_integers.into_iter().map(integer).collect(),
    }
}
