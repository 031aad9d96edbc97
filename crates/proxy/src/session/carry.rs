//! The main loop of a client session, which migrates to another server when its server is lost.
//!
//! The client keeps its connection to the proxy. If a transaction was open, the client gets an
//! error that reports the rollback. If a commit received no response, the Raft log shows whether it
//! was accepted.
//!
//! Most bytes are forwarded by the pump. A command that needs special handling is intercepted: the
//! submodules run preparatory steps for it, route reads of the split port to replicas, turn an
//! `ALTER TABLE` into an online schema change, and translate the ids of connections and prepared
//! statements.

mod alter;
mod command;
mod dump;
mod fate;
mod first_login;
mod followed;
mod kill;
mod known_answer;
mod meet;
mod moves;
mod need;
mod offer;
mod reader;
mod relogin;
mod retry;
mod same_session;
mod statements;

use std::io;
use std::sync::Arc;

use quorate_net::BoxIo;
use tokio::sync::{SemaphorePermit, watch};
use tokio::time::Instant;

use crate::login::authenticate::Account;
use crate::packets::frames::write;
use crate::packets::last_word::say_why;
use crate::pump::{Buffer, End, Watch, pump_from};
use crate::way::hold::Hold;
use crate::way::port::{Port, may_return};
use crate::way::proxy::Proxy;
use crate::way::readers::Seat;
use crate::way::{ServedBy, Way};
use alter::Change;
use followed::Followed;
use reader::Reader;

/// Name of the connection attribute that holds the connection id which the proxy gave the client.
/// It is visible in `performance_schema.session_connect_attrs`.
const SESSION: &str = "_quorate_session";

/// The reason why a client session is closed. The `&'static str` in each variant is the `reason`
/// label of the metric that counts closed sessions.
enum Over {
    /// No error is sent, because the client has disconnected or has already received one.
    Quietly(&'static str),
    /// The client receives an error with this message.
    Told(&'static str, String),
    /// The session could not be migrated. The client receives an error with `cause`, followed by
    /// `advice`.
    NotMigrated {
        reason: &'static str,
        cause: String,
        advice: &'static str,
    },
}

impl From<io::Error> for Over {
    fn from(error: io::Error) -> Self {
        tracing::debug!(%error, "closing client session after an I/O error");
        Self::Quietly("client")
    }
}

/// A logged-in connection to the mysqld that currently serves a client session.
struct Server {
    io: BoxIo,
    served_by: ServedBy,
    _seat: Option<Seat>,
    since: Instant,
    /// The server's connection id, by which the session's transactions are found in the Raft log.
    connection: u32,
}

impl Server {
    fn new(way: Way, connection: u32) -> Self {
        Self {
            io: way.gate,
            served_by: way.served_by,
            _seat: way.seat,
            since: Instant::now(),
            connection,
        }
    }
}

/// A client connection together with its current backend session.
struct Carried<'p> {
    proxy: &'p Proxy,
    client: BoxIo,
    server: Server,
    /// Permit that limits how many sessions search for a replica at once.
    turn: Option<SemaphorePermit<'p>>,
    /// Bytes received from the client and not yet sent to the server.
    up: Buffer,
    /// Bytes received from the server and not yet sent to the client.
    down: Buffer,
    /// An intercepted command that has not been handled yet.
    waiting: Option<Vec<u8>>,
    /// Whether the pending command is a retry: it was already sent to a lost server, and the
    /// tracker has already recorded it.
    is_again: bool,
    /// The online schema change whose result the pending command is waiting for.
    change: Option<Box<Change>>,
    followed: Followed<'p>,
    /// Routes reads to replicas. Set after the login, and only on the split port.
    reader: Option<Reader>,
}

/// Serves one client connection until it is closed.
pub(crate) async fn session(proxy: &Arc<Proxy>, client: BoxIo, way: Way, port: Port) {
    let metrics = proxy.metrics_of(&port);
    if let Port::ReadOnly(Some(terms)) = &port {
        terms.reads();
    }
    let open = metrics.open();
    let mut session = Carried {
        proxy,
        client,
        server: Server::new(way, 0),
        turn: None,
        up: Buffer::new(),
        down: Buffer::new(),
        waiting: None,
        is_again: false,
        change: None,
        followed: Followed::new(proxy, &port),
        reader: None,
    };
    let over = match session.log_in().await {
        Ok(account) => {
            if let Port::Split(terms) = &port {
                session.reader = Some(Reader::new(&account, terms.clone()));
            }
            session.run(&account).await
        }
        Err(over) => over,
    };
    let Carried {
        client,
        server,
        mut followed,
        ..
    } = session;
    // The closing error may report a commit, so count that commit before sending the error.
    drop((server, open, followed.telling.take()));
    match over {
        Over::Quietly(reason) => metrics.closed(reason),
        Over::Told(reason, text) => {
            metrics.closed(reason);
            say_why(client, &followed.framing, &text).await;
        }
        Over::NotMigrated {
            reason,
            cause,
            advice,
        } => {
            metrics.closed(reason);
            let text = format!("{cause} {advice}");
            say_why(client, &followed.framing, &text).await;
        }
    }
}

impl Carried<'_> {
    async fn run(&mut self, account: &Account) -> Over {
        loop {
            if let Err(over) = self.step(account).await {
                return Box::pin(self.give_change_up(over)).await;
            }
        }
    }

    async fn step(&mut self, account: &Account) -> Result<(), Over> {
        let passed = match self.waiting.take() {
            Some(command) => self.say(command).await?,
            None => self.pass().await?,
        };
        match passed {
            Passed::On => {}
            Passed::Lost => {
                self.read_on().await?;
                self.go_on(account).await?;
            }
            Passed::Recalled => self.go_back(account).await,
        }
        Ok(())
    }

    /// Forwards bytes until a command is intercepted, the server is lost, the switchover state
    /// changes, or the session may move back to a replica.
    async fn pass(&mut self) -> Result<Passed, Over> {
        let mut orders = self.followed.orders();
        if self.followed.is_to_be_asked() {
            if self.make_sure().await.is_err() {
                return Ok(Passed::Lost);
            }
            self.followed.is_attentive = true;
            self.followed.note_activity();
        }
        let served = (self.server.served_by, self.server.since);
        let end = tokio::select! {
            biased;
            () = self.proxy.served_no_more(self.server.served_by) => return Ok(Passed::Lost),
            turn = may_return(self.proxy, self.followed.port, served) => {
                self.turn = Some(turn);
                return Ok(Passed::Recalled);
            }
            () = next(&mut orders) => return Ok(Passed::On),
            end = pump_from(
                &mut self.up,
                &mut self.down,
                &mut self.client,
                &mut self.server.io,
                &mut self.followed,
            ) => end,
        };
        match end {
            End::ServerClosed => Ok(Passed::Lost),
            End::ClientClosed | End::Barred => Err(Over::Quietly("client")),
            End::TakenOver => {
                self.waiting = Some(self.next_packet().await?);
                Ok(Passed::On)
            }
        }
    }

    /// Reads the client's next packet.
    async fn next_packet(&mut self) -> Result<Vec<u8>, Over> {
        let packet = self.up.packet(&mut self.client).await?;
        packet.ok_or(Over::Quietly("client"))
    }

    /// Sends a packet to the client, and records it in the tracker.
    async fn tell(&mut self, packet: &[u8]) -> io::Result<()> {
        self.followed.passes_to_client();
        write(&mut self.client, packet).await?;
        self.followed.passed_to_client(packet);
        Ok(())
    }
}

/// The result of one step of the session's main loop.
enum Passed {
    On,
    /// The backend connection was lost, so the session must migrate.
    Lost,
    /// The primary is serving this read-only session as a fallback, and a replica is available
    /// again.
    Recalled,
}

/// Resolves when the switchover state changes. Never resolves if `updates` is `None`.
async fn next(orders: &mut Option<watch::Receiver<Option<Hold>>>) {
    let changed = match orders {
        Some(orders) => orders.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending().await
    }
}

/// Resolves when the peer closes its connection. Bytes that arrive until then are kept in the
/// buffer.
async fn ended(up: &mut Buffer, client: &mut BoxIo) {
    while up.fill(client).await {}
}
