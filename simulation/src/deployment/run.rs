//! Runs one seed of a deployment: a period without faults, and then each fault with its recovery.

use std::time::Duration;

use quorate_types::NodeId;

use super::report::{DeploymentRun, PeriodResult};
use super::{Deployment, Fault, FaultKind, NodeChoice};
use crate::cluster::{Cluster, Setup, Violation};

/// The cluster is observed for this long before the first fault, and for half of it after each recovery.
const CALM_TIME: Duration = Duration::from_secs(6);
/// In addition to twenty election timeouts.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const LOCAL_ROUND_TRIP: Duration = Duration::from_millis(1);

struct DeploymentRunner<'a> {
    deployment: &'a Deployment,
    cluster: Cluster,
    term: u64,
    /// When each Raft term of the current period began.
    elections: Vec<Duration>,
}

impl Deployment {
    /// Returns the result of one seed, and its trace. Call this only once per process.
    #[must_use]
    pub fn run(&self, seed: u64) -> (DeploymentRun, Vec<String>) {
        let setup = Setup {
            seed,
            nodes: self.voters,
            clients: 2,
            ..Setup::default()
        };
        let mut runner = DeploymentRunner {
            deployment: self,
            cluster: Cluster::new(&setup),
            term: 0,
            elections: Vec::new(),
        };
        let mut periods = Vec::new();
        let violation = runner.run(&mut periods).err().map(|violation| violation.0);
        (
            DeploymentRun {
                seed,
                periods,
                violation,
            },
            runner.cluster.trace(),
        )
    }
}

fn is_healthy(cluster: &Cluster) -> bool {
    let view = cluster
        .primary()
        .and_then(|primary| Some(cluster.probe(primary)?.view()));
    view.is_some_and(|view| view.nodes.values().all(|node| node.healthy)) && cluster.all_vote()
}

impl DeploymentRunner<'_> {
    fn run(&mut self, periods: &mut Vec<PeriodResult>) -> Result<(), Violation> {
        let deployment = self.deployment;
        // The setup and the final comparison use short links, so that they work with any timing.
        self.cluster
            .configure(deployment.witnesses.clone(), deployment.timing.clone());
        self.wait_until_healthy("the cluster did not start")?;
        for (node, priority) in self.cluster.nodes().into_iter().zip(&deployment.priorities) {
            self.cluster.place_member(node, Some(*priority), None);
            self.advance(Duration::from_secs(1), |_| false)?;
        }
        self.move_to_preferred()?;
        self.cluster.set_round_trips(|a, b| {
            *deployment
                .links
                .get(&(a, b))
                .unwrap_or(&deployment.round_trip)
        });
        self.cluster.set_load(true);
        for node in self.cluster.nodes() {
            self.cluster.start_steady_writer(node);
        }
        self.elections.clear();
        let (start, primary) = (self.cluster.elapsed(), self.cluster.primary());
        // The faults begin at another point of the heartbeat interval in each seed.
        let calm = CALM_TIME
            + self
                .cluster
                .scenario_random()
                .duration(deployment.timing.election_max);
        self.advance(calm, |_| false)?;
        periods.push(self.measure(start, calm, primary, false));
        for fault in &deployment.faults {
            self.wait_until_healthy(&format!(
                "the cluster was not healthy before the fault in line {}",
                fault.line
            ))?;
            periods.push(self.run_fault(fault)?);
            self.move_to_preferred()?;
        }
        self.wait_until_healthy("the cluster was not healthy at the end")?;
        self.cluster.set_round_trips(|_, _| LOCAL_ROUND_TRIP);
        self.cluster.must_converge(self.recovery_timeout())
    }

    /// Does what a real cluster does after `placement.return_after_s`.
    fn move_to_preferred(&mut self) -> Result<(), Violation> {
        if self.deployment.priorities.is_empty() || self.cluster.has_preferred_primary() {
            return Ok(());
        }
        self.cluster.switch_over(self.cluster.preferred()[0]);
        let has_moved = self.advance(self.recovery_timeout(), Cluster::has_preferred_primary)?;
        self.advance(CALM_TIME, |_| false)?;
        self.elections.clear();
        has_moved
            .then_some(())
            .ok_or_else(|| Violation("the primary did not return to a preferred node".to_owned()))
    }

    fn recovery_timeout(&self) -> Duration {
        RECOVERY_TIMEOUT + 20 * self.deployment.timing.election_max
    }

    fn wait_until_healthy(&mut self, problem: &str) -> Result<(), Violation> {
        self.advance(self.recovery_timeout(), is_healthy)?
            .then_some(())
            .ok_or_else(|| Violation(problem.to_owned()))
    }

    /// Advances time until `condition` holds or `limit` has passed, and records the elections.
    fn advance(
        &mut self,
        limit: Duration,
        condition: fn(&Cluster) -> bool,
    ) -> Result<bool, Violation> {
        let nodes = self.cluster.nodes();
        self.cluster.step_until(limit, |cluster| {
            let terms = nodes
                .iter()
                .filter_map(|node| Some(cluster.probe(*node)?.raft().term.0));
            if let Some(term) = terms.max().filter(|term| *term > self.term) {
                self.term = term;
                self.elections.push(cluster.elapsed());
            }
            condition(cluster)
        })
    }

    /// Returns the nodes of a fault, and those on the other side.
    fn resolve(&self, fault: &Fault, primary: NodeId) -> Option<(Vec<NodeId>, Vec<NodeId>)> {
        let is_named = |id: &NodeId| {
            fault
                .nodes
                .iter()
                .chain(&fault.from)
                .any(|choice| *choice == NodeChoice::Id(*id))
        };
        let mut replicas = self
            .cluster
            .others(primary)
            .into_iter()
            .filter(|id| !self.deployment.witnesses.contains(id) && !is_named(id));
        let mut resolve = |choices: &[NodeChoice]| -> Option<Vec<NodeId>> {
            choices
                .iter()
                .map(|choice| match choice {
                    NodeChoice::Id(id) => Some(*id),
                    NodeChoice::Primary => Some(primary),
                    NodeChoice::Replica => replicas.next(),
                })
                .collect()
        };
        let nodes = resolve(&fault.nodes)
            .filter(|nodes| nodes.iter().filter(|id| **id == primary).count() <= 1)?;
        let mut others = if fault.from.is_empty() {
            self.cluster.nodes()
        } else {
            resolve(&fault.from)?
        };
        others.retain(|id| !nodes.contains(id));
        (fault.kind != FaultKind::Partition || !others.is_empty()).then_some((nodes, others))
    }

    fn run_fault(&mut self, fault: &Fault) -> Result<PeriodResult, Violation> {
        let primary = self
            .cluster
            .primary()
            .expect("a healthy cluster has a primary");
        let (nodes, others) = self.resolve(fault, primary).ok_or_else(|| Violation(format!("the nodes of the fault in line {} overlap while node {primary} is the primary; use only roles, or only numbers", fault.line)))?;
        let start = self.cluster.elapsed();
        for node in &nodes {
            match fault.kind {
                FaultKind::Crash => self.cluster.power_off(*node),
                FaultKind::Freeze => self.cluster.freeze(*node, true),
                FaultKind::Partition if fault.is_one_way => others
                    .iter()
                    .for_each(|other| self.cluster.cut_one_way(*node, *other)),
                FaultKind::Partition => others
                    .iter()
                    .for_each(|other| self.cluster.partition(*node, *other)),
            }
        }
        // The number of votes that the primary loses.
        let lost = match (nodes.contains(&primary), others.contains(&primary)) {
            (true, _) if fault.kind != FaultKind::Partition => self.cluster.nodes().len(),
            (true, _) => others.len(),
            (_, true) => nodes.len(),
            _ => 0,
        };
        self.advance(fault.lasts, |_| false)?;
        let primary_during_fault = self.cluster.primary();
        self.cluster.heal();
        self.advance(self.recovery_timeout(), is_healthy)?;
        self.advance(CALM_TIME / 2, |_| false)?;
        let needs_election = 2 * lost as u64 >= self.deployment.voters;
        Ok(PeriodResult {
            primary: primary_during_fault.map(|id| id.0),
            ..self.measure(start, fault.lasts, Some(primary), needs_election)
        })
    }

    /// Measures the period from `start` until now, whose first part `lasts` as long as its fault.
    fn measure(
        &mut self,
        start: Duration,
        lasts: Duration,
        primary: Option<NodeId>,
        needs_election: bool,
    ) -> PeriodResult {
        let (mut writes, now) = (self.cluster.acknowledged_writes(), self.cluster.elapsed());
        writes.retain(|write| write.start > start);
        let times: Vec<_> = [start]
            .into_iter()
            .chain(writes.iter().map(|write| write.end))
            .chain([now])
            .collect();
        let resumed_at = times[1];
        let is_needless = |at: &Duration| !needs_election || !(start..=resumed_at).contains(at);
        PeriodResult {
            longest_pause: times
                .windows(2)
                .map(|pair| pair[1].saturating_sub(pair[0]))
                .max()
                .unwrap_or_default(),
            have_writes_stopped: resumed_at >= start + lasts,
            has_primary_changed: self.cluster.primary() != primary,
            primary: primary.map(|id| id.0),
            needless_elections: self.elections.drain(..).filter(is_needless).count() as u64,
        }
    }
}
