//! The traits through which the proxy and the gate reach the rest of the node. The `node` crate
//! implements them.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use quorate_binlog::TransactionChangeSummary;
use quorate_mysql_wire::ServerError;
use quorate_net::{BindAddress, BoxIo, Endpoint, Net, TlsInterceptor};
use quorate_types::{
    ClusterView, Epoch, Gtid, LogIndex, NodeId, SchemaChangeSpec, Secret, error_chain,
};
use quorate_wire::v1::LastExitReply;
use tokio::sync::watch;

use crate::{AccountSnapshot, Cancellation, CancelledCommand, FreshReadSource, StoredPrograms};

/// The object-safe subset of [`Net`] that the proxy and the gate need.
pub trait StreamConnector: Send + Sync + 'static {
    /// Opens a connection to a node of the cluster, as [`Net::connect_to_peer`] does.
    fn open_stream<'a>(&'a self, to: &'a Endpoint) -> BoxFuture<'a, std::io::Result<BoxIo>>;

    /// Opens a connection as [`Net::connect_without_time_wait`] does.
    fn open_stream_without_time_wait<'a>(
        &'a self,
        to: &'a Endpoint,
    ) -> BoxFuture<'a, std::io::Result<BoxIo>>;

    /// Opens a connection to the endpoint from exactly this source address.
    fn open_stream_from<'a>(
        &'a self,
        source: BindAddress,
        to: &'a Endpoint,
    ) -> BoxFuture<'a, std::io::Result<BoxIo>>;

    /// Translates an address as [`Net::as_seen_by`] does.
    fn address_seen_by<'a>(
        &'a self,
        to: &'a Endpoint,
        others: &'a [Endpoint],
    ) -> BoxFuture<'a, Option<Endpoint>>;

    /// Returns this machine's address as [`Net::source_towards`] does.
    fn own_address_towards<'a>(&'a self, others: &'a [Endpoint]) -> BoxFuture<'a, Option<IpAddr>>;

    /// Returns the addresses of the machine's network interfaces.
    fn own_addresses(&self) -> Vec<IpAddr>;

    /// Returns the time since the machine booted, which is the clock used for lease checks.
    fn since_boot(&self) -> Duration;
}

impl<N: Net> StreamConnector for N {
    fn open_stream<'a>(&'a self, to: &'a Endpoint) -> BoxFuture<'a, std::io::Result<BoxIo>> {
        self.connect_to_peer(to).boxed()
    }

    fn open_stream_without_time_wait<'a>(
        &'a self,
        to: &'a Endpoint,
    ) -> BoxFuture<'a, std::io::Result<BoxIo>> {
        self.connect_without_time_wait(to).boxed()
    }

    fn open_stream_from<'a>(
        &'a self,
        source: BindAddress,
        to: &'a Endpoint,
    ) -> BoxFuture<'a, std::io::Result<BoxIo>> {
        self.connect_from(source, to).boxed()
    }

    fn address_seen_by<'a>(
        &'a self,
        to: &'a Endpoint,
        others: &'a [Endpoint],
    ) -> BoxFuture<'a, Option<Endpoint>> {
        self.as_seen_by(to, others).boxed()
    }

    fn own_address_towards<'a>(&'a self, others: &'a [Endpoint]) -> BoxFuture<'a, Option<IpAddr>> {
        self.source_towards(others).boxed()
    }

    fn own_addresses(&self) -> Vec<IpAddr> {
        self.interface_addresses()
    }

    fn since_boot(&self) -> Duration {
        self.boot_time()
    }
}

/// Gives a proxy what its sessions need to know about the cluster.
pub trait ClusterWatch: Send + Sync + 'static {
    /// Subscribes to this node's view of the cluster.
    fn view(&self) -> watch::Receiver<Arc<ClusterView>>;

    /// Returns whether the primary's node has been silent for so long that this node gives up its sessions there.
    /// Changes only together with [`Self::view`], under its lock.
    fn is_primary_silent(&self) -> bool {
        false
    }

    /// Subscribes to what this node knows about the stored programs on the servers.
    fn stored_programs(&self) -> watch::Receiver<Arc<StoredPrograms>> {
        watch::Sender::default().subscribe()
    }

    /// Returns the source that reads use to wait for up-to-date data, or `None` if the node cannot
    /// provide one.
    fn fresh_reads(&self) -> Option<Arc<dyn FreshReadSource>> {
        None
    }
}

/// Gives the gate access to this node's role and lease.
pub trait RoleWatch: ClusterWatch {
    /// Subscribes to the epoch for which this node's gate was opened. The value becomes `None` when
    /// the node closes the gate, but not when the lease merely expires.
    fn opened_epoch(&self) -> watch::Receiver<Option<Epoch>>;

    /// Subscribes to the epoch in which this node's gate currently serves reads and writes. The
    /// value becomes `None` as soon as the lease expires or the node closes the gate.
    fn serving_epoch(&self) -> watch::Receiver<Option<Epoch>>;

    /// Returns whether this node is the primary of `epoch` and holds a valid lease at `now`, which
    /// is the gate's own `Net::boot_time`.
    ///
    /// Must be cheap enough to call for every chunk. After it returns false, [`Self::serving_epoch`] no
    /// longer reports the epoch.
    fn may_serve(&self, epoch: Epoch, now: Duration) -> bool;

    /// Returns whether the responses that the primary has sent until `now` can be trusted. A mysqld that
    /// has been shutting down for some seconds acknowledges commits that are not accepted.
    fn may_respond(&self, now: Duration) -> bool;

    /// Reports that mysqld has responded to a client's request. A greeting is no such response.
    fn on_client_response(&self) {}

    /// Returns whether this node's mysqld may serve read-only sessions: it is a healthy replica, is
    /// a cluster member, has no errant transactions and has recently heard from the Raft leader.
    fn may_serve_reads(&self) -> bool;

    /// Returns whether this node is shutting down. Its gate then admits no new read-only sessions,
    /// but keeps serving the open ones.
    fn is_stopping(&self) -> bool {
        false
    }

    /// Subscribes to the version of this server's list of views whose rows depend on the server or
    /// the session. The version changes before the server gets another such view.
    fn local_views_version(&self) -> watch::Receiver<u64> {
        watch::Sender::default().subscribe()
    }
}

/// An accepted transaction that has a given connection id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoggedCommit {
    pub gtid: Gtid,
    /// Whether the transaction has the commit mark, which proves that the id is its writer's own.
    pub is_marked: bool,
}

/// A gate's proof that a standalone proxy has opened a certain connection to the primary.
pub type CommitTicket = [u8; 32];

/// Issues tickets that every node of the cluster can verify, and that no proxy can forge.
pub trait CommitTicketIssuer: Send + Sync + 'static {
    fn issue(&self, epoch: Epoch, connection_id: u32) -> CommitTicket;
}

/// A standalone proxy's connection to a primary, with the proof that it is its own.
#[derive(Clone, Copy, Debug)]
pub struct TicketedConnection {
    pub epoch: Epoch,
    pub connection_id: u32,
    pub ticket: CommitTicket,
}

/// Looks up in the Raft log the outcome of commits whose responses were lost.
pub trait CommitOutcomes: Send + Sync + 'static {
    /// Returns the index of the last Raft log entry that this node has applied.
    fn applied_index(&self) -> LogIndex;

    /// Returns the accepted transactions that were written under the id `connection` on the primary
    /// of `epoch`, in log order. Only entries after the index `after` are searched.
    ///
    /// Waits until the epoch has ended, so the list is final. Returns `None` if the list cannot be
    /// determined.
    fn accepted_commits(
        &self,
        epoch: Epoch,
        connection: u32,
        after: LogIndex,
    ) -> BoxFuture<'_, Option<Vec<LoggedCommit>>>;

    /// Waits until the transaction with this GTID is accepted, which may never happen.
    fn wait_until_accepted(&self, _gtid: Gtid) -> BoxFuture<'_, ()> {
        std::future::pending().boxed()
    }

    /// Returns the effects of an accepted transaction, searching the entries after the index
    /// `after`. Returns `None` if they cannot be determined from the log.
    fn effects(
        &self,
        _gtid: Gtid,
        _after: LogIndex,
        _writer: Option<TicketedConnection>,
    ) -> BoxFuture<'_, Option<TransactionChangeSummary>> {
        ready(None).boxed()
    }
}

/// The statements that users had cancelled when their server was demoted, by the server's connection id.
pub type CancelledStatements = Arc<BTreeMap<u32, Cancellation>>;

/// Exchanges with the nodes what a proxy cannot see of an interrupted statement.
pub trait Interruptions: Send + Sync + 'static {
    /// Asks the primary of an epoch that has ended. Returns `None` if its node does not know, or does not respond.
    fn cancelled_statements(&self, epoch: Epoch) -> BoxFuture<'_, Option<CancelledStatements>>;

    /// Asks a node why its server has just exited. Returns `None` if the node does not respond, or runs an older release.
    fn last_exit(&self, _node: NodeId) -> BoxFuture<'_, Option<LastExitReply>> {
        ready(None).boxed()
    }

    /// Reports to the other nodes that mysqld has accepted a `KILL` of a session on their ports. Omits those that do
    /// not respond quickly.
    fn report_kill(&self, _command: CancelledCommand) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
}

/// Runs a client's `ALTER TABLE` as an online schema change on the primary's node.
pub trait OnlineSchemaChanges: Send + Sync + 'static {
    /// Returns the names of the session variables that affect the meaning of an `ALTER TABLE`.
    fn relevant_settings(&self) -> &'static [&'static str];

    /// Returns whether the proxy may fall back to a plain `ALTER TABLE` on a large table.
    fn allows_plain_alter(&self) -> bool;

    /// Returns a unique ID for a new schema change.
    fn new_ticket(&self) -> String;

    /// Asks the primary's node to execute one step of a schema change.
    ///
    /// Takes at most about a second, except for [`OnlineAlterStep::DryRun`] and [`OnlineAlterStep::Start`].
    /// Returns `None` if no primary responded, in which case the step may still have been executed.
    /// Every step can be retried, even on a new primary, and a ticket starts at most one change.
    fn run_step<'a>(
        &'a self,
        step: OnlineAlterStep,
        ticket: &'a str,
        alteration: &'a SchemaChangeSpec,
    ) -> BoxFuture<'a, Option<OnlineAlterStepResult>>;
}

/// Lets a standalone proxy run a schema change for which mysqld has checked its client's privileges.
pub trait AlterTicketIssuer: Send + Sync + 'static {
    /// Returns `ticket` with a signature that every node can verify, and that is valid only for this change.
    fn authorize(&self, ticket: &str, alteration: &SchemaChangeSpec) -> String;
}

/// The steps of an online schema change, in execution order.
///
/// The node alters the table with its own account, so the proxy checks the client's privileges
/// after the first step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnlineAlterStep {
    /// Checks whether the table is large enough to need an online schema change.
    CheckSize,
    /// Checks whether the change has to touch the table's rows.
    DryRun,
    /// Starts the online schema change.
    Start,
    /// Waits briefly for the change to finish.
    Wait,
    /// Cancels the change.
    Stop,
}

/// The response of the primary's node to an [`OnlineAlterStep`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OnlineAlterStepResult {
    /// No online schema change is made: the statement goes to the server unchanged. Holds the
    /// reason for the client, which is empty if the primary runs an older release.
    PassThrough(String),
    /// The step succeeded, and the next one may follow.
    NextStep,
    /// Like `NextStep` after [`OnlineAlterStep::DryRun`], but MySQL is expected to make the change within this time,
    /// without blocking writes.
    Quick(Duration),
    /// Another schema change has to finish first.
    RetryLater,
    /// The change is running under this ticket. If an earlier client requested the same change, the
    /// ticket is that client's.
    Running(String),
    /// The change completed successfully.
    Completed,
    /// The change failed, and the table is unchanged.
    Failed(ServerError),
    /// The primary does not know a change with this ticket.
    UnknownTicket,
}

/// Checks client credentials against a server without attempting a login.
pub trait AccountVerifier: Send + Sync + 'static {
    /// Checks whether the node's mysqld would accept this user and password through its gate, from
    /// the address `client`, as of some time after the call. Returns the account, unless no node
    /// could look it up.
    ///
    /// The proxy must call this before it logs in on behalf of a client, because a server may lock
    /// an account after failed logins.
    fn verify_login<'a>(
        &'a self,
        node: NodeId,
        client: Option<IpAddr>,
        user: &'a str,
        password: &'a Secret,
    ) -> BoxFuture<'a, Result<Option<AccountSnapshot>, LoginCheckError>>;

    /// Returns the account that the node's mysqld has for this user, as of some time after the
    /// call, or `None` if the lookup fails.
    fn snapshot<'a>(
        &'a self,
        _node: NodeId,
        _client: Option<IpAddr>,
        _user: &'a str,
    ) -> BoxFuture<'a, Option<AccountSnapshot>> {
        ready(None).boxed()
    }

    /// Like [`Self::snapshot`], after a successful login to that mysqld. The login has already
    /// waited for any account change that began before it, so the lookup need not.
    fn snapshot_after_login<'a>(
        &'a self,
        node: NodeId,
        client: Option<IpAddr>,
        user: &'a str,
    ) -> BoxFuture<'a, Option<AccountSnapshot>> {
        self.snapshot(node, client, user)
    }

    /// Returns which of the hashes in `account` belongs to a password with which a client has just logged in.
    fn used_hash<'a>(
        &'a self,
        _node: NodeId,
        _user: &'a str,
        _password: &'a Secret,
        _account: &'a AccountSnapshot,
    ) -> BoxFuture<'a, Option<String>> {
        ready(None).boxed()
    }

    /// Returns whether the server of a node is known not to have died. Call it as soon as a session there is lost: a
    /// server that has been restarted since cannot be distinguished from one that kept running.
    fn server_survived(&self, _node: NodeId) -> BoxFuture<'_, bool> {
        ready(false).boxed()
    }
}

/// The reason why the proxy must not attempt a login on behalf of a client.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LoginCheckError {
    #[error("the account no longer exists")]
    AccountMissing,
    /// The server would deny the account any login. Holds the reason that its node reported.
    #[error("{0}")]
    AccountDenied(String),
    #[error("the account's password has changed")]
    PasswordChanged,
    #[error("node {node} uses different secrets")]
    SecretsMismatch { node: NodeId },
    #[error("node {node}: address unknown")]
    UnknownAddress { node: NodeId },
    #[error("node {node}: request timed out")]
    Timeout { node: NodeId },
    /// The request to another node failed with a gRPC status that has this message.
    #[error("node {node}: {message}")]
    Peer { node: NodeId, message: String },
    /// The lookup on the local mysqld failed. The cause's type belongs to a crate that the proxy
    /// does not depend on.
    #[error("{}", error_chain(.0))]
    Mysqld(Arc<dyn Error + Send + Sync>),
}

impl LoginCheckError {
    /// Returns whether the server would reject the login. Otherwise the credentials could not be
    /// checked, and a later attempt may succeed.
    pub(crate) fn is_refusal(&self) -> bool {
        match self {
            Self::AccountMissing | Self::AccountDenied(_) | Self::PasswordChanged => true,
            Self::SecretsMismatch { .. }
            | Self::UnknownAddress { .. }
            | Self::Timeout { .. }
            | Self::Peer { .. }
            | Self::Mysqld(_) => false,
        }
    }
}

/// The error of the test login that showed that mysqld does not accept application connections.
#[derive(Debug, thiserror::Error)]
#[error("{}", error_chain(.0.as_ref()))]
pub struct MysqldNotAcceptingClientsError(Box<dyn Error + Send + Sync>);

impl MysqldNotAcceptingClientsError {
    /// Wraps the login error, whose type belongs to a crate that the proxy does not depend on.
    pub fn new(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(cause.into())
    }
}

/// The kind of client that needs one of mysqld's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionClass {
    /// A new session on a replica, or a clone.
    Reader,
    /// A new session on the primary.
    New,
    /// A session that comes from the previous primary.
    Migrating,
    /// A client that was refused as `New`, and is admitted only if it logs in as an administrator.
    Administrator,
}

/// Where a gate's session comes from. No client can influence it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionOrigin {
    /// The address of the client or of its standalone proxy, if it is known.
    pub client: Option<IpAddr>,
    /// The node to which they have connected.
    pub node: NodeId,
}

/// The right to one of mysqld's connections, until it is dropped.
pub type ConnectionPermit = Box<dyn Send + Sync>;

/// Inspects and controls the client sessions of this node's mysqld. Sessions are identified by the
/// connection ID in the server's greeting.
pub trait MysqldSessionControl: Send + Sync + 'static {
    /// Records that the session with this id belongs to the gate. Called before its client logs in.
    fn on_session_started(&self, _id: u32, _origin: SessionOrigin) {}

    /// Makes one attempt to kill the session, which then executes nothing more and is disconnected.
    /// A commit that is already in the binlog keeps waiting for its ACK.
    ///
    /// Returns whether the session may still exist. After `false`, any commit of it has finished.
    ///
    /// There is deliberately no way to kill only a statement: mysqld would continue with the
    /// client's pipelined commands, and could commit the transaction without that statement.
    fn kill_session(&self, id: u32) -> BoxFuture<'_, bool>;

    /// Kills all application sessions that are running a statement. Returns those that users had cancelled already, or
    /// `None` if mysqld does not respond.
    fn stop_all_statements(&self) -> BoxFuture<'_, Option<BTreeMap<u32, Cancellation>>> {
        ready(None).boxed()
    }

    /// Returns whether the session has an open transaction that is not being rolled back. Never
    /// returns false without a response from the server.
    fn may_commit(&self, id: u32) -> BoxFuture<'_, bool>;

    /// Checks that the server accepts application connections. The error gives the reason why it
    /// does not, such as `offline_mode` or too many connections.
    fn check_accepts_clients(&self) -> BoxFuture<'_, Result<(), MysqldNotAcceptingClientsError>> {
        ready(Ok(())).boxed()
    }

    /// Reserves a connection, or returns `None` if all that this class may use are taken. Waits for less than three
    /// seconds.
    fn reserve_connection(
        &self,
        _class: ConnectionClass,
    ) -> BoxFuture<'_, Option<ConnectionPermit>> {
        ready(Some(Box::new(()) as ConnectionPermit)).boxed()
    }

    /// Loads mysqld's certificate and key, so that the gate can terminate TLS in mysqld's place.
    ///
    /// # Errors
    /// Fails if mysqld has no certificate, or if it cannot be read.
    fn load_server_tls(&self) -> BoxFuture<'_, std::io::Result<TlsInterceptor>>;
}
