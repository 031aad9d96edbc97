//! The replication channel by which a server follows a source outside of its cluster (protocol 4.13).

use std::path::PathBuf;

use quorate_types::{Gtid, GtidSet, SourceLogin};

use crate::session::control::{ControlError, Session, gtid_set, pair, quote};
use crate::session::replication::REFUSED;
use crate::session::source::SourceAddress;

pub const SOURCE_CHANNEL: &str = "quorate_source";

/// "Replication channel does not exist."
const NO_SUCH_CHANNEL: u16 = 3074;
/// Each commit of a cluster's primary waits for a majority, and only those that wait together share it.
const WORKERS_MIN: u32 = 16;

/// Where the server that follows finds the files for TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    pub ca: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// A source as a channel is set up for it.
#[derive(Clone, Copy, Debug)]
pub struct SourceChannel<'a> {
    pub login: &'a SourceLogin,
    pub address: &'a SourceAddress,
    pub files: &'a TlsFiles,
}

/// How the channel fares.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChannelStatus {
    pub receiving: bool,
    /// It has no receiver that would connect.
    pub receiver_ended: bool,
    pub applying: bool,
    /// Whole transactions, applied or not.
    pub received: GtidSet,
    /// Both errors are empty if there is none.
    pub receive_error: String,
    pub apply_error: String,
    /// The source refused to go on from what the server has (1236). It may have lost transactions, and give their
    /// GTIDs to others.
    pub is_refused: bool,
    /// The `server_uuid` of the source; empty before the first connection.
    pub source_uuid: String,
}

impl ChannelStatus {
    /// The server cannot apply what it received.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        !self.applying && !self.apply_error.is_empty()
    }

    /// Whether the applier stands at this transaction, as its error says.
    #[must_use]
    pub fn is_stuck_at(&self, gtid: Gtid) -> bool {
        self.is_stuck() && self.apply_error.contains(&format!("'{gtid}'"))
    }

    /// Why no transaction comes; empty if they do, or may in a moment.
    #[must_use]
    pub fn trouble(&self) -> String {
        if self.is_stuck() {
            return format!("a transaction cannot be applied: {}", self.apply_error);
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
    /// Has a cluster's primary follow from what it has executed. The password stays in its memory.
    pub async fn follow_source(&mut self, source: SourceChannel<'_>) -> Result<(), ControlError> {
        self.forget_followed().await?;
        self.on_channel("name the source", &source.change()).await?;
        self.let_applier_write().await?;
        self.start_following(source.login).await
    }

    /// Starts the threads of the channel that ended. What it received stays.
    pub async fn start_following(&mut self, login: &SourceLogin) -> Result<(), ControlError> {
        let usual = self.variable("replica_parallel_workers").await?;
        let usual: u32 = usual.and_then(|usual| usual.parse().ok()).unwrap_or(1);
        let workers = |count| format!("SET GLOBAL replica_parallel_workers={count}");
        let what = "set the number of applier threads";
        self.run(what, &workers(usual.max(WORKERS_MIN))).await?;
        let (user, password) = (quote(&login.user), quote(login.password.expose()));
        let start = format!("START REPLICA USER={user} PASSWORD={password}");
        let started = self.on_channel("follow the source", &start).await;
        // An applier reads it when it starts.
        self.run(what, &workers(usual)).await?;
        started
    }

    /// Has a server follow that no node looks after: it goes on after a restart, and at another address of the source.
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
        self.on_channel("name the source", &change).await?;
        if others.len() > 1 {
            let what = "name the other addresses of the source";
            for (host, port) in others {
                let place = format!("'{SOURCE_CHANNEL}', {}, {port}, ''", quote(host));
                let add =
                    format!("SELECT asynchronous_connection_failover_add_source({place}, 50)");
                self.run(what, &add).await?;
            }
            let change = "CHANGE REPLICATION SOURCE TO SOURCE_CONNECTION_AUTO_FAILOVER=1, SOURCE_RETRY_COUNT=3";
            self.on_channel(what, change).await?;
        }
        self.on_channel("follow the source", "START REPLICA").await
    }

    /// Starts the applier of a channel that an error ended.
    pub async fn apply_again(&mut self) -> Result<(), ControlError> {
        self.on_channel("start the applier again", "START REPLICA SQL_THREAD")
            .await
    }

    /// Returns when no transaction of the source is in flight. Also if there is no such channel.
    pub async fn stop_following(&mut self) -> Result<(), ControlError> {
        let what = "stop following";
        if unless_absent(self.on_channel(what, "STOP REPLICA IO_THREAD").await)?.is_none() {
            return Ok(());
        }
        self.roll_back_partial_transaction(SOURCE_CHANNEL).await?;
        self.on_channel(what, "STOP REPLICA").await
    }

    /// Stops following, and drops the transactions that were received and not applied.
    pub async fn forget_followed(&mut self) -> Result<(), ControlError> {
        self.stop_following().await?;
        let forgotten = self.on_channel("forget the source", "RESET REPLICA ALL");
        unless_absent(forgotten.await).map(drop)
    }

    /// The addresses of a server that followed alone would outlive the channel.
    pub async fn forget_other_addresses(&mut self) -> Result<(), ControlError> {
        let sql = format!(
            "SELECT HOST, PORT FROM performance_schema.replication_asynchronous_connection_failover \
             WHERE CHANNEL_NAME = '{SOURCE_CHANNEL}'"
        );
        let what = "forget the addresses of the source";
        for row in self.run(what, &sql).await?.rows {
            let (host, port) = pair(&row).ok_or(ControlError::Answer { what })?;
            let place = format!("'{SOURCE_CHANNEL}', {}, {port}, ''", quote(&host));
            let sql = format!("SELECT asynchronous_connection_failover_delete_source({place})");
            self.run(what, &sql).await?;
        }
        Ok(())
    }

    /// Gives none if there is no such channel.
    pub async fn channel_status(&mut self) -> Result<Option<ChannelStatus>, ControlError> {
        let what = "read the status of following";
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
