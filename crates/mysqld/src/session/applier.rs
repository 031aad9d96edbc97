//! Reads the error of a replica's applier, and restarts or interrupts the applier.

use std::time::Duration;

use quorate_mysql_wire::QueryResult;
use quorate_types::without_values;

use crate::session::admin::{AdminSession, AdminSessionError, quote};
use crate::session::process_list::ProcessListEntry;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const EARLIER_STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl AdminSession {
    /// Kills the applier of `channel` if it has begun a transaction that was only partly received.
    ///
    /// `STOP REPLICA` waits a minute for the rest of such a transaction before it rolls it back. If the receiver has
    /// lost its connection, the rest never arrives, not even after a reconnect.
    pub(super) async fn roll_back_partial_transaction(
        &mut self,
        channel: &str,
    ) -> Result<(), AdminSessionError> {
        let action = "roll back a partially received transaction";
        let sql = format!(
            "SELECT PROCESSLIST_ID FROM performance_schema.replication_applier_status_by_coordinator a \
             JOIN performance_schema.threads t ON t.THREAD_ID = a.THREAD_ID \
             JOIN performance_schema.replication_connection_status c ON c.CHANNEL_NAME = a.CHANNEL_NAME \
             WHERE a.CHANNEL_NAME = {} \
             AND NOT GTID_SUBSET(PROCESSING_TRANSACTION, RECEIVED_TRANSACTION_SET)",
            quote(channel)
        );
        loop {
            let found = self.run(action, &sql).await?;
            let Some(coordinator) = found.scalar().and_then(|id| id.parse().ok()) else {
                return Ok(());
            };
            self.kill_session(action, coordinator).await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the number and message of the applier's error, given the result of `SHOW REPLICA STATUS`.
    ///
    /// The first failed worker's error replaces the coordinator's, which names neither table nor cause, and has the
    /// number of the worker that failed last.
    pub(crate) async fn read_applier_error(
        &mut self,
        status: &QueryResult,
    ) -> Result<(u16, String), AdminSessionError> {
        let number = |text: Option<String>| text.and_then(|text| text.parse().ok()).unwrap_or(0);
        let message = status.value_by_name("Last_SQL_Error").unwrap_or_default();
        let is_running = status.value_by_name("Replica_SQL_Running").as_deref() == Some("Yes");
        let coordinator_error = (
            number(status.value_by_name("Last_SQL_Errno")),
            without_values(&message),
        );
        if is_running || coordinator_error.1.is_empty() {
            return Ok(coordinator_error);
        }
        let sql = "SELECT LAST_ERROR_MESSAGE, LAST_ERROR_NUMBER \
                   FROM performance_schema.replication_applier_status_by_worker \
                   WHERE LAST_ERROR_NUMBER <> 0 ORDER BY LAST_ERROR_TIMESTAMP LIMIT 1";
        match self.run("read the error of the applier worker", sql).await {
            Ok(result) => {
                let worker_error = result.rows.first().and_then(|row| {
                    let message = row.text(0).filter(|message| !message.is_empty())?;
                    let number = number(row.text(1));
                    Some((number, shorten_worker_error(&message, number)))
                });
                Ok(worker_error.unwrap_or(coordinator_error))
            }
            Err(error) if error.session_is_usable() => Ok(coordinator_error),
            Err(error) => Err(error),
        }
    }

    /// Reloads the account cache from the grant tables. A replica applies direct changes to those
    /// tables without updating its cache.
    pub async fn reload_accounts(&mut self) -> Result<(), AdminSessionError> {
        // `LOCAL` keeps the statement out of the binlog.
        let action = "reload the grant tables";
        self.execute(action, "FLUSH LOCAL PRIVILEGES").await
    }

    /// Turns off the global `transaction_read_only`, which the applier would inherit and which
    /// keeps it from starting.
    pub(crate) async fn allow_applier_writes(&mut self) -> Result<(), AdminSessionError> {
        let action = "turn off transaction_read_only for the applier";
        self.execute(action, "SET GLOBAL transaction_read_only=OFF")
            .await
    }

    /// Restarts the applier if it stopped with an error, and returns whether it did. A retry can
    /// succeed because a setting has been corrected since, or because the account cache was stale
    /// after a direct change to the grant tables.
    pub async fn retry_applier(&mut self) -> Result<bool, AdminSessionError> {
        let status = self.replication_status().await?;
        let stopped = status.configured && !status.applying && !status.apply_error.is_empty();
        if stopped {
            self.reload_accounts().await?;
            self.start_applier().await?;
        }
        Ok(stopped)
    }

    /// Waits until no other session of the node is stopping replication.
    ///
    /// `STOP REPLICA` waits for the current transaction, which can take hours, and keeps its connection even if the client
    /// has gone. A caller that retries after a timeout would otherwise use up `max_connections`.
    pub(super) async fn wait_for_earlier_stop(&mut self) -> Result<(), AdminSessionError> {
        let is_stopping = |session: &ProcessListEntry| {
            session.is_node_session() && session.statement.starts_with("STOP REPLICA")
        };
        while self.process_list().await?.iter().any(is_stopping) {
            tokio::time::sleep(EARLIER_STOP_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Stops the applier of a replica once it has finished its current transactions.
    pub(super) async fn stop_applier(&mut self) -> Result<(), AdminSessionError> {
        self.wait_for_earlier_stop().await?;
        let action = "stop the replication applier";
        self.execute(action, "STOP REPLICA SQL_THREAD").await
    }

    /// Starts the applier of a replica if it is stopped.
    pub async fn start_applier(&mut self) -> Result<(), AdminSessionError> {
        self.allow_applier_writes().await?;
        let action = "start the replication applier";
        self.execute(action, "START REPLICA SQL_THREAD").await
    }
}

/// Shortens an applier worker's error: removes repeated parts, values, and positions in
/// the feed's virtual binlog files.
fn shorten_worker_error(full: &str, number: u16) -> String {
    let mut error = without_values(full);
    if error != full {
        error = format!("{error}, Error_code: {number}");
    }
    let mut parts: Vec<&str> = Vec::new();
    for part in error.split("; ") {
        let part = part.split(" at source log ").next().unwrap_or_default();
        let is_noise = part.starts_with("handler error") || part.starts_with("the event's source");
        if !is_noise && !parts.contains(&part) {
            parts.push(part);
        }
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortened_error_keeps_gtid_table_and_cause() {
        let error = "Worker 2 failed executing transaction '4ef43745-fcfa-11f1-a331-02fc00000001:18' at source \
                     log quorate.1-12.000001, end_log_pos 4781; Could not execute Update_rows event on table \
                     v1.a; Can't find record in 'a', Error_code: 1032; Can't find record in 'a', Error_code: \
                     1032; handler error HA_ERR_KEY_NOT_FOUND; the event's source log quorate.1-12.000001, \
                     end_log_pos 4781";
        let expected = "Worker 2 failed executing transaction '4ef43745-fcfa-11f1-a331-02fc00000001:18'; Could \
                        not execute Update_rows event on table v1.a; Can't find record in 'a', Error_code: 1032";
        assert_eq!(shorten_worker_error(error, 1032), expected);
        let duplicate =
            "on table a.t; Duplicate entry '3' for key 't.k', Error_code: 1062; handler error";
        let expected = "on table a.t; Duplicate entry … for key 't.k', Error_code: 1062";
        assert_eq!(shorten_worker_error(duplicate, 1062), expected);
        let with_hash =
            "Query: 'CREATE USER 'a'@'%' IDENTIFIED WITH 'caching_sha2_password' AS '$A$005$; x''";
        assert_eq!(
            shorten_worker_error(with_hash, 1396),
            "Query: …, Error_code: 1396"
        );
    }
}
