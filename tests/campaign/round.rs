//! One round: start the clients, inject faults, heal the cluster, and check it.

use std::time::Duration;

use quorate_tests::{NodeProcess, SqlClient, SqlError, eventually};
use tokio::time::Instant;

use crate::checks::Violation;
use crate::clones::CloneAudit;
use crate::convergence;
use crate::event_states::DormantEvents;
use crate::load::{BaseLoad, LoadLevel};
use crate::placement;
use crate::recovery::check_logs_for_bugs;
use crate::round_plan::RoundPlan;
use crate::runner::ChaosTest;
use crate::startup_writes::StartupWriters;
use crate::statement_clients::StatementClients;
use crate::statements::StatementMix;
use crate::workloads::{RunningWorkloads, Workload, WorkloadSet};

const QUIET_ONE_ROUND_IN: u64 = 2;
const TRUNCATE_TIMEOUT: Duration = Duration::from_secs(20);

/// All clients that run during a round.
struct RoundClients {
    load: BaseLoad,
    statements: Option<StatementClients>,
    startup_writers: StartupWriters,
    workloads: RunningWorkloads,
}

impl ChaosTest {
    pub(crate) async fn run_round(&mut self, plan: &RoundPlan) -> Result<(), Violation> {
        let number = self.rounds + 1;
        self.faults.log(&format!("round {number}: {plan:?}"));
        let audit = CloneAudit::begin(&self.cluster);
        let mut workload_set = match plan {
            RoundPlan::Mixed => WorkloadSet::default(),
            RoundPlan::Focused { workloads, .. } => {
                WorkloadSet::generate(workloads, &mut self.random)
            }
        };
        for description in &workload_set.descriptions {
            self.faults.log(description);
        }
        self.retry_on_port(async |sql| workload_set.create_tables(sql).await)
            .await?;
        let events = DormantEvents::for_round(number);
        self.retry_as_root(async |root| events.set_states(root).await)
            .await?;
        let clients = self.start_clients(plan, &mut workload_set);
        let mut checked = self.inject_and_check(plan, &workload_set, clients).await;
        if checked.is_ok() {
            let check = async |root: &mut SqlClient| events.check(root).await;
            checked = self.retry_as_root(check).await;
        }
        if checked.is_ok() {
            checked = placement::check_and_reset(&self.cluster).await;
        }
        // The logs often name the cause of another violation, so all are reported together.
        let clones = audit.check(&self.cluster, &self.faults.clone_causes);
        let clones = clones.map(|count| self.explained_clones += count);
        merge_violations([checked, check_logs_for_bugs(&self.cluster), clones])?;
        self.rounds += 1;
        let rows = self.history.records().rows.acknowledged.len();
        self.faults.log(&format!(
            "round {number} passed, {rows} rows acknowledged so far"
        ));
        // Retry the cleanup: on a loaded machine, the Raft leader can change even without a fault.
        self.retry_on_port(async |sql| {
            workload_set.drop_tables(sql).await?;
            sql.run_within("TRUNCATE TABLE large", TRUNCATE_TIMEOUT)
                .await
        })
        .await
    }

    fn start_clients(&mut self, plan: &RoundPlan, workload_set: &mut WorkloadSet) -> RoundClients {
        let random = &mut self.random;
        let (level, mix) = match plan {
            RoundPlan::Mixed => {
                let level = match random.below(QUIET_ONE_ROUND_IN) {
                    0 => LoadLevel::Quiet,
                    _ => LoadLevel::Busy,
                };
                (
                    level,
                    Some(StatementMix::for_mixed_round(random, level, self.uses_xa)),
                )
            }
            RoundPlan::Focused { workloads, .. } => {
                let has_statements = workloads.contains(&Workload::Statements);
                let mix =
                    has_statements.then(|| StatementMix::for_focused_round(random, self.uses_xa));
                (LoadLevel::Quiet, mix)
            }
        };
        let (ports, sockets) = (self.cluster.read_write_ports(), self.cluster.sockets());
        let read_only = self.cluster.read_only_ports();
        let statements = mix.map(|mix| {
            self.faults.log(&format!("statements: {mix}"));
            StatementClients::start(
                &self.schema_tracker,
                &ports,
                &sockets,
                &mix,
                random.next_u64(),
            )
        });
        let history = &self.history;
        RoundClients {
            load: BaseLoad::start(
                history,
                &ports,
                &read_only,
                &sockets,
                level,
                random.next_u64(),
            ),
            statements,
            startup_writers: StartupWriters::start(&sockets, history),
            workloads: workload_set.start_clients(history, &ports, random.next_u64()),
        }
    }

    async fn inject_and_check(
        &mut self,
        plan: &RoundPlan,
        workload_set: &WorkloadSet,
        clients: RoundClients,
    ) -> Result<(), Violation> {
        let duration = Duration::from_millis(8000 + self.random.below(17_000));
        let (faults, cluster) = (&mut self.faults, &mut self.cluster);
        let injected = match plan {
            RoundPlan::Mixed => {
                faults
                    .mixed_round(cluster, duration, self.recovery_timeout)
                    .await
            }
            RoundPlan::Focused { faults: kinds, .. } => {
                faults.focused_round(cluster, kinds, duration).await
            }
        };
        faults.heal(cluster).await;
        clients.workloads.stop();
        let healed = Instant::now();
        if injected.is_err() {
            // Distinguishes a slow failover from a cluster that never recovers.
            return merge_violations([injected, self.wait_for_writes(healed).await.map(drop)]);
        }
        let (writes_resumed, all_healthy) = self.wait_for_recovery(healed).await?;
        clients.load.finish().await;
        if let Some(statements) = clients.statements {
            statements.finish().await;
        }
        clients.startup_writers.finish().await;
        let counts = clients.workloads.finish().await;
        self.faults.log(&format!(
            "writes resumed after {writes_resumed:.1?}, all nodes healthy after {all_healthy:.1?}"
        ));
        if !workload_set.descriptions.is_empty() {
            self.faults.log(&format!(
                "workloads: {} succeeded, {} failed, last server error: {:?}",
                counts.succeeded, counts.failed, counts.last_server_error
            ));
        }
        self.check_servers(workload_set).await
    }

    async fn check_servers(&mut self, workload_set: &WorkloadSet) -> Result<(), Violation> {
        self.retry_as_root(convergence::roll_back_prepared_xa)
            .await?;
        if let Some(mismatch) = self.schema_tracker.first_mismatch() {
            return Err(Violation(mismatch));
        }
        self.check_invariants(&workload_set.invariants).await?;
        let sockets = self.cluster.sockets();
        let converged = tokio::select! {
            converged = convergence::wait_for_convergence(&sockets, &self.schema_tracker, self.recovery_timeout) => converged,
            never = self.choose_after_ddl() => match never {},
        };
        let snapshot = match converged {
            Ok(snapshot) => snapshot,
            Err(Violation(reason)) => {
                return Err(Violation(reason + &self.describe_missing_rows().await));
            }
        };
        self.schema_tracker
            .check(&snapshot, "all servers")
            .map_err(Violation)?;
        self.check_data().await
    }

    /// Acts as the operator if a primary has failed right after DDL whose result each server computes differently. Only
    /// the schemas `w0_a`, `w1_a`, … get such DDL.
    async fn choose_after_ddl(&self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(std::time::Duration::from_secs(2)).await;
            let Some(primary) = self.cluster.primary().await else {
                continue;
            };
            let status = self.cluster.node(primary).http_get("/api/status").await;
            if status.is_some_and(|status| status.contains("may have the data of w")) {
                let command = ["recover", "--keep-data", &primary.to_string(), "--yes"];
                let result = self.cluster.run_command(primary, &command).await;
                self.faults.log(&format!(
                    "a former primary differs after DDL; keeping the primary's data: {result:?}"
                ));
            }
        }
    }

    /// Runs the invariant queries on each server, once that server has applied all accepted
    /// transactions.
    async fn check_invariants(&self, queries: &[String]) -> Result<(), Violation> {
        if queries.is_empty() {
            return Ok(());
        }
        let mut results = Vec::new();
        for (id, node) in &self.cluster.nodes {
            let mut result = Ok(None);
            eventually(self.recovery_timeout, async || {
                result = first_broken_invariant(node, queries).await;
                result.is_ok()
            })
            .await;
            let problem = result.unwrap_or_else(|error| Some(error.to_string()));
            results.push(problem.map_or(Ok(()), |problem| {
                Err(Violation(format!(
                    "invariant check failed on the server of node {id}: {problem}"
                )))
            }));
        }
        merge_violations(results)
    }
}

/// Describes the first query that does not return 0. Fails if the server is unreachable or has not
/// applied all accepted transactions yet.
async fn first_broken_invariant(
    node: &NodeProcess,
    queries: &[String],
) -> Result<Option<String>, SqlError> {
    let unavailable = |reason: &str| SqlError::Unknown(reason.to_owned());
    let status = node
        .status()
        .await
        .ok_or_else(|| unavailable("the node's status is unavailable"))?;
    let accepted = status["committed"]["gtid_set"].as_str();
    let accepted =
        accepted.ok_or_else(|| unavailable("the node's status has no accepted GTID set"))?;
    let mut sql = SqlClient::connect_root(&node.socket()).await?;
    let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{accepted}', 1)");
    if sql.value(&wait).await? != "0" {
        return Err(unavailable("the server is lagging"));
    }
    for query in queries {
        let value = sql.value(query).await?;
        if value != "0" {
            return Ok(Some(format!("`{query}` returns {value}")));
        }
    }
    Ok(None)
}

fn merge_violations(
    results: impl IntoIterator<Item = Result<(), Violation>>,
) -> Result<(), Violation> {
    let violations = results.into_iter().filter_map(Result::err);
    let messages: Vec<_> = violations.map(|Violation(message)| message).collect();
    match messages.is_empty() {
        true => Ok(()),
        false => Err(Violation(messages.join("\n"))),
    }
}
