//! `quorate follow copy`: takes the initial logical copy of a running source.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_mysqld::{CopyProgress, FirstCopy, OpenSession, Session};
use quorate_net::TokioNet;
use quorate_node::config::Config;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::file::{Login, SideFile};
use super::scratch::{self, Scratch};
use super::server::{connect, try_binlog};
use super::side::Side;
use super::start::follow;
use crate::say::interrupt::unless_interrupted;
use crate::say::progress::Progress;
use crate::say::size::size;

const LOOK: Duration = Duration::from_millis(500);
/// Server variables that affect application behaviour. A difference between source and follower is
/// reported.
const NOTICED: [&str; 9] = [
    "sql_mode",
    "innodb_strict_mode",
    "time_zone",
    "character_set_server",
    "collation_server",
    "transaction_isolation",
    "event_scheduler",
    "explicit_defaults_for_timestamp",
    "div_precision_increment",
];

/// Take the initial copy of a running source, for a new cluster or an empty server that will then
/// follow it.
///
/// Schemas, rows and accounts are copied with SQL from a consistent snapshot, so the source may run
/// another MySQL release series or be a managed cloud service. Writes on the source pause briefly
/// at the start. With --config, the copy becomes that node's data directory: bootstrap the cluster
/// there, and it follows the source from its first start.
#[derive(Debug, clap::Args)]
pub(crate) struct CopyArgs {
    /// TOML file that describes the source: the server or cluster that currently accepts writes.
    #[arg(long, value_name = "FILE")]
    source: PathBuf,
    /// Config file of the new cluster's first node. Run the command on that node's machine, as the
    /// user that runs the node.
    #[arg(long, value_name = "FILE", required_unless_present = "follower")]
    config: Option<PathBuf>,
    /// TOML file that describes an empty MySQL server to copy into, instead of a new cluster.
    #[arg(long, value_name = "FILE", conflicts_with = "config")]
    follower: Option<PathBuf>,
    /// Number of sessions that copy rows in parallel.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: u8,
    /// Do not copy this account. May be repeated.
    #[arg(long, value_name = "USER[@HOST]")]
    skip_account: Vec<String>,
}

pub(super) async fn run(args: &CopyArgs) -> anyhow::Result<()> {
    let source = SideFile::read(&args.source)?;
    // Detect an unsuitable source now, instead of after hours of copying.
    if source.nodes.is_empty() {
        Side::read(&args.source)?.look().await?;
    }
    try_binlog(&source).await?;
    match (&args.config, &args.follower) {
        (Some(config), _) => for_cluster(args, &source, config).await,
        (None, Some(follower)) => for_server(args, &source, follower).await,
        (None, None) => bail!("specify either --config or --follower"),
    }
}

async fn for_cluster(args: &CopyArgs, source: &SideFile, config: &Path) -> anyhow::Result<()> {
    let scratch = Scratch::new(&Config::load(config)?).await?;
    let socket = scratch.socket.clone();
    let target: OpenSession = Arc::new(move || {
        let socket = socket.clone();
        Box::pin(async move { Session::open(&TokioNet, &socket, &scratch::login()).await })
    });
    let work = async {
        let (process, mut session) = scratch.start().await?;
        copy(args, source, target, &mut session).await?;
        scratch
            .finish((process, session), &source.binlog()?.login)
            .await
    };
    let done = unless_interrupted("interrupted", Box::pin(work)).await;
    scratch.remove().await?;
    done?;
    println!(
        "The data directory is ready. Start this node with --bootstrap, then start the other \
         nodes. The cluster will be read-only and follow the source; `quorate status` shows its \
         replication lag."
    );
    Ok(())
}

async fn for_server(args: &CopyArgs, source: &SideFile, follower: &Path) -> anyhow::Result<()> {
    let mut follower = Side::read(follower)?;
    ensure!(
        follower.file.nodes.is_empty(),
        "the initial copy for a cluster must be taken before the cluster is bootstrapped; pass the \
         config file of its first node as --config"
    );
    let has = follower.look().await?.executed;
    ensure!(
        has.is_empty(),
        "{follower} has already executed transactions ({has}). If it holds no data, clear them \
         with RESET BINARY LOGS AND GTIDS (RESET MASTER on MySQL 8.0)"
    );
    let login = follower.file.sql()?.clone();
    let mut session = connect(&login).await?;
    let copied = copy(args, source, sessions(&login).await?, &mut session).await;
    copied.context("the initial copy failed (drop the partially copied data before retrying)")?;
    follow(&mut Side::read(&args.source)?, &mut follower).await
}

/// Returns a factory that opens all sessions at the first reachable address, because a consistent
/// snapshot requires a single server.
async fn sessions(login: &Login) -> anyhow::Result<OpenSession> {
    let (_, address) = Session::of_source(&TokioNet, &login.login).await?;
    let (endpoint, options) = address.way(&login.login)?;
    Ok(Arc::new(move || {
        let (endpoint, options) = (endpoint.clone(), options.clone());
        Box::pin(async move { Session::open(&TokioNet, &endpoint, &options).await })
    }))
}

/// Copies the source into `target`, and marks the snapshot's GTIDs as executed there.
/// `target_session` is an existing session on the target, which stays usable after the copy has
/// changed the target's accounts.
async fn copy(
    args: &CopyArgs,
    source: &SideFile,
    target: OpenSession,
    own: &mut Session,
) -> anyhow::Result<()> {
    let began = Instant::now();
    let source = sessions(source.sql()?).await?;
    compare_settings(&mut source().await?, own, args.config.is_some()).await?;
    let copy = FirstCopy {
        source,
        target,
        threads: args.threads.into(),
        skip_accounts: args.skip_account.clone(),
    };
    let progress = watch::Sender::new(CopyProgress::default());
    let copied = tokio::select! {
        biased;
        copied = Box::pin(copy.run(&progress)) => copied?,
        never = say(&progress) => match never {},
    };
    if !copied.executed.is_empty() {
        own.count_as_executed(&copied.executed).await?;
    }
    let executed = own.gtid_executed().await?;
    ensure!(
        executed == copied.executed,
        "the copy has executed transactions that are not in the source's snapshot: {}",
        executed.difference(&copied.executed)
    );
    for note in &copied.notes {
        eprintln!("note: {note}");
    }
    let (done, seconds) = (progress.borrow().clone(), began.elapsed().as_secs());
    println!(
        "Copied and verified {} rows ({}) in {seconds} s.",
        done.rows,
        size(done.bytes)
    );
    Ok(())
}

async fn say(progress: &watch::Sender<CopyProgress>) -> std::convert::Infallible {
    let mut lines = Progress::new();
    loop {
        sleep(LOOK).await;
        let now = progress.borrow().clone();
        let (doing, rows, bytes) = (now.doing, now.rows, size(now.bytes));
        let about = now.rows_in_all.max(rows);
        lines.say(|| format!("{doing}: {rows} of about {about} rows, {bytes}"));
    }
}

/// Requires row-based logging on the source, and prints a note for each setting that is unsafe or
/// differs between the sides.
async fn compare_settings(
    source: &mut Session,
    target: &mut Session,
    is_scratch: bool,
) -> anyhow::Result<()> {
    let (theirs, mut ours) = (
        source.global_variables().await?,
        target.global_variables().await?,
    );
    ensure!(
        theirs
            .get("binlog_format")
            .is_none_or(|format| format == "ROW"),
        "the source does not use row-based logging, so its statements could have different effects \
         on the follower; set binlog_format=ROW on the source and make the applications reconnect"
    );
    // A Quorate cluster does not need `sync_binlog=1`: its Raft log provides durability.
    if theirs.get("sync_binlog").is_some_and(|every| every != "1") && !source.has_a_node().await? {
        eprintln!(
            "note: set sync_binlog=1 on the source; otherwise a power loss can make it lose \
             transactions that the follower has already applied"
        );
    }
    if is_scratch {
        // The temporary server disables the event scheduler only for the duration of the copy.
        ours.insert("event_scheduler".to_owned(), "ON".to_owned());
    }
    for name in NOTICED {
        if let (Some(theirs), Some(ours)) = (theirs.get(name), ours.get(name))
            && theirs != ours
        {
            eprintln!(
                "note: {name} is '{theirs}' on the source but '{ours}' on the follower. Settings \
                 are not copied; see mysqld.extra"
            );
        }
    }
    Ok(())
}
