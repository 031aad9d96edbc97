//! The server's side of a session: a connection to a mysqld, and the proxy's own commands on it.

use std::io::{ErrorKind, Result};
use std::str::FromStr;

use futures_util::future::try_join;
use quorate_net::BoxIo;
use tokio::sync::watch;
use tokio::time::Instant;

use super::fingerprint::{FINGERPRINT_SQL, SettingsFingerprint};
use super::state::SessionState;
use super::statement_ids::StatementIdMap;
use crate::backend::proxy::Proxy;
use crate::backend::read_balancer::ReadSessionCountGuard;
use crate::backend::route::{RoutingState, wait_for_primary_loss};
use crate::backend::{BackendConnection, BackendPrimaryOrReplica};
use crate::login::authenticate::ClientAccount;
use crate::packets::frames::{HEADER_BYTES, packet, query, read_frame, write};
use crate::packets::internal_query::{TextRow, query_row, read_row, send_command};
use crate::packets::protocol::{CLIENT_QUERY_ATTRIBUTES, HEADER_ERR, HEADER_OK};
use crate::session_directory::ConnectionListing;
use crate::{CommitTicket, TicketedConnection};

/// Name of the connection attribute that holds the connection id which the proxy gave the client.
/// It is visible in `performance_schema.session_connect_attrs`.
pub(super) const SESSION_ID_ATTRIBUTE: &str = "_quorate_session";

/// Ends an exchange when its server stops serving. A frozen machine neither responds nor closes the
/// connection, and its kernel may even keep acknowledging packets.
struct LossWatch {
    route: Option<watch::Receiver<RoutingState>>,
    served_by: BackendPrimaryOrReplica,
}

impl LossWatch {
    /// Returns `None` if the exchange was dropped.
    async fn interrupt<T>(self, exchange: impl Future<Output = T>) -> Option<T> {
        let lost = async {
            match (self.route, self.served_by) {
                (None, _) => std::future::pending().await,
                (Some(route), BackendPrimaryOrReplica::Primary(epoch)) => {
                    wait_for_primary_loss(route, epoch).await
                }
                (Some(mut route), BackendPrimaryOrReplica::Replica(node)) => {
                    let _ = route
                        .wait_for(|route| !route.serving_replicas.contains(&node))
                        .await;
                }
            }
        };
        tokio::select! {
            biased;
            result = exchange => Some(result),
            () = lost => None,
        }
    }
}

/// A session on one mysqld, with everything that is valid only on that server.
///
/// No exchange is cancellation safe: after one is dropped, the session must not be used again, unless it is
/// [abandoned](Self::abandon) first.
pub(super) struct BackendSession {
    pub(super) io: BoxIo,
    pub(super) served_by: BackendPrimaryOrReplica,
    _read_slot: Option<ReadSessionCountGuard>,
    pub(super) connected_at: Instant,
    /// The server's connection id, by which the session's transactions are found in the Raft log.
    pub(super) connection_id: u32,
    /// See [`crate::login::socket_tls`].
    pub(super) has_socket_tls: bool,
    ticket: Option<CommitTicket>,
    listing: Option<ConnectionListing>,
    /// Set after the login, which has its own timeout.
    route: Option<watch::Receiver<RoutingState>>,
    capabilities: u32,
    pub(super) statement_ids: StatementIdMap,
    fingerprint: Option<SettingsFingerprint>,
}

impl BackendSession {
    pub(super) fn new(backend: BackendConnection) -> Self {
        Self {
            io: backend.gate,
            served_by: backend.served_by,
            _read_slot: backend.slot,
            connected_at: Instant::now(),
            connection_id: 0,
            has_socket_tls: false,
            ticket: backend.ticket,
            listing: None,
            route: None,
            capabilities: 0,
            statement_ids: StatementIdMap::default(),
            fingerprint: None,
        }
    }

    pub(super) fn on_login(&mut self, proxy: &Proxy, account: &ClientAccount, connection_id: u32) {
        (self.connection_id, self.capabilities) = (connection_id, account.login.capabilities);
        let (directory, user) = (&proxy.migration.directory, &account.login.user);
        self.route = Some(proxy.route.subscribe());
        let (node, epoch) = match self.served_by {
            BackendPrimaryOrReplica::Primary(epoch) => (self.served_by.node(), Some(epoch)),
            BackendPrimaryOrReplica::Replica(node) => (node, None),
        };
        self.listing = Some(directory.list(&account.session, user, node, epoch, connection_id));
    }

    /// Closes the connection after an exchange was dropped, so that every later one fails.
    ///
    /// A server that counted as lost can return, as a silent primary does when its link heals. The next command would
    /// then receive the response to the dropped one.
    pub(super) fn abandon(&mut self) {
        let (closed, _) = tokio::io::duplex(1);
        self.io = BoxIo::new(closed);
    }

    pub(super) fn ticketed(&self) -> Option<TicketedConnection> {
        let BackendPrimaryOrReplica::Primary(epoch) = self.served_by else {
            return None;
        };
        Some(TicketedConnection {
            epoch,
            connection_id: self.connection_id,
            ticket: self.ticket?,
        })
    }

    fn loss(&self) -> LossWatch {
        LossWatch {
            route: self.route.clone(),
            served_by: self.served_by,
        }
    }

    /// Takes the result of [`LossWatch::interrupt`].
    fn finish<T>(&mut self, result: Option<Result<T>>) -> Result<T> {
        result.unwrap_or_else(|| {
            self.abandon();
            Err(ErrorKind::ConnectionAborted.into())
        })
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let result = self.loss().interrupt(write(&mut self.io, bytes)).await;
        self.finish(result)
    }

    /// Rewrites a command with this server's statement id. See [`StatementIdMap::translate`].
    pub(super) async fn translate(
        &mut self,
        state: &SessionState,
        command: &[u8],
    ) -> Result<Option<Vec<u8>>> {
        let (loss, ids) = (self.loss(), &mut self.statement_ids);
        let result = loss
            .interrupt(ids.translate(&mut self.io, state, command))
            .await;
        self.finish(result)
    }

    fn query_payload(&self, sql: &str) -> Vec<u8> {
        query(sql, self.capabilities & CLIENT_QUERY_ATTRIBUTES != 0)
    }

    /// Executes a statement that returns no rows. Returns the payload of its OK or error packet.
    pub(super) async fn execute(&mut self, sql: &str) -> Result<Vec<u8>> {
        let payload = self.query_payload(sql);
        self.send_command(&payload).await
    }

    /// Sends a command, and returns the payload of the first response packet.
    pub(super) async fn send_command(&mut self, payload: &[u8]) -> Result<Vec<u8>> {
        let result = self
            .loss()
            .interrupt(send_command(&mut self.io, payload))
            .await;
        self.finish(result)
    }

    async fn read_row(&mut self) -> Result<std::result::Result<TextRow, Vec<u8>>> {
        let result = self
            .loss()
            .interrupt(read_row(&mut self.io, self.capabilities))
            .await;
        self.finish(result)
    }

    /// Executes a `SET` statement, and returns whether the server accepted it.
    pub(super) async fn set(&mut self, sql: &str) -> Result<bool> {
        Ok(self.execute(sql).await?.first() == Some(&HEADER_OK))
    }

    /// Runs a query. Returns its last row, or the payload of the error packet.
    pub(super) async fn query_row(
        &mut self,
        sql: &str,
    ) -> Result<std::result::Result<TextRow, Vec<u8>>> {
        let payload = self.query_payload(sql);
        let result = self
            .loss()
            .interrupt(query_row(&mut self.io, &payload, self.capabilities))
            .await;
        self.finish(result)
    }

    /// Runs a query, and parses the first column of the last row. Returns `None` if the server
    /// reports an error, or the value is missing or cannot be parsed.
    pub(super) async fn query_value<T: FromStr>(&mut self, sql: &str) -> Result<Option<T>> {
        let row = self.query_row(sql).await?.unwrap_or_default();
        let first = row.into_iter().next().flatten();
        Ok(first.and_then(|value| str::from_utf8(&value).ok()?.parse().ok()))
    }

    /// Runs short queries in one round trip. Returns the last row of each, or `None` for an error.
    pub(super) async fn query_pipelined<const N: usize>(
        &mut self,
        queries: [&str; N],
    ) -> Result<[Option<TextRow>; N]> {
        let packets = queries
            .map(|sql| packet(0, &self.query_payload(sql)))
            .concat();
        self.write(&packets).await?;
        let mut rows: [Option<TextRow>; N] = std::array::from_fn(|_| None);
        for row in &mut rows {
            *row = self.read_row().await?.ok();
        }
        Ok(rows)
    }

    /// Sends a command, and discards its complete response.
    pub(super) async fn run_silently(&mut self, payload: &[u8]) -> Result<()> {
        self.write(&packet(0, payload)).await?;
        self.read_row().await.map(drop)
    }

    /// Sends commands that each have a single-packet response. They are pipelined, because every
    /// round trip adds to the pause that the client sees. Returns `false` if the server rejects any
    /// of them.
    pub(super) async fn execute_pipelined(&mut self, commands: &[Vec<u8>]) -> Result<bool> {
        let all: Vec<u8> = commands.iter().flat_map(|one| packet(0, one)).collect();
        let loss = self.loss();
        let (mut responses, mut server) = tokio::io::split(&mut self.io);
        let read_responses = async {
            let mut all_succeeded = true;
            for _ in commands {
                let response = read_frame(&mut responses).await?;
                let response = response.ok_or(ErrorKind::UnexpectedEof)?;
                all_succeeded &= response.get(HEADER_BYTES) != Some(&HEADER_ERR);
            }
            Ok(all_succeeded)
        };
        let result = loss
            .interrupt(try_join(write(&mut server, &all), read_responses))
            .await;
        drop((responses, server));
        Ok(self.finish(result)?.1)
    }

    /// Looks up the server's id of the session to which a proxy assigned `session_id`. This finds the sessions of
    /// older nodes, which keep no directory.
    pub(super) async fn find_by_attribute(&mut self, session_id: u32) -> Result<Option<u32>> {
        let lookup = format!(
            "SELECT PROCESSLIST_ID FROM performance_schema.session_account_connect_attrs \
             WHERE ATTR_NAME = '{SESSION_ID_ATTRIBUTE}' AND ATTR_VALUE = '{session_id}'"
        );
        self.query_value(&lookup).await
    }

    /// Returns the fingerprint of the session's settings, unless they have changed since it was
    /// read.
    pub(super) fn fingerprint(&self, state: &SessionState) -> Option<SettingsFingerprint> {
        let count = state.settings.count();
        self.fingerprint.filter(|read| read.settings_count == count)
    }

    pub(super) async fn read_fingerprint(&mut self, state: &SessionState) -> Result<()> {
        let checksum = self.query_value(FINGERPRINT_SQL).await?;
        self.fingerprint = checksum.map(|checksum| SettingsFingerprint {
            settings_count: state.settings.count(),
            checksum,
        });
        Ok(())
    }
}
