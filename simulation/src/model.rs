//! Model checker for the protocol. While the simulation samples runs of the complete system, this
//! module explores every state of a small model (see `simulation/README.md`).
//!
//! The model uses the production `apply` and the production role state machine. Raft, the jobs,
//! capture and mysqld are modeled separately, so they can diverge from the product.
//!
//! # Invariants
//! - The model has no clock and no randomness: each search visits the same states in the same
//!   order.
//! - Faults and the steps of other nodes can be interleaved between any two steps of a node.

mod bounds;
mod capture;
mod cluster;
mod jobs;
mod list;
mod log;
mod properties;
mod raft;
mod roles;
mod search;
#[cfg(test)]
mod tests;
mod world;

use std::fmt;

pub use bounds::{Bounds, DISABLED_RULE_CASES, LARGE, REDUNDANT_RULE, SMALL};
pub use search::ModelCheckerVerdict;
pub use world::Faults;

use cluster::ClusterModel;
use world::JobStep;

/// A protocol rule to disable in the model, to verify that the checker then finds a counterexample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisabledRule {
    /// Makes `apply` accept transactions from any epoch and leader.
    AcceptsAnyEpoch,
    /// Makes `apply` accept transactions whose number is not the next one in the epoch.
    AcceptsAnyOrder,
    /// Makes `apply` accept a GTID that is already accepted.
    AcceptsTwice,
    /// Makes capture acknowledge a transaction when it is proposed, instead of when it is accepted.
    AckAfterAcceptance,
    /// Leaves semi-sync off on the primary, so that commits do not wait for an ACK.
    CommitsWait,
    /// Promotes a server without waiting until it has executed all accepted transactions.
    CatchUpBeforePromotion,
    /// Promotes a server without checking that its executed set equals the accepted set.
    EqualBeforePromotion,
    /// Enables writes without recording the epoch in the marker file.
    MarkerBeforeWrites,
    /// Lets a new leader skip the initial `SetPrimary` entry that ends the previous epoch.
    NewLeaderEndsTheEpoch,
    /// Demotes a primary without making it read-only and waiting for its pending commits.
    WritesEndBeforeTheEpoch,
    /// Leaves semi-sync on after a demotion, which blocks the applier.
    ReplicasDoNotWait,
    /// Keeps the epoch running after capture has stopped.
    EpochEndsWithCapture,
    /// Lets a gate serve without a valid lease.
    GateNeedsLease,
    /// Lets a restarted sidecar adopt a running mysqld that is writable or has semi-sync on.
    AdoptOnlyReplicas,
    /// Makes repair keep the unaccepted tail of the binlog, instead of discarding it.
    Cut,
    /// Makes repair identify transactions by GTID alone, without comparing checksums.
    ChecksumsAreCompared,
    /// Lets repair proceed without waiting for a current read index.
    RepairAsksForAReadIndex,
    /// Lets repair proceed before the end of the server's last epoch is applied.
    RepairWaitsForTheEpochsEnd,
    /// Stops mysqld with SIGTERM instead of SIGKILL, which commits the waiting transactions.
    KillNotTerminate,
    /// Keeps a server with errant transactions in service, instead of cloning it.
    ErrantIsCloned,
}

/// The label of a state transition, used to print counterexamples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Write { node: usize },
    WriteForeignGtid { node: usize },
    WriteErrant { node: usize },
    CrashSidecar { node: usize },
    CrashServer { node: usize },
    CrashBoth { node: usize },
    Start { node: usize },
    Tick { node: usize },
    NoticeExit { node: usize },
    NoticeCaptureEnd { node: usize },
    NoticeErrant { node: usize },
    NoticeNewLeader { node: usize },
    ReportPeers { node: usize },
    Switchover { node: usize, to: usize },
    Commit { entry: u32 },
    Apply { node: usize, upto: u8 },
    Elect { node: usize, entry: u32 },
    LoseCapture { node: usize },
    Propose { node: usize, txn: u8 },
    Refuse { node: usize, txn: u8 },
    Delay { node: usize, txn: u8 },
    DeliverDelayed { node: usize },
    ReceiveOutcome { node: usize },
    LoseOutcome { node: usize },
    Feed { node: usize, txn: u8 },
    RunJobStep { node: usize, step: JobStep },
    EndWritesTimeout { node: usize },
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let n = |node: usize| format!("n{}", node + 1);
        match *self {
            Self::Write { node } => write!(f, "a client writes on {}", n(node)),
            Self::WriteForeignGtid { node } => {
                write!(
                    f,
                    "a client writes on {} with another server's GTID",
                    n(node)
                )
            }
            Self::WriteErrant { node } => write!(f, "an operator writes on replica {}", n(node)),
            Self::CrashSidecar { node } => write!(f, "the sidecar of {} is killed", n(node)),
            Self::CrashServer { node } => write!(f, "the mysqld of {} is killed", n(node)),
            Self::CrashBoth { node } => write!(f, "sidecar and mysqld of {} are killed", n(node)),
            Self::Start { node } => write!(f, "the sidecar of {} starts", n(node)),
            Self::Tick { node } => write!(f, "a timer fires on {}", n(node)),
            Self::NoticeExit { node } => write!(f, "{} notices that its mysqld exited", n(node)),
            Self::NoticeCaptureEnd { node } => {
                write!(f, "{} notices that capture stopped", n(node))
            }
            Self::NoticeErrant { node } => write!(f, "{} detects errant transactions", n(node)),
            Self::NoticeNewLeader { node } => write!(f, "{} learns of a newer leader", n(node)),
            Self::ReportPeers { node } => write!(f, "{} learns of healthy peers", n(node)),
            Self::Switchover { node, to } => {
                write!(f, "{} starts a switchover to {}", n(node), n(to))
            }
            Self::Commit { .. } => write!(f, "Raft commits an entry"),
            Self::Apply { node, upto } => write!(f, "{} applies up to {upto}", n(node)),
            Self::Elect { node, .. } => write!(f, "{} is elected", n(node)),
            Self::LoseCapture { node } => write!(f, "capture of {} is disconnected", n(node)),
            Self::Propose { node, txn } => {
                write!(f, "capture of {} proposes t{txn}", n(node))
            }
            Self::Refuse { node, txn } => {
                write!(
                    f,
                    "capture of {} proposes t{txn}, which is refused",
                    n(node)
                )
            }
            Self::Delay { node, txn } => {
                write!(
                    f,
                    "capture of {} proposes t{txn}, which is delayed",
                    n(node)
                )
            }
            Self::DeliverDelayed { node } => {
                write!(f, "Raft on {} gets a delayed proposal", n(node))
            }
            Self::ReceiveOutcome { node } => write!(f, "capture of {} gets an outcome", n(node)),
            Self::LoseOutcome { node } => write!(f, "capture of {} loses an outcome", n(node)),
            Self::Feed { node, txn } => write!(f, "{} replicates t{txn}", n(node)),
            Self::RunJobStep { node, step } => write!(f, "{} runs job step {step:?}", n(node)),
            Self::EndWritesTimeout { node } => write!(f, "{} times out stopping writes", n(node)),
        }
    }
}

/// The result of one model checker run.
#[derive(Clone, Debug)]
pub struct ModelCheckResult {
    /// Number of distinct states that the search found.
    pub states: usize,
    pub verdict: ModelCheckerVerdict,
}

impl ModelCheckResult {
    /// Returns whether the search found a counterexample to safety or liveness.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        matches!(
            self.verdict,
            ModelCheckerVerdict::Unsafe { .. } | ModelCheckerVerdict::Stuck { .. }
        )
    }
}

impl fmt::Display for ModelCheckResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} states: ", self.states)?;
        let (problem, schedule) = match &self.verdict {
            ModelCheckerVerdict::Holds => {
                return f.write_str(
                    "exhaustive search found no safety or liveness \
                 violation",
                );
            }
            ModelCheckerVerdict::TooMany => {
                return f.write_str("state limit reached; no violation found so far");
            }
            ModelCheckerVerdict::Unsafe {
                what: problem,
                schedule,
            } => (problem.clone(), schedule),
            ModelCheckerVerdict::Stuck { states, schedule } => (
                format!("{states} states cannot return to service"),
                schedule,
            ),
        };
        write!(f, "{problem}, after {} steps", schedule.len())?;
        if f.alternate() {
            for (number, step) in (1..).zip(schedule) {
                write!(f, "\n{number:>4}. {step}")?;
            }
        }
        Ok(())
    }
}

/// Explores every state within `bounds`, with the rule `omission` disabled, or with all rules
/// enabled if it is `None`.
///
/// # Panics
/// Panics if `bounds` has neither two nor three nodes, or allows more than four transactions.
#[must_use]
pub fn check(bounds: &Bounds, omission: Option<DisabledRule>) -> ModelCheckResult {
    let transactions = bounds.faults.writes + bounds.faults.errant + bounds.faults.named;
    assert!(
        usize::from(transactions) <= world::TXNS_MAX,
        "the bounds allow more transactions than a model state can hold"
    );
    let (faults, max) = (bounds.faults, bounds.states_max);
    let (states, verdict) = match bounds.nodes {
        2 => search::search(&mut ClusterModel::<2>::new(faults, omission), max),
        3 => search::search(&mut ClusterModel::<3>::new(faults, omission), max),
        other => panic!("the model supports 2 or 3 nodes, not {other}"),
    };
    ModelCheckResult { states, verdict }
}
