//! Manages the replication channel through which a server follows an external source (protocol
//! 4.13).

use std::path::PathBuf;

use quorate_types::{Gtid, GtidSet, SourceLogin};

use crate::session::admin::{AdminSession, AdminSessionError, parse_gtid_set, quote, text_pair};
use crate::session::external_source::SourceAddress;
use crate::session::replication::SOURCE_REFUSED_CODES;
use crate::session::source_applier::name_likely_setting;

/// The name of the replication channel for an external source.
pub const SOURCE_CHANNEL: &str = "quorate_source";

/// MySQL's error "Replication channel does not exist".
const NO_SUCH_CHANNEL: u16 = 3074;
/// The minimum number of applier workers for the source channel. Every commit on a primary waits
/// for a Raft majority, and only concurrent commits share that wait.
const WORKERS_MIN: u32 = 16;

/// The paths of the TLS files with which mysqld connects to an external source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceTlsFiles {
    pub ca: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// The connection parameters of the replication channel for an external source.
#[derive(Clone, Copy, Debug)]
pub struct ExternalSourceChannelConfig<'a> {
    pub login: &'a SourceLogin,
    pub address: &'a SourceAddress,
    pub files: &'a SourceTlsFiles,
}

/// The status of the replication channel for an external source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalSourceChannelStatus {
    pub receiving: bool,
    /// Whether the receiver thread is stopped, as opposed to connected or reconnecting.
    pub receiver_stopped: bool,
    pub applying: bool,
    /// The GTIDs of all completely received transactions, whether applied or not.
    pub received: GtidSet,
    /// The receiver's last error, or empty if there is none.
    pub receive_error: String,
    /// The applier's last error, or empty if there is none.
    pub apply_error: String,
    /// Whether the source refused to continue from this server's GTID set (error 1236). The source
    /// may have lost transactions, and may reuse their GTIDs.
    pub is_refused: bool,
    /// The `server_uuid` of the source; empty before the first connection.
    pub source_uuid: String,
}

impl ExternalSourceChannelStatus {
    /// Returns whether the applier has stopped with an error.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        !self.applying && !self.apply_error.is_empty()
    }

    /// Returns whether the applier has stopped with an error that names `gtid`.
    #[must_use]
    pub fn is_stuck_at(&self, gtid: Gtid) -> bool {
        self.is_stuck() && self.apply_error.contains(&format!("'{gtid}'"))
    }

    /// Returns the reason why replication from the source makes no progress. Empty if it is running
    /// or no error has occurred yet.
    #[must_use]
    pub fn error_message(&self) -> String {
        if self.is_stuck() {
            return format!("failed to apply a transaction: {}", self.apply_error);
        }
        match self.receiving {
            true => String::new(),
            false => self.receive_error.clone(),
        }
    }
}

impl ExternalSourceChannelConfig<'_> {
    fn change_source_sql(&self) -> String {
        let path = |path: &Option<PathBuf>| {
            quote(&path.as_deref().unwrap_or("".as_ref()).to_string_lossy())
        };
        format!(
            "CHANGE REPLICATION SOURCE TO SOURCE_HOST={}, SOURCE_PORT={}, SOURCE_AUTO_POSITION=1, \
             SOURCE_CONNECT_RETRY=1, SOURCE_RETRY_COUNT=4294967295, SOURCE_HEARTBEAT_PERIOD=1, \
             GET_SOURCE_PUBLIC_KEY=1, SOURCE_SSL={}, SOURCE_SSL_VERIFY_SERVER_CERT={}, SOURCE_SSL_CA={}, \
             SOURCE_SSL_CERT={}, SOURCE_SSL_KEY={}",
            quote(&self.address.host),
            self.address.port,
            u8::from(self.address.has_tls),
            u8::from(self.files.ca.is_some()),
            path(&self.files.ca),
            path(&self.files.certificate),
            path(&self.files.key),
        )
    }
}

impl AdminSession {
    /// Makes a cluster's primary replicate from the source, starting after its executed GTIDs.
    /// mysqld keeps the password in memory only.
    pub async fn follow_source(
        &mut self,
        source: ExternalSourceChannelConfig<'_>,
    ) -> Result<(), AdminSessionError> {
        self.remove_source_channel().await?;
        self.run_on_source_channel(
            "configure the replication source",
            &source.change_source_sql(),
        )
        .await?;
        self.allow_applier_writes().await?;
        self.start_following(source.login).await
    }

    /// Starts the stopped threads of the source channel, and keeps its relay log.
    pub async fn start_following(&mut self, login: &SourceLogin) -> Result<(), AdminSessionError> {
        let previous = self.global_variable("replica_parallel_workers").await?;
        let previous: u32 = previous
            .and_then(|previous| previous.parse().ok())
            .unwrap_or(1);
        let workers = |count| format!("SET GLOBAL replica_parallel_workers={count}");
        let action = "set the number of applier threads";
        self.run(action, &workers(previous.max(WORKERS_MIN)))
            .await?;
        let (user, password) = (quote(&login.user), quote(login.password.expose()));
        let start = format!("START REPLICA USER={user} PASSWORD={password}");
        let started = self
            .run_on_source_channel("start replication from the source", &start)
            .await;
        // Restore the value. An applier reads it only when it starts.
        self.run(action, &workers(previous)).await?;
        started
    }

    /// Makes a standalone server, which no node manages, replicate from the source. Replication
    /// survives a restart of mysqld, and fails over between the addresses in `failover_addresses`.
    pub async fn follow_source_standalone(
        &mut self,
        source: ExternalSourceChannelConfig<'_>,
        failover_addresses: &[(String, u16)],
    ) -> Result<(), AdminSessionError> {
        self.remove_source_channel().await?;
        self.remove_failover_addresses().await?;
        let login = source.login;
        let (user, password) = (quote(&login.user), quote(login.password.expose()));
        let change = format!(
            "{}, SOURCE_USER={user}, SOURCE_PASSWORD={password}",
            source.change_source_sql()
        );
        self.run_on_source_channel("configure the replication source", &change)
            .await?;
        if failover_addresses.len() > 1 {
            let action = "configure the failover addresses of the source";
            for (host, port) in failover_addresses {
                let args = format!("'{SOURCE_CHANNEL}', {}, {port}, ''", quote(host));
                let add = format!("SELECT asynchronous_connection_failover_add_source({args}, 50)");
                self.run(action, &add).await?;
            }
            let change = "CHANGE REPLICATION SOURCE TO SOURCE_CONNECTION_AUTO_FAILOVER=1, SOURCE_RETRY_COUNT=3";
            self.run_on_source_channel(action, change).await?;
        }
        self.run_on_source_channel("start replication from the source", "START REPLICA")
            .await
    }

    /// Restarts the applier of the source channel after an error.
    pub async fn restart_source_applier(&mut self) -> Result<(), AdminSessionError> {
        self.run_on_source_channel(
            "restart the applier of the source channel",
            "START REPLICA SQL_THREAD",
        )
        .await
    }

    /// Stops receiving from the source. The applier continues with the transactions that are
    /// already received.
    pub async fn stop_source_receiver(&mut self) -> Result<(), AdminSessionError> {
        self.run_on_source_channel("stop receiving from the source", "STOP REPLICA IO_THREAD")
            .await
    }

    /// Stops the source channel, and returns when none of its transactions is in flight. Succeeds
    /// if the channel does not exist.
    pub async fn stop_following(&mut self) -> Result<(), AdminSessionError> {
        let action = "stop replication from the source";
        if ignore_missing_channel(
            self.run_on_source_channel(action, "STOP REPLICA IO_THREAD")
                .await,
        )?
        .is_none()
        {
            return Ok(());
        }
        self.roll_back_partial_transaction(SOURCE_CHANNEL).await?;
        self.run_on_source_channel(action, "STOP REPLICA").await
    }

    /// Stops and removes the source channel. Discards transactions that were received but not
    /// applied.
    pub async fn remove_source_channel(&mut self) -> Result<(), AdminSessionError> {
        self.stop_following().await?;
        let reset = self.run_on_source_channel("remove the source channel", "RESET REPLICA ALL");
        ignore_missing_channel(reset.await).map(drop)
    }

    /// Removes the failover addresses of the source channel, which MySQL keeps even after the
    /// channel is removed.
    pub async fn remove_failover_addresses(&mut self) -> Result<(), AdminSessionError> {
        let sql = format!(
            "SELECT HOST, PORT FROM performance_schema.replication_asynchronous_connection_failover \
             WHERE CHANNEL_NAME = '{SOURCE_CHANNEL}'"
        );
        let action = "remove the failover addresses of the source";
        for row in self.run(action, &sql).await?.rows {
            let (host, port) =
                text_pair(&row).ok_or(AdminSessionError::UnexpectedResponse { action })?;
            let args = format!("'{SOURCE_CHANNEL}', {}, {port}, ''", quote(&host));
            let sql = format!("SELECT asynchronous_connection_failover_delete_source({args})");
            self.run(action, &sql).await?;
        }
        Ok(())
    }

    /// Returns the status of the source channel, or `None` if it does not exist.
    pub async fn source_channel_status(
        &mut self,
    ) -> Result<Option<ExternalSourceChannelStatus>, AdminSessionError> {
        let action = "read the status of the source channel";
        let sql = format!("SHOW REPLICA STATUS FOR CHANNEL '{SOURCE_CHANNEL}'");
        let result = ignore_missing_channel(self.run(action, &sql).await)?;
        let Some(result) = result.filter(|result| !result.rows.is_empty()) else {
            return Ok(None);
        };
        let text = |name| result.value_by_name(name).unwrap_or_default();
        let (code, apply_error) = self.read_applier_error(&result).await?;
        let receiver_stopped = text("Replica_IO_Running") == "No";
        Ok(Some(ExternalSourceChannelStatus {
            receiving: text("Replica_IO_Running") == "Yes",
            receiver_stopped,
            applying: text("Replica_SQL_Running") == "Yes",
            received: parse_gtid_set(action, Some(text("Retrieved_Gtid_Set")))?,
            receive_error: text("Last_IO_Error"),
            apply_error: name_likely_setting(code, apply_error),
            is_refused: receiver_stopped
                && SOURCE_REFUSED_CODES.contains(&text("Last_IO_Errno").as_str()),
            source_uuid: text("Source_UUID"),
        }))
    }

    async fn run_on_source_channel(
        &mut self,
        action: &'static str,
        sql: &str,
    ) -> Result<(), AdminSessionError> {
        let sql = format!("{sql} FOR CHANNEL '{SOURCE_CHANNEL}'");
        self.execute(action, &sql).await
    }
}

fn ignore_missing_channel<T>(
    result: Result<T, AdminSessionError>,
) -> Result<Option<T>, AdminSessionError> {
    match result {
        Err(error) if error.server_code() == Some(NO_SUCH_CHANNEL) => Ok(None),
        result => result.map(Some),
    }
}
