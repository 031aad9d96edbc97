//! `quorate demo -- PROGRAM`: runs the user's program against a throwaway cluster, under faults.
//!
//! Heartbeat clients on all nodes measure the write pauses, and show that the cluster has lost no commit.

mod application;
mod injector;
mod result;
mod schedule;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use application::{Program, TestAccount};
use futures_util::future::join_all;
use injector::FaultInjector;
use quorate_client::output::interrupt::InterruptListener;
use quorate_client::output::time::parse_duration_arg;
use quorate_mysqld::MysqlInstallation;
use quorate_net::{ApplicationPortTls, Listener};
use quorate_types::{Secret, SplitMix64};
pub(crate) use result::RunFailure;
use result::RunResult;
use schedule::FaultKind;
use tokio::time::Instant;

use super::balancer::Balancer;
use super::cleanup::Cleanup;
use super::cluster::DemoCluster;
use super::dir::DemoDir;
use super::traffic::{CriticalPoint, Traffic};
use super::{DemoArgs, NodePorts, PortKind, ensure_ports_free, listen_on, report, scripts};
use crate::machine::heartbeat::{HeartbeatDatabase, HeartbeatRecorder, run_heartbeat};

/// The pause of each node's heartbeat client, which limits the precision of the write pauses.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(80);
const CLUSTER_CHECK: &str = "the cluster recovers and loses no commit";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Testing a program")]
pub(super) struct TestRunArgs {
    /// The faults to inject while the program runs, separated by commas.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "partition,crash,freeze",
        requires = "program"
    )]
    faults: Vec<FaultKind>,
    /// Fixes the order, the delays and the durations of the faults.
    #[arg(long, default_value_t = 1, requires = "program")]
    seed: u64,
    /// Load this SQL file into the database `app` first. Can be repeated.
    #[arg(long, value_name = "FILE", requires = "program")]
    schema: Vec<PathBuf>,
    /// A query that must return 1 at the end, such as `SELECT SUM(balance) = 100 FROM accounts`. Can be repeated.
    #[arg(long, value_name = "SQL", requires = "program")]
    invariant: Vec<String>,
    /// Inject no fault for this long after the program's first connection, for example while it migrates its schema.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_arg, requires = "program")]
    warmup: Option<Duration>,
    /// Also write the result to this file, as JUnit XML.
    #[arg(long, value_name = "FILE", requires = "program")]
    junit: Option<PathBuf>,
    /// The program and its arguments, after `--`. It gets the address in DATABASE_URL and the MYSQL_* variables.
    #[arg(last = true, conflicts_with_all = ["base_port", "load"])]
    pub(super) program: Vec<OsString>,
}

impl TestRunArgs {
    /// Finds the mistakes that need no cluster.
    fn validate(&self) -> anyhow::Result<()> {
        let name = &self.program[0];
        ensure!(
            scripts::is_installed(name) || Path::new(name).is_file(),
            "found no program `{}`; for a shell command, write `-- sh -c '…'`",
            name.display()
        );
        for file in &self.schema {
            file.metadata()
                .with_context(|| format!("failed to read {}", file.display()))?;
        }
        // This also keeps the result of an earlier run from passing for that of a killed one.
        let mut unfinished = RunResult::default();
        unfinished.check(
            "the run completes",
            RunFailure::Setup,
            Err(anyhow!("it ended without a result")),
        );
        self.write_junit(&unfinished)
    }

    fn write_junit(&self, result: &RunResult) -> anyhow::Result<()> {
        let Some(file) = &self.junit else {
            return Ok(());
        };
        let created = file.parent().map_or(Ok(()), std::fs::create_dir_all);
        created
            .and_then(|()| std::fs::write(file, result.to_junit(self.seed)))
            .with_context(|| format!("failed to write {}", file.display()))
    }
}

struct TestRun<'a> {
    args: &'a TestRunArgs,
    cluster: DemoCluster,
    traffic: Arc<Traffic>,
    program: Option<Program>,
    result: RunResult,
}

pub(super) async fn run(mut args: DemoArgs) -> anyhow::Result<()> {
    ensure!(
        args.nodes >= 3,
        "a cluster survives faults only with three or more nodes; raise --nodes"
    );
    args.test.validate()?;
    let mysql = args.find_mysql().await?;
    let mut interrupt = InterruptListener::new()?;
    let cluster = start_cluster(&mut args, &mysql).await?;
    let file = |name| cluster.dir.path().join(name);
    let tls = ApplicationPortTls::load(&file("applications.pem"), &file("applications-key.pem"))?;
    let traffic = Arc::new(Traffic::new(tls));
    cluster.balancer.observe(traffic.clone());
    let mut run = TestRun {
        args: &args.test,
        cluster,
        traffic,
        program: None,
        result: RunResult::default(),
    };
    let (failure, ended) = tokio::select! {
        biased;
        () = interrupt.recv() => (RunFailure::Interrupted, Err(anyhow!("it was stopped by a signal"))),
        ended = Box::pin(run.execute(args.mysqld.as_deref())) => (RunFailure::Setup, ended),
    };
    let TestRun {
        mut cluster,
        mut result,
        ..
    } = run;
    if ended.is_err() {
        result.check("the run completes", failure, ended);
    }
    if let Some(program) = &mut run.program {
        program.stop(&mut cluster).await;
    }
    result.end_period(run.traffic.take_summary());
    let written = args.test.write_junit(&result);
    print!("\n{}", result.to_text(args.test.seed));
    if result.failure() == Some(RunFailure::Cluster) || args.dir.is_some() {
        cluster.cleanup.update(|plan| plan.deletes_dir = false);
        println!(
            "The logs and the data are kept in {}",
            cluster.dir.path().display()
        );
    }
    result
        .failure()
        .map_or(written, |failure| Err(failure.into()))
}

/// Starts a new cluster on free ports, and stores their base in `args`.
async fn start_cluster(
    args: &mut DemoArgs,
    mysql: &MysqlInstallation,
) -> anyhow::Result<DemoCluster> {
    let path = match &args.dir {
        Some(path) => path.clone(),
        None => tempfile::Builder::new()
            .prefix("quorate-")
            .tempdir()
            .context("failed to create a temporary directory")?
            .keep(),
    };
    let dir = DemoDir::open(Some(&path), args.fresh)?;
    ensure!(
        dir.is_new(),
        "{} holds an earlier demo; pass --fresh to delete it",
        path.display()
    );
    let listener = claim_ports(&args.ids(), &dir).await?;
    args.base_port = listener.local.port().unwrap_or_default();
    let mut cleanup = Cleanup::start(dir.path(), args.base_port)?;
    cleanup.update(|plan| plan.deletes_dir = args.dir.is_none());
    let balancer = Balancer::start(listener, args.base_port, &args.ids());
    DemoCluster::start(args, dir, mysql, balancer, cleanup).await
}

/// Finds a free block of 100 ports, below those that the kernel assigns. Returns a listener on the first, which keeps
/// concurrent runs out of the block.
async fn claim_ports(ids: &[u16], dir: &DemoDir) -> anyhow::Result<Listener> {
    let mut random = SplitMix64::new(std::process::id().into());
    for _ in 0..200 {
        let base = 20_000 + 100 * random.below(100) as u16;
        if let Ok(listener) = listen_on(base).await
            && ensure_ports_free(base, ids, dir).await.is_ok()
        {
            return Ok(listener);
        }
    }
    bail!("found no free ports between 20000 and 29999")
}

impl TestRun<'_> {
    /// Records the checks in the result. An error means that the user's files or program could not be run.
    async fn execute(&mut self, mysqld: Option<&Path>) -> anyhow::Result<()> {
        let database = |id: &u16| {
            let endpoint =
                NodePorts::for_node(self.cluster.base_port, *id).endpoint(PortKind::ReadWrite);
            HeartbeatDatabase::new(
                endpoint,
                "drill",
                Secret::new(scripts::DRILL_PASSWORD.to_owned()),
                "drill",
            )
        };
        let databases: Vec<_> = self.cluster.ids.iter().map(database).collect();
        let account = match self.set_up(&databases[0]).await {
            Ok(account) => account,
            Err(error) => {
                self.result
                    .check("the cluster starts", RunFailure::Cluster, Err(error));
                return Ok(());
            }
        };
        for file in &self.args.schema {
            account.load_schema(&self.cluster, mysqld, file).await?;
        }
        println!(
            "Starting the program, with the database at 127.0.0.1:{}",
            self.cluster.balancer.port
        );
        let program = account.start_program(&mut self.cluster, &self.args.program)?;
        let survived = self.run_under_faults(program, &databases).await;
        let has_survived = survived.is_ok();
        self.result
            .check(CLUSTER_CHECK, RunFailure::Cluster, survived);
        if has_survived {
            self.check_coverage();
            self.check_invariants(&account).await;
        }
        Ok(())
    }

    async fn set_up(&mut self, heartbeats: &HeartbeatDatabase) -> anyhow::Result<TestAccount> {
        let primary = self
            .cluster
            .wait_until_healthy(report::settled_primary, None)
            .await?;
        self.cluster
            .create_account(primary, "drill", scripts::DRILL_PASSWORD)
            .await?;
        let account = TestAccount::create(&self.cluster, primary).await?;
        heartbeats.set_up_table().await?;
        Ok(account)
    }

    /// An error is a failure of the cluster.
    async fn run_under_faults(
        &mut self,
        program: Program,
        databases: &[HeartbeatDatabase],
    ) -> anyhow::Result<()> {
        let (args, program, heartbeats) = (
            self.args,
            self.program.insert(program),
            HeartbeatRecorder::default(),
        );
        let mut injector = FaultInjector {
            cluster: &mut self.cluster,
            traffic: &self.traffic,
            heartbeats: &heartbeats,
            result: &mut self.result,
            started_at: Instant::now(),
            unaffected_requests: None,
        };
        let run = async {
            let plan = schedule::plan(&args.faults, args.seed);
            let status = tokio::select! {
                biased;
                status = program.wait() => status?,
                failed = injector.run(args.warmup.unwrap_or_default(), plan) => return failed,
            };
            injector.result.program_time = Some(injector.started_at.elapsed());
            let exited = status.success().then_some(()).context(status);
            injector
                .result
                .check("the program succeeds", RunFailure::Program, exited);
            program.stop(injector.cluster).await;
            injector.recover().await
        };
        let clients = databases
            .iter()
            .map(|database| run_heartbeat(database, &heartbeats, HEARTBEAT_INTERVAL));
        tokio::select! {
            biased;
            _ = join_all(clients) => {}
            result = run => result?,
        }
        let lost = databases[0].count_lost(&heartbeats).await?;
        ensure!(lost == 0, "{lost} acknowledged commits were lost");
        databases[0].drop_table().await
    }

    fn check_coverage(&mut self) {
        let has_met = |kind: &&FaultKind| {
            self.result
                .faults
                .iter()
                .any(|fault| fault.planned.kind == **kind && fault.met_program == Some(true))
        };
        let (met, missed): (Vec<&FaultKind>, Vec<_>) = self.args.faults.iter().partition(has_met);
        let result = if self.traffic.requests_begun() == 0 {
            Err(anyhow!(
                "the program never connected; let it use DATABASE_URL or the MYSQL_* variables"
            ))
        } else if met.is_empty() {
            Err(anyhow!(
                "the program was too short, or idle; let it repeat its work"
            ))
        } else {
            let has_hit_commit = self
                .result
                .faults
                .iter()
                .any(|fault| fault.hit_point && fault.planned.point == CriticalPoint::Commit);
            if met.contains(&&FaultKind::Crash) && !has_hit_commit {
                eprintln!(
                    "quorate: no fault hit a commit, so unsafe retries may remain; let the program write more often"
                );
            }
            for kind in missed {
                eprintln!(
                    "quorate: no {} met the program; let it run longer, or try more seeds",
                    kind.name()
                );
            }
            Ok(())
        };
        self.result
            .check("a fault meets the program", RunFailure::NoFault, result);
    }

    async fn check_invariants(&mut self, account: &TestAccount) {
        for query in &self.args.invariant {
            let (failure, result) = match account.check_invariant(&self.cluster, query).await {
                Ok(holds) => (
                    RunFailure::Invariant,
                    holds.then_some(()).context("the query did not return 1"),
                ),
                Err(error) => (RunFailure::Setup, Err(error)),
            };
            self.result.check(query, failure, result);
        }
    }
}
