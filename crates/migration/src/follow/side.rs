//! A common interface to the source and the follower, each of which is a standalone server or a
//! cluster.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_client::local_host::server_id_of;
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_mysqld::UNKNOWN_EVENTS_ADVICE;
use quorate_mysqld::{ComparisonStep, ComparisonStepResult};
use quorate_types::{ClusterWriteMode, Gtid, GtidSet, NodeId};
use tokio::time::{Instant, sleep};

use super::cluster::ClusterAdminClient;
use super::lag_trend::{CatchUpOutcome, LagTrend};
use super::report::ReplicationEndpointLabel;
use super::server::{StandaloneServerClient, check_binlog_login, connect};
use super::side_config::ReplicationEndpointConfig;
use super::state::{
    GtidAndReplicationStatus, OpenTransactionCheckMode, PendingXaAndDisabledEvents,
    SwitchoverGtidsAndDisabledEvents,
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a follower may be disconnected from its source before a wait fails. It allows for a
/// failover on either side.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// The source or the follower of a `quorate follow` command.
pub(super) struct ReplicationEndpoint {
    pub(super) config: ReplicationEndpointConfig,
    kind: ServerOrClusterClient,
}

enum ServerOrClusterClient {
    Server(Box<StandaloneServerClient>),
    Cluster(Box<ClusterAdminClient>),
}

impl fmt::Display for ReplicationEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            ServerOrClusterClient::Server(_) => write!(f, "the server ({})", self.config.name),
            ServerOrClusterClient::Cluster(_) => write!(f, "the cluster ({})", self.config.name),
        }
    }
}

impl ReplicationEndpoint {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        Self::from_config(ReplicationEndpointConfig::read(path)?)
    }

    pub(super) fn from_config(config: ReplicationEndpointConfig) -> anyhow::Result<Self> {
        let kind = match config.nodes.is_empty() {
            true => ServerOrClusterClient::Server(Box::new(StandaloneServerClient::new(
                config.sql()?.clone(),
            ))),
            false => ServerOrClusterClient::Cluster(Box::new(ClusterAdminClient::new(
                config.nodes.clone(),
            ))),
        };
        Ok(Self { config, kind })
    }

    pub(super) fn summary(&self) -> ReplicationEndpointLabel {
        ReplicationEndpointLabel {
            file: self.config.name.clone(),
            kind: match self.kind {
                ServerOrClusterClient::Server(_) => "server",
                ServerOrClusterClient::Cluster(_) => "cluster",
            },
        }
    }

    /// Returns the `server_uuid` or the cluster ID, which identifies the side regardless of the
    /// address used.
    pub(super) async fn identity(&mut self) -> anyhow::Result<String> {
        let identity = match &mut self.kind {
            ServerOrClusterClient::Server(server) => server.variable("server_uuid").await,
            ServerOrClusterClient::Cluster(cluster) => cluster
                .fetch_status()
                .await
                .map(|reply| reply.cluster_id.to_string()),
        };
        identity.with_context(|| format!("failed to query {self}"))
    }

    pub(super) async fn fetch_state(&mut self) -> anyhow::Result<GtidAndReplicationStatus> {
        let state = match &mut self.kind {
            ServerOrClusterClient::Server(server) => server.fetch_state().await,
            ServerOrClusterClient::Cluster(cluster) => cluster.fetch_state().await,
        };
        state.with_context(|| format!("failed to query {self}"))
    }

    pub(super) async fn fetch_pending_work(
        &mut self,
        scope: OpenTransactionCheckMode,
    ) -> anyhow::Result<PendingXaAndDisabledEvents> {
        let pending = match &mut self.kind {
            ServerOrClusterClient::Server(server) => server.fetch_pending_work(scope).await,
            ServerOrClusterClient::Cluster(cluster) => cluster.fetch_pending_work(scope).await,
        };
        pending.with_context(|| format!("failed to query {self}"))
    }

    /// Returns the reason why this side cannot take part in a comparison, if there is one.
    pub(super) async fn comparison_obstacle(
        &mut self,
        is_source: bool,
    ) -> anyhow::Result<Option<&'static str>> {
        let obstacle = match &mut self.kind {
            ServerOrClusterClient::Server(server) => server.comparison_obstacle(is_source).await,
            ServerOrClusterClient::Cluster(_) => Ok(None),
        };
        obstacle.with_context(|| format!("failed to query {self}"))
    }

    /// Runs a comparison step, without a timeout. An interrupted step is an error.
    pub(super) async fn run_comparison_step(
        &mut self,
        step: ComparisonStep,
    ) -> anyhow::Result<ComparisonStepResult> {
        let result = match &mut self.kind {
            ServerOrClusterClient::Server(server) => {
                Box::pin(server.run_comparison_step(step)).await
            }
            ServerOrClusterClient::Cluster(cluster) => {
                Box::pin(cluster.run_comparison_step(&step)).await
            }
        };
        match result.with_context(|| format!("failed to compare the data of {self}"))? {
            ComparisonStepResult::Interrupted => bail!(
                "the comparison on {self} was interrupted by a failover, DDL or another switch"
            ),
            result => Ok(result),
        }
    }

    pub(super) async fn skip(&mut self, gtid: Gtid) -> anyhow::Result<()> {
        match &mut self.kind {
            ServerOrClusterClient::Server(server) => server.skip(gtid).await,
            ServerOrClusterClient::Cluster(cluster) => cluster.skip(gtid).await,
        }
    }

    /// Returns whether this side replicates from `source`, or `None` if it has no source or has
    /// never connected to it.
    pub(super) async fn is_following(&mut self, source: &Self) -> anyhow::Result<Option<bool>> {
        let uuid = self
            .fetch_state()
            .await?
            .replication
            .unwrap_or_default()
            .source_uuid;
        if uuid.is_empty() {
            return Ok(None);
        }
        let mut binlog = connect(source.config.binlog()?).await?;
        Ok(Some(
            binlog.global_variable("server_uuid").await? == Some(uuid),
        ))
    }

    /// Fails if this side replicates from a source other than `source`.
    pub(super) async fn ensure_no_other_source(&mut self, source: &Self) -> anyhow::Result<()> {
        if self.is_following(source).await? == Some(false) {
            bail!("{self} follows a source other than {source}");
        }
        Ok(())
    }

    /// Returns whether this side has schemas but no GTIDs, as after an interrupted initial copy.
    pub(super) async fn has_data_without_gtids(&mut self) -> anyhow::Result<bool> {
        match &mut self.kind {
            ServerOrClusterClient::Server(server) => {
                Ok(server.fetch_state().await?.executed.is_empty() && server.has_schemas().await?)
            }
            ServerOrClusterClient::Cluster(_) => Ok(false),
        }
    }

    /// Checks that writes could be enabled on this side, without changing anything.
    pub(super) async fn check_can_enable_writes(&mut self) -> anyhow::Result<()> {
        let ServerOrClusterClient::Server(server) = &mut self.kind else {
            return Ok(());
        };
        server
            .check_can_enable_writes()
            .await
            .with_context(|| format!("cannot enable writes on {self}"))
    }

    /// Checks that this side could replicate from `source`, without changing anything.
    pub(super) async fn check_can_follow(&mut self, source: &mut Self) -> anyhow::Result<()> {
        check_binlog_login(&source.config).await?;
        let ServerOrClusterClient::Server(server) = &mut self.kind else {
            return Ok(());
        };
        if let ServerOrClusterClient::Cluster(cluster) = &mut source.kind {
            let server_id = server.variable("server_id").await?;
            // A replica silently drops events that carry its own `server_id`.
            let mut nodes = cluster.fetch_status().await?.nodes.into_iter();
            if nodes.any(|node| server_id_of(NodeId(node)).to_string() == server_id) {
                bail!(
                    "server_id {server_id} is also used by a node of {source}; give the server a \
                     different server_id"
                );
            }
        }
        server
            .check_can_follow()
            .await
            .with_context(|| format!("cannot set up replication on {self}"))
    }

    /// Makes this side read-only. State that is fetched afterwards includes every transaction that
    /// clients committed.
    pub(super) async fn stop_writes(&mut self) -> anyhow::Result<()> {
        let stopped = match &mut self.kind {
            ServerOrClusterClient::Server(server) => server.stop_writes().await,
            ServerOrClusterClient::Cluster(cluster) => {
                cluster
                    .set_writer(
                        &ClusterWriteMode::Nobody,
                        &SwitchoverGtidsAndDisabledEvents::default(),
                    )
                    .await
            }
        };
        stopped.with_context(|| format!("failed to stop writes on {self}"))
    }

    /// Stops replication on this side and allows clients to write.
    pub(super) async fn enable_writes(
        &mut self,
        handover: &SwitchoverGtidsAndDisabledEvents,
    ) -> anyhow::Result<()> {
        let result = match &mut self.kind {
            ServerOrClusterClient::Server(server) => server.enable_writes(handover).await,
            ServerOrClusterClient::Cluster(cluster) => {
                cluster
                    .set_writer(&ClusterWriteMode::Clients, handover)
                    .await
            }
        };
        result.with_context(|| format!("failed to enable writes on {self}"))?;
        if handover.disabled_events.is_none()
            && let Ok(pending) = self
                .fetch_pending_work(OpenTransactionCheckMode::Prepared)
                .await
            && !pending.unknown_events.is_empty()
        {
            eprintln!(
                "These scheduled events stay disabled, because their status is unknown: {}; {UNKNOWN_EVENTS_ADVICE}",
                pending.unknown_events.join(", ")
            );
        }
        Ok(())
    }

    /// Undoes [`Self::stop_writes`] after a later step failed with `error`. Returns `error` with
    /// added context on whether this side accepts writes again.
    pub(super) async fn undo_stop_writes(&mut self, error: anyhow::Error) -> anyhow::Error {
        let restored = self
            .enable_writes(&SwitchoverGtidsAndDisabledEvents::default())
            .await;
        match restored {
            Err(restore_error) if !self.fetch_state().await.is_ok_and(|state| state.accepts_writes) => error.context(format!(
                "{self} may still be read-only ({restore_error:#}). Run the command again to continue, or \
                 enable writes on that side with `quorate follow take-over`. Original error"
            )),
            _ => error.context(format!("aborted, and {self} still accepts writes")),
        }
    }

    /// Makes this side read-only and starts replication from `source`.
    pub(super) async fn follow(&mut self, source: &mut Self) -> anyhow::Result<()> {
        self.check_can_follow(source).await?;
        let login = source.config.binlog()?;
        let followed = match &mut self.kind {
            ServerOrClusterClient::Server(server) => server.follow(login).await,
            ServerOrClusterClient::Cluster(cluster) => {
                let writer = ClusterWriteMode::Source(Box::new(login.login.clone()));
                cluster
                    .set_writer(&writer, &SwitchoverGtidsAndDisabledEvents::default())
                    .await
            }
        };
        followed.with_context(|| format!("failed to make {self} follow {source}"))
    }

    /// Waits until this side has applied the `wanted` transactions and, if `require_connection` is
    /// set, is connected to its source.
    pub(super) async fn wait_for_gtids(
        &mut self,
        wanted: &GtidSet,
        require_connection: bool,
        progress: &mut ProgressMeter,
    ) -> anyhow::Result<()> {
        progress.restart();
        let (mut total, mut last_executed) = (0, 0);
        let (mut last_missing, mut last_progress_at, mut last_healthy_at) =
            (u64::MAX, Instant::now(), Instant::now());
        loop {
            let state = self.fetch_state().await?;
            let missing = wanted.difference(&state.executed).count();
            if missing == 0 && !require_connection {
                return Ok(());
            }
            let Some(replication) = state.replication else {
                bail!("{self} is not following a source; see `quorate follow start`");
            };
            if missing == 0 && replication.is_receiving && replication.error.is_empty() {
                return Ok(());
            }
            // A cluster applies what its previous channel has received before it connects again.
            let executed = state.executed.count();
            let has_applied = executed > std::mem::replace(&mut last_executed, executed);
            if has_applied || replication.is_receiving && replication.error.is_empty() {
                last_healthy_at = Instant::now();
            }
            if replication.is_stuck || last_healthy_at.elapsed() > DISCONNECT_TIMEOUT {
                let error = Some(replication.error).filter(|reason| !reason.is_empty());
                let reason = error
                    .unwrap_or_else(|| "replication is not connected to the source".to_owned());
                bail!("{self} cannot catch up: {reason}");
            }
            let is_stalled = missing == std::mem::replace(&mut last_missing, missing);
            last_progress_at = if is_stalled {
                last_progress_at
            } else {
                Instant::now()
            };
            let hint = match last_progress_at.elapsed() > DISCONNECT_TIMEOUT {
                true => {
                    ". No recent progress: the next transaction is large, or is waiting for a lock \
                     held by a reader"
                }
                false => "",
            };
            total = missing.max(total);
            match missing {
                0 => progress.report(|| "waiting for replication to connect".to_owned()),
                _ => progress.update(total - missing, ProgressTotal::Exact(total), |amount| {
                    format!("catching up: applied {amount}{hint}")
                }),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until this side's replication lag behind `source` is less than one second, or has
    /// stopped shrinking.
    ///
    /// Each round waits for the transactions that the source had when the round began, so the
    /// progress and its time estimate refer to the current round.
    pub(super) async fn catch_up(&mut self, source: &mut Self) -> anyhow::Result<CatchUpOutcome> {
        let mut progress = ProgressMeter::new(ProgressUnit::Transactions);
        let mut trend = LagTrend::default();
        loop {
            let wanted = source.fetch_state().await?.executed;
            let started_at = Instant::now();
            self.wait_for_gtids(&wanted, true, &mut progress).await?;
            let lag = started_at.elapsed();
            if let Some(outcome) = trend.record_round(lag) {
                return Ok(outcome);
            }
            progress.report(|| {
                let lag = lag.as_secs_f64();
                format!("catching up: the lag is {lag:.1} s, waiting for it to fall below 1 s")
            });
        }
    }
}

/// The `--source` and `--follower` arguments, which several subcommands share.
#[derive(Debug, clap::Args)]
pub(super) struct SourceAndFollowerArgs {
    /// TOML file that describes the source: the server or cluster that currently accepts writes.
    #[arg(long, value_name = "FILE")]
    source: std::path::PathBuf,
    /// TOML file that describes the follower: the server or cluster that replicates from the
    /// source.
    #[arg(long, value_name = "FILE")]
    follower: std::path::PathBuf,
}

impl SourceAndFollowerArgs {
    /// Loads the source and the follower, and checks that both are reachable and that they are
    /// distinct.
    pub(super) async fn read(&self) -> anyhow::Result<(ReplicationEndpoint, ReplicationEndpoint)> {
        let (mut source, mut follower) = (
            ReplicationEndpoint::read(&self.source)?,
            ReplicationEndpoint::read(&self.follower)?,
        );
        let follower_id = follower.identity().await?;
        let source_id = source.identity().await;
        let unavailable_hint = "the source is unavailable, so nothing was changed (if it is lost, see `quorate \
             follow take-over`)";
        if source_id.context(unavailable_hint)? == follower_id {
            bail!("{source} and {follower} are the same, or have the same server_uuid");
        }
        Ok((source, follower))
    }
}
