//! The model of a gate and its mysqld, with one table of keys. It panics at a statement that it does not know.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::pending;
use quorate_mysql_wire::{CACHING_SHA2, RsaPasswordKey, ServerGreeting};
use quorate_net::BoxIo;
use quorate_types::NodeId;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::client::{CAPABILITIES, UNPRIVILEGED_USER};
use super::cluster::{Cluster, Loss, Transaction, epoch_of, gtid_at};
use super::script::{DUPLICATE_KEY, Login, SLOW_KEY};
use crate::Cancellation;
use crate::gate::protocol::{GateHandshakeReply, GateHandshakeRequest};
use crate::packets::frames::{HEADER_BYTES, packet, read_frame, write};
use crate::packets::protocol::{
    COM_PING, COM_QUERY, COM_RESET_CONNECTION, COM_STMT_EXECUTE, COM_STMT_PREPARE,
    MIGRATION_CAPABILITIES, SERVER_SESSION_STATE_CHANGED, SERVER_STATUS_AUTOCOMMIT,
    SERVER_STATUS_IN_TRANS,
};

const SLOW_INSERT_TIME: Duration = Duration::from_secs(5);
const ROLLBACK_TIME: Duration = Duration::from_millis(50);
const COLUMN: &[u8] = b"\x03def\0\0\0\x01c\0\x0c\x3f\0\x01\0\0\0\xfd\0\0\0\0\0";

static KEY: LazyLock<RsaPasswordKey> = LazyLock::new(|| RsaPasswordKey::generate().unwrap());

type Packets = Vec<Vec<u8>>;

/// Serves one connection until it closes or its server is lost.
pub(super) async fn serve(cluster: Arc<Cluster>, node: NodeId, login: Login, io: BoxIo) {
    let killed = watch::Sender::default();
    let id = {
        let connections = &mut cluster.state.lock().connections;
        // Each server counts from 1, so a session's old id belongs to another connection on the next one.
        let id = 1 + connections.keys().filter(|key| key.0 == node).count() as u32;
        connections.insert((node, id), killed.clone());
        id
    };
    let (mut losses, mut closed) = (cluster.losses.subscribe(), killed.subscribe());
    let mut connection = Connection {
        cluster: cluster.clone(),
        node,
        id,
        io,
        sequence: 0,
        killed,
        may_kill: true,
        session: Session::default(),
        last_statement_id: 0,
    };
    let is_silent = tokio::select! {
        biased;
        Ok(all) = losses.wait_for(|all| all.contains_key(&node)) => all[&node] == Loss::Silence,
        _ = closed.wait_for(|killed| *killed == Some(Cancellation::Connection)) => false,
        _ = connection.run(login) => false,
    };
    if is_silent {
        pending().await
    }
}

/// The state that a reset discards.
#[derive(Default)]
struct Session {
    is_manual: bool,
    /// The keys of the open transaction.
    transaction: Option<Vec<u8>>,
    savepoint: Option<usize>,
    tracks_gtids: bool,
    is_marked: bool,
    statement_ids: Vec<u8>,
}

struct Connection {
    cluster: Arc<Cluster>,
    node: NodeId,
    id: u32,
    io: BoxIo,
    sequence: u8,
    killed: watch::Sender<Option<Cancellation>>,
    may_kill: bool,
    session: Session,
    last_statement_id: u8,
}

fn error(code: u16) -> Packets {
    vec![[&[0xff][..], &code.to_le_bytes(), b"#HY000model"].concat()]
}

impl Connection {
    async fn read(&mut self) -> Option<Vec<u8>> {
        let mut frame = read_frame(&mut self.io).await.ok()??;
        self.cluster.point(self.node).await;
        self.sequence = frame[HEADER_BYTES - 1] + 1;
        Some(frame.split_off(HEADER_BYTES))
    }

    async fn write(&mut self, payload: &[u8]) -> Option<()> {
        self.cluster.point(self.node).await;
        let packet = packet(self.sequence, payload);
        self.sequence += 1;
        write(&mut self.io, &packet).await.ok()
    }

    async fn run(&mut self, login: Login) -> Option<()> {
        GateHandshakeRequest::read(&mut self.io).await.ok()?;
        let epoch = Some(epoch_of(self.node));
        GateHandshakeReply::Open { epoch }
            .write(&mut self.io)
            .await
            .ok()?;
        self.authenticate(login).await?;
        loop {
            let command = self.read().await?;
            self.killed.send_replace(None);
            for payload in self.execute(&command).await {
                self.write(&payload).await?;
            }
            if let Some(cancelled) = self.cluster.state.lock().cancelled.get_mut(&self.node) {
                cancelled.remove(&self.id);
            }
            // The server can be lost while the session is idle.
            self.cluster.point(self.node).await;
        }
    }

    async fn authenticate(&mut self, login: Login) -> Option<()> {
        let greeting = ServerGreeting {
            version: "8.4.0".to_owned(),
            connection_id: self.id,
            capabilities: CAPABILITIES | MIGRATION_CAPABILITIES,
            scramble: [b'a' + self.node.0 as u8; 20],
            plugin: CACHING_SHA2.to_owned(),
        };
        self.write(&greeting.to_payload()).await?;
        self.may_kill = !self.read().await?[32..].starts_with(UNPRIVILEGED_USER.as_bytes());
        match login {
            Login::Unfaulted => {}
            Login::Fast => self.write(&[1, 3]).await?,
            Login::Full => {
                self.write(&[1, 4]).await?;
                assert_eq!(self.read().await?, [2]);
                self.write(&[&[1], KEY.public_pem().as_bytes()].concat())
                    .await?;
                self.read().await?;
            }
        }
        self.write(&self.ok(0, 0, None)).await
    }

    /// Builds an OK packet, which reports the transaction at a position of the log.
    fn ok(&self, header: u8, rows: u8, committed: Option<usize>) -> Vec<u8> {
        let flag = |is_set: bool, flag: u16| if is_set { flag } else { 0 };
        let gtid = committed.filter(|_| self.session.tracks_gtids).map(gtid_at);
        let status = flag(!self.session.is_manual, SERVER_STATUS_AUTOCOMMIT)
            | flag(self.session.transaction.is_some(), SERVER_STATUS_IN_TRANS)
            | flag(gtid.is_some(), SERVER_SESSION_STATE_CHANGED);
        let mut payload = [&[header, rows, 0][..], &status.to_le_bytes(), &[0, 0]].concat();
        if let Some(text) = gtid.map(|gtid| gtid.to_string()) {
            let length = text.len() as u8;
            payload.extend([0, length + 4, 3, length + 2, 0, length]);
            payload.extend(text.as_bytes());
        }
        payload
    }

    fn done(&self) -> Packets {
        vec![self.ok(0, 0, None)]
    }

    fn rows(&self, value: Option<&str>) -> Packets {
        let row = value.map(|value| [&[value.len() as u8], value.as_bytes()].concat());
        let header = [vec![1], COLUMN.to_vec()].into_iter();
        header.chain(row).chain([self.ok(0xfe, 0, None)]).collect()
    }

    /// Ends the open transaction, and returns its position in the log if it has written.
    fn commit(&mut self) -> Option<usize> {
        self.session.savepoint = None;
        let keys = self
            .session
            .transaction
            .take()
            .filter(|keys| !keys.is_empty())?;
        let log = &mut self.cluster.state.lock().log;
        log.push(Transaction {
            node: self.node,
            connection_id: self.id,
            is_marked: self.session.is_marked,
            keys,
        });
        Some(log.len() - 1)
    }

    /// Opens a transaction if autocommit is off, as any use of the table does. Returns whether one is open.
    fn use_table(&mut self) -> bool {
        if self.session.is_manual {
            self.session.transaction.get_or_insert_default();
        }
        self.session.transaction.is_some()
    }

    async fn insert(&mut self, key: u8) -> Packets {
        let is_open = self.use_table();
        if key == DUPLICATE_KEY {
            return error(1062);
        }
        if key == SLOW_KEY {
            self.cluster.state.lock().slow_connection = Some((self.node, self.id));
            let is_killed = timeout(SLOW_INSERT_TIME, self.killed.subscribe().changed()).await;
            if is_killed.is_ok() {
                sleep(ROLLBACK_TIME).await;
                return error(1317);
            }
        }
        self.session.transaction.get_or_insert_default().push(key);
        let committed = if is_open { None } else { self.commit() };
        vec![self.ok(0, 1, committed)]
    }

    async fn execute(&mut self, command: &[u8]) -> Packets {
        match *command {
            [COM_PING] => self.done(),
            [COM_RESET_CONNECTION] => {
                self.session = Session::default();
                self.done()
            }
            [COM_STMT_PREPARE, ..] => {
                self.last_statement_id += 1;
                let id = self.last_statement_id;
                self.session.statement_ids.push(id);
                vec![vec![0, id, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0], COLUMN.to_vec()]
            }
            [COM_STMT_EXECUTE, id, .., key] if self.session.statement_ids.contains(&id) => {
                self.insert(key).await
            }
            [COM_QUERY, ..] => self.query(str::from_utf8(&command[1..]).unwrap()).await,
            _ => panic!("the model does not know the command {command:?}"),
        }
    }

    async fn query(&mut self, sql: &str) -> Packets {
        let session = &mut self.session;
        let length = session.transaction.as_ref().map(Vec::len);
        match sql {
            "BEGIN" | "COMMIT" => {
                let committed = self.commit();
                self.session.transaction = (sql == "BEGIN").then(Vec::new);
                return vec![self.ok(0, 0, committed)];
            }
            "ROLLBACK" => (session.transaction, session.savepoint) = (None, None),
            "SET autocommit=0" => session.is_manual = true,
            "SAVEPOINT s" => session.savepoint = length.or(session.is_manual.then_some(0)),
            "ROLLBACK TO SAVEPOINT s" => match session.savepoint {
                Some(at) => session
                    .transaction
                    .iter_mut()
                    .for_each(|keys| keys.truncate(at)),
                None => return error(1305),
            },
            "SELECT COUNT(*) FROM t" => {
                self.use_table();
                let committed = self
                    .cluster
                    .state
                    .lock()
                    .log
                    .iter()
                    .map(|one| one.keys.len())
                    .sum::<usize>();
                return self.rows(Some(&(committed + length.unwrap_or(0)).to_string()));
            }
            _ => {
                return match sql.strip_prefix("INSERT INTO t VALUES (") {
                    Some(key) => {
                        self.insert(key.trim_end_matches(')').parse().unwrap())
                            .await
                    }
                    None => self.administer(sql),
                };
            }
        }
        self.done()
    }

    /// Executes a `KILL`, or one of the proxy's own statements.
    fn administer(&mut self, sql: &str) -> Packets {
        match sql.split(' ').collect::<Vec<_>>()[..] {
            ["KILL", ..] if !self.may_kill => return error(1095),
            ["KILL", kind, id] => {
                let target = (self.node, id.parse().unwrap());
                if !self
                    .cluster
                    .kill(target, Cancellation::new(kind == "QUERY"))
                {
                    return error(1094);
                }
            }
            ["SET", "SESSION", "session_track_gtids", ..] => self.session.tracks_gtids = true,
            ["SET", "SESSION", "character_set_client", "=", value, ..] => {
                self.session.is_marked = value == "CASE";
            }
            ["SET", "SESSION", "session_track_state_change", ..]
            | ["SET", "last_insert_id", ..] => {}
            ["SELECT", "1", "LIMIT", count] => return self.rows((count == "1").then_some("1")),
            ["SELECT", "PROCESSLIST_ID", ..] => return self.rows(None),
            _ if sql.contains("quorate_settings") => return self.rows(Some("0")),
            _ if sql.contains("information_schema.COLUMNS") => return self.rows(Some("1 0 0 ")),
            _ => panic!("the model does not know the statement {sql}"),
        }
        self.done()
    }
}
