//! `quorate follow copy`.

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
/// Applications notice if these differ between the sides.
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

/// Copy a source while it runs, for a new cluster or for an empty server, which then follows it.
///
/// Schemas, rows and accounts are copied by SQL as of one moment, so the source may be of another release series or
/// in a cloud. Its writes pause for a moment at the beginning. With --config the copy becomes the data folder of that
/// node: found the cluster there, and it follows the source from its first start.
#[derive(Debug, clap::Args)]
pub(crate) struct CopyArgs {
    /// Describes the server or cluster that has the writes.
    #[arg(long, value_name = "FILE")]
    source: PathBuf,
    /// The configuration of a new cluster's first node. Run the command on its machine, as its user.
    #[arg(long, value_name = "FILE", required_unless_present = "follower")]
    config: Option<PathBuf>,
    /// Describes an empty MySQL server, in the place of a cluster.
    #[arg(long, value_name = "FILE", conflicts_with = "config")]
    follower: Option<PathBuf>,
    /// Number of sessions that copy rows in parallel.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: u8,
    /// An account that is not copied. May be given several times.
    #[arg(long, value_name = "USER[@HOST]")]
    skip_account: Vec<String>,
}

pub(super) async fn run(args: &CopyArgs) -> anyhow::Result<()> {
    let source = SideFile::read(&args.source)?;
    // Found now, and not hours later.
    if source.nodes.is_empty() {
        Side::read(&args.source)?.look().await?;
    }
    try_binlog(&source).await?;
    match (&args.config, &args.follower) {
        (Some(config), _) => for_cluster(args, &source, config).await,
        (None, Some(follower)) => for_server(args, &source, follower).await,
        (None, None) => bail!("name --config or --follower"),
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
        "The data folder is ready. Start this node as the first of a cluster (--bootstrap), and then the others. The \
         cluster refuses writes and follows the source; `quorate status` says how far it is behind."
    );
    Ok(())
}

async fn for_server(args: &CopyArgs, source: &SideFile, follower: &Path) -> anyhow::Result<()> {
    let mut follower = Side::read(follower)?;
    ensure!(
        follower.file.nodes.is_empty(),
        "a cluster gets its first copy before it is founded: name the configuration of its first node in --config"
    );
    let has = follower.look().await?.executed;
    ensure!(
        has.is_empty(),
        "{follower} has transactions of its own ({has}). If it has no data, forget them there: RESET BINARY LOGS AND \
         GTIDS, or RESET MASTER on 8.0"
    );
    let login = follower.file.sql()?.clone();
    let mut session = connect(&login).await?;
    let copied = copy(args, source, sessions(&login).await?, &mut session).await;
    copied.context("drop what was copied so far before the next try")?;
    follow(&mut Side::read(&args.source)?, &mut follower).await
}

/// All at the address that answers now: one snapshot needs one server.
async fn sessions(login: &Login) -> anyhow::Result<OpenSession> {
    let (_, address) = Session::of_source(&TokioNet, &login.login).await?;
    let (endpoint, options) = address.way(&login.login)?;
    Ok(Arc::new(move || {
        let (endpoint, options) = (endpoint.clone(), options.clone());
        Box::pin(async move { Session::open(&TokioNet, &endpoint, &options).await })
    }))
}

/// `own` is a session with the target, which outlives the change of its accounts.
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
        "the copy has transactions of its own: {}",
        executed.difference(&copied.executed)
    );
    for note in &copied.notes {
        eprintln!("note: {note}");
    }
    let (done, seconds) = (progress.borrow().clone(), began.elapsed().as_secs());
    println!(
        "Copied and checked {} rows, {}, in {seconds} s.",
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
        "the source logs statements, which may do other things elsewhere: set binlog_format=ROW there, and let the \
         applications connect anew"
    );
    // A cluster's log is durable without that.
    if theirs.get("sync_binlog").is_some_and(|every| every != "1") && !source.has_a_node().await? {
        eprintln!(
            "note: set sync_binlog=1 at the source, or a loss of power may take transactions that its follower has"
        );
    }
    if is_scratch {
        // Off during the copy only.
        ours.insert("event_scheduler".to_owned(), "ON".to_owned());
    }
    for name in NOTICED {
        if let (Some(theirs), Some(ours)) = (theirs.get(name), ours.get(name))
            && theirs != ours
        {
            eprintln!(
                "note: {name} is '{theirs}' at the source and '{ours}' here. Settings are not copied: see mysqld.extra"
            );
        }
    }
    Ok(())
}
