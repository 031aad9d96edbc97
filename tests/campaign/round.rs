//! One round: start the clients, inject faults, heal the cluster, and check it.

use std::time::Duration;

use quorate_tests::{NodeProcess, Sql, SqlError, eventually};
use tokio::time::Instant;

use crate::campaign::Campaign;
use crate::checks::Violation;
use crate::clones::CloneAudit;
use crate::crowd::Crowd;
use crate::early::Early;
use crate::healed::no_fault_said;
use crate::load::{Load, Pace};
use crate::round_plan::RoundPlan;
use crate::settled;
use crate::statements::Mix;
use crate::workloads::{Clients, Scenario, Workload};

const QUIET_ONE_ROUND_IN: u64 = 2;
const TRUNCATE_TIMEOUT: Duration = Duration::from_secs(20);

/// All clients that run during a round.
struct RoundClients {
    load: Load,
    crowd: Option<Crowd>,
    early: Early,
    workloads: Clients,
}

impl Campaign {
    pub(crate) async fn round(&mut self, plan: &RoundPlan) -> Result<(), Violation> {
        let number = self.rounds + 1;
        self.faults.say(&format!("round {number}: {plan:?}"));
        let audit = CloneAudit::begin(&self.cluster);
        let mut scenario = match plan {
            RoundPlan::Mixed => Scenario::default(),
            RoundPlan::Focused { workloads, .. } => Scenario::draw(workloads, &mut self.random),
        };
        for description in &scenario.descriptions {
            self.faults.say(description);
        }
        self.until_done(async |sql| scenario.create_tables(sql).await)
            .await?;
        let clients = self.start_clients(plan, &mut scenario);
        let checked = self.inject_and_check(plan, &scenario, clients).await;
        // The logs often name the cause of another violation, so all are reported together.
        let clones = audit.check(&self.cluster, &self.faults.clone_causes);
        let clones = clones.map(|count| self.explained_clones += count);
        all_of([checked, no_fault_said(&self.cluster), clones])?;
        self.rounds += 1;
        let rows = self.shared.notes().rows.acknowledged.len();
        self.faults.say(&format!(
            "round {number} passed, {rows} rows acknowledged so far"
        ));
        // Retry the cleanup: on a loaded machine, the Raft leader can change even without a fault.
        self.until_done(async |sql| {
            scenario.drop_tables(sql).await?;
            sql.run_within("TRUNCATE TABLE large", TRUNCATE_TIMEOUT)
                .await
        })
        .await
    }

    fn start_clients(&mut self, plan: &RoundPlan, scenario: &mut Scenario) -> RoundClients {
        let random = &mut self.random;
        let (pace, mix) = match plan {
            RoundPlan::Mixed => {
                let pace = match random.below(QUIET_ONE_ROUND_IN) {
                    0 => Pace::Quiet,
                    _ => Pace::Busy,
                };
                (pace, Some(Mix::draw(random, pace, self.prepares)))
            }
            RoundPlan::Focused { workloads, .. } => {
                let has_crowd = workloads.contains(&Workload::Statements);
                let mix = has_crowd.then(|| Mix::draw_focused(random, self.prepares));
                (Pace::Quiet, mix)
            }
        };
        let (ports, sockets) = (self.cluster.read_write_ports(), self.cluster.sockets());
        let read_only = self.cluster.read_only_ports();
        let crowd = mix.map(|mix| {
            self.faults.say(&format!("statements: {mix}"));
            Crowd::start(&self.scene, &ports, &sockets, &mix, random.next_u64())
        });
        let shared = &self.shared;
        RoundClients {
            load: Load::start(
                shared,
                &ports,
                &read_only,
                &sockets,
                pace,
                random.next_u64(),
            ),
            crowd,
            early: Early::start(&sockets, shared),
            workloads: scenario.start_clients(shared, &ports, random.next_u64()),
        }
    }

    async fn inject_and_check(
        &mut self,
        plan: &RoundPlan,
        scenario: &Scenario,
        clients: RoundClients,
    ) -> Result<(), Violation> {
        let duration = Duration::from_millis(8000 + self.random.below(17_000));
        let (faults, cluster) = (&mut self.faults, &mut self.cluster);
        let injected = match plan {
            RoundPlan::Mixed => faults.round(cluster, duration, self.patience).await,
            RoundPlan::Focused { faults: kinds, .. } => {
                faults.focused_round(cluster, kinds, duration).await
            }
        };
        faults.heal(cluster).await;
        clients.workloads.stop();
        let healed = Instant::now();
        if injected.is_err() {
            // Distinguishes a slow failover from a cluster that never recovers.
            return all_of([injected, self.wait_for_writes(healed).await.map(drop)]);
        }
        let (serves, whole) = self.wait_until_healed(healed).await?;
        clients.load.finish().await;
        if let Some(crowd) = clients.crowd {
            crowd.finish().await;
        }
        clients.early.finish().await;
        let counts = clients.workloads.finish().await;
        self.faults.say(&format!(
            "writes resumed after {serves:.1?}, all nodes healthy after {whole:.1?}"
        ));
        if !scenario.descriptions.is_empty() {
            self.faults.say(&format!(
                "workloads: {} succeeded, {} failed, last server error: {:?}",
                counts.succeeded, counts.failed, counts.last_server_error
            ));
        }
        self.check_servers(scenario).await
    }

    async fn check_servers(&mut self, scenario: &Scenario) -> Result<(), Violation> {
        self.until_root_has(settled::end_prepared).await?;
        if let Some(wrong) = self.scene.first_wrong() {
            return Err(Violation(wrong));
        }
        self.check_invariants(&scenario.invariants).await?;
        let sockets = self.cluster.sockets();
        let all = match settled::equal(&sockets, &self.scene, self.patience).await {
            Ok(all) => all,
            Err(Violation(why)) => return Err(Violation(why + &self.lost_rows().await)),
        };
        self.scene.judge(&all, "all servers").map_err(Violation)?;
        self.check().await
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
            eventually(self.patience, async || {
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
        all_of(results)
    }
}

/// Describes the first query that does not return 0. Fails if the server is unreachable or has not
/// applied all accepted transactions yet.
async fn first_broken_invariant(
    node: &NodeProcess,
    queries: &[String],
) -> Result<Option<String>, SqlError> {
    let unavailable = |why: &str| SqlError::Unknown(why.to_owned());
    let status = node
        .status()
        .await
        .ok_or_else(|| unavailable("the node's status is unavailable"))?;
    let accepted = status["committed"]["gtid_set"].as_str();
    let accepted = accepted.ok_or_else(|| unavailable("the node's status has no accepted GTID set"))?;
    let mut sql = Sql::socket(&node.socket()).await?;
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

fn all_of(results: impl IntoIterator<Item = Result<(), Violation>>) -> Result<(), Violation> {
    let violations = results.into_iter().filter_map(Result::err);
    let messages: Vec<_> = violations.map(|Violation(message)| message).collect();
    match messages.is_empty() {
        true => Ok(()),
        false => Err(Violation(messages.join("\n"))),
    }
}
