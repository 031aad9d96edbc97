//! Measures the free space and the traffic of mysqld's disk, and finds a mysqld that sleeps after the disk was full.
//!
//! Such a server would block every commit for up to a minute after space was freed. A primary then fails over like one
//! whose disk is still full, and a replica is restarted.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_mysqld::{DiskWaits, Host, ProcessIo};
use quorate_net::Net;
use quorate_role::{MysqldHealthEvent, MysqldLifecycleState, RoleInput};
use quorate_types::GtidSet;
use tokio::time::{Instant, timeout};

use crate::core::context::NodeContext;
use crate::core::monitor::disk::has_stable_datadir;
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::SERVER_RESPONSE_TIMEOUT;
use crate::core::server::connector::ServerAccessError;
use crate::core::shared_state::data_disk::DataDiskUsage;
use crate::core::shared_state::set_if_changed;

/// With less free space, the disk may have been full since the last check.
const LOW_FREE_BYTES: u64 = 1 << 30;
/// How long after such a check a thread may still be sleeping.
const SLEEP_MAX: Duration = Duration::from_secs(65);
/// The free space with which a restarted server or replication thread can continue.
const RESTART_FREE_BYTES: u64 = 32 << 20;
/// A commit counts as sleeping after this long without any progress, and a replica is restarted after twice as long.
const STUCK_COMMIT: Duration = Duration::from_millis(1400);
/// The traffic from which mysqld's own work explains a slow sync.
const BUSY_BYTES_PER_S: f64 = (16 << 20) as f64;

#[derive(Default)]
pub(super) struct DiskSpaceCheck {
    /// The time of the last check, and mysqld's total disk traffic then.
    traffic: Option<(Instant, ProcessIo)>,
    low_at: Option<Instant>,
    /// Since when a commit has been running while mysqld executed nothing beyond this set.
    stuck_commit: Option<(Instant, GtidSet)>,
    relay_log_sleepers: RelayLogSleepers,
}

/// The replication threads that sleep in a write to the relay log, each with the time when that was first seen.
#[derive(Default)]
struct RelayLogSleepers(BTreeMap<u64, Instant>);

impl RelayLogSleepers {
    /// Returns those of the `sleeping` threads that were already asleep when the disk was last found writable.
    ///
    /// An older measurement proves nothing, and free space does not show a quota. On a disk that is still full, the
    /// thread's successor would sleep in its first rotation of the relay log, where stopping it aborts mysqld.
    fn wakeable(&mut self, sleeping: &[u64], writable_at: Option<Instant>) -> Vec<u64> {
        self.0.retain(|thread, _| sleeping.contains(thread));
        let mut is_wakeable =
            |thread: u64| writable_at > Some(*self.0.entry(thread).or_insert_with(Instant::now));
        let threads = sleeping.iter().copied();
        threads.filter(|thread| is_wakeable(*thread)).collect()
    }
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for DiskSpaceCheck {
    const NAME: &'static str = "disk space";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        let (context, config) = (run.context, run.context.config.clone());
        let disk = &context.shared.data_disk;
        let measure = tokio::task::spawn_blocking(move || {
            let stats = rustix::fs::statvfs(config.mysql_dir());
            let stats = stats.or_else(|_| rustix::fs::statvfs(&config.dir));
            let space = stats.map(|stats| {
                [stats.f_bavail, stats.f_blocks].map(|blocks| blocks.saturating_mul(stats.f_frsize))
            });
            (space.ok(), ProcessIo::read(&config.mysqld_pid_file()))
        });
        let (space, traffic) = measure.await.unwrap_or_default();
        let free_bytes = space.map(|[free, _]| free);
        let mut usage = DataDiskUsage {
            free_bytes,
            size_bytes: space.map_or(0, |[_, size]| size),
            busy_at: self.is_busy(traffic).then(Instant::now),
            is_server_asleep: false,
        };
        // A quota can fail the probe although the file system has space.
        let is_probe_full = *disk.is_probe_full.borrow();
        let free_bytes = if is_probe_full { Some(0) } else { free_bytes };
        if free_bytes.is_some_and(|bytes| bytes < LOW_FREE_BYTES) {
            self.low_at = Some(Instant::now());
        }
        let may_sleep = self.low_at.is_some_and(|at| at.elapsed() < SLEEP_MAX);
        let has_space = free_bytes >= Some(RESTART_FREE_BYTES);
        let waits = match may_sleep && has_stable_datadir(&context.phase()) {
            true => {
                let writable_at = disk.writable_at.borrow().filter(|_| has_space);
                let read = self.read_waits(&mut run, writable_at);
                let read = timeout(SERVER_RESPONSE_TIMEOUT, read).await;
                let timed_out =
                    ServerAccessError::Timeout("the process list", SERVER_RESPONSE_TIMEOUT);
                read.unwrap_or(Err(timed_out))
            }
            false => {
                run.close_session();
                Ok(DiskWaits::default())
            }
        };
        let executed = waits.as_ref().ok().filter(|_| !usage.is_busy());
        let executed = executed.and_then(|waits| waits.executed_during_commit.clone());
        let stuck_for = self.stuck_for(context, executed);
        let has_relay_wait = waits
            .as_ref()
            .is_ok_and(|waits| !waits.relay_log_writers.is_empty());
        usage.is_server_asleep = stuck_for >= STUCK_COMMIT || has_relay_wait;
        set_if_changed(&disk.usage, usage);
        if has_space
            && stuck_for >= 2 * STUCK_COMMIT
            && context.phase() == MysqldLifecycleState::Replica
        {
            context
                .notify_control(RoleInput::Server(MysqldHealthEvent::DiskFull))
                .await;
        }
        waits.map(drop)
    }
}

impl DiskSpaceCheck {
    /// Returns for how long a commit has made no progress, unless a slow disk explains that.
    fn stuck_for(&mut self, context: &NodeContext, executed: Option<GtidSet>) -> Duration {
        let is_disk_slow = context.shared.service.borrow().has_slow_sync();
        let previous = self.stuck_commit.take();
        let Some(executed) = executed.filter(|_| !is_disk_slow) else {
            return Duration::ZERO;
        };
        let previous = previous.filter(|(_, before)| *before == executed);
        let stuck = previous.unwrap_or((Instant::now(), executed));
        self.stuck_commit.insert(stuck).0.elapsed()
    }

    fn is_busy(&mut self, io: Option<ProcessIo>) -> bool {
        let previous = std::mem::replace(&mut self.traffic, io.map(|io| (Instant::now(), io)));
        previous.zip(io).is_some_and(|((at, before), io)| {
            io.disk_bytes_since(before) as f64 > BUSY_BYTES_PER_S * at.elapsed().as_secs_f64()
        })
    }

    /// Lists mysqld's waits, and stops the replication threads that sleep needlessly. The health monitor restarts them.
    async fn read_waits<N: Net, H: Host>(
        &mut self,
        run: &mut CheckRun<'_, N, H>,
        writable_at: Option<Instant>,
    ) -> Result<DiskWaits, ServerAccessError> {
        let session = run.session().await?;
        let waits = session.disk_waits().await?;
        let sleepers = &mut self.relay_log_sleepers;
        for thread in sleepers.wakeable(&waits.relay_log_writers, writable_at) {
            tracing::info!(
                thread,
                "the disk has space again; stopping a replication thread that waits for it"
            );
            session.kill_query(thread).await?;
        }
        Ok(waits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn thread_is_stopped_only_after_a_later_probe_has_succeeded() {
        let later = async || {
            tokio::time::advance(Duration::from_secs(1)).await;
            Some(Instant::now())
        };
        let mut sleepers = RelayLogSleepers::default();
        let before_sleep = later().await;
        for _ in 0..2 {
            later().await;
            assert!(sleepers.wakeable(&[7], before_sleep).is_empty());
        }
        assert!(sleepers.wakeable(&[7], None).is_empty());
        assert_eq!(sleepers.wakeable(&[7, 8], later().await), [7]);
        // A thread that has woken up and sleeps again needs another probe.
        assert!(sleepers.wakeable(&[], None).is_empty());
        assert!(sleepers.wakeable(&[7], later().await).is_empty());
    }
}
