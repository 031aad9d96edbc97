//! `quorate follow take-over`.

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

/// Let a follower take writes, although its source is lost.
///
/// The follower first applies all that it has received. The command then says which transactions it may lack, and
/// goes on only with --force. A source that comes back takes writes until it is stopped: see --source.
#[derive(Debug, clap::Args)]
pub(crate) struct TakeOverArgs {
    /// Describes the cluster or server that is to take writes.
    #[arg(long, value_name = "FILE")]
    follower: PathBuf,
    /// Give up the transactions that it lacks.
    #[arg(long)]
    force: bool,
    /// Describes the lost source. The command then waits until it answers, stops its writes, and lets it follow.
    #[arg(long, value_name = "FILE", requires = "force")]
    source: Option<PathBuf>,
}

/// What a follower has and knows, when it has applied what it can.
struct Drained {
    executed: GtidSet,
    /// Known transactions of the source, received or not.
    known: GtidSet,
    /// About later ones, for people.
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
                "the cluster may have the order, and open later: give the command again",
            )?;
        }
    }
    println!("It takes writes, and follows no source.");
    match lost {
        Some(lost) => take_back(lost, Side::read(&args.follower)?).await,
        None => Ok(()),
    }
}

/// A source that cannot follow stays closed.
async fn take_back(mut lost: Side, mut new: Side) -> anyhow::Result<()> {
    println!("Waiting for {lost}, to stop its writes. Ctrl-C ends only the wait.");
    let mut progress = Progress::new();
    loop {
        let stop = async {
            let (of_lost, of_new) = (lost.identity().await?, new.identity().await?);
            // Days may have passed, and somebody may have moved the writes back.
            if of_lost == of_new || !new.look().await?.takes_writes {
                return Ok(false);
            }
            lost.stop_writes().await.map(|()| true)
        };
        match stop.await {
            Ok(true) => break,
            Ok(false) => bail!(
                "{new} is the same as {lost}, or takes no writes any more: nothing was stopped"
            ),
            Err(error) => progress.say(|| format!("waiting: {error:#}")),
        }
        sleep(LOOK).await;
    }
    println!("It is back, and refuses writes.");
    must_fit(&mut new, &mut lost, &GtidSet::new()).await?;
    follow(&mut new, &mut lost).await
}

fn confirm(args: &TakeOverArgs, drained: &Drained) -> anyhow::Result<()> {
    println!("The follower has {}.", transactions(&drained.executed));
    let lacks = drained.known.difference(&drained.executed);
    match lacks.is_empty() {
        true => println!("It lacks none that it knows of."),
        false => println!("It lacks {}.", transactions(&lacks)),
    }
    println!("{}", drained.later);
    if !args.force {
        bail!("nothing was changed. To give these up and take writes, say --force");
    }
    Ok(())
}

/// None if it takes writes already.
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
        // A source that lives sends more all the time, and the next primary has received nothing.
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
        progress.say(|| format!("applying what was received: {left} transactions are left"));
        sleep(LOOK).await;
    }
}

fn later(reply: &FollowReply) -> String {
    let view = reply.following.clone().unwrap_or_default();
    let silent = view.silent_ms as f64 / 1000.0;
    if view.source.is_empty() {
        "It has no source. If a switch was interrupted, the other side may take writes.".to_owned()
    } else if reply.source_gtid_set.is_none() {
        "It may lack any later transaction: the source has never answered this primary.".to_owned()
    } else if view.silent_ms < 1000 && view.trouble.is_empty() {
        "The source still answers, and may take writes: try `quorate follow switch`, which loses nothing."
            .to_owned()
    } else {
        format!(
            "It may lack transactions that the source committed after its last answer, {silent:.1} s ago."
        )
    }
}

/// None if it takes writes already.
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
                later: "It may lack any later transaction of a source.".to_owned(),
            }));
        }
        progress.say(|| format!("applying what was received: {left} transactions are left"));
        sleep(LOOK).await;
    }
}
