//! The inputs and effects of the role state machine, and the values that they carry.

use std::time::Duration;

use quorate_types::{Epoch, LeaderId, LogId, NodeId, TakeoverRank};

/// Monotonic time, measured from an arbitrary fixed starting point.
pub type Tick = Duration;

/// The timeouts and retry delays of the role state machine.
#[derive(Clone, Copy, Debug)]
pub struct FailoverTimeouts {
    /// The leader lease: the time for which followers do not elect another leader
    /// (`election_timeout_max`).
    pub lease: Duration,
    /// The minimum interval between two automatic leadership transfers.
    pub transfer_interval: Duration,
    /// The shorter minimum interval between transfers for a leader whose mysqld is down or being
    /// repaired. Such a leader cannot serve, so it must pass leadership on quickly even if it has
    /// just been re-elected.
    pub serverless_transfer_interval: Duration,
    /// The delay before a failed repair is retried.
    pub repair_retry: Duration,
    /// The delay before a failed clone is retried.
    pub clone_retry: Duration,
    /// How long a promotion may make no progress before the leader considers transferring
    /// leadership to a replica without lag.
    pub promotion_stall: Duration,
    /// How long a leader waits for its replica to become healthy again. A transfer gains nothing
    /// while the applier retries a transaction that the next leader has to retry too. If the replica
    /// stays unhealthy, the wait adds to the failover.
    pub unhealthy_grace: Duration,
    /// The delay before a failed attempt to suspend or resume writes is retried.
    pub write_limit_retry: Duration,
    /// The delay before a `SetPrimary` proposal is retried after a refusal or an unknown outcome.
    pub proposal_retry: Duration,
    /// How long a node that is shutting down may take to transfer leadership and demote its server.
    /// After that, mysqld is killed.
    pub shutdown_timeout: Duration,
    /// How long a node that is shutting down, and whose server is already read-only, waits for the
    /// end of its epoch to be applied.
    pub epoch_end_timeout: Duration,
}

impl Default for FailoverTimeouts {
    fn default() -> Self {
        Self {
            lease: Duration::from_millis(300),
            transfer_interval: Duration::from_secs(10),
            serverless_transfer_interval: Duration::from_millis(500),
            repair_retry: Duration::from_secs(1),
            clone_retry: Duration::from_secs(2),
            promotion_stall: Duration::from_secs(2),
            unhealthy_grace: Duration::from_secs(1),
            write_limit_retry: Duration::from_secs(1),
            proposal_retry: Duration::from_millis(20),
            shutdown_timeout: Duration::from_secs(15),
            epoch_end_timeout: Duration::from_secs(2),
        }
    }
}

/// The current primary according to the Raft log entries that this node has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastAppliedPrimary {
    /// The log id of the last `SetPrimary` entry that took effect, whether or not it named a node.
    pub set_primary: Option<LogId>,
    /// The current epoch and its primary node, or `None` if there is no primary.
    pub epoch: Option<(Epoch, NodeId)>,
}

/// A peer that could take over as Raft leader and primary, according to its latest status report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailoverCandidate {
    pub node: NodeId,
    /// Whether the peer's mysqld responds, replicates, and has a version that can be promoted.
    pub healthy: bool,
    /// Its backlog is the number of accepted transactions that the peer's mysqld has not executed yet.
    pub rank: TakeoverRank,
}

impl FailoverCandidate {
    /// Returns the healthy candidate with the best rank.
    pub fn best<'c>(candidates: impl IntoIterator<Item = &'c Self>) -> Option<Self> {
        let healthy = candidates.into_iter().filter(|peer| peer.healthy);
        healthy.min_by_key(|peer| (peer.rank, peer.node)).copied()
    }
}

/// A change in the state of this node's mysqld that was observed, not caused by a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MysqldHealthEvent {
    Exited,
    /// mysqld did not respond within the timeout.
    Unresponsive,
    /// A write to the primary's data disk did not finish within the timeout.
    DiskUnresponsive,
    /// The primary's data disk is full, which blocks every commit.
    DiskFull,
    /// mysqld is about to run out of binlog file numbers. A repair renumbers the files.
    BinlogNumbersLow,
    /// The replication applier makes no progress, and nothing short of a restart of mysqld has helped.
    ApplierStalled,
    /// The replica accepts only row events, and its applier stopped at a transaction in statement
    /// format.
    StatementFormatNeeded,
    /// The replica's system time zone differs from the cluster's, and changing it requires a
    /// restart.
    TimeZoneMismatch,
    /// `gtid_executed` has shrunk.
    GtidsLost,
    /// Whether the replica currently responds and replicates.
    ReplicaHealth(bool),
}

/// A unique job number, used to recognize and ignore the late result of an aborted job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MysqldJobId(pub u64);

/// A long-running operation on this node's mysqld. At most one runs at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MysqldJob {
    /// Turns a server in any state into a replica. If `adopt` is set and mysqld is already running
    /// as a safe replica, it is kept. Otherwise the job kills it, waits for the end of its last
    /// epoch as primary, discards its unaccepted transactions, restarts it and starts replication.
    Repair { adopt: bool },
    /// Promotes the server to primary (protocol 4.1), up to and including `super_read_only=OFF`.
    Promote { epoch: Epoch },
    /// Waits, up to a timeout, for running transactions to finish before a planned handover.
    Drain { epoch: Epoch },
    /// Recovers commits that bypassed the Raft log. With the gate already closed, waits up to a
    /// timeout for the log to accept everything that the server has executed, because those commits
    /// may already have been acknowledged to clients.
    Salvage { epoch: Epoch },
    /// Sets `super_read_only=ON`. Success proves that no commit is in flight (A9).
    EndWrites { epoch: Epoch },
    /// Suspends writes on the primary because the Raft log is nearly full (`stop`), or resumes
    /// them. The epoch continues.
    LimitWrites { epoch: Epoch, stop: bool },
    /// Turns a former primary into a replica once the end of its epoch is applied: checks
    /// `gtid_executed`, disables semi-sync, checks it again, and starts replication.
    Demote { epoch: Epoch },
    /// Replaces the server's data with a clone of another server, after obtaining a permit through
    /// the Raft log. A repair then starts the server. However the job ends, the data directory is
    /// either the complete old one or the complete new one.
    Clone,
    /// Brings this server to the end of the Raft log, skipping the transactions that it cannot
    /// apply. Runs at an operator's request, when no server can catch up from the log.
    ForceRecovery,
    /// Stops mysqld because the node is shutting down: gracefully if it is a safe replica,
    /// otherwise with `SIGKILL`.
    StopServer { clean: bool },
}

/// The outcome of a [`MysqldJob`]. Each failure carries a human-readable reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MysqldJobResult {
    Done,
    /// The job failed. It can be retried, usually after a repair.
    Failed(String),
    /// The server cannot be repaired and must be cloned.
    MustClone(CloneRequiredReason, String),
    /// A promotion or a clone cannot finish for now, and left the server's data intact.
    Abandoned(String),
}

/// The reason why a server cannot be repaired and must be cloned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloneRequiredReason {
    /// The server has executed transactions that were never accepted.
    Errant,
    /// The server's data is inconsistent with the Raft log in some other way, or belongs to another
    /// node.
    Damaged,
    /// The server's data is correct, but the transactions that it is missing were purged from this
    /// node's Raft log.
    MissingPurged,
    /// The server cannot apply an accepted transaction. It is still better than no server.
    Suspect,
    /// The server replicates, but its data differs from the primary's.
    Marked,
    /// The server can catch up from the log, but old statements might give other results than on the primary.
    Outdated,
    /// The server has a change that is not in the log and that crash recovery cannot roll back.
    IrreversibleChange,
    /// An operator chose this server as the one to keep, and [`MysqldJob::ForceRecovery`] is running.
    BeingForced,
}

impl CloneRequiredReason {
    /// Returns whether the server goes back into service if there is no donor to clone from.
    #[must_use]
    pub fn is_usable_without_donor(self) -> bool {
        matches!(self, Self::Suspect | Self::Marked | Self::Outdated)
    }
}

/// The outcome of a `SetPrimary` proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalResult {
    /// The proposal was applied as the entry with this log id.
    Applied(LogId),
    /// The proposal is certainly not in the log.
    Refused,
    /// The proposal may or may not be committed later. The applied entries will show which.
    Unknown,
}

/// An observation or request that is fed into the role state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleInput {
    /// Time has passed, so deadlines must be checked.
    Tick,
    /// Raft leadership changed. `leading` identifies this node's term as leader, or is `None` if it
    /// is not the leader.
    Raft {
        leading: Option<LeaderId>,
    },
    Applied(LastAppliedPrimary),
    Proposed {
        leader: LeaderId,
        result: ProposalResult,
    },
    JobDone {
        id: MysqldJobId,
        result: MysqldJobResult,
    },
    /// The running promotion has made progress in applying the accepted transactions.
    PromotionAdvanced {
        id: MysqldJobId,
    },
    /// Capture stopped for this epoch: its connection ended, the outcome of a proposal is unknown,
    /// or a GTID was used twice.
    CaptureStopped {
        epoch: Epoch,
    },
    /// The cutover of an online schema change has left foreign keys that clients could violate.
    CutoverInterrupted {
        epoch: Epoch,
    },
    Server(MysqldHealthEvent),
    /// A running replica was found to need a clone, with the same details as in
    /// [`MysqldJobResult::MustClone`].
    NeedsClone(CloneRequiredReason, String),
    /// The server was to be cloned because of errant transactions, but all of them have since been
    /// accepted.
    ErrantAccepted,
    /// During this epoch, the server acknowledged or may acknowledge commits without waiting for
    /// the Raft log.
    Bypassed {
        epoch: Epoch,
        reason: String,
    },
    /// The ranks of this node and of the other voters, which must come from the same view of the cluster.
    Ranks {
        own: TakeoverRank,
        peers: Vec<FailoverCandidate>,
    },
    /// Whether this node's data is known to differ from the primary's, so that it must not be promoted.
    Marked(bool),
    /// Whether the Raft log is close to its disk budget.
    LogFull(bool),
    Switchover {
        to: NodeId,
    },
    /// The leader cannot commit although the other voters could. It gives up its term at once, without first ending
    /// its epoch, which would need a commit. `to` is asked to campaign.
    Resign {
        leader: LeaderId,
        to: NodeId,
    },
    /// An operator requests [`MysqldJob::ForceRecovery`].
    ForceRecovery,
    /// The node is shutting down: transfer leadership, then stop mysqld.
    Stop,
}

/// An action that the role state machine asks its driver to carry out, in the order returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleEffect {
    OpenGate {
        epoch: Epoch,
    },
    /// Closes the gate. This must complete before any later effect is carried out, so that no
    /// further byte reaches a client (A2).
    CloseGate,
    /// Pauses new connections on this node and on all others, because the epoch is about to end.
    PauseConnections {
        epoch: Epoch,
    },
    /// Resumes the paused connections, because the epoch continues after all.
    ResumeConnections {
        epoch: Epoch,
    },
    Start {
        id: MysqldJobId,
        job: MysqldJob,
    },
    /// Cancels a job. Its future must be dropped before any later effect is carried out.
    Abort {
        id: MysqldJobId,
    },
    Propose {
        leader: LeaderId,
        node: Option<NodeId>,
    },
    /// Gives up this term's leader lease permanently, then asks `to` to take over leadership.
    Transfer {
        leader: LeaderId,
        to: NodeId,
    },
    Heartbeats(bool),
    /// A problem to log for the operator, such as a failed promotion or repair.
    Report(String),
    /// The shutdown that `Stop` requested is complete.
    Stopped,
}
