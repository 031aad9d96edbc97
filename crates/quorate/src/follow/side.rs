//! A common interface to the source and the follower, each of which is a standalone server or a
//! cluster.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_types::{Gtid, GtidSet, NodeId, Writer};
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::file::SideFile;
use super::server::{Server, connect, try_binlog};
use super::standing::{Count, Handover, Inside, Standing};
use crate::machine::parts::server_id_of;
use crate::say::progress::Progress;

const LOOK: Duration = Duration::from_millis(20);
/// How long a follower may be disconnected from its source before a wait fails. It allows for a
/// failover on either side.
const AWAY_MAX: Duration = Duration::from_secs(15);

/// The source or the follower of a `quorate follow` command.
pub(super) struct Side {
    pub(super) file: SideFile,
    kind: Kind,
}

enum Kind {
    Server(Box<Server>),
    Cluster(Box<Cluster>),
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Server(_) => write!(f, "the server ({})", self.file.name),
            Kind::Cluster(_) => write!(f, "the cluster ({})", self.file.name),
        }
    }
}

impl Side {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        Self::of(SideFile::read(path)?)
    }

    pub(super) fn of(file: SideFile) -> anyhow::Result<Self> {
        let kind = match file.nodes.is_empty() {
            true => Kind::Server(Box::new(Server::new(file.sql()?.clone()))),
            false => Kind::Cluster(Box::new(Cluster::new(file.nodes.clone()))),
        };
        Ok(Self { file, kind })
    }

    /// Returns the `server_uuid` or the cluster ID, which identifies the side regardless of the
    /// address used.
    pub(super) async fn identity(&mut self) -> anyhow::Result<String> {
        let identity = match &mut self.kind {
            Kind::Server(server) => server.variable("server_uuid").await,
            Kind::Cluster(cluster) => cluster
                .ask()
                .await
                .map(|reply| reply.cluster_id.to_string()),
        };
        identity.with_context(|| format!("failed to query {self}"))
    }

    pub(super) async fn look(&mut self) -> anyhow::Result<Standing> {
        let standing = match &mut self.kind {
            Kind::Server(server) => server.look().await,
            Kind::Cluster(cluster) => cluster.look().await,
        };
        standing.with_context(|| format!("failed to query {self}"))
    }

    pub(super) async fn inside(&mut self, count: Count) -> anyhow::Result<Inside> {
        let inside = match &mut self.kind {
            Kind::Server(server) => server.inside(count).await,
            Kind::Cluster(cluster) => cluster.inside(count).await,
        };
        inside.with_context(|| format!("failed to query {self}"))
    }

    pub(super) async fn skip(&mut self, gtid: Gtid) -> anyhow::Result<()> {
        match &mut self.kind {
            Kind::Server(server) => server.skip(gtid).await,
            Kind::Cluster(cluster) => cluster.skip(gtid).await,
        }
    }

    /// Returns whether this side replicates from `source`, or `None` if it has no source or has
    /// never connected to it.
    pub(super) async fn follows(&mut self, source: &Self) -> anyhow::Result<Option<bool>> {
        let uuid = self.look().await?.follows.unwrap_or_default().source_uuid;
        if uuid.is_empty() {
            return Ok(None);
        }
        let mut binlog = connect(source.file.binlog()?).await?;
        Ok(Some(binlog.variable("server_uuid").await? == Some(uuid)))
    }

    /// Fails if this side replicates from a source other than `source`.
    pub(super) async fn must_follow(&mut self, source: &Self) -> anyhow::Result<()> {
        if self.follows(source).await? == Some(false) {
            bail!("{self} follows a source other than {source}");
        }
        Ok(())
    }

    /// Returns whether this side has schemas but no GTIDs, as after an interrupted initial copy.
    pub(super) async fn has_unnamed_data(&mut self) -> anyhow::Result<bool> {
        match &mut self.kind {
            Kind::Server(server) => {
                Ok(server.look().await?.executed.is_empty() && server.has_schemas().await?)
            }
            Kind::Cluster(_) => Ok(false),
        }
    }

    /// Checks that writes could be enabled on this side, without changing anything.
    pub(super) async fn may_open(&mut self) -> anyhow::Result<()> {
        let Kind::Server(server) = &mut self.kind else {
            return Ok(());
        };
        server
            .may_open()
            .await
            .with_context(|| format!("cannot enable writes on {self}"))
    }

    /// Checks that this side could replicate from `source`, without changing anything.
    pub(super) async fn may_follow(&mut self, source: &mut Self) -> anyhow::Result<()> {
        try_binlog(&source.file).await?;
        let Kind::Server(server) = &mut self.kind else {
            return Ok(());
        };
        if let Kind::Cluster(cluster) = &mut source.kind {
            let own = server.variable("server_id").await?;
            // A replica silently drops events that carry its own `server_id`.
            let mut nodes = cluster.ask().await?.nodes.into_iter();
            if nodes.any(|node| server_id_of(NodeId(node)).to_string() == own) {
                bail!(
                    "server_id {own} is also used by a node of {source}; give the server a \
                     different server_id"
                );
            }
        }
        server
            .may_follow()
            .await
            .with_context(|| format!("cannot set up replication on {self}"))
    }

    /// Makes this side read-only. State that is fetched afterwards includes every transaction that
    /// clients committed.
    pub(super) async fn stop_writes(&mut self) -> anyhow::Result<()> {
        let stopped = match &mut self.kind {
            Kind::Server(server) => server.stop_writes().await,
            Kind::Cluster(cluster) => {
                cluster
                    .let_write(&Writer::Nobody, &Handover::default())
                    .await
            }
        };
        stopped.with_context(|| format!("failed to stop writes on {self}"))
    }

    /// Stops replication on this side and allows clients to write.
    pub(super) async fn open(&mut self, handover: &Handover) -> anyhow::Result<()> {
        let opened = match &mut self.kind {
            Kind::Server(server) => server.open(handover).await,
            Kind::Cluster(cluster) => cluster.let_write(&Writer::Clients, handover).await,
        };
        opened.with_context(|| format!("failed to enable writes on {self}"))
    }

    /// Undoes [`Self::stop_writes`] after a later step failed with `error`. Returns `error` with
    /// added context on whether this side accepts writes again.
    pub(super) async fn reopen(&mut self, error: anyhow::Error) -> anyhow::Error {
        let reopened = self.open(&Handover::default()).await;
        match reopened {
            Err(stays) if !self.look().await.is_ok_and(|now| now.takes_writes) => error.context(format!(
                "{self} may still be read-only ({stays:#}). Run the command again to continue, or \
                 enable writes on that side with `quorate follow take-over`. Original error"
            )),
            _ => error.context(format!("aborted, and {self} still accepts writes")),
        }
    }

    /// Makes this side read-only and starts replication from `source`.
    pub(super) async fn follow(&mut self, source: &mut Self) -> anyhow::Result<()> {
        self.may_follow(source).await?;
        let login = source.file.binlog()?;
        let followed = match &mut self.kind {
            Kind::Server(server) => server.follow(login).await,
            Kind::Cluster(cluster) => {
                let writer = Writer::Source(Box::new(login.login.clone()));
                cluster.let_write(&writer, &Handover::default()).await
            }
        };
        followed.with_context(|| format!("failed to make {self} follow {source}"))
    }

    /// Waits until this side has applied the `wanted` transactions and, if `require_connection` is
    /// set, is connected to its source.
    pub(super) async fn wait_for(
        &mut self,
        wanted: &GtidSet,
        receives: bool,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        let (mut last, mut moved, mut well) = (u64::MAX, Instant::now(), Instant::now());
        loop {
            let standing = self.look().await?;
            let lacks = wanted.difference(&standing.executed).count();
            if lacks == 0 && !receives {
                return Ok(());
            }
            let Some(follows) = standing.follows else {
                bail!("{self} is not following a source; see `quorate follow start`");
            };
            if lacks == 0 && follows.is_receiving && follows.trouble.is_empty() {
                return Ok(());
            }
            if lacks < last || follows.is_receiving && follows.trouble.is_empty() {
                well = Instant::now();
            }
            if follows.is_stuck || well.elapsed() > AWAY_MAX {
                let trouble = Some(follows.trouble).filter(|why| !why.is_empty());
                let why =
                    trouble.unwrap_or_else(|| "replication is not connected to the source".to_owned());
                bail!("{self} cannot catch up: {why}");
            }
            let rests = lacks == std::mem::replace(&mut last, lacks);
            moved = if rests { moved } else { Instant::now() };
            let hint = match moved.elapsed() > AWAY_MAX {
                true => {
                    ". No recent progress: the next transaction is large, or is waiting for a lock \
                     held by a reader"
                }
                false => "",
            };
            progress.say(|| format!("catching up: {lacks} transactions remaining{hint}"));
            sleep(LOOK).await;
        }
    }

    /// Waits until this side's replication lag behind `source` is less than one second.
    pub(super) async fn catch_up(&mut self, source: &mut Self) -> anyhow::Result<()> {
        let mut progress = Progress::new();
        loop {
            let wanted = source.look().await?.executed;
            let began = Instant::now();
            self.wait_for(&wanted, true, &mut progress).await?;
            if began.elapsed() < Duration::from_secs(1) {
                return Ok(());
            }
        }
    }
}

/// The `--source` and `--follower` arguments, which several subcommands share.
#[derive(Debug, clap::Args)]
pub(super) struct Sides {
    /// TOML file that describes the source: the server or cluster that currently accepts writes.
    #[arg(long, value_name = "FILE")]
    source: std::path::PathBuf,
    /// TOML file that describes the follower: the server or cluster that replicates from the
    /// source.
    #[arg(long, value_name = "FILE")]
    follower: std::path::PathBuf,
}

impl Sides {
    /// Loads the source and the follower, and checks that both are reachable and that they are
    /// distinct.
    pub(super) async fn read(&self) -> anyhow::Result<(Side, Side)> {
        let (mut source, mut follower) = (Side::read(&self.source)?, Side::read(&self.follower)?);
        let of_follower = follower.identity().await?;
        let of_source = source.identity().await;
        let lost = "the source is unavailable, so nothing was changed (if it is lost, see `quorate \
             follow take-over`)";
        if of_source.context(lost)? == of_follower {
            bail!("{source} and {follower} are the same, or have the same server_uuid");
        }
        Ok((source, follower))
    }
}
