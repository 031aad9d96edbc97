//! Records what the status predicts before a node is killed, and checks that the prediction holds.

use std::fmt;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use quorate_tests::{Cluster, SqlClient};
use quorate_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::checks::Violation;
use crate::load::ClientHistory;
use crate::machine_load::MachineLoad;

const DELAY_METRIC: &str = "quorate_failover_delay_seconds";
/// The longest failover on an idle machine for which the status need not predict a delay.
const PROMISED_FAILOVER_S: f64 = 2.0;
/// A predicted delay must be correct within this factor.
const ESTIMATE_FACTOR: f64 = 2.0;
/// Allows for waits that do not depend on the machine's load: split elections, slow links and other clients' locks.
const MARGIN_S: f64 = 3.0;
/// The status cannot be expected to account for a transaction that is younger than this.
const ESTIMATE_LATENCY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The fault tolerance and failover delay that the nodes reported just before a kill.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailoverPrediction {
    /// The number of node failures that the cluster can survive, as the lowest value that any node
    /// reports. It is 0 if a node is unreachable or reports that writes are blocked.
    survives: u64,
    /// The highest failover delay that any node predicted, in seconds.
    delay_s: f64,
    /// Whether a batch job ran within [`ESTIMATE_LATENCY`] before the kill. If so, an estimate made
    /// within the same time after the kill also counts.
    may_be_revised: bool,
}

/// The time from a kill to the next commit, with the data needed to evaluate it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteOutage {
    pub(crate) duration: Duration,
    predicted_s: f64,
    slowdown: f64,
    disk_stalls: Duration,
}

impl fmt::Display for FailoverPrediction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (survives, delay_s) = (self.survives, self.delay_s);
        write!(f, "survives {survives}, failover delay {delay_s:.1} s")
    }
}

impl fmt::Display for WriteOutage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.1?} without a commit (predicted delay {:.1} s, limit {:.1} s at slowdown {:.1}, disk stalled for {:.1?})",
            self.duration,
            self.predicted_s,
            limit_s(self.predicted_s, self.slowdown),
            self.slowdown,
            self.disk_stalls
        )
    }
}

impl FailoverPrediction {
    pub(crate) async fn record(cluster: &Cluster, history: &ClientHistory) -> Self {
        let survives = join_all(cluster.nodes.values().map(async |node| {
            let status = node.status().await?;
            let accepts_writes = status["no_writes"].is_null();
            status["survives"].as_u64().filter(|_| accepts_writes)
        }));
        let (survives, delay_s) = tokio::join!(survives, highest_delay_s(cluster));
        let survives = survives.into_iter().map(Option::unwrap_or_default).min();
        let records = history.records();
        let is_recent = |end: Instant| end.elapsed() < ESTIMATE_LATENCY;
        Self {
            survives: survives.unwrap_or_default(),
            delay_s,
            may_be_revised: records.running_batch_jobs > 0
                || records.last_batch_job_end.is_some_and(is_recent),
        }
    }

    /// Waits for a commit through the other nodes, during which the caller must leave `victim` down. Returns `None` at
    /// once if the status did not promise to survive a failure.
    ///
    /// `forces_failover` means that the victim was the primary and cannot return by itself. Only then must a predicted
    /// delay really occur.
    pub(crate) async fn check(
        self,
        cluster: &Cluster,
        history: &ClientHistory,
        victim: NodeId,
        forces_failover: bool,
    ) -> Result<Option<WriteOutage>, Violation> {
        if self.survives == 0 {
            return Ok(None);
        }
        let killed_at = Instant::now();
        let others = cluster.others(victim).into_iter();
        let probes = others.map(|id| Box::pin(commit_once(cluster.node(id).ports.read_write)));
        let (mut load, mut predicted_s) = (MachineLoad::default(), self.delay_s);
        let deadline = async {
            loop {
                load.sample(&cluster.dir).await;
                let elapsed = killed_at.elapsed().saturating_sub(load.disk_stalls);
                if self.may_be_revised && elapsed.div_f64(load.slowdown()) < ESTIMATE_LATENCY {
                    predicted_s = predicted_s.max(highest_delay_s(cluster).await);
                }
                if elapsed.as_secs_f64() > limit_s(predicted_s, load.slowdown()) {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        // Account statements can block the probes' logins while open connections commit.
        let other_client_commits = async {
            while history
                .records()
                .rows
                .first_commit_after(killed_at)
                .is_none()
            {
                sleep(POLL_INTERVAL).await;
            }
        };
        let committed = tokio::select! {
            biased;
            _ = select_all(probes) => true,
            () = other_client_commits => true,
            () = deadline => false,
        };
        let outage = WriteOutage {
            duration: killed_at.elapsed(),
            predicted_s,
            slowdown: load.slowdown(),
            disk_stalls: load.disk_stalls,
        };
        let overestimated = self.delay_s > limit_s(outage.duration.as_secs_f64(), outage.slowdown);
        let problem = match committed {
            false => "writes did not resume in time",
            true if forces_failover && overestimated => "the delay was overestimated",
            true => return Ok(Some(outage)),
        };
        Err(Violation(format!(
            "wrong prediction before the kill of node {victim} ({self}): {problem}: {outage}"
        )))
    }
}

/// Returns the longest outage that is consistent with a predicted delay of `seconds`. Conversely,
/// it is also the longest prediction that is consistent with an outage of that length.
fn limit_s(seconds: f64, slowdown: f64) -> f64 {
    (PROMISED_FAILOVER_S + ESTIMATE_FACTOR * seconds) * slowdown + MARGIN_S
}

async fn highest_delay_s(cluster: &Cluster) -> f64 {
    let delays = cluster.nodes.values().map(|node| node.metric(DELAY_METRIC));
    let delays = join_all(delays).await.into_iter().flatten();
    delays.fold(0.0, f64::max)
}

/// Retries a small insert, which conflicts with no other client, until it is acknowledged.
async fn commit_once(port: u16) {
    loop {
        if let Ok(mut sql) = SqlClient::connect(port).await
            && sql.run("INSERT INTO probes () VALUES ()").await.is_ok()
        {
            return;
        }
        sleep(POLL_INTERVAL / 5).await;
    }
}
