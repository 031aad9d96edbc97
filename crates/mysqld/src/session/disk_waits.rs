//! Finds the threads that may be sleeping because a write has found the disk full.
//!
//! After such a write to a binlog or a relay log, mysqld sleeps for a minute before it tries again. Killing the thread
//! ends the sleep, but fails the write. mysqld aborts after a failed write to the binlog, or a failed rotation of either log.

use quorate_types::GtidSet;

use crate::session::admin::{AdminSession, AdminSessionError, required_column};

/// mysqld logs its first sleep and then every tenth, so a thread may sleep for this long after a message.
const MESSAGE_AGE_MAX_S: u64 = 11 * 60;
const DISK_WAIT_STATE: &str = "Waiting for disk space";

/// The threads of one process list that are relevant to a full disk.
#[derive(Clone, Debug, Default)]
pub struct DiskWaits {
    /// The replication threads that sleep in a write to the relay log. Killing their statement stops them.
    pub relay_log_writers: Vec<u64>,
    /// The executed transactions, if a commit is running and none waits for its ACK. A sleeping commit has no state of
    /// its own.
    pub executed_during_commit: Option<GtidSet>,
}

impl AdminSession {
    pub async fn disk_waits(&mut self) -> Result<DiskWaits, AdminSessionError> {
        // A healthy `DROP TABLE` shows the state of a commit for as long as it deletes files.
        if !self.has_logged_disk_wait().await? {
            return Ok(DiskWaits::default());
        }
        let sessions = self.process_list().await?;
        let in_state = |state: &'static str| {
            sessions
                .iter()
                .filter(move |session| session.state.contains(state))
        };
        let has_local_commit = in_state("waiting for handler commit").next().is_some()
            && in_state("semi-sync ACK").next().is_none();
        Ok(DiskWaits {
            relay_log_writers: in_state(DISK_WAIT_STATE)
                .map(|session| session.id)
                .collect(),
            executed_during_commit: match has_local_commit {
                true => Some(self.gtid_executed().await?),
                false => None,
            },
        })
    }

    /// Returns whether a replication thread sleeps in a write to the relay log.
    pub async fn is_relay_log_full(&mut self) -> Result<bool, AdminSessionError> {
        let sessions = self.process_list().await?;
        Ok(sessions.iter().any(|it| it.state.contains(DISK_WAIT_STATE)))
    }

    /// Returns whether this mysqld process has recently logged that it waits for disk space. The table is in memory, so
    /// it has the message even if the log's file does not.
    async fn has_logged_disk_wait(&mut self) -> Result<bool, AdminSessionError> {
        let action = "search the error log for a full disk";
        let status = self.run(action, "SHOW GLOBAL STATUS LIKE 'Uptime'").await?;
        let row = status.rows.first();
        let row = row.ok_or(AdminSessionError::UnexpectedResponse { action })?;
        let uptime_s: u64 = required_column(action, row, 1)?;
        let sql = format!(
            "SELECT 1 FROM performance_schema.error_log WHERE ERROR_CODE = 'MY-000035' \
             AND LOGGED >= NOW() - INTERVAL {} SECOND LIMIT 1",
            uptime_s.min(MESSAGE_AGE_MAX_S)
        );
        Ok(!self.run(action, &sql).await?.rows.is_empty())
    }
}
