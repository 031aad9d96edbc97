//! `quorate follow take-over`: enables writes on a follower whose source is lost.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_types::{GtidSet, Writer};
use quorate_wire::v1::FollowReply;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::file::SideFile;
use super::server::Server;
use super::side::Side;
use super::standing::transactions;
use super::start::{follow, must_fit};
use crate::say::progress::Progress;

const LOOK: Duration = Duration::from_millis(250);

/// Promote a follower to accept writes after its source was lost.
///
/// The follower first applies everything that it has received. The command then reports which
/// transactions may be missing, and continues only with --force. If the source comes back, it
/// accepts writes until it is stopped; see --source.
#[derive(Debug, clap::Args)]
pub(crate) struct TakeOverArgs {
    /// TOML file that describes the cluster or server to promote.
    #[arg(long, value_name = "FILE")]
    follower: PathBuf,
    /// Accept the loss of any transactions that the follower is missing.
    #[arg(long)]
    force: bool,
    /// TOML file that describes the lost source. The command then waits until the source is
    /// reachable, stops writes on it, and makes it follow the promoted side.
    #[arg(long, value_name = "FILE", requires = "force")]
    source: Option<PathBuf>,
}

/// The state of a follower after it has applied everything that it can.
struct Drained {
    executed: GtidSet,
    /// Transactions that the source is known to have committed, whether or not the follower
    /// received them.
    known: GtidSet,
    /// Message that explains whether the source may have committed further, unknown transactions.
    later: String,
}

pub(super) async fn run(args: &TakeOverArgs) -> anyhow::Result<()> {
    let file = SideFile::read(&args.follower)?;
    let lost = args.source.as_deref().map(Side::read).transpose()?;
    if file.nodes.is_empty() {
        let mut server = Server::new(file.sql()?.clone());
        if let Some(drained) = drain_server(&mut server).await? {
            confirm(args, &drained)?;
            server.open(&drained.executed.into()).await?;
        }
    } else {
        let mut cluster = Cluster::new(file.nodes);
        if let Some(drained) = drain_cluster(&mut cluster).await? {
            confirm(args, &drained)?;
            let opened = cluster
                .let_write(&Writer::Clients, &drained.executed.into())
                .await;
            opened.context(
                "failed to confirm the take-over (the cluster may have received the request and \
                 enable writes later; run the command again)",
            )?;
        }
    }
    println!("The former follower now accepts writes and no longer follows a source.");
    match lost {
        Some(lost) => take_back(lost, Side::read(&args.follower)?).await,
        None => Ok(()),
    }
}

/// Waits for the lost source to return, stops writes on it, and makes it follow the promoted side.
/// If it cannot follow, it stays read-only.
async fn take_back(mut lost: Side, mut new: Side) -> anyhow::Result<()> {
    println!("Waiting for {lost} to return, in order to stop writes on it. Ctrl-C only cancels \
         this wait.");
    let mut progress = Progress::new();
    loop {
        let stop = async {
            let (of_lost, of_new) = (lost.identity().await?, new.identity().await?);
            // Days may have passed, and an operator may have switched the writes back in the
            // meantime.
            if of_lost == of_new || !new.look().await?.takes_writes {
                return Ok(false);
            }
            lost.stop_writes().await.map(|()| true)
        };
        match stop.await {
            Ok(true) => break,
            Ok(false) => bail!(
                "{new} is the same as {lost}, or no longer accepts writes; nothing was stopped"
            ),
            Err(error) => progress.say(|| format!("waiting: {error:#}")),
        }
        sleep(LOOK).await;
    }
    println!("The former source is back and is now read-only.");
    must_fit(&mut new, &mut lost, &GtidSet::new()).await?;
    follow(&mut new, &mut lost).await
}

fn confirm(args: &TakeOverArgs, drained: &Drained) -> anyhow::Result<()> {
    println!("The follower has {}.", transactions(&drained.executed));
    let lacks = drained.known.difference(&drained.executed);
    match lacks.is_empty() {
        true => println!("No known transactions of the source are missing."),
        false => println!("The follower is missing {}.", transactions(&lacks)),
    }
    println!("{}", drained.later);
    if !args.force {
        bail!("nothing was changed. Pass --force to accept the loss of these transactions and \
             enable writes");
    }
    Ok(())
}

/// Waits until the cluster has applied what it has received, or stops applying. Returns `None` if
/// it already accepts writes.
async fn drain_cluster(cluster: &mut Cluster) -> anyhow::Result<Option<Drained>> {
    let mut progress = Progress::new();
    let mut known = GtidSet::new();
    let mut received = None;
    loop {
        let reply = cluster.ask().await?;
        if reply.following.is_none() {
            return Ok(None);
        }
        let executed = GtidSet::try_from_wire(&reply.accepted_gtid_set)?;
        let has_now = GtidSet::try_from_wire(&reply.received_gtid_set)?;
        known.union(&has_now);
        if let Some(at_source) = &reply.source_gtid_set {
            known.union(&GtidSet::try_from_wire(at_source)?);
        }
        // Wait only for what had been received at the start and still is: a live source keeps
        // sending more, and after a failover the new primary has received nothing.
        let wanted = received
            .get_or_insert_with(|| has_now.clone())
            .intersection(&has_now);
        let left = wanted.difference(&executed).count();
        if left == 0 || !reply.is_applying {
            let later = later(&reply);
            return Ok(Some(Drained {
                executed,
                known,
                later,
            }));
        }
        progress.say(|| format!("applying received transactions: {left} remaining"));
        sleep(LOOK).await;
    }
}

fn later(reply: &FollowReply) -> String {
    let view = reply.following.clone().unwrap_or_default();
    let silent = view.silent_ms as f64 / 1000.0;
    if view.source.is_empty() {
        "The follower has no source. If a switch was interrupted, the other side may be accepting \
         writes.".to_owned()
    } else if reply.source_gtid_set.is_none() {
        "Any later transaction may be missing: the source has never responded to the current primary.".to_owned()
    } else if view.silent_ms < 1000 && view.trouble.is_empty() {
        "The source is still reachable and may be accepting writes. Consider `quorate follow \
         switch`, which loses nothing."
            .to_owned()
    } else {
        format!(
            "Transactions that the source committed after its last response, {silent:.1} s ago, \
             may be missing."
        )
    }
}

/// Waits until the server has applied what it has received, or stops applying. Returns `None` if it
/// already accepts writes and has no source.
async fn drain_server(server: &mut Server) -> anyhow::Result<Option<Drained>> {
    let mut progress = Progress::new();
    let known = server.received().await?;
    loop {
        let standing = server.look().await?;
        if standing.takes_writes && standing.follows.is_none() {
            return Ok(None);
        }
        let left = known.difference(&standing.executed).count();
        if left == 0 || standing.follows.is_none_or(|follows| !follows.is_applying) {
            return Ok(Some(Drained {
                executed: standing.executed,
                known,
                later: "Any later transaction of the source may be missing.".to_owned(),
            }));
        }
        progress.say(|| format!("applying received transactions: {left} remaining"));
        sleep(LOOK).await;
    }
}
