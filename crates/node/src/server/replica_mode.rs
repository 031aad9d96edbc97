//! Chooses whether this node's replica accepts only row events, or statements too.
//!
//! Rows only is cheaper, so it is used until a transaction arrives that was logged in statement
//! format.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_mysqld::{ReplicationStatus, Stream};
use quorate_role::ServerEvent;

/// The binlog formats that the replica accepts. Jobs read it when they start replication, and the
/// monitoring tasks update it.
#[derive(Debug, Default)]
pub(crate) struct ReplicaMode {
    /// Whether the replica has received a transaction in statement format.
    statements: AtomicBool,
}

impl ReplicaMode {
    pub(crate) fn stream(&self) -> Stream {
        match self.statements.load(Ordering::Relaxed) {
            true => Stream::Any,
            false => Stream::Rows,
        }
    }

    /// Makes the next start of replication accept statements.
    pub(crate) fn allow_statements(&self) {
        self.statements.store(true, Ordering::Relaxed);
    }

    /// Returns an event the first time the replica stops on a transaction in statement format. The
    /// repair that follows restarts replication with statements allowed.
    pub(crate) fn refused(&self, status: &ReplicationStatus) -> Option<ServerEvent> {
        let is_new = status.met_statements && !self.statements.swap(true, Ordering::Relaxed);
        is_new.then_some(ServerEvent::MetStatements)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_refused_is_taken_from_the_next_start_on() {
        let replica_mode = ReplicaMode::default();
        assert_eq!(replica_mode.refused(&ReplicationStatus::default()), None);
        assert_eq!(replica_mode.stream(), Stream::Rows);
        let stated = ReplicationStatus {
            met_statements: true,
            ..ReplicationStatus::default()
        };
        let met = replica_mode.refused(&stated);
        assert_eq!(met, Some(ServerEvent::MetStatements));
        // The error persists until replication restarts, and a second repair would not help.
        assert_eq!(replica_mode.refused(&stated), None);
        assert_eq!(replica_mode.stream(), Stream::Any);
    }
}
