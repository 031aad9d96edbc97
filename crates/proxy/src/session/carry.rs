//! Sessions that go on at another server when theirs is lost. Their client keeps its connection, and is told
//! what is true of the transaction that was open: it was rolled back. Of a commit without an answer the log tells
//! whether it came through.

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

/// Shown by `performance_schema.session_connect_attrs`.
const SESSION: &str = "_quorate_session";

/// Why a session is over.
enum Over {
    /// Its client left, or has been told already.
    Quietly(&'static str),
    /// The client gets this text.
    Told(&'static str, String),
    /// The session could not be migrated. The client gets `cause`, followed by `advice`.
    NotMigrated {
        reason: &'static str,
        cause: String,
        advice: &'static str,
    },
}

impl From<io::Error> for Over {
    fn from(error: io::Error) -> Self {
        tracing::debug!(%error, "a session at the port failed");
        Self::Quietly("client")
    }
}

/// A session of a server.
struct Server {
    io: BoxIo,
    served_by: ServedBy,
    _seat: Option<Seat>,
    since: Instant,
    /// Its id there, by which the log knows it.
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

struct Carried<'p> {
    proxy: &'p Proxy,
    client: BoxIo,
    server: Server,
    /// It is this session's turn to look for a replica.
    turn: Option<SemaphorePermit<'p>>,
    /// What the client has sent, and the server has not got yet.
    up: Buffer,
    /// What the server has sent, and the client has not got yet.
    down: Buffer,
    /// A command that was taken out of the client's bytes.
    waiting: Option<Vec<u8>>,
    /// That command was sent before, and did nothing.
    is_again: bool,
    /// That command waits for this change of a table.
    change: Option<Box<Change>>,
    followed: Followed<'p>,
    /// It is there after the login, where reads go to replicas.
    reader: Option<Reader>,
}

/// Serves one connection until it ends.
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
    // The last word may name a commit.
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

    /// Passes bytes until a command must be looked at, or the server is lost.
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

    /// Takes the client's next packet.
    async fn next_packet(&mut self) -> Result<Vec<u8>, Over> {
        let packet = self.up.packet(&mut self.client).await?;
        packet.ok_or(Over::Quietly("client"))
    }

    async fn tell(&mut self, packet: &[u8]) -> io::Result<()> {
        self.followed.passes_to_client();
        write(&mut self.client, packet).await?;
        self.followed.passed_to_client(packet);
        Ok(())
    }
}

enum Passed {
    On,
    Lost,
    /// A replica may serve it again.
    Recalled,
}

/// Resolves with the next order for a switchover.
async fn next(orders: &mut Option<watch::Receiver<Option<Hold>>>) {
    let changed = match orders {
        Some(orders) => orders.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending().await
    }
}

/// Resolves when the client has closed its connection. What it sends until then is kept.
async fn ended(up: &mut Buffer, client: &mut BoxIo) {
    while up.fill(client).await {}
}
