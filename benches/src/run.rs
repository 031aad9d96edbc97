//! The systems and conditions that can be benchmarked, and the result of a single sysbench run.

use std::time::Duration;

use clap::ValueEnum;
use quorate_tests::{SysbenchReport, TrafficMode};

use crate::counts::WorkCounts;
use crate::cpu_time::CpuTimes;
use crate::workload::Workload;

/// A replication setup that the benchmark can measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum ReplicationSetupKind {
    /// A three-node Quorate cluster, accessed through the read-write port of the primary's node.
    Quorate,
    /// Like `quorate`, with the binary that --baseline names.
    Baseline,
    /// Like `quorate`, accessed through `quorate proxy`.
    QuorateProxy,
    /// Like `semisync`, behind HAProxy.
    SemisyncHaproxy,
    /// Semi-synchronous replication: one source and two replicas, `AFTER_SYNC`, one ACK required.
    Semisync,
    /// Like `semisync`, but replicas sync their relay log before they acknowledge
    /// (`sync_relay_log=1`), as Quorate does.
    SemisyncDurable,
    /// Like `gr`, behind HAProxy.
    GrHaproxy,
    /// Like `gr`, behind MySQL Router.
    GrRouter,
    /// Like `gr-router`, with the shortest timeouts that both allow.
    GrRouterTuned,
    /// Single-primary group replication with three members.
    Gr,
}

impl ReplicationSetupKind {
    pub(crate) fn uses_quorate(self) -> bool {
        matches!(self, Self::Quorate | Self::Baseline | Self::QuorateProxy)
    }

    pub(crate) fn uses_haproxy(self) -> bool {
        matches!(self, Self::SemisyncHaproxy | Self::GrHaproxy)
    }

    pub(crate) fn uses_group_replication(self) -> bool {
        matches!(self, Self::Gr | Self::GrHaproxy) || self.uses_router()
    }

    pub(crate) fn uses_router(self) -> bool {
        matches!(self, Self::GrRouter | Self::GrRouterTuned)
    }

    /// Returns whether clients reach a new primary without an operator's help.
    pub(crate) fn fails_over(self) -> bool {
        self.uses_quorate() || self.uses_router()
    }
}

/// A property of the environment that applies to all systems alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Condition {
    /// No TLS, and the machine's own disk.
    Plain,
    /// TLS for clients and between the machines.
    Tls,
    /// Like `plain`, but every sync takes longer (see --slower-sync-us).
    SlowSync,
    /// `tls` and `slow-sync` together, with a round trip of about 1 ms between the servers.
    Cloud,
}

impl Condition {
    pub(crate) fn uses_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Cloud)
    }

    pub(crate) fn delays_syncs(self) -> bool {
        matches!(self, Self::SlowSync | Self::Cloud)
    }

    /// Returns what a relay does with one direction of the traffic between two servers, if they use relays.
    pub(crate) fn link_delay(self) -> Option<TrafficMode> {
        // The relay's timer rounds this up to its resolution of a millisecond.
        (self == Self::Cloud).then_some(TrafficMode::Delay(Duration::from_micros(1)))
    }
}

/// Returns the name that a system or a condition has on the command line.
pub(crate) fn name_of(value: impl ValueEnum) -> String {
    let value = value.to_possible_value().expect("no variant is hidden");
    value.get_name().to_owned()
}

/// The results of one sysbench run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurement {
    pub(crate) report: SysbenchReport,
    pub(crate) duration: Duration,
    /// Time from the end of the run until all replicas had applied its transactions.
    pub(crate) catch_up_time: Duration,
    /// The CPU time of the run and of the catch-up.
    pub(crate) cpu: CpuTimes,
    pub(crate) counts: WorkCounts,
}

impl Measurement {
    /// Returns transactions per second, counting the time until the last replica had applied them
    /// all.
    pub(crate) fn applied_throughput(&self) -> f64 {
        let share = self
            .duration
            .div_duration_f64(self.duration + self.catch_up_time);
        self.report.transactions_per_second * share
    }

    /// Returns the divisor of the counts: the transactions, or for an idle run its seconds.
    pub(crate) fn units(&self) -> f64 {
        match self.report.transactions {
            0 => self.duration.as_secs_f64(),
            count => count as f64,
        }
    }

    pub(crate) fn p99_ms(&self) -> f64 {
        self.report.percentile_ms(99.0)
    }

    pub(crate) fn percent_of_core(&self, time: Duration) -> f64 {
        100.0 * time.div_duration_f64(self.duration)
    }

    pub(crate) fn micros_per_transaction(&self, time: Duration) -> f64 {
        time.as_secs_f64() * 1e6 / self.report.transactions as f64
    }
}

/// A measurement with its parameters.
#[derive(Clone, Debug)]
pub(crate) struct BenchmarkRun {
    pub(crate) round: usize,
    pub(crate) condition: Condition,
    pub(crate) workload: Workload,
    pub(crate) system: ReplicationSetupKind,
    pub(crate) result: Measurement,
}
