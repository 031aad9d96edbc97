//! Finds the threads that may be sleeping because a write has found the disk full.
//!
//! After such a write to a binlog or a relay log, mysqld sleeps for a minute before it tries again. Killing the thread
//! ends the sleep, but fails the write, and a failed write to the binlog stops the server.

use crate::session::admin::{AdminSession, AdminSessionError};

/// The threads of one process list that are relevant to a full disk.
#[derive(Clone, Debug, Default)]
pub struct DiskWaits {
    /// The replication threads that sleep in a write to the relay log. Killing their statement stops them.
    pub relay_log_writers: Vec<u64>,
    /// Whether a commit is running, and none waits for its ACK. A sleeping commit has no state of its own.
    pub has_local_commit: bool,
}

impl AdminSession {
    pub async fn disk_waits(&mut self) -> Result<DiskWaits, AdminSessionError> {
        let sessions = self.process_list().await?;
        let in_state = |state: &'static str| {
            sessions
                .iter()
                .filter(move |session| session.state.contains(state))
        };
        Ok(DiskWaits {
            relay_log_writers: in_state("Waiting for disk space")
                .map(|session| session.id)
                .collect(),
            has_local_commit: in_state("waiting for handler commit").next().is_some()
                && in_state("semi-sync ACK").next().is_none(),
        })
    }
}
