//! A server or a cluster, as the source or as the follower.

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
/// So long a follower may be without a connection to its source: a primary of either may change.
const AWAY_MAX: Duration = Duration::from_secs(15);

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
            Kind::Server(_) => write!(f, "the server of {}", self.file.name),
            Kind::Cluster(_) => write!(f, "the cluster of {}", self.file.name),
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

    /// The same for any way to name it.
    pub(super) async fn identity(&mut self) -> anyhow::Result<String> {
        let identity = match &mut self.kind {
            Kind::Server(server) => server.variable("server_uuid").await,
            Kind::Cluster(cluster) => cluster
                .ask()
                .await
                .map(|reply| reply.cluster_id.to_string()),
        };
        identity.with_context(|| format!("ask {self}"))
    }

    pub(super) async fn look(&mut self) -> anyhow::Result<Standing> {
        let standing = match &mut self.kind {
            Kind::Server(server) => server.look().await,
            Kind::Cluster(cluster) => cluster.look().await,
        };
        standing.with_context(|| format!("ask {self}"))
    }

    pub(super) async fn inside(&mut self, count: Count) -> anyhow::Result<Inside> {
        let inside = match &mut self.kind {
            Kind::Server(server) => server.inside(count).await,
            Kind::Cluster(cluster) => cluster.inside(count).await,
        };
        inside.with_context(|| format!("ask {self}"))
    }

    pub(super) async fn skip(&mut self, gtid: Gtid) -> anyhow::Result<()> {
        match &mut self.kind {
            Kind::Server(server) => server.skip(gtid).await,
            Kind::Cluster(cluster) => cluster.skip(gtid).await,
        }
    }

    /// Whether its source is this one; none if it has none, or was never connected.
    pub(super) async fn follows(&mut self, source: &Self) -> anyhow::Result<Option<bool>> {
        let uuid = self.look().await?.follows.unwrap_or_default().source_uuid;
        if uuid.is_empty() {
            return Ok(None);
        }
        let mut binlog = connect(source.file.binlog()?).await?;
        Ok(Some(binlog.variable("server_uuid").await? == Some(uuid)))
    }

    /// Refuses a follower of anybody else.
    pub(super) async fn must_follow(&mut self, source: &Self) -> anyhow::Result<()> {
        if self.follows(source).await? == Some(false) {
            bail!("{self} follows another source than {source}");
        }
        Ok(())
    }

    /// Whether it has data that no GTID stands for, as an interrupted copy leaves.
    pub(super) async fn has_unnamed_data(&mut self) -> anyhow::Result<bool> {
        match &mut self.kind {
            Kind::Server(server) => {
                Ok(server.look().await?.executed.is_empty() && server.has_schemas().await?)
            }
            Kind::Cluster(_) => Ok(false),
        }
    }

    /// Asked before anything is changed.
    pub(super) async fn may_open(&mut self) -> anyhow::Result<()> {
        let Kind::Server(server) = &mut self.kind else {
            return Ok(());
        };
        server
            .may_open()
            .await
            .with_context(|| format!("{self} could not be opened"))
    }

    /// The same for following this source.
    pub(super) async fn may_follow(&mut self, source: &mut Self) -> anyhow::Result<()> {
        try_binlog(&source.file).await?;
        let Kind::Server(server) = &mut self.kind else {
            return Ok(());
        };
        if let Kind::Cluster(cluster) = &mut source.kind {
            let own = server.variable("server_id").await?;
            // A replica drops the events with its own id, without a word.
            let mut nodes = cluster.ask().await?.nodes.into_iter();
            if nodes.any(|node| server_id_of(NodeId(node)).to_string() == own) {
                bail!(
                    "server_id {own} is also that of a node of {source}: give the server another one"
                );
            }
        }
        server
            .may_follow()
            .await
            .with_context(|| format!("{self} could not follow"))
    }

    /// A look behind it shows all that clients ever committed.
    pub(super) async fn stop_writes(&mut self) -> anyhow::Result<()> {
        let stopped = match &mut self.kind {
            Kind::Server(server) => server.stop_writes().await,
            Kind::Cluster(cluster) => {
                cluster
                    .let_write(&Writer::Nobody, &Handover::default())
                    .await
            }
        };
        stopped.with_context(|| format!("stop writes at {self}"))
    }

    /// It follows nobody, and clients write.
    pub(super) async fn open(&mut self, handover: &Handover) -> anyhow::Result<()> {
        let opened = match &mut self.kind {
            Kind::Server(server) => server.open(handover).await,
            Kind::Cluster(cluster) => cluster.let_write(&Writer::Clients, handover).await,
        };
        opened.with_context(|| format!("let {self} take writes"))
    }

    /// Takes [`Self::stop_writes`] back after this error. Gives the error that tells how things stand.
    pub(super) async fn reopen(&mut self, error: anyhow::Error) -> anyhow::Error {
        let reopened = self.open(&Handover::default()).await;
        match reopened {
            Err(stays) if !self.look().await.is_ok_and(|now| now.takes_writes) => error.context(format!(
                "{self} may refuse writes now ({stays:#}). Give the command again to go on, or open that side with \
                 `quorate follow take-over`. The command failed"
            )),
            _ => error.context(format!("{self} takes writes as before")),
        }
    }

    /// Stops the writes of clients too.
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
        followed.with_context(|| format!("let {self} follow {source}"))
    }

    /// Returns when it has these transactions of its source, and with `receives` a connection to it.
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
                bail!("{self} follows no source: see `quorate follow start`");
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
                    trouble.unwrap_or_else(|| "it has no connection to its source".to_owned());
                bail!("{self} does not catch up: {why}");
            }
            let rests = lacks == std::mem::replace(&mut last, lacks);
            moved = if rests { moved } else { Instant::now() };
            let hint = match moved.elapsed() > AWAY_MAX {
                true => {
                    ". None was applied lately: the next one is long, or waits for the lock of a reader"
                }
                false => "",
            };
            progress.say(|| format!("catching up: {lacks} transactions are left{hint}"));
            sleep(LOOK).await;
        }
    }

    /// Returns when it is less than a second behind.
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

/// The two sides of a command.
#[derive(Debug, clap::Args)]
pub(super) struct Sides {
    /// Describes the server or cluster that has the writes.
    #[arg(long, value_name = "FILE")]
    source: std::path::PathBuf,
    /// Describes the server or cluster that replicates from it.
    #[arg(long, value_name = "FILE")]
    follower: std::path::PathBuf,
}

impl Sides {
    /// The source and the follower, both of which answer.
    pub(super) async fn read(&self) -> anyhow::Result<(Side, Side)> {
        let (mut source, mut follower) = (Side::read(&self.source)?, Side::read(&self.follower)?);
        let of_follower = follower.identity().await?;
        let of_source = source.identity().await;
        let lost = "nothing was changed. If the source is lost, see `quorate follow take-over`";
        if of_source.context(lost)? == of_follower {
            bail!("{source} and {follower} are the same, or have the same server_uuid");
        }
        Ok((source, follower))
    }
}
