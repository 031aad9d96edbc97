//! `quorate demo -- PROGRAM`: runs the user's program against a throwaway cluster, under faults.
//!
//! Heartbeat clients on all nodes measure the write pauses, and show that the cluster has lost no commit.

mod application;
mod args;
mod coverage;
mod injector;
mod invariants;
mod result;
mod schedule;

use std::cell::RefCell;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use application::{Program, TestAccount};
pub(super) use args::TestRunArgs;
use futures_util::future::join_all;
use injector::FaultInjector;
use invariants::InvariantChecker;
use quorate_client::output::interrupt::InterruptListener;
use quorate_config::Secrets;
use quorate_mysqld::MysqlInstallation;
use quorate_net::Listener;
use quorate_types::SplitMix64;
pub(crate) use result::RunFailure;
use result::{COMPLETION_CHECK, RunResult};
use tokio::time::{Instant, sleep};

use super::balancer::Balancer;
use super::cleanup::Cleanup;
use super::cluster::DemoCluster;
use super::dir::DemoDir;
use super::traffic::Traffic;
use super::{DemoArgs, NodePorts, PortKind, ensure_ports_free, listen_on, report};
use crate::machine::heartbeat::{HeartbeatDatabase, HeartbeatRecorder, run_heartbeat};

/// The pause of each node's heartbeat client, which limits the precision of the write pauses.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(80);
/// Like the heartbeat table in the database `mysql`, an account of this name survives the cleanup of a test suite.
const HEARTBEAT_USER: &str = "mysql.quorate_drill";
const FIRST_USE_POLL_INTERVAL: Duration = Duration::from_millis(20);
const CLUSTER_CHECK: &str = "the cluster recovers and loses no commit";

/// The reason why a run ended before all of its checks.
enum RunAbort {
    Interrupted,
    /// The user's files, commands or program could not be run.
    Setup(anyhow::Error),
    ClusterStart(anyhow::Error),
    Cluster(anyhow::Error),
}

/// The state that the program's runs and the faults share.
struct TestRun<'a> {
    args: &'a TestRunArgs,
    traffic: Arc<Traffic>,
    result: RefCell<RunResult>,
}

pub(super) async fn run(mut args: DemoArgs) -> anyhow::Result<()> {
    ensure!(
        args.nodes >= 3,
        "a cluster survives faults only with three or more nodes; raise --nodes"
    );
    args.test.validate()?;
    let mysql = args.find_mysql().await?;
    let mut interrupt = InterruptListener::new()?;
    let mut cluster = start_cluster(&mut args, &mysql).await?;
    let run = TestRun {
        args: &args.test,
        traffic: Arc::new(Traffic::new(cluster.tls.clone())),
        result: RefCell::default(),
    };
    cluster.balancer.observe(run.traffic.clone());
    let mut program = None;
    let ended = tokio::select! {
        biased;
        () = interrupt.recv() => Err(RunAbort::Interrupted),
        ended = Box::pin(run.execute(&mut cluster, &mut program, args.mysqld.as_deref())) => ended,
    };
    if let Some(program) = &mut program {
        program.stop().await;
    }
    let keeps_logs = matches!(ended, Err(RunAbort::ClusterStart(_) | RunAbort::Cluster(_)));
    if let Err(abort) = ended {
        run.record_abort(abort);
    }
    let mut result = run.result.into_inner();
    result.end_period(run.traffic.take_summary());
    let written = args.test.write_junit(&result);
    print!("\n{}", result.to_text(args.test.seed));
    if keeps_logs || args.dir.is_some() {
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
    let cleanup = Cleanup::start(dir.path(), args.base_port)?;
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

/// Waits for the cluster, and creates the program's account and the heartbeat table. Returns a client of that table for each node.
async fn prepare_cluster(
    cluster: &mut DemoCluster,
) -> anyhow::Result<(TestAccount, Vec<HeartbeatDatabase>)> {
    let primary = cluster
        .wait_until_healthy(report::settled_primary, None)
        .await?;
    let secret = Secrets::generate()?.control;
    let password = secret.expose();
    let statements = [
        format!("CREATE USER '{HEARTBEAT_USER}' IDENTIFIED BY '{password}'"),
        format!("GRANT ALL ON mysql.quorate_drill TO '{HEARTBEAT_USER}'"),
        // The program may set `init_connect`, or use up the connections.
        format!("GRANT CONNECTION_ADMIN ON *.* TO '{HEARTBEAT_USER}'"),
    ];
    cluster.execute_as_root(primary, &statements).await?;
    let login = cluster.login(HEARTBEAT_USER, password, "mysql");
    let database = |id: &u16| {
        let ports = NodePorts::for_node(cluster.base_port, *id);
        HeartbeatDatabase::with_login(ports.endpoint(PortKind::ReadWrite), login.clone())
    };
    let databases: Vec<_> = cluster.ids.iter().map(database).collect();
    databases[0].set_up_table().await?;
    Ok((TestAccount::create(cluster, primary).await?, databases))
}

impl TestRun<'_> {
    /// Records the checks in the result. `program` holds the user's program while that runs.
    async fn execute(
        &self,
        cluster: &mut DemoCluster,
        program: &mut Option<Program>,
        mysqld: Option<&Path>,
    ) -> Result<(), RunAbort> {
        let prepared = prepare_cluster(cluster).await;
        let (account, databases) = prepared.map_err(RunAbort::ClusterStart)?;
        let invariants = InvariantChecker {
            queries: &self.args.invariant,
            balancer: cluster.balancer.clone(),
            login: account.login.clone(),
            failed_earlier: RefCell::default(),
        };
        let setup = async {
            for file in &self.args.schema {
                account.load_schema(cluster, mysqld, file).await?;
            }
            for command in &self.args.setup {
                account.run_setup(command).await?;
            }
            invariants.validate().await
        };
        setup.await.map_err(RunAbort::Setup)?;
        self.traffic.forget_setup();
        println!(
            "Starting the program, with the database at 127.0.0.1:{}",
            cluster.balancer.port
        );
        let (heartbeats, started_at) = (HeartbeatRecorder::default(), Instant::now());
        let mut injector = FaultInjector {
            cluster,
            traffic: &self.traffic,
            heartbeats: &heartbeats,
            result: &self.result,
            started_at,
        };
        let test = async {
            tokio::select! {
                biased;
                ended = self.run_program(&account, &invariants, program) => ended.map_err(RunAbort::Setup)?,
                ended = self.inject_faults(&mut injector, &invariants) => ended?,
            }
            self.result.borrow_mut().program_time = Some(started_at.elapsed());
            injector.recover().await.map_err(RunAbort::Cluster)
        };
        let clients = databases
            .iter()
            .map(|database| run_heartbeat(database, &heartbeats, HEARTBEAT_INTERVAL));
        tokio::select! {
            biased;
            _ = join_all(clients) => {}
            ended = test => ended?,
        }
        let commits = async {
            let lost = databases[0].count_lost(&heartbeats).await?;
            ensure!(lost == 0, "{lost} acknowledged commits were lost");
            databases[0].drop_table().await
        };
        commits.await.map_err(RunAbort::Cluster)?;
        self.check(CLUSTER_CHECK, RunFailure::Cluster, Ok(()));
        self.check_coverage();
        self.check_invariants(&invariants).await;
        Ok(())
    }

    fn check(&self, name: &str, failure: RunFailure, result: anyhow::Result<()>) {
        self.result.borrow_mut().check(name, failure, result);
    }

    /// Runs the program once, or with `--repeat` until it is tested or has failed.
    async fn run_program(
        &self,
        account: &TestAccount,
        invariants: &InvariantChecker<'_>,
        program: &mut Option<Program>,
    ) -> anyhow::Result<()> {
        let needs_another_run = || {
            let (faults, counts) = (&self.result.borrow().faults, self.traffic.counts());
            let mut kinds = self.args.fault_kinds().into_iter();
            kinds.any(|kind| coverage::needs_another_run(kind, faults, counts))
        };
        let status = loop {
            let statements_before = self.traffic.counts().statements;
            let program = program.insert(account.start_program(&self.args.program)?);
            self.result.borrow_mut().runs += 1;
            let status = program.wait().await?;
            program.stop().await;
            // The next run could erase the evidence of a broken invariant.
            let repeats = self.args.repeat
                && status.success()
                && self.traffic.counts().statements > statements_before
                && needs_another_run()
                && invariants.all_hold().await;
            if !repeats {
                break status;
            }
        };
        let exited = status.success().then_some(()).context(status);
        self.check("the program succeeds", RunFailure::Program, exited);
        Ok(())
    }

    /// Ends only with an error.
    async fn inject_faults(
        &self,
        injector: &mut FaultInjector<'_>,
        invariants: &InvariantChecker<'_>,
    ) -> Result<(), RunAbort> {
        let (args, kinds) = (self.args, self.args.fault_kinds());
        if !kinds.is_empty() {
            while self.traffic.counts().requests == 0 {
                sleep(FIRST_USE_POLL_INTERVAL).await;
            }
            sleep(args.warmup.unwrap_or_default()).await;
            // Without these options, the program itself creates its tables, at any time.
            if !args.schema.is_empty() || !args.setup.is_empty() {
                let created = invariants.wait_for_objects().await;
                created.map_err(RunAbort::Setup)?;
            }
            let ended = injector.run(&kinds, args.seed).await;
            ended.map_err(RunAbort::Cluster)?;
        }
        pending().await
    }

    fn check_coverage(&self) {
        let counts = self.traffic.counts();
        for kind in self.args.fault_kinds() {
            let tested = coverage::check(kind, &self.result.borrow().faults, counts);
            let tested = tested.map_err(|reason| reason.to_error(self.args.repeat));
            let name = format!("{} hits the primary while the program works", kind.name());
            self.check(&name, RunFailure::NoFault, tested);
        }
        if counts.statements == 0 && self.args.fault_kinds().is_empty() {
            eprintln!("quorate: the program sent no statement to the cluster");
        }
    }

    async fn check_invariants(&self, invariants: &InvariantChecker<'_>) {
        for query in invariants.queries {
            let (failure, result) = match invariants.final_violation(query).await {
                Ok(None) => (RunFailure::Invariant, Ok(())),
                Ok(Some(violation)) => (RunFailure::Invariant, Err(anyhow!(violation))),
                Err(error) => (RunFailure::Setup, Err(error)),
            };
            self.check(query, failure, result);
        }
    }

    fn record_abort(&self, abort: RunAbort) {
        let statements = Vec::from_iter(self.traffic.server_wide_statements());
        let (name, failure, error) = match abort {
            RunAbort::Interrupted => {
                let error = anyhow!("it was stopped by a signal");
                (COMPLETION_CHECK, RunFailure::Interrupted, error)
            }
            RunAbort::Setup(error) => (COMPLETION_CHECK, RunFailure::Setup, error),
            RunAbort::ClusterStart(error) => ("the cluster starts", RunFailure::Cluster, error),
            RunAbort::Cluster(error) if statements.is_empty() => {
                (CLUSTER_CHECK, RunFailure::Cluster, error)
            }
            RunAbort::Cluster(error) => {
                let cause = format!(
                    "it sent `{} …`, which can affect all sessions. Try again without that. The result was",
                    statements.join(" …`, `")
                );
                let name = "the program does not disturb the servers";
                (name, RunFailure::Program, error.context(cause))
            }
        };
        self.check(name, failure, Err(error));
    }
}
