//! Starts, stops and inspects the replication of a server from its node's feed.

use quorate_mysql_wire::{QueryResult, Row};
use quorate_types::{GtidSet, Secret};

use crate::session::admin::{AdminSession, AdminSessionError, parse_gtid_set, quote};
use crate::settings::rules::TRANSACTION_BYTES_MAX;

/// The error codes for a source that cannot continue from the replica's GTID set. The source sends
/// 1236, which the replica reports as 13114.
pub(super) const SOURCE_REFUSED_CODES: [&str; 2] = ["1236", "13114"];
/// MySQL's error "The query does not comply with variable require_row_format restrictions".
const ROW_FORMAT_REQUIRED_CODE: &str = "3944";
/// Part of the state of an applier that is waiting for the receiver.
const RELAY_LOG_READ_STATE: &str = "has read all relay log";
/// The states of idle replication threads.
const IDLE_STATES: &[&str] = &[
    RELAY_LOG_READ_STATE,
    "Waiting for an event from Coordinator",
    "Waiting for source to send event",
];

/// The address and credentials with which a replica connects to its node's feed.
#[derive(Clone, Debug)]
pub struct ReplicationSource {
    pub host: String,
    pub port: u16,
    pub user: String,
    pub password: Secret,
}

/// The binlog formats that a replica accepts from its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRowFormatRequirement {
    /// Row format only. The replica then persists no file positions (`GTID_ONLY`), and applies a
    /// small transaction with 25% less CPU time.
    RowsOnly,
    Any,
}

/// The status of a replica's receiver and applier threads, from `SHOW REPLICA STATUS`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationStatus {
    /// All GTIDs that the server has executed, whether replicated or not. Equal to
    /// [`AdminSession::gtid_executed`].
    pub executed: GtidSet,
    /// Whether the default replication channel is configured.
    pub configured: bool,
    /// Whether the receiver thread is connected to the source.
    pub receiving: bool,
    /// Whether the receiver thread is stopped, as opposed to connected or reconnecting.
    pub receiver_stopped: bool,
    pub applying: bool,
    /// Whether the applier is stopped, either by an error or manually.
    pub applier_stopped: bool,
    /// Whether the applier has read the entire relay log, but has not executed all received
    /// transactions. It is either still applying them or has dropped them.
    pub has_unapplied_received: bool,
    /// The source as `HOST:PORT`, or empty if it is unknown.
    pub source: String,
    /// The name and source of a channel that the node did not set up, if there is one.
    pub other_channel: Option<String>,
    /// The receiver's last error, or empty if there is none.
    pub receive_error: String,
    /// The applier's last error, or empty if there is none.
    pub apply_error: String,
    /// Whether the receiver's last error is that the source cannot continue from this server's GTID
    /// set (error 1236).
    pub is_refused: bool,
    /// MySQL's code for the applier's last error, or 0 if there is none.
    pub apply_error_code: u16,
    /// Whether replication stopped because it accepts only row format ([`ReplicaRowFormatRequirement::RowsOnly`]) and
    /// received a transaction in statement format.
    pub rejected_statement_format: bool,
}

impl ReplicationStatus {
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.configured && self.receiving && self.applying
    }
}

impl AdminSession {
    /// Starts replication from `source`, after the GTIDs that this server has executed. Idempotent.
    pub async fn start_replication(
        &mut self,
        source: &ReplicationSource,
        stream: ReplicaRowFormatRequirement,
    ) -> Result<(), AdminSessionError> {
        self.stop_replication_and_reset().await?;
        // A replica must accept every transaction that a primary accepted, whatever its own size
        // limit was.
        self.limit_transaction_size(TRANSACTION_BYTES_MAX).await?;
        let action = "configure replication from the feed";
        let gtid_only = match stream {
            ReplicaRowFormatRequirement::RowsOnly => ", REQUIRE_ROW_FORMAT=1, GTID_ONLY=1",
            ReplicaRowFormatRequirement::Any => "",
        };
        // Retry forever, because the feed belongs to this server's own node and always returns. A
        // retry count of 0 is unlimited only for connecting: a connection that is lost twice before
        // its first event would stop the receiver.
        let change = format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST={}, SOURCE_PORT={}, SOURCE_AUTO_POSITION=1, \
             SOURCE_CONNECT_RETRY=1, SOURCE_RETRY_COUNT=4294967295, SOURCE_HEARTBEAT_PERIOD=1, \
             GET_SOURCE_PUBLIC_KEY=1, SOURCE_SSL=0{gtid_only}",
            quote(&source.host),
            source.port,
        );
        self.run(action, &change).await?;
        // The feed sends a heartbeat every second. The replica reconnects after this long without
        // one.
        let sql = "SET GLOBAL replica_net_timeout=5";
        self.run("set replica_net_timeout", sql).await?;
        self.allow_applier_writes().await?;
        self.start_threads("START REPLICA", source).await
    }

    /// Starts a replica's stopped receiver thread, without affecting the applier.
    ///
    /// # Errors
    /// If the server is not configured as a replica, or the connection fails.
    pub async fn start_receiver(
        &mut self,
        source: &ReplicationSource,
    ) -> Result<(), AdminSessionError> {
        self.wait_for_earlier_stop().await?;
        self.start_threads("START REPLICA IO_THREAD", source).await
    }

    async fn start_threads(
        &mut self,
        start: &str,
        source: &ReplicationSource,
    ) -> Result<(), AdminSessionError> {
        // `START REPLICA` keeps the password in memory. `CHANGE REPLICATION SOURCE` would write it
        // to the data directory.
        let (user, password) = (quote(&source.user), quote(source.password.expose()));
        let sql = format!("{start} USER={user} PASSWORD={password}");
        self.execute("start replication", &sql).await
    }

    /// Returns whether all replication threads are idle.
    pub async fn is_replica_idle(&mut self) -> Result<bool, AdminSessionError> {
        let sessions = self.process_list().await?;
        let mut threads = sessions
            .iter()
            .filter(|session| session.user == "system user");
        Ok(threads.all(|thread| IDLE_STATES.iter().any(|idle| thread.state.contains(idle))))
    }

    /// Stops both threads, and discards the source's address and the relay log. A transaction that is being applied is
    /// finished if it was received completely, and rolled back otherwise.
    pub async fn stop_replication_and_reset(&mut self) -> Result<(), AdminSessionError> {
        self.roll_back_partial_transaction("").await?;
        self.wait_for_earlier_stop().await?;
        self.stop_replication().await?;
        let action = "reset the replication configuration";
        self.execute(action, "RESET REPLICA ALL").await
    }

    /// Stops the receiver and the applier, after they have finished their current work.
    pub async fn stop_replication(&mut self) -> Result<(), AdminSessionError> {
        self.execute("stop replication", "STOP REPLICA").await
    }

    /// Removes the stopped feed channel from a primary. Does not affect the channel for an external
    /// source, which may already be running.
    pub async fn remove_feed_channel(&mut self) -> Result<(), AdminSessionError> {
        let (action, sql) = (
            "remove the replication channel for the feed",
            "RESET REPLICA ALL FOR CHANNEL ''",
        );
        self.execute(action, sql).await
    }

    pub async fn replication_status(&mut self) -> Result<ReplicationStatus, AdminSessionError> {
        let action = "read the replication status";
        let mut result = self.run(action, "SHOW REPLICA STATUS").await?;
        let other_channel = take_other_channels(&mut result);
        if result.rows.is_empty() {
            return Ok(ReplicationStatus {
                executed: self.gtid_executed().await?,
                ..ReplicationStatus::default()
            });
        }
        let text = |name| result.value_by_name(name).unwrap_or_default();
        let (host, port) = (text("Source_Host"), text("Source_Port"));
        let executed = parse_gtid_set(action, result.value_by_name("Executed_Gtid_Set"))?;
        let received = parse_gtid_set(action, Some(text("Retrieved_Gtid_Set")))?;
        let read_all = text("Replica_SQL_Running_State").contains(RELAY_LOG_READ_STATE);
        let has_unapplied_received = read_all && !executed.contains_set(&received);
        let (apply_error_code, apply_error) = self.read_applier_error(&result).await?;
        Ok(ReplicationStatus {
            executed,
            configured: true,
            receiving: text("Replica_IO_Running") == "Yes",
            receiver_stopped: text("Replica_IO_Running") == "No",
            applying: text("Replica_SQL_Running") == "Yes",
            applier_stopped: text("Replica_SQL_Running") == "No",
            has_unapplied_received,
            source: match host.is_empty() {
                true => String::new(),
                false => format!("{host}:{port}"),
            },
            other_channel,
            receive_error: text("Last_IO_Error"),
            is_refused: SOURCE_REFUSED_CODES.contains(&text("Last_IO_Errno").as_str()),
            apply_error,
            apply_error_code,
            rejected_statement_format: text("Last_SQL_Errno") == ROW_FORMAT_REQUIRED_CODE
                || text("Last_IO_Error").contains("REQUIRE_ROW_FORMAT"),
        })
    }
}

/// Removes all rows except that of the node's default channel from `result`. Returns a description
/// of the first removed channel.
fn take_other_channels(result: &mut QueryResult) -> Option<String> {
    let position = |name| result.columns.iter().position(|column| column == name);
    let positions = ["Channel_Name", "Source_Host", "Source_Port"].map(position);
    let describe_named = |row: &Row| {
        let [name, host, port] = positions.map(|position| row.text(position?));
        let name = name.filter(|name| !name.is_empty())?;
        let source = format!("{}:{}", host.unwrap_or_default(), port.unwrap_or_default());
        Some(format!("{name} from {source}"))
    };
    let other = result.rows.iter().find_map(describe_named);
    result.rows.retain(|row| describe_named(row).is_none());
    other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_uses_only_default_channel() {
        let row = |values: [&'static str; 4]| Row::from_iter(values.map(Some));
        let columns = [
            "Source_Host",
            "Source_Port",
            "Replica_IO_Running",
            "Channel_Name",
        ];
        let own = row(["127.0.0.1", "7012", "Yes", ""]);
        let mut result = QueryResult {
            columns: columns.map(str::to_owned).to_vec(),
            rows: vec![row(["db9", "3306", "No", "old"]), own.clone()],
        };
        let other = take_other_channels(&mut result);
        assert_eq!(other.as_deref(), Some("old from db9:3306"));
        assert_eq!(result.rows, [own]);
        assert_eq!(take_other_channels(&mut result), None);
    }
}
