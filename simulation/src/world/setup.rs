//! The parameters of a simulated cluster.

use std::time::Duration;

use quorate_config::RetentionConfig;
use quorate_types::Rule;

use crate::disk::SyncBehavior;
use crate::mysqld::BrokenRules;
use crate::random::Random;

/// Configuration of a simulated cluster: its size, timing, log limits and disabled safety rules.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Seed for all random choices in the simulation.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of clients of the read-write ports. One more client uses the read-only ports.
    pub clients: u64,
    /// Safety rules that every simulated machine breaks, for mutation tests.
    pub broken: BrokenRules,
    /// Maximum drift of each machine's clock, in parts per million.
    pub drift_max: u32,
    /// Whether every machine's clock stops a few seconds after the start, so that leases never
    /// expire.
    pub clocks_stand_still: bool,
    /// A safety rule to disable in the production code of all nodes, for mutation tests.
    pub left_out: Option<Rule>,
    /// Whether the Raft log disks really sync, or only pretend to.
    pub disk: SyncBehavior,
    /// Multiplier for the default lease duration and election timeouts. A larger value lets events
    /// that usually outlast a lease, such as a restart, fit within one.
    pub timing_factor: u64,
    /// Size in bytes above which the Raft log is purged, once enough servers have executed its
    /// entries. Zero selects the production default, which a short run never reaches.
    pub log_bytes: u64,
    /// Size budget of the Raft log in bytes; writes stop at 80% of it. Zero selects the production
    /// default, which a short run never reaches.
    pub budget_bytes: u64,
    /// Maximum bytes of binlog events per log entry. A larger transaction is split into fragments.
    pub entry_bytes_max: usize,
    /// Fixed one-way latency between nodes. Zero selects a random latency as within one data
    /// center.
    pub distance: Duration,
    /// Whether the read-write ports migrate sessions when the primary changes. If so, every second
    /// client relies on it.
    pub migrates_sessions: bool,
}

impl Setup {
    pub(crate) fn retention(&self) -> RetentionConfig {
        let default = RetentionConfig::default();
        let or_default = |bytes: u64, default: u64| if bytes == 0 { default } else { bytes };
        RetentionConfig {
            log_bytes: or_default(self.log_bytes, default.log_bytes),
            budget_bytes: or_default(self.budget_bytes, default.budget_bytes),
            ..default
        }
    }

    /// Returns a copy in which the seed chooses the log limits, entry size, clock drift, and
    /// whether session migration is enabled.
    #[must_use]
    pub fn varied(&self) -> Self {
        let mut random = Random::new(self.seed ^ 0x7a81_e700);
        let log_bytes = *random.pick(&[12 << 10, 24 << 10, 64 << 10, 256 << 10]);
        Self {
            log_bytes,
            // With a small budget, writes stop whenever the log cannot be purged.
            budget_bytes: if random.chance(4) { 8 * log_bytes } else { 0 },
            entry_bytes_max: *random.pick(&[2 << 10, 4 << 10, 480 << 10]),
            // The lease has a safety margin of 20%, which covers two clocks that each drift by 10%.
            drift_max: *random.pick(&[self.drift_max, 20_000, 100_000]),
            migrates_sessions: self.migrates_sessions && !random.chance(4),
            ..self.clone()
        }
    }
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            seed: 1,
            nodes: 3,
            clients: 4,
            broken: BrokenRules::default(),
            drift_max: 200,
            clocks_stand_still: false,
            left_out: None,
            disk: SyncBehavior::Honest,
            timing_factor: 1,
            log_bytes: 0,
            budget_bytes: 0,
            entry_bytes_max: 4 << 10,
            distance: Duration::ZERO,
            migrates_sessions: true,
        }
    }
}
