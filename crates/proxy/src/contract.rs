use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use quorate_binlog::Effects;
use quorate_mysql_wire::ServerError;
use quorate_net::{BoxIo, Endpoint, Net, StandIn};
use quorate_types::{Alteration, ClusterView, Epoch, Gtid, LogIndex, NodeId, Secret};
use tokio::sync::watch;

use crate::{FreshReads, Programs};

/// [`Net`], as far as the ports and the gate need it.
pub trait Connect: Send + Sync + 'static {
    fn open_stream<'a>(&'a self, to: &'a Endpoint) -> BoxFuture<'a, std::io::Result<BoxIo>>;

    fn since_boot(&self) -> Duration;
}

impl<N: Net> Connect for N {
    fn open_stream<'a>(&'a self, to: &'a Endpoint) -> BoxFuture<'a, std::io::Result<BoxIo>> {
        self.connect(to).boxed()
    }

    fn since_boot(&self) -> Duration {
        self.boot_time()
    }
}

/// What the ports know of the cluster, and the one question that decides what passes.
pub trait RoleWatch: Send + Sync + 'static {
    fn view(&self) -> watch::Receiver<Arc<ClusterView>>;

    /// The epoch for which this node's gate was opened, until it is closed by order.
    fn opened(&self) -> watch::Receiver<Option<Epoch>>;

    /// The epoch in which this node's gate is open for reading and writing, none while closed.
    /// It goes to none at once when the lease ends or the gate is closed by order.
    fn serving(&self) -> watch::Receiver<Option<Epoch>>;

    /// Whether at `now` (the gate's own `Net::boot_time`) this node is primary under `epoch` with
    /// a lease that a quorum confirmed recently enough. Cheap enough to be asked for every chunk.
    /// Who is told no finds that [`Self::serving`] has left the epoch.
    fn may_serve(&self, epoch: Epoch, now: Duration) -> bool;

    /// Whether this node's mysqld may serve read-only sessions: a healthy replica that is a member,
    /// not errant, and heard a leader lately.
    fn may_serve_reads(&self) -> bool;

    /// Changes before a name at this node's server comes to mean what it does not mean elsewhere.
    fn local_names(&self) -> watch::Receiver<u64> {
        watch::Sender::default().subscribe()
    }

    /// Programs of the servers, as this node knows them.
    fn programs(&self) -> watch::Receiver<Arc<Programs>> {
        watch::Sender::default().subscribe()
    }

    /// What reads ask that wait for new data; none where nothing can tell.
    fn fresh_reads(&self) -> Option<Arc<dyn FreshReads>> {
        None
    }
}

/// What the log says of commits whose answers were lost.
pub trait Outcomes: Send + Sync + 'static {
    /// Up to where the log is known here.
    fn applied(&self) -> LogIndex;

    /// The transactions that a connection to the epoch's primary wrote, of the entries behind `after`, in the log's
    /// order. It waits until the epoch is over: there will be no others. None if that cannot be said.
    fn accepted(
        &self,
        epoch: Epoch,
        connection: u32,
        after: LogIndex,
    ) -> BoxFuture<'_, Option<Vec<Gtid>>>;

    /// Resolves when the log has accepted a transaction, which may be never.
    fn until_accepted(&self, _gtid: Gtid) -> BoxFuture<'_, ()> {
        std::future::pending().boxed()
    }

    /// What one of them did, of the entries behind `after`. None if the log does not tell.
    fn effects(&self, _gtid: Gtid, _after: LogIndex) -> BoxFuture<'_, Option<Effects>> {
        ready(None).boxed()
    }
}

/// The primary's node, which changes large tables in small steps for clients.
pub trait TableChanges: Send + Sync + 'static {
    /// The settings of a session on which the meaning of its change depends.
    fn settings(&self) -> &'static [&'static str];

    /// No other change has it.
    fn new_ticket(&self) -> String;

    /// Takes about a second at most, but for [`AlterStep::Try`] and [`AlterStep::Start`]. None if no primary answered:
    /// the step may have been done. Each may be repeated, also at the next primary, and a ticket starts one change.
    fn ask<'a>(
        &'a self,
        step: AlterStep,
        ticket: &'a str,
        alteration: &'a Alteration,
    ) -> BoxFuture<'a, Option<AlterAnswer>>;
}

/// In their order. The node changes the table with its own account, so the client's privileges are checked behind the
/// first step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlterStep {
    /// Whether the table is large.
    Look,
    /// Whether the change touches its rows.
    Try,
    Start,
    Wait,
    Stop,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlterAnswer {
    /// The statement goes to the server as it is.
    Plain,
    NextStep,
    /// Another change comes first.
    Later,
    /// Under this ticket, which is that of an earlier client if that asked for the same.
    Runs(String),
    Changed,
    /// The table is as it was.
    Failed(ServerError),
    /// The primary knows no change with the ticket.
    Unknown,
}

/// What servers ask of their clients.
pub trait Accounts: Send + Sync + 'static {
    /// Whether the server of a node would let a client in through its gate, as of some moment after the call. Nobody
    /// logs in for a client without that: a server may lock the account of whoever shows it a wrong password.
    fn lets_in<'a>(
        &'a self,
        node: NodeId,
        user: &'a str,
        password: &'a Secret,
    ) -> BoxFuture<'a, Result<(), NoLogin>>;

    /// Returns whether the server of a node is known not to have died. Call it as soon as a session there is lost: a
    /// server that has been restarted since cannot be distinguished from one that kept running.
    fn server_survived(&self, _node: NodeId) -> BoxFuture<'_, bool> {
        ready(false).boxed()
    }
}

/// Why no login is tried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoLogin {
    /// The server would refuse it.
    Refused(String),
    /// Nobody could tell: it may be possible later.
    Unclear(String),
}

/// The sessions of this node's mysqld, by the ids of their greetings.
pub trait ServerSessions: Send + Sync + 'static {
    /// Stops what a session executes, if it does: that is rolled back, except for a commit that is in
    /// the binlog or on its way there. Resolves when the server was told so; until then it tries. The
    /// session stays, so that the end of its connection is the end of all that it did.
    fn stop_statement(&self, id: u32) -> BoxFuture<'_, ()>;

    /// The same for all that applications execute.
    fn stop_statements(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    /// Whether a session has a transaction that is not being rolled back. Also true if
    /// the server does not say.
    fn may_commit(&self, id: u32) -> BoxFuture<'_, bool>;

    /// Whether there are such routines. Also true if the server does not say.
    fn has_routines(&self, kind: Writing) -> BoxFuture<'_, bool>;

    /// Why the server keeps applications out, if it does: by a setting such as `offline_mode`, or since it is full.
    fn lets_in(&self) -> BoxFuture<'_, Result<(), String>> {
        ready(Ok(())).boxed()
    }

    /// TLS in mysqld's place.
    ///
    /// # Errors
    /// If mysqld has no certificate, or it cannot be read.
    fn stand_in(&self) -> std::io::Result<StandIn>;
}

/// Stored routines that may write although the sessions of their callers are read-only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writing {
    /// Procedures that ask for a transaction that writes.
    Procedures,
    /// Functions that write, if the statement that calls them may.
    Functions,
}
