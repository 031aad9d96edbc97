//! Faults that leave every process running and every heartbeat answered, with the reaction that the manual promises.
//!
//! The cluster must run on separate machines, with a [`DiskFaultShim`](crate::DiskFaultShim) and the table of a
//! [`CommitMonitor`].

use std::time::Duration;

use quorate_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::commit_monitor::{CommitMonitor, CommitTimes};
use crate::disk_faults::DiskFault;
use crate::http::http_get;
use crate::machines::{Machines, Packets};
use crate::polling::wait_for;
use crate::sql::SqlClient;

/// After this long without any commit, no node may claim that the cluster accepts writes.
const REPORT_LIMIT: Duration = Duration::from_secs(5);
const HANDOVER_LIMIT: Duration = Duration::from_secs(5);
const SLOW_HANDOVER_LIMIT: Duration = Duration::from_secs(30);
/// The time within which writes resume after a fault of all disks.
const RESUME_LIMIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrayFault {
    /// The links between the primary and the other nodes drop packets above 1,400 bytes.
    LargePacketsDropped,
    PrimaryDisk(DiskFault),
    AllDisks(DiskFault),
    /// The disks of this many replicas fill up.
    ReplicaDisksFull(usize),
    /// The disks of the primary and of one replica fill up.
    MajorityOfDisksFull,
}

impl GrayFault {
    pub const ALL: [Self; 10] = [
        Self::LargePacketsDropped,
        Self::AllDisks(DiskFault::Full),
        Self::AllDisks(DiskFault::Hang),
        Self::AllDisks(DiskFault::Slow),
        Self::PrimaryDisk(DiskFault::Full),
        Self::PrimaryDisk(DiskFault::Hang),
        Self::PrimaryDisk(DiskFault::Slow),
        Self::ReplicaDisksFull(1),
        Self::ReplicaDisksFull(2),
        Self::MajorityOfDisksFull,
    ];

    /// Injects the fault under load, checks the cluster's reaction, and undoes the fault. Returns the time until another
    /// primary committed or, for a fault of all disks, until commits resumed after its end.
    ///
    /// # Errors
    /// If the reaction is wrong or late.
    pub async fn check(self, cluster: &Cluster) -> Result<Duration, String> {
        let primary = cluster.wait_for_primary(RESUME_LIMIT).await;
        let mut sql = cluster.connect(primary).await;
        let create = "CREATE TABLE IF NOT EXISTS wide (id INT PRIMARY KEY, payload BLOB)";
        sql.run_all(&[create]).await;
        self.wait_for_page_flush(&mut sql).await;
        let mut monitor = CommitMonitor::default();
        let others = cluster.others(primary).into_iter().enumerate();
        let add_client =
            |(row, id): (usize, NodeId)| monitor.add_client(cluster.node(id).ports.read_write, row);
        let clients: Vec<CommitTimes> = others.map(add_client).collect();
        if !monitor.wait_for_commits().await {
            return Err("a client cannot commit although no fault is active".to_owned());
        }
        let before = identities(cluster).await;
        self.set(cluster, primary, true);
        let mut wide_row = JoinSet::new();
        wide_row.spawn(async move {
            let write = "REPLACE INTO wide VALUES (1, REPEAT(RANDOM_BYTES(1000), 4))";
            sql.run(write).await.is_ok()
        });
        let watch = FaultWatch {
            cluster,
            clients,
            since: Instant::now(),
        };
        let result = match self {
            Self::AllDisks(DiskFault::Slow) => watch.wait_out(SLOW_HANDOVER_LIMIT).await,
            Self::AllDisks(_) => watch.wait_out(2 * REPORT_LIMIT).await,
            Self::ReplicaDisksFull(_) => {
                let waited = watch.wait_out(2 * REPORT_LIMIT).await;
                watch.check_pauses().and(waited)
            }
            Self::PrimaryDisk(DiskFault::Slow) | Self::MajorityOfDisksFull => {
                watch.wait_for_handover(primary, SLOW_HANDOVER_LIMIT).await
            }
            // Commits need no sync on the primary, so they may continue for a while.
            Self::PrimaryDisk(DiskFault::Hang) => {
                let handover = watch.wait_for_handover(primary, SLOW_HANDOVER_LIMIT).await;
                watch.check_pauses().and(handover)
            }
            _ => watch.wait_for_handover(primary, HANDOVER_LIMIT).await,
        };
        let during = identities(cluster).await;
        self.set(cluster, primary, false);
        let (elapsed, ended_at) = (result?, Instant::now());
        if !matches!(self, Self::AllDisks(_)) {
            return Ok(elapsed);
        }
        if !wait_for(RESUME_LIMIT, async || watch.all_commit_after(ended_at)).await {
            return Err(format!("writes did not resume within {RESUME_LIMIT:?}"));
        }
        let resumed_after = ended_at.elapsed();
        let after = match self {
            // The server that sleeps on its full disk is replaced once there is space.
            Self::AllDisks(DiskFault::Full) => during,
            _ => identities(cluster).await,
        };
        match after == before {
            true => Ok(resumed_after),
            false => Err(format!(
                "the terms and mysqld processes changed from {before:?} to {after:?}"
            )),
        }
    }

    /// InnoDB syncs the tablespaces of earlier work one by one while it holds a page's latch. On a slow disk that would
    /// block statements for longer than [`REPORT_LIMIT`], before they reach their commit.
    async fn wait_for_page_flush(self, sql: &mut SqlClient) {
        let dirty = "SHOW GLOBAL STATUS LIKE 'Innodb_buffer_pool_pages_dirty'";
        if self == Self::AllDisks(DiskFault::Slow) {
            wait_for(RESUME_LIMIT, async || {
                sql.rows(dirty).await.is_ok_and(|rows| rows[0][1] == "0")
            })
            .await;
        }
    }

    fn set(self, cluster: &Cluster, primary: NodeId, is_active: bool) {
        match self {
            Self::PrimaryDisk(fault) => cluster.node(primary).set_disk_fault(fault, is_active),
            Self::AllDisks(fault) => {
                for node in cluster.nodes.values() {
                    node.set_disk_fault(fault, is_active);
                }
            }
            Self::ReplicaDisksFull(count) => {
                for id in cluster.others(primary).into_iter().take(count) {
                    cluster.node(id).set_disk_fault(DiskFault::Full, is_active);
                }
            }
            Self::MajorityOfDisksFull => {
                Self::PrimaryDisk(DiskFault::Full).set(cluster, primary, is_active);
                Self::ReplicaDisksFull(1).set(cluster, primary, is_active);
            }
            Self::LargePacketsDropped => {
                let machines = cluster.machines();
                let large = |from, to| Packets {
                    larger_than_bytes: Some(1400),
                    ..Packets::between(machines.address(from), machines.address(to))
                };
                for other in cluster.others(primary) {
                    machines
                        .set_dropped(&[large(primary, other), large(other, primary)], is_active);
                }
            }
        }
    }
}

/// Returns each node's Raft term and the process id of its mysqld.
async fn identities(cluster: &Cluster) -> Vec<(Option<u64>, Option<u32>)> {
    let mut identities = Vec::new();
    for node in cluster.nodes.values() {
        let term = node
            .status()
            .await
            .and_then(|status| status["term"].as_u64());
        identities.push((term, node.mysqld_pid()));
    }
    identities
}

/// Observes the clients and the status while a fault is active.
struct FaultWatch<'a> {
    cluster: &'a Cluster,
    clients: Vec<CommitTimes>,
    since: Instant,
}

impl FaultWatch<'_> {
    fn all_commit_after(&self, time: Instant) -> bool {
        self.clients
            .iter()
            .all(|client| client.has_commit_after(time))
    }

    fn check_pauses(&self) -> Result<(), String> {
        let mut pauses = self
            .clients
            .iter()
            .map(|client| client.longest_pause(self.since));
        match pauses.find(|pause| *pause > HANDOVER_LIMIT) {
            Some(pause) => Err(format!("a client did not commit for {pause:.1?}")),
            None => Ok(()),
        }
    }

    async fn wait_out(&self, duration: Duration) -> Result<Duration, String> {
        while self.since.elapsed() < duration {
            self.check_status().await?;
            sleep(5 * POLL_INTERVAL).await;
        }
        Ok(duration)
    }

    async fn wait_for_handover(&self, old: NodeId, limit: Duration) -> Result<Duration, String> {
        // Unlike the status, this does not wait for a node that is hard to reach.
        let is_primary = async |id| {
            let response = http_get(Machines::forwarded_health_port(id), "/primary", None).await;
            response.is_some_and(|body| body.trim() == "yes")
        };
        let mut promoted_at = None;
        while self.since.elapsed() < limit {
            for id in self.cluster.others(old) {
                if promoted_at.is_none() && is_primary(id).await {
                    promoted_at = Some(Instant::now());
                }
            }
            if promoted_at.is_some_and(|at| self.all_commit_after(at)) {
                return Ok(self.since.elapsed());
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(format!(
            "no other primary than node {old} committed within {limit:?}"
        ))
    }

    /// Fails if a node claims that writes are possible, although none has completed for [`REPORT_LIMIT`].
    async fn check_status(&self) -> Result<(), String> {
        let quiet_since = Instant::now() - REPORT_LIMIT;
        for node in self.cluster.nodes.values() {
            let takes_writes = node.metric("quorate_takes_writes").await == Some(1.0);
            let check = http_get(
                Machines::forwarded_health_port(node.id),
                "/read-write",
                None,
            )
            .await;
            let check = check.unwrap_or_default();
            let is_blocked = !self
                .clients
                .iter()
                .any(|client| client.has_commit_after(quiet_since));
            if is_blocked && (takes_writes || !check.contains("disk")) {
                return Err(format!(
                    "nothing has committed for {REPORT_LIMIT:?}, but node {} does not blame a disk: \
                     quorate_takes_writes is {}, and /read-write is {check:?}",
                    node.id,
                    u8::from(takes_writes)
                ));
            }
        }
        Ok(())
    }
}
