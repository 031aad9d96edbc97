//! Manages the replication channel through which a server follows an external source (protocol
//! 4.13).

use std::path::PathBuf;

use quorate_types::{Gtid, GtidSet, SourceLogin};

use crate::session::control::{ControlError, Session, gtid_set, pair, quote};
use crate::session::replication::REFUSED;
use crate::session::source::SourceAddress;

/// The name of the replication channel for an external source.
pub const SOURCE_CHANNEL: &str = "quorate_source";

/// MySQL's error "Replication channel does not exist".
const NO_SUCH_CHANNEL: u16 = 3074;
/// The minimum number of applier workers for the source channel. Every commit on a primary waits
/// for a Raft majority, and only concurrent commits share that wait.
const WORKERS_MIN: u32 = 16;

/// The paths of the TLS files with which mysqld connects to an external source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    pub ca: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// The connection parameters of the replication channel for an external source.
#[derive(Clone, Copy, Debug)]
pub struct SourceChannel<'a> {
    pub login: &'a SourceLogin,
    pub address: &'a SourceAddress,
    pub files: &'a TlsFiles,
}

/// The status of the replication channel for an external source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChannelStatus {
    pub receiving: bool,
    /// Whether the receiver thread is stopped, as opposed to connected or reconnecting.
    pub receiver_ended: bool,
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

impl ChannelStatus {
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
    pub fn trouble(&self) -> String {
        if self.is_stuck() {
            return format!("failed to apply a transaction: {}", self.apply_error);
        }
        match self.receiving {
            true => String::new(),
            false => self.receive_error.clone(),
        }
    }
}

impl SourceChannel<'_> {
    fn change(&self) -> String {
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

impl Session {
    /// Makes a cluster's primary replicate from the source, starting after its executed GTIDs.
    /// mysqld keeps the password in memory only.
    pub async fn follow_source(&mut self, source: SourceChannel<'_>) -> Result<(), ControlError> {
        self.forget_followed().await?;
        self.on_channel("configure the replication source", &source.change()).await?;
        self.let_applier_write().await?;
        self.start_following(source.login).await
    }

    /// Starts the stopped threads of the source channel, and keeps its relay log.
    pub async fn start_following(&mut self, login: &SourceLogin) -> Result<(), ControlError> {
        let usual = self.variable("replica_parallel_workers").await?;
        let usual: u32 = usual.and_then(|usual| usual.parse().ok()).unwrap_or(1);
        let workers = |count| format!("SET GLOBAL replica_parallel_workers={count}");
        let what = "set the number of applier threads";
        self.run(what, &workers(usual.max(WORKERS_MIN))).await?;
        let (user, password) = (quote(&login.user), quote(login.password.expose()));
        let start = format!("START REPLICA USER={user} PASSWORD={password}");
        let started = self.on_channel("start replication from the source", &start).await;
        // Restore the value. An applier reads it only when it starts.
        self.run(what, &workers(usual)).await?;
        started
    }

    /// Makes a standalone server, which no node manages, replicate from the source. Replication
    /// survives a restart of mysqld, and fails over between the addresses in `others`.
    pub async fn follow_source_alone(
        &mut self,
        source: SourceChannel<'_>,
        others: &[(String, u16)],
    ) -> Result<(), ControlError> {
        self.forget_followed().await?;
        self.forget_other_addresses().await?;
        let login = source.login;
        let (user, password) = (quote(&login.user), quote(login.password.expose()));
        let change = format!(
            "{}, SOURCE_USER={user}, SOURCE_PASSWORD={password}",
            source.change()
        );
        self.on_channel("configure the replication source", &change).await?;
        if others.len() > 1 {
            let what = "configure the failover addresses of the source";
            for (host, port) in others {
                let place = format!("'{SOURCE_CHANNEL}', {}, {port}, ''", quote(host));
                let add =
                    format!("SELECT asynchronous_connection_failover_add_source({place}, 50)");
                self.run(what, &add).await?;
            }
            let change = "CHANGE REPLICATION SOURCE TO SOURCE_CONNECTION_AUTO_FAILOVER=1, SOURCE_RETRY_COUNT=3";
            self.on_channel(what, change).await?;
        }
        self.on_channel("start replication from the source", "START REPLICA").await
    }

    /// Restarts the applier of the source channel after an error.
    pub async fn apply_again(&mut self) -> Result<(), ControlError> {
        self.on_channel("restart the applier of the source channel", "START REPLICA SQL_THREAD")
            .await
    }

    /// Stops the source channel, and returns when none of its transactions is in flight. Succeeds
    /// if the channel does not exist.
    pub async fn stop_following(&mut self) -> Result<(), ControlError> {
        let what = "stop replication from the source";
        if unless_absent(self.on_channel(what, "STOP REPLICA IO_THREAD").await)?.is_none() {
            return Ok(());
        }
        self.roll_back_partial_transaction(SOURCE_CHANNEL).await?;
        self.on_channel(what, "STOP REPLICA").await
    }

    /// Stops and removes the source channel. Discards transactions that were received but not
    /// applied.
    pub async fn forget_followed(&mut self) -> Result<(), ControlError> {
        self.stop_following().await?;
        let forgotten = self.on_channel("remove the source channel", "RESET REPLICA ALL");
        unless_absent(forgotten.await).map(drop)
    }

    /// Removes the failover addresses of the source channel, which MySQL keeps even after the
    /// channel is removed.
    pub async fn forget_other_addresses(&mut self) -> Result<(), ControlError> {
        let sql = format!(
            "SELECT HOST, PORT FROM performance_schema.replication_asynchronous_connection_failover \
             WHERE CHANNEL_NAME = '{SOURCE_CHANNEL}'"
        );
        let what = "remove the failover addresses of the source";
        for row in self.run(what, &sql).await?.rows {
            let (host, port) = pair(&row).ok_or(ControlError::Answer { what })?;
            let place = format!("'{SOURCE_CHANNEL}', {}, {port}, ''", quote(&host));
            let sql = format!("SELECT asynchronous_connection_failover_delete_source({place})");
            self.run(what, &sql).await?;
        }
        Ok(())
    }

    /// Returns the status of the source channel, or `None` if it does not exist.
    pub async fn channel_status(&mut self) -> Result<Option<ChannelStatus>, ControlError> {
        let what = "read the status of the source channel";
        let sql = format!("SHOW REPLICA STATUS FOR CHANNEL '{SOURCE_CHANNEL}'");
        let result = unless_absent(self.run(what, &sql).await)?;
        let Some(result) = result.filter(|result| !result.rows.is_empty()) else {
            return Ok(None);
        };
        let text = |name| result.named(name).unwrap_or_default();
        let (_, apply_error) = self.apply_error(&result).await?;
        let receiver_ended = text("Replica_IO_Running") == "No";
        Ok(Some(ChannelStatus {
            receiving: text("Replica_IO_Running") == "Yes",
            receiver_ended,
            applying: text("Replica_SQL_Running") == "Yes",
            received: gtid_set(what, Some(text("Retrieved_Gtid_Set")))?,
            receive_error: text("Last_IO_Error"),
            apply_error,
            is_refused: receiver_ended && REFUSED.contains(&text("Last_IO_Errno").as_str()),
            source_uuid: text("Source_UUID"),
        }))
    }

    async fn on_channel(&mut self, what: &'static str, sql: &str) -> Result<(), ControlError> {
        let sql = format!("{sql} FOR CHANNEL '{SOURCE_CHANNEL}'");
        self.execute(what, &sql).await
    }
}

fn unless_absent<T>(done: Result<T, ControlError>) -> Result<Option<T>, ControlError> {
    match done {
        Err(error) if error.server_code() == Some(NO_SUCH_CHANNEL) => Ok(None),
        done => done.map(Some),
    }
}
