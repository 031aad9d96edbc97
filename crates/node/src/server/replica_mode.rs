//! How this node's server replicates: at first in the way that costs it least.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_mysqld::{ReplicationStatus, Stream};
use quorate_role::ServerEvent;

/// Jobs set the replica up by it, and the watchers say what the replica met.
#[derive(Debug, Default)]
pub(crate) struct ReplicaMode {
    /// It met a transaction that was logged as statements.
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

    /// What the replica was given and does not take. It will, once it is repaired.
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
        // It shows until replication is started again, and more than one repair would not help.
        assert_eq!(replica_mode.refused(&stated), None);
        assert_eq!(replica_mode.stream(), Stream::Any);
    }
}
