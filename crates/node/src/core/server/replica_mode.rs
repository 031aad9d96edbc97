//! Chooses whether this node's replica accepts only row events, or statements too.
//!
//! Rows only is cheaper, so it is used until a transaction arrives that was logged in statement
//! format.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_mysqld::{ReplicaRowFormatRequirement, ReplicationStatus};

/// The binlog formats that the replica accepts. Jobs read it when they start replication, and the
/// monitoring tasks update it.
#[derive(Debug, Default)]
pub(crate) struct AllowedBinlogFormats {
    /// Whether the replica has received a transaction in statement format.
    allows_statements: AtomicBool,
    /// Whether replication has been started with statements allowed.
    is_in_effect: AtomicBool,
}

impl AllowedBinlogFormats {
    pub(crate) fn stream(&self) -> ReplicaRowFormatRequirement {
        match self.allows_statements.load(Ordering::Relaxed) {
            true => ReplicaRowFormatRequirement::Any,
            false => ReplicaRowFormatRequirement::RowsOnly,
        }
    }

    /// Makes the next start of replication accept statements.
    pub(crate) fn allow_statements(&self) {
        self.allows_statements.store(true, Ordering::Relaxed);
    }

    /// Records that replication has been started with `stream`.
    pub(crate) fn on_started(&self, stream: ReplicaRowFormatRequirement) {
        let allows_statements = stream == ReplicaRowFormatRequirement::Any;
        self.is_in_effect
            .store(allows_statements, Ordering::Relaxed);
    }

    /// Returns whether replication must be started again to allow statements.
    pub(crate) fn needs_restart(&self, status: &ReplicationStatus) -> bool {
        if status.rejected_statement_format {
            self.allow_statements();
        }
        self.allows_statements.load(Ordering::Relaxed) && !self.is_in_effect.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_statements_after_first_refusal() {
        let replica_mode = AllowedBinlogFormats::default();
        assert!(!replica_mode.needs_restart(&ReplicationStatus::default()));
        assert_eq!(replica_mode.stream(), ReplicaRowFormatRequirement::RowsOnly);
        let stopped_on_statement = ReplicationStatus {
            rejected_statement_format: true,
            ..ReplicationStatus::default()
        };
        assert!(replica_mode.needs_restart(&stopped_on_statement));
        assert_eq!(replica_mode.stream(), ReplicaRowFormatRequirement::Any);
        replica_mode.on_started(replica_mode.stream());
        assert!(!replica_mode.needs_restart(&stopped_on_statement));
    }
}
