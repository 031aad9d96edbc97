//! The errors of the jobs. Their messages appear in the status and in the event history.

use std::io;
use std::time::Duration;

use quorate_binlog::UnrepairableBinlogReason;
use quorate_mysql_wire::QueryError;
use quorate_mysqld::{
    AdminSessionError, DatadirOrProcessError, OrphanedSchemaCleanupError, PreflightFinding,
    RepairError, SettingViolation, TableName,
};
use quorate_proxy::CloneTunnelError;
use quorate_replication::CaptureStopReason;
use quorate_role::CloneRequiredReason;
use quorate_types::{ClusterId, GtidSet, LogReadError, NodeId, error_chain};

use crate::core::server::connector::ServerAccessError;
use crate::core::server::errant::errant_message;

/// The reason why a job did not succeed. Print it with [`error_chain`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    /// The job ran correctly, but found a defect that only a clone can fix.
    #[error(transparent)]
    MustClone(#[from] MustCloneReason),
    /// The job cannot finish for now, and left the server's data intact.
    #[error(transparent)]
    Abandoned(#[from] JobAbortReason),
    #[error(transparent)]
    Server(#[from] ServerAccessError),
    #[error(transparent)]
    Clone(#[from] CloneError),
    #[error("failed to repair the binlog")]
    Repair(#[from] RepairError),
    #[error("mysqld is misconfigured: {0}")]
    WrongSettings(Box<SettingViolation>),
    /// A preflight check found a problem that an operator must fix.
    #[error("{0}")]
    Unsuitable(PreflightFinding),
    #[error("this node's epoch as primary has ended")]
    EpochEnded,
    #[error(transparent)]
    GtidReuseCheck(#[from] GtidReuseCheckError),
    #[error("mysqld cannot open table {0} after a failed DDL statement, and must restart")]
    StaleTablespace(TableName),
    #[error("the replication applier makes no progress ({0}), so mysqld must restart")]
    ApplierStalled(String),
    #[error("timed out while {step}")]
    StepTimeout { step: &'static str },
    #[error("mysqld did not respond within {0:?}")]
    NoResponse(Duration),
    #[error("mysqld refuses this node's login, even after a password reset")]
    LoginRefused,
    #[error(
        "mysqld.extra has default-time-zone={0}, but the time zone tables do not contain that \
         zone; remove the option until they are loaded"
    )]
    UnknownTimeZone(String),
    #[error("another process has locked the data directory")]
    DatadirLocked,
    #[error("the data directory has no marker file, so its data does not belong to this node")]
    UnmarkedDatadir,
    /// The marker file disappeared after the repair had checked it.
    #[error("the marker file is missing from the data directory")]
    MarkerLost,
    #[error(
        "the data directory belongs to node {owner_node} of cluster {owner_cluster}, but this is \
         node {node} of cluster {cluster}, so it is left untouched. Move it away, and this node \
         will fetch the data again"
    )]
    ForeignDatadir {
        owner_node: NodeId,
        owner_cluster: ClusterId,
        node: NodeId,
        cluster: ClusterId,
    },
    #[error("failed to read the index of accepted transactions: {}", error_chain(.0))]
    ReadAcceptedIndex(LogReadError),
    #[error("failed to read the server's missing transactions from the log: {}", error_chain(.0))]
    ReadMissingTransactions(LogReadError),
    /// A forced recovery cannot skip past this error of mysqld's applier, which names no GTID.
    #[error("failed to apply the log: {applier_error}")]
    ApplyLog { applier_error: String },
    #[error("the server executed transactions that were not accepted: {0}")]
    UnacceptedAtDemotion(GtidSet),
    #[error("the server executed transactions that were never accepted: {0}")]
    ErrantAtPromotion(GtidSet),
    #[error("failed to store the server's marks")]
    MarksNotStored(#[source] io::Error),
    #[error("gtid_executed differs from the accepted set (extra: {extra}; missing: {missing})")]
    ExecutedDiffers { extra: GtidSet, missing: GtidSet },
    #[error("{}", error_chain(.0))]
    StartCapture(QueryError),
    #[error("{0}")]
    CaptureStopped(CaptureStopReason),
    #[error("capture stopped")]
    CaptureStoppedWithoutReason,
}

impl JobError {
    /// Returns whether a control session failed without a response from mysqld.
    pub(super) fn is_connection_failure(&self) -> bool {
        matches!(self, Self::Server(ServerAccessError::Control(error))
            if !error.session_is_usable() && error.server_error().is_none())
    }
}

impl From<AdminSessionError> for JobError {
    fn from(error: AdminSessionError) -> Self {
        Self::Server(error.into())
    }
}

impl From<DatadirOrProcessError> for JobError {
    fn from(error: DatadirOrProcessError) -> Self {
        Self::Server(error.into())
    }
}

/// The reason why the check for reused GTIDs could not run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GtidReuseCheckError {
    #[error(transparent)]
    Binlog(#[from] RepairError),
    #[error(transparent)]
    RaftLog(#[from] LogReadError),
}

/// The reason why a clone failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloneError {
    /// Wraps any failure of a clone from `donor`.
    #[error("donor node {donor}: {}", error_chain(.cause))]
    FromDonor { donor: NodeId, cause: Box<JobError> },
    #[error("{}", error_chain(.0))]
    CannotKeepData(quorate_mysqld::RetainDatadirError),
    #[error("the Raft leader revoked the clone permit")]
    PermitRevoked,
    #[error("the clone permit is no longer valid")]
    PermitInvalid,
    #[error("{}", error_chain(.0))]
    Listen(io::Error),
    #[error("{0}")]
    Tunnel(CloneTunnelError),
    #[error("the tunnel to the donor was closed")]
    TunnelClosed,
    #[error("another process has locked the cloned data directory")]
    CopyLocked,
    #[error("{}", error_chain(.0))]
    OrphanedSchemas(OrphanedSchemaCleanupError),
    #[error("{}", errant_message(.0))]
    Errant(GtidSet),
    #[error("the cloned data cannot catch up from the log: {}", error_chain(.0))]
    CannotCatchUp(LogReadError),
}

/// The reason why a job stopped early without changing the server's data.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobAbortReason {
    #[error("no donor is available to clone from, so this server keeps its data")]
    NoDonor,
    #[error("replaying the log instead of a clone: {0}")]
    ReplayInstead(String),
    #[error("writes would stop before the clone has finished, so this server keeps its data")]
    CloneFillsLog,
    #[error("the server's data differs from that of the last primary")]
    Marked,
    #[error("cannot apply an accepted transaction: {applier_error}")]
    ApplierBlocked { applier_error: String },
}

/// The reason why a server's data must be replaced with a clone.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MustCloneReason {
    #[error("the data directory is a copy from node {0}")]
    CopiedDatadir(NodeId),
    #[error(
        "the data directory does not match the Raft directory; one of them may have been restored \
         from a disk image"
    )]
    RaftDirMismatch,
    #[error("{0}")]
    Binlog(Box<UnrepairableBinlogReason>),
    #[error("crash recovery failed: {}", error_chain(.0))]
    CrashRecoveryFailed(Box<JobError>),
    #[error("{}", errant_message(.0))]
    Errant(GtidSet),
    #[error(
        "the server reused the GTIDs {0} for local statements, and is missing the original transactions"
    )]
    ReusedGtids(GtidSet),
    #[error("a local statement on the server may have reused the GTIDs {0}")]
    PossiblyReusedGtids(GtidSet),
    #[error(
        "the server is missing transactions {0} but has later ones: either InnoDB failed to write their GTIDs to \
         mysql.gtid_executed, or its data is damaged"
    )]
    Gap(GtidSet),
    #[error(
        "the server has lost GTIDs, so it would execute transactions twice: either its GTIDs were reset, or InnoDB \
         failed to write them to mysql.gtid_executed"
    )]
    LostGtids,
    #[error(
        "the server needs transactions that the Raft log does not have, because it is new or too far behind: {0}"
    )]
    Purged(LogReadError),
    #[error(
        "the server has no data yet, and replaying old statements could number its rows differently"
    )]
    ReplayMayRenumberRows,
    #[error("the server has no data yet, and a clone is faster than replaying the log")]
    ReplayIsSlower,
    #[error(
        "the server would replay statements that originally ran with a different value of {setting}"
    )]
    ReplayWithChangedSetting { setting: String },
    #[error("the server has no data yet, and needs the cluster's definition of the time zone {0}")]
    MissingTimeZone(String),
    /// A forced recovery has finished, and the server waits until its new GTID is accepted.
    #[error("{}", describe_forced_recovery(.skipped))]
    ForcedRecoveryFinished { skipped: GtidSet },
    #[error("a forced recovery of this server did not finish")]
    ForcedRecoveryUnfinished,
}

impl MustCloneReason {
    /// Returns the class of the defect, by which role control decides how to proceed.
    pub(super) fn defect(&self) -> CloneRequiredReason {
        match self {
            Self::Binlog(reason)
                if matches!(**reason, UnrepairableBinlogReason::NotRollbackable { .. }) =>
            {
                CloneRequiredReason::IrreversibleChange
            }
            Self::ForcedRecoveryUnfinished | Self::LostGtids => {
                CloneRequiredReason::IrreversibleChange
            }
            Self::CopiedDatadir(_)
            | Self::RaftDirMismatch
            | Self::Binlog(_)
            | Self::ReusedGtids(_)
            | Self::PossiblyReusedGtids(_)
            | Self::Gap(_) => CloneRequiredReason::Damaged,
            Self::CrashRecoveryFailed(_) => CloneRequiredReason::Suspect,
            Self::Errant(_) | Self::ForcedRecoveryFinished { .. } => CloneRequiredReason::Errant,
            Self::Purged(_) => CloneRequiredReason::MissingPurged,
            Self::ReplayMayRenumberRows
            | Self::ReplayIsSlower
            | Self::ReplayWithChangedSetting { .. }
            | Self::MissingTimeZone(_) => CloneRequiredReason::Outdated,
        }
    }
}

fn describe_forced_recovery(skipped: &GtidSet) -> String {
    match skipped.is_empty() {
        true => "forced recovery skipped no transaction".to_owned(),
        false => format!("forced recovery skipped these transactions: {skipped}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_error_prints_each_cause_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("outer")]
        struct Outer(#[source] io::Error);

        let listen = CloneError::Listen(io::Error::other(Outer(io::Error::other("inner"))));
        let error = JobError::from(CloneError::FromDonor {
            donor: NodeId(2),
            cause: Box::new(listen.into()),
        });
        assert_eq!(error_chain(&error), "donor node 2: outer: inner");
    }
}
