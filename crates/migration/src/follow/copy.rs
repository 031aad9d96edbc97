//! `quorate follow copy`: takes the initial logical copy of a running source.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use quorate_client::output::interrupt::unless_interrupted;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit, print_step};
use quorate_client::output::size::format_size;
use quorate_client::output::time::elapsed_ms;
use quorate_config::Config;
use quorate_mysqld::AdminSession;
use quorate_mysqld::EventHistory;
use quorate_net::TokioNet;
use quorate_types::GtidSet;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::report::{InitialCopySummary, InitialDataCopyReport};
use super::server::{check_binlog_login, connect};
use super::side::ReplicationEndpoint;
use super::side_config::{LoginWithTlsFiles, ReplicationEndpointConfig};
use super::start::{start_replication, wait_until_caught_up};
use super::temp_server::{self, TempServer};
use crate::initial_copy::{CopyProgress, InitialCopyOptions, SessionFactory};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Server variables that affect application behaviour. A difference between source and follower is
/// reported.
const COMPARED_VARIABLES: [&str; 9] = [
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
pub struct InitialDataCopyArgs {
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
    /// The time zone of the application's sessions, such as +09:00, in which generated columns and functional indexes
    /// are computed [default: the follower's].
    #[arg(long, value_name = "ZONE", allow_hyphen_values = true)]
    time_zone: Option<String>,
    /// Compute those columns and indexes in that zone even if they then differ from the source's.
    #[arg(long)]
    recompute: bool,
    /// Build full-text indexes with the follower's stopwords, even if the source's are others or cannot be read.
    #[arg(long)]
    accept_stopwords: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: &InitialDataCopyArgs) -> anyhow::Result<()> {
    let started_at = Instant::now();
    let source = ReplicationEndpointConfig::read(&args.source)?;
    let copied = match (&args.config, &args.follower) {
        (Some(config), _) => copy_to_new_cluster(args, &source, config).await?,
        (None, Some(follower)) => copy_to_server(args, &source, follower).await?,
        (None, None) => bail!("specify either --config or --follower"),
    };
    let report = InitialDataCopyReport {
        copied,
        following: args.config.is_none(),
        duration_ms: elapsed_ms(started_at),
    };
    args.output.print(&report, |_| String::new())
}

async fn copy_to_new_cluster(
    args: &InitialDataCopyArgs,
    source: &ReplicationEndpointConfig,
    config: &Path,
) -> anyhow::Result<InitialCopySummary> {
    let temp = TempServer::new(&Config::load(config)?).await?;
    let socket = temp.socket.clone();
    let target: SessionFactory = Arc::new(move || {
        let socket = socket.clone();
        Box::pin(
            async move { AdminSession::open(&TokioNet, &socket, &temp_server::root_login()).await },
        )
    });
    let work = async {
        let (server, mut session) = temp.start().await?;
        let zone = temp.named_time_zone.as_deref();
        let copied = copy(args, source, target, &mut session, zone).await?;
        // The copy's own events are all disabled. Their changes since the snapshot will be replayed on this record.
        let events = connect(source.sql()?).await?.scheduled_events().await?;
        let events = EventHistory::of_server(&events).to_record(&session.gtid_executed().await?);
        temp.finish((server, session), &source.binlog()?.login, &events)
            .await?;
        Ok(copied)
    };
    let result = unless_interrupted("interrupted", Box::pin(work)).await;
    if temp.clean_up().await? {
        eprintln!("The rows that were copied are kept. Run the command again to resume the copy.");
    }
    let copied = result?;
    print_step(
        args.output,
        "The data directory is ready. Start this node with --bootstrap, then start the other \
         nodes. The cluster will be read-only and follow the source; `quorate status` shows its \
         replication lag.",
    );
    Ok(copied)
}

async fn copy_to_server(
    args: &InitialDataCopyArgs,
    source: &ReplicationEndpointConfig,
    follower: &Path,
) -> anyhow::Result<InitialCopySummary> {
    let mut follower = ReplicationEndpoint::read(follower)?;
    ensure!(
        follower.config.nodes.is_empty(),
        "the initial copy for a cluster must be taken before the cluster is bootstrapped; pass the \
         config file of its first node as --config"
    );
    let executed = follower.fetch_state().await?.executed;
    ensure!(
        executed.is_empty(),
        "{follower} has already executed transactions ({executed}). If it holds no data, clear them \
         with RESET BINARY LOGS AND GTIDS (RESET MASTER on MySQL 8.0)"
    );
    let login = follower.config.sql()?.clone();
    let mut session = connect(&login).await?;
    let target = session_factory(&login).await?;
    let copied = copy(args, source, target, &mut session, None).await?;
    let mut source = ReplicationEndpoint::read(&args.source)?;
    start_replication(&mut source, &mut follower, args.output).await?;
    wait_until_caught_up(&mut source, &mut follower, args.output).await?;
    Ok(copied)
}

/// Returns a factory that opens all sessions at the first reachable address, because a consistent
/// snapshot requires a single server.
async fn session_factory(login: &LoginWithTlsFiles) -> anyhow::Result<SessionFactory> {
    let (_, address) = AdminSession::connect_to_source(&TokioNet, &login.login).await?;
    let (endpoint, options) = address.connect_params(&login.login)?;
    Ok(Arc::new(move || {
        let (endpoint, options) = (endpoint.clone(), options.clone());
        Box::pin(async move { AdminSession::open(&TokioNet, &endpoint, &options).await })
    }))
}

/// Copies the source into `target`, and marks the snapshot's GTIDs as executed there.
/// `target_session` is an existing session on the target, which stays usable after the copy has
/// changed the target's accounts. `time_zone` is the named zone that the target will start with.
async fn copy(
    args: &InitialDataCopyArgs,
    source: &ReplicationEndpointConfig,
    target: SessionFactory,
    target_session: &mut AdminSession,
    time_zone: Option<&str>,
) -> anyhow::Result<InitialCopySummary> {
    let started_at = Instant::now();
    let config = source;
    let source = session_factory(config.sql()?).await?;
    let mut session = source().await?;
    let problems = Box::pin(find_source_problems(args, config, &mut session, time_zone)).await?;
    let is_temp_server = args.config.is_some();
    let mut notes =
        compare_settings(&mut session, target_session, is_temp_server, time_zone).await?;
    drop(session);
    print_notes(&notes);
    let copy = InitialCopyOptions {
        source,
        target,
        threads: args.threads.into(),
        skip_accounts: args.skip_account.clone(),
        time_zone: args.time_zone.as_deref().or(time_zone).map(str::to_owned),
        recompute: args.recompute,
        accept_stopwords: args.accept_stopwords,
    };
    let progress = watch::Sender::new(CopyProgress::default());
    let mut printed_notes = 0;
    let copied = tokio::select! {
        biased;
        copied = Box::pin(copy.run_with_problems(problems, &progress)) => copied,
        never = print_progress(&progress, &mut printed_notes) => match never {},
    };
    print_notes(&progress.borrow().notes[printed_notes..]);
    let copied = copied?;
    if !copied.executed.is_empty() {
        target_session.mark_as_executed(&copied.executed).await?;
    }
    let executed = target_session.gtid_executed().await?;
    ensure_no_extra_gtids(&executed, &copied.executed)?;
    notes.extend(copied.notes);
    let (totals, seconds) = (progress.borrow().clone(), started_at.elapsed().as_secs());
    let (rows, size) = (totals.rows, format_size(totals.bytes));
    print_step(
        args.output,
        format_args!("Copied and verified {rows} rows ({size}) in {seconds} s."),
    );
    let reused_rows = totals.reused_rows;
    if reused_rows > 0 {
        print_step(
            args.output,
            format_args!("Verified and kept {reused_rows} rows that the follower already had."),
        );
    }
    Ok(InitialCopySummary {
        copied_rows: rows,
        reused_rows,
        size_bytes: totals.bytes,
        gtid_set: executed.to_string(),
        notes,
    })
}

/// Fails unless the target has `executed` exactly the transactions of the source's `snapshot`.
fn ensure_no_extra_gtids(executed: &GtidSet, snapshot: &GtidSet) -> anyhow::Result<()> {
    ensure!(
        executed == snapshot,
        "the copy has executed transactions that are not in the source's snapshot: {}",
        executed.difference(snapshot)
    );
    Ok(())
}

/// Returns the reasons why the follower could not replicate from the source after the copy.
async fn find_source_problems(
    args: &InitialDataCopyArgs,
    source: &ReplicationEndpointConfig,
    session: &mut AdminSession,
    time_zone: Option<&str>,
) -> anyhow::Result<Vec<String>> {
    let mut errors = Vec::new();
    if source.nodes.is_empty() {
        let mut server = ReplicationEndpoint::read(&args.source)?;
        errors.extend(server.fetch_state().await.err());
    }
    errors.extend(check_binlog_login(source).await.err());
    let describe = |error: &anyhow::Error| format!("The source cannot be followed: {error:#}.");
    let mut problems: Vec<_> = errors.iter().map(describe).collect();
    if let Some(zone) = time_zone {
        let name = format!("_utf8mb4 X'{}'", hex::encode(zone));
        let sql = format!("SELECT CONVERT_TZ('2026-01-15', '+00:00', {name})");
        let converted = session.run("look up a time zone", &sql).await?;
        if converted.scalar().is_none() {
            problems.push(format!(
                "mysqld.extra has default-time-zone={zone}, but the source does not know that zone, \
                 so the nodes could not start. Load the time zone tables on the source, or remove \
                 the option."
            ));
        }
    }
    Ok(problems)
}

fn print_notes(notes: &[String]) {
    for note in notes {
        eprintln!("note: {note}");
    }
}

/// Prints the progress and each new note, and counts those in `printed_notes`.
async fn print_progress(
    progress: &watch::Sender<CopyProgress>,
    printed_notes: &mut usize,
) -> std::convert::Infallible {
    let mut meter = ProgressMeter::new(ProgressUnit::Rows);
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let current = progress.borrow().clone();
        print_notes(&current.notes[*printed_notes..]);
        *printed_notes = current.notes.len();
        let phase = current.phase;
        // The total is set when the copying of rows begins.
        if current.total_rows == 0 && current.rows == 0 {
            meter.report(|| phase.to_owned());
            continue;
        }
        let total = ProgressTotal::Approximate(current.total_rows);
        meter.update(current.rows + current.reused_rows, total, |amount| {
            format!("{phase}: {}, {amount}", format_size(current.bytes))
        });
    }
}

/// Returns a note for each setting that is unsafe or differs between the sides.
async fn compare_settings(
    source: &mut AdminSession,
    target: &mut AdminSession,
    is_temp_server: bool,
    time_zone: Option<&str>,
) -> anyhow::Result<Vec<String>> {
    let (on_source, mut on_target) = (
        source.global_variables().await?,
        target.global_variables().await?,
    );
    let mut notes = Vec::new();
    // A Quorate cluster does not need `sync_binlog=1`: its Raft log provides durability.
    if on_source
        .get("sync_binlog")
        .is_some_and(|value| value != "1")
        && !source.is_managed_by_node().await?
    {
        notes.push(
            "set sync_binlog=1 on the source; otherwise a power loss can make it lose \
             transactions that the follower has already applied"
                .to_owned(),
        );
    }
    if is_temp_server {
        // The temporary server disables the event scheduler only for the duration of the copy.
        on_target.insert("event_scheduler".to_owned(), "ON".to_owned());
    }
    if let Some(zone) = time_zone {
        on_target.insert("time_zone".to_owned(), zone.to_owned());
    }
    for name in COMPARED_VARIABLES {
        if let (Some(on_source), Some(on_target)) = (on_source.get(name), on_target.get(name))
            && on_source != on_target
        {
            notes.push(format!(
                "{name} is '{on_source}' on the source but '{on_target}' on the follower. Settings \
                 are not copied; see mysqld.extra"
            ));
        }
    }
    Ok(notes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::follow::testing::set;

    #[test]
    fn target_with_extra_gtids_is_refused() {
        assert!(ensure_no_extra_gtids(&set("1-5"), &set("1-5")).is_ok());
        let error = ensure_no_extra_gtids(&set("1-7"), &set("1-5")).unwrap_err();
        let extra = set("6-7").to_string();
        assert!(error.to_string().contains(&extra), "{error}");
    }
}
