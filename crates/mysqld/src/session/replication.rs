//! How a server replicates from its sidecar's feed.

use quorate_mysql_wire::{QueryResult, Row};
use quorate_types::{GtidSet, Secret};

use crate::install::version::Version;
use crate::session::control::{ControlError, Session, gtid_set, quote};
use crate::settings::rules::TRANSACTION_BYTES_MAX;

/// A source says the first, and its replica reports the second.
pub(super) const REFUSED: [&str; 2] = ["1236", "13114"];
/// "The query does not comply with variable require_row_format restrictions."
const NOT_ROWS: &str = "3944";
/// The first version that can do without positions beside its GTIDs.
const GTID_ONLY_SINCE: Version = Version::new(8, 0, 27);
/// It stands in the state of an applier that waits for the receiver.
const READ_ALL: &str = "has read all relay log";
/// States of a replica's threads that have nothing to do.
const AT_REST: &[&str] = &[
    READ_ALL,
    "Waiting for an event from Coordinator",
    "Waiting for source to send event",
];

/// Where a replica gets its transactions: its sidecar's feed.
#[derive(Clone, Debug)]
pub struct ReplicationSource {
    pub host: String,
    pub port: u16,
    pub user: String,
    pub password: Secret,
}

/// Which transactions a replica takes from its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// It takes those that were logged as rows. The server then writes no positions beside its GTIDs, and
    /// applies a small transaction for three quarters of the processor time.
    Rows,
    Any,
}

/// How a replica's threads fare.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationStatus {
    /// What the server has, replicated or not: the same as [`Session::gtid_executed`].
    pub executed: GtidSet,
    /// It is false if no channel is configured.
    pub configured: bool,
    /// It has a connection to the source.
    pub receiving: bool,
    /// It has no receiver that would connect.
    pub receiver_ended: bool,
    pub applying: bool,
    /// It has no applier, whether an error or a person ended it.
    pub applier_ended: bool,
    /// It read all that it received, and has not executed all of that: it is at work on the rest, or forgot it.
    pub lacks_received: bool,
    /// `HOST:PORT` that it replicates from; empty if that is not known.
    pub source: String,
    /// A channel beside the one that the sidecar set up: its name and source.
    pub other_channel: Option<String>,
    /// The receiver's and the applier's last error; empty if there is none.
    pub receive_error: String,
    pub apply_error: String,
    /// The receiver's last error is that the source cannot go on from the server's GTIDs (1236).
    pub is_refused: bool,
    /// MySQL's number of the applier's; 0 if there is none.
    pub apply_error_code: u16,
    /// It stopped since it takes rows only ([`Stream::Rows`]) and was given something else.
    pub met_statements: bool,
}

impl ReplicationStatus {
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.configured && self.receiving && self.applying
    }
}

impl Session {
    /// Follows `source` from what this server has executed. Safe to call again.
    pub async fn start_replication(
        &mut self,
        source: &ReplicationSource,
        stream: Stream,
    ) -> Result<(), ControlError> {
        let version = self.identity().await?.version;
        self.stop_replication_and_reset().await?;
        // What a primary took its replicas must take, and its own limit may be another.
        self.limit_transactions(TRANSACTION_BYTES_MAX).await?;
        let what = "point replication at the feed";
        let gtid_only = match stream {
            Stream::Rows if version >= GTID_ONLY_SINCE => ", REQUIRE_ROW_FORMAT=1, GTID_ONLY=1",
            Stream::Rows | Stream::Any => "",
        };
        // The feed is this server's own sidecar, and comes back. A count of 0 is endless for dialling only: a
        // connection that was lost twice before its first event would end the receiver.
        let change = format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST={}, SOURCE_PORT={}, SOURCE_AUTO_POSITION=1, \
             SOURCE_CONNECT_RETRY=1, SOURCE_RETRY_COUNT=4294967295, SOURCE_HEARTBEAT_PERIOD=1, \
             GET_SOURCE_PUBLIC_KEY=1, SOURCE_SSL=0{gtid_only}",
            quote(&source.host),
            source.port,
        );
        self.run(what, &change).await?;
        // The feed sends a heartbeat each second; without one for this long it is dialled again.
        let sql = "SET GLOBAL replica_net_timeout=5";
        self.run("bound the feed's silence", sql).await?;
        self.let_applier_write().await?;
        self.start_threads("START REPLICA", source).await
    }

    /// Starts a replica's receiver that ended. The applier stays as it is.
    ///
    /// # Errors
    /// If the server is no replica, or does not answer.
    pub async fn start_receiver(&mut self, source: &ReplicationSource) -> Result<(), ControlError> {
        self.start_threads("START REPLICA IO_THREAD", source).await
    }

    async fn start_threads(
        &mut self,
        start: &str,
        source: &ReplicationSource,
    ) -> Result<(), ControlError> {
        // Here the password stays in memory; in CHANGE REPLICATION SOURCE it would go into the data folder.
        let (user, password) = (quote(&source.user), quote(source.password.expose()));
        let sql = format!("{start} USER={user} PASSWORD={password}");
        self.execute("start replication", &sql).await
    }

    /// Whether no thread of a replica is at work.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn replica_rests(&mut self) -> Result<bool, ControlError> {
        let sessions = self.sessions().await?;
        let mut threads = sessions.iter().filter(|one| one.user == "system user");
        Ok(threads.all(|thread| AT_REST.iter().any(|rest| thread.state.contains(rest))))
    }

    /// Stops both threads, and discards the source's address and the relay log. A transaction that is being applied is
    /// finished if it was received completely, and rolled back otherwise.
    pub async fn stop_replication_and_reset(&mut self) -> Result<(), ControlError> {
        self.roll_back_partial_transaction("").await?;
        self.stop_replication().await?;
        let what = "forget the replication source";
        self.execute(what, "RESET REPLICA ALL").await
    }

    /// Stops both threads, when what they are at is done.
    ///
    /// # Errors
    /// If the server does not answer.
    pub async fn stop_replication(&mut self) -> Result<(), ControlError> {
        self.execute("stop replication", "STOP REPLICA").await
    }

    /// Forgets the feed on a primary whose replication is stopped, and which may follow a source by now.
    ///
    /// # Errors
    /// If the server refuses, or does not answer.
    pub async fn forget_feed(&mut self) -> Result<(), ControlError> {
        let (what, sql) = ("forget the feed", "RESET REPLICA ALL FOR CHANNEL ''");
        self.execute(what, sql).await
    }

    pub async fn replication_status(&mut self) -> Result<ReplicationStatus, ControlError> {
        let what = "read the replication status";
        let mut result = self.run(what, "SHOW REPLICA STATUS").await?;
        let other_channel = take_other_channels(&mut result);
        if result.rows.is_empty() {
            return Ok(ReplicationStatus {
                executed: self.gtid_executed().await?,
                ..ReplicationStatus::default()
            });
        }
        let text = |name| result.named(name).unwrap_or_default();
        let (host, port) = (text("Source_Host"), text("Source_Port"));
        let executed = gtid_set(what, result.named("Executed_Gtid_Set"))?;
        let received = gtid_set(what, Some(text("Retrieved_Gtid_Set")))?;
        let read_all = text("Replica_SQL_Running_State").contains(READ_ALL);
        let lacks_received = read_all && !executed.contains_set(&received);
        let (apply_error_code, apply_error) = self.apply_error(&result).await?;
        Ok(ReplicationStatus {
            executed,
            configured: true,
            receiving: text("Replica_IO_Running") == "Yes",
            receiver_ended: text("Replica_IO_Running") == "No",
            applying: text("Replica_SQL_Running") == "Yes",
            applier_ended: text("Replica_SQL_Running") == "No",
            lacks_received,
            source: match host.is_empty() {
                true => String::new(),
                false => format!("{host}:{port}"),
            },
            other_channel,
            receive_error: text("Last_IO_Error"),
            is_refused: REFUSED.contains(&text("Last_IO_Errno").as_str()),
            apply_error,
            apply_error_code,
            met_statements: text("Last_SQL_Errno") == NOT_ROWS
                || text("Last_IO_Error").contains("REQUIRE_ROW_FORMAT"),
        })
    }
}

/// Leaves the row of the channel without a name, which is the sidecar's; gives the first of the others.
fn take_other_channels(result: &mut QueryResult) -> Option<String> {
    let place = |name| result.columns.iter().position(|column| column == name);
    let places = ["Channel_Name", "Source_Host", "Source_Port"].map(place);
    let named = |row: &Row| {
        let [name, host, port] = places.map(|place| row.text(place?));
        let name = name.filter(|name| !name.is_empty())?;
        let source = format!("{}:{}", host.unwrap_or_default(), port.unwrap_or_default());
        Some(format!("{name} from {source}"))
    };
    let other = result.rows.iter().find_map(named);
    result.rows.retain(|row| named(row).is_none());
    other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_is_that_of_the_sidecars_own_channel() {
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
