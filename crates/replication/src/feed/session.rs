//! One client connection to the feed: login, the command loop, and the handover to a binlog dump or
//! to the local mysqld.

use std::sync::Arc;
use std::time::Duration;

use quorate_binlog::ChecksumAlgorithm;
use quorate_mysql_wire::{
    AcceptError, BinlogDump, Command, CommandError, Connection, DUMP_HEARTBEAT_V2, DUMP_NON_BLOCK,
    PacketError, Scramble, ServerConnection, ServerError, ServerOptions,
};
use quorate_net::{BoxIo, Tls};
use quorate_types::GtidSet;
use tokio::sync::watch;
use tokio::time::timeout;

use super::dump::{Dump, DumpEnd, Request};
use super::query::{Answer, Facts, Statements, asks_for_position};
use super::sink::{Agreed, Sink, SinkError};
use super::told::{self, Reading, Told};
use super::virtual_file::{FIRST_POSITION, START_FILE};
use super::{BeforeTransaction, FeedOptions, OwnReaders, ServerVariable, Servers};
use crate::contract::CommittedLog;
use crate::metrics::FeedMetrics;

/// Time that a client has to complete its login.
const LOGIN_WAIT: Duration = Duration::from_secs(10);
/// Maximum idle time between two commands, equal to MySQL's default `wait_timeout`.
const COMMAND_WAIT: Duration = Duration::from_secs(8 * 3600);

/// The state of one client connection to the feed.
pub(super) struct Session<L> {
    pub(super) connection_id: u32,
    pub(super) log: L,
    pub(super) options: Arc<FeedOptions>,
    pub(super) metrics: Arc<FeedMetrics>,
    pub(super) server_variable: ServerVariable,
    /// Keeps this consumer consistent with the local mysqld. `None` if the feed has no local
    /// mysqld, or for the node's internal consumers.
    pub(super) told: Option<Arc<Told>>,
    pub(super) own: Option<OwnReaders>,
    /// Whether the node was removed from its cluster. `None` if the consumer is the local mysqld,
    /// which has no other source.
    pub(super) removed: Option<watch::Receiver<bool>>,
    /// The callback to run before each transaction. Set only if the consumer is the local mysqld.
    pub(super) before_transaction: Option<BeforeTransaction>,
    /// Lists the cluster's server UUIDs. Set only if the consumer is a following cluster.
    pub(super) servers: Option<Servers>,
    /// Whether the consumer is the local mysqld, or the server that is being restored.
    pub(super) is_own_server: bool,
}

impl<L: CommittedLog> Session<L> {
    pub(super) async fn serve(mut self, io: BoxIo, scramble: Scramble) {
        let connection_id = self.connection_id;
        let connection = match timeout(LOGIN_WAIT, self.login(io, scramble)).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(AcceptError::Denied { user })) => {
                self.metrics.refused.inc();
                tracing::info!(connection_id, user, "denied a login to the feed");
                return;
            }
            Ok(Err(error)) => {
                tracing::debug!(connection_id, %error, "feed login failed");
                return;
            }
            Err(_) => return,
        };
        let user = connection.user().to_owned();
        let follower = self.own.as_ref().map(|own| &own.follower);
        let follower = follower.filter(|(name, _)| *name == user);
        self.servers = follower.map(|(_, servers)| servers.clone());
        let is_own = |own: &mut OwnReaders| [own.server, own.export].contains(&user.as_str());
        if let Some(own) = self.own.take_if(is_own) {
            self.told = None;
            self.is_own_server = user == own.server;
            self.removed.take_if(|_| user == own.server);
            self.before_transaction = (user == own.server).then_some(own.before_transaction);
        }
        match self.answer(connection).await {
            Ok(None) => {}
            Ok(Some(DumpEnd::Refused(error))) => {
                tracing::info!(connection_id, user, %error, "refused to serve a feed consumer");
            }
            Ok(Some(DumpEnd::Sink(SinkError::Packet(error)))) | Err(error) => {
                tracing::debug!(connection_id, user, %error, "feed consumer connection closed");
            }
            Ok(Some(DumpEnd::Left(_))) => {
                tracing::debug!(connection_id, user, "feed consumer disconnected");
            }
            Ok(Some(end @ DumpEnd::Sink(_))) => {
                let error = quorate_types::chain(&end);
                tracing::error!(connection_id, user, error, "failed to send the Raft log to a feed consumer");
            }
        }
    }

    async fn login(&self, io: BoxIo, scramble: Scramble) -> Result<ServerConnection, AcceptError> {
        let options = ServerOptions {
            deprecates_eof: false,
            version: self.options.server_version.clone(),
            connection_id: self.connection_id,
            scramble,
            tls: self.options.tls.as_ref().map(Tls::server_config),
            tls_required: self.options.tls.is_some(),
            authenticate: &*self.options.accounts,
        };
        ServerConnection::accept(io, &options).await
    }

    /// Handles commands until the connection closes. If a dump was started and ended abnormally,
    /// returns the reason.
    async fn answer(
        self,
        mut connection: ServerConnection,
    ) -> Result<Option<DumpEnd>, PacketError> {
        let mut statements = Statements::default();
        if let Some(database) = connection.database() {
            statements.note_database(database);
        }
        loop {
            let Ok(command) = timeout(COMMAND_WAIT, connection.next_command()).await else {
                return Ok(None);
            };
            if command.is_ok()
                && self
                    .removed
                    .as_ref()
                    .is_some_and(|removed| *removed.borrow())
            {
                self.metrics.refused.inc();
                connection.err(&node_removed()).await?;
                return Ok(Some(DumpEnd::Refused(node_removed())));
            }
            match command {
                Err(CommandError::Packet(error)) => return Err(error),
                Err(CommandError::Parse(error)) => {
                    let text = format!("Malformed communication packet: {error}");
                    let error = ServerError::new(1835, "HY000", text);
                    connection.err(&error).await?;
                }
                Ok(Command::Quit) => return Ok(None),
                Ok(Command::Ping | Command::RegisterReplica(_)) => connection.ok().await?,
                Ok(Command::InitDb(database)) => {
                    statements.note_database(&database);
                    connection.ok().await?;
                }
                Ok(Command::Query(text)) => {
                    let position = self.position(&text).await;
                    match statements.answer(&text, &self.facts(position)) {
                        Answer::Unknown(error) => match self.server(&statements, error).await {
                            Ok(server) => return hand_over(connection, server).await,
                            Err(error) => connection.err(&error).await?,
                        },
                        answer => reply(&mut connection, answer).await?,
                    }
                }
                Ok(Command::BinlogDumpGtid(dump)) => {
                    let request = request(dump.executed, dump.flags, dump.server_id, &statements);
                    return Ok(self.dump(connection, request).await);
                }
                Ok(Command::BinlogDump(dump)) => match file_request(&dump, &statements) {
                    Some(request) => return Ok(self.dump(connection, request).await),
                    None => connection.err(&use_gtids()).await?,
                },
                Ok(Command::Other(code)) => {
                    let text = format!("The replication feed does not support command {code:#04x}");
                    let error = ServerError::new(ServerError::UNKNOWN_COMMAND, "08S01", text);
                    match self.server(&statements, error).await {
                        Ok(server) => return hand_over(connection, server).await,
                        Err(error) => connection.err(&error).await?,
                    }
                }
            }
        }
    }

    /// Opens a session on the local mysqld and replays the consumer's setup statements in it. If
    /// the feed has no local mysqld, fails with the error `none`.
    async fn server(
        &self,
        statements: &Statements,
        none: ServerError,
    ) -> Result<(Connection, Reading), ServerError> {
        let told = self.told.as_ref().ok_or(none)?;
        let (mut server, reading) = told.reader().await?;
        for sql in statements.settings() {
            // The consumer already received OK for this statement, so ignore a SQL error from
            // mysqld.
            if let Err(error) = server.query(sql).await
                && !error.connection_is_usable()
            {
                return Err(told::away());
            }
        }
        Ok((server, reading))
    }

    /// Returns the GTID set that a statement may report as `gtid_executed`. Queries the local
    /// mysqld only if the statement needs the set.
    async fn position(&self, text: &str) -> Arc<GtidSet> {
        match &self.told {
            None => self.log.accepted(),
            Some(told) if asks_for_position(text) => told.position(|| self.log.accepted()).await,
            Some(_) => Arc::default(),
        }
    }

    async fn dump(self, connection: ServerConnection, request: Request) -> Option<DumpEnd> {
        let (commands, writer) = connection.split();
        let dump = Dump {
            log: self.log,
            sink: Sink::new(
                writer,
                request.agreed,
                self.options.clone(),
                self.metrics.clone(),
            ),
            from_scratch: request.executed.is_empty(),
            request,
            options: self.options,
            metrics: self.metrics,
            told: self.told,
            before_transaction: self.before_transaction,
            servers: self.servers,
            is_own_server: self.is_own_server,
        };
        dump.run(commands, until_removed(self.removed)).await
    }

    fn facts(&self, position: Arc<GtidSet>) -> Facts<'_> {
        Facts {
            options: &self.options,
            connection_id: self.connection_id,
            position,
            server_variable: &self.server_variable,
        }
    }
}

/// Resolves with the error for the consumer when the node is removed from its cluster.
async fn until_removed(removed: Option<watch::Receiver<bool>>) -> ServerError {
    if let Some(mut removed) = removed
        && removed.wait_for(|removed| *removed).await.is_ok()
    {
        return node_removed();
    }
    std::future::pending().await
}

/// Builds the error for consumers of a removed node. It avoids error 1236, after which a replica
/// stops retrying, because a load balancer may send the next connection to another node.
fn node_removed() -> ServerError {
    ServerError::new(
        ServerError::SERVER_SHUTDOWN,
        "08S01",
        "This node was removed from the cluster and receives no more transactions; connect to the feed of another node",
    )
}

/// Forwards the rest of the connection, including the current command, to the local mysqld.
async fn hand_over(
    connection: ServerConnection,
    (server, _reading): (Connection, Reading),
) -> Result<Option<DumpEnd>, PacketError> {
    connection.hand_over(server).await.map(|()| None)
}

async fn reply(connection: &mut ServerConnection, answer: Answer) -> Result<(), PacketError> {
    match answer {
        Answer::Ok => connection.ok().await,
        Answer::Rows { columns, rows } => {
            let columns = columns.iter().map(|(name, kind)| (name.as_str(), *kind));
            connection
                .typed_rows(&columns.collect::<Vec<_>>(), &rows)
                .await
        }
        Answer::Error(error) | Answer::Unknown(error) => connection.err(&error).await,
    }
}

/// Converts a dump request by file and position. Returns `None` unless it starts at the very
/// beginning, the only position that all feeds agree on.
fn file_request(dump: &BinlogDump, statements: &Statements) -> Option<Request> {
    let is_start = u64::from(dump.position) <= FIRST_POSITION
        && (dump.file.is_empty() || dump.file == START_FILE);
    is_start.then(|| request(GtidSet::new(), dump.flags, dump.server_id, statements))
}

fn request(executed: GtidSet, flags: u16, server_id: u32, statements: &Statements) -> Request {
    Request {
        executed,
        agreed: Agreed {
            algorithm: if statements.wants_checksums() {
                ChecksumAlgorithm::Crc32
            } else {
                ChecksumAlgorithm::Off
            },
            heartbeat_v2: flags & DUMP_HEARTBEAT_V2 != 0,
        },
        // A replica always has a server id. A client without one is mysqlbinlog, which then expects
        // a non-blocking dump.
        non_block: flags & DUMP_NON_BLOCK != 0 || server_id == 0,
        heartbeat_period: statements.heartbeat_period(),
    }
}

fn use_gtids() -> ServerError {
    ServerError::new(
        ServerError::FATAL_BINLOG_READ,
        "HY000",
        "The replication feed does not support binlog file positions. Connect with GTIDs instead \
         (MySQL replica: SOURCE_AUTO_POSITION=1; mysqlbinlog: \
         --read-from-remote-source=BINLOG-DUMP-GTIDS; other clients: auto_position)",
    )
}
