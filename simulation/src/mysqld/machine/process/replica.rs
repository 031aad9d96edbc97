//! Replication in a simulated mysqld: a receiver thread fills the relay log, and an applier thread
//! executes it with some lag.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_binlog::build::EventBuilder;
use quorate_binlog::{
    ChecksumAlgorithm, Event, EventHeader, EventType, GtidEvent, PositionInTransaction,
    TransactionBoundaryParser,
};
use quorate_mysql_wire::{
    BinlogDumpPacket, ConnectOptions, Connection, ReplicaConnection, ReplicaOptions,
    RequestedBinlogChecksum,
};
use quorate_net::{Endpoint, Net};
use quorate_types::{Gtid, Secret};
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::Process;
use crate::mysqld::binlog::decode_change;
use crate::mysqld::engine::{Change, MISCOMPUTED, UNREPLAYABLE};
use crate::mysqld::error::{ApplierError, ReplicationReceiveError};

/// Delay before the receiver reconnects, as set by `SOURCE_CONNECT_RETRY`.
const CONNECT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time without data after which the receiver disconnects, as set by `replica_net_timeout`.
const NET_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of transactions in the relay log.
const RELAY_LOG_TXNS_MAX: usize = 1000;
/// Interval at which a blocked receiver or applier checks whether it can continue.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Address and credentials of the replication source.
#[derive(Clone, Debug)]
pub(crate) struct ReplicationSource {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) user: String,
    pub(crate) password: String,
}

/// A transaction in the relay log: its GTID event and its changes.
type RelayedTransaction = (GtidEvent, Vec<Change>);

/// The state of the server's only replication channel.
#[derive(Default)]
pub(crate) struct ReplicationChannel {
    pub(crate) source: Option<ReplicationSource>,
    pub(crate) receiving: bool,
    pub(crate) applying: bool,
    pub(crate) receive_error: String,
    pub(crate) apply_error: String,
    relay_log: VecDeque<RelayedTransaction>,
    arrived: Arc<Notify>,
    /// Handle of the receiver task, or `None` if it is not running.
    pub(crate) receiver: Option<AbortHandle>,
    applier: Option<AbortHandle>,
}

impl Process {
    pub(crate) fn start_replica(self: &Arc<Self>, user: String, password: String) {
        self.stop_replica();
        self.start_receiver(user, password);
        self.start_applier();
    }

    /// Starts the applier, unless it is already running.
    pub(crate) fn start_applier(self: &Arc<Self>) {
        if self.volatile(|state| state.replica.applying) {
            return;
        }
        let applier = self.clone();
        let thread = self.spawn(async move { applier.apply_all().await });
        self.volatile(|state| {
            state.replica.applier = Some(thread);
            state.replica.applying = true;
            state.replica.apply_error.clear();
        });
    }

    /// Starts the receiver with these credentials, unless it is already running.
    pub(crate) fn start_receiver(self: &Arc<Self>, user: String, password: String) {
        let source = self.volatile(|state| {
            let replica = &mut state.replica;
            let source = replica.source.as_mut()?;
            (source.user, source.password) = (user, password);
            replica.receiver.is_none().then(|| source.clone())
        });
        let Some(source) = source else { return };
        let receiver = self.clone();
        let thread = self.spawn(async move { receiver.receive(source).await });
        self.volatile(|state| state.replica.receiver = Some(thread));
    }

    /// Stops the receiver with `error`, as a relay log failure does.
    pub(crate) fn fail_receiver(&self, error: &str) {
        self.volatile(|state| {
            if let Some(thread) = state.replica.receiver.take() {
                thread.abort();
            }
            state.replica.receiving = false;
            state.replica.receive_error = error.to_owned();
        });
    }

    /// Stops the applier with `error`. It continues normally when it is started again.
    pub(crate) fn fail_applier(&self, error: &str) {
        self.volatile(|state| {
            if let Some(thread) = state.replica.applier.take() {
                thread.abort();
            }
            state.replica.applying = false;
            state.replica.apply_error = error.to_owned();
        });
    }

    /// Stops the receiver and the applier, and discards the relay log.
    pub(crate) fn stop_replica(&self) {
        self.volatile(|state| {
            let replica = &mut state.replica;
            let threads = [replica.receiver.take(), replica.applier.take()];
            threads.iter().flatten().for_each(AbortHandle::abort);
            state.replica.relay_log.clear();
            state.replica.receiving = false;
            state.replica.applying = false;
            state.replica.apply_error.clear();
            state.replica.receive_error.clear();
        });
    }

    async fn receive(self: Arc<Self>, source: ReplicationSource) {
        loop {
            let error = self.receive_once(&source).await;
            // Error 1236 is fatal: a replica does not reconnect after it. The pattern matches the
            // `Display` text of `ServerError`.
            if error.contains("(error 1236") {
                return self.fail_receiver(&error);
            }
            self.volatile(|state| {
                state.replica.receiving = false;
                state.replica.receive_error = error;
            });
            tokio::time::sleep(CONNECT_RETRY_DELAY).await;
        }
    }

    /// Connects to the source and receives transactions until an error occurs. Returns the error
    /// message.
    async fn receive_once(&self, source: &ReplicationSource) -> String {
        let connected = timeout(NET_TIMEOUT, self.connect_to_source(source)).await;
        let mut reader = match connected {
            Ok(Ok(reader)) => reader,
            Ok(Err(error)) => return error.to_string(),
            Err(_) => return "timed out connecting to the source".to_owned(),
        };
        let mut decoder = TransactionDecoder::default();
        loop {
            let packet = match timeout(NET_TIMEOUT, reader.next()).await {
                Ok(Ok(packet)) => packet,
                Ok(Err(error)) => return error.to_string(),
                Err(_) => return "timed out waiting for events from the source".to_owned(),
            };
            self.wait_if_paused().await;
            let chunk = match packet {
                BinlogDumpPacket::Event(chunk) => chunk,
                BinlogDumpPacket::Eof => return "the source ended the binlog stream".to_owned(),
                BinlogDumpPacket::Error(error) => return error.to_string(),
            };
            self.volatile(|state| {
                state.replica.receiving = true;
                state.replica.receive_error.clear();
            });
            match decoder.push(&chunk.bytes, chunk.first, chunk.last) {
                Ok(Some(transaction)) => self.append_to_relay_log(transaction).await,
                Ok(None) => {}
                Err(error) => return error.to_string(),
            }
        }
    }

    async fn append_to_relay_log(&self, transaction: RelayedTransaction) {
        while self.volatile(|state| state.replica.relay_log.len() >= RELAY_LOG_TXNS_MAX) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let arrived = self.volatile(|state| {
            state.replica.relay_log.push_back(transaction);
            state.replica.arrived.clone()
        });
        arrived.notify_one();
    }

    async fn connect_to_source(
        &self,
        source: &ReplicationSource,
    ) -> Result<quorate_mysql_wire::BinlogDumpReader, ReplicationReceiveError> {
        let endpoint = Endpoint::Tcp(format!("{}:{}", source.host, source.port));
        let io = self.machine.net().connect(&endpoint).await?;
        let options = ConnectOptions {
            user: source.user.clone(),
            password: Secret::new(source.password.clone()),
            secure_transport: true,
            ..ConnectOptions::default()
        };
        let connection = Connection::connect(io, &options).await?;
        let uuid = self.with_datadir(|dir| dir.uuid);
        let options = ReplicaOptions {
            server_id: self.settings.server_id,
            server_uuid: uuid.unwrap_or_default(),
            heartbeat_period: Duration::from_secs(1),
            checksum: RequestedBinlogChecksum::SameAsSource,
            semi_sync: false,
        };
        let replica = ReplicaConnection::prepare(connection, &options).await?;
        // Do not request transactions that are still waiting in the relay log.
        let mut received = self.executed_set();
        self.volatile(|state| {
            for (event, _) in &state.replica.relay_log {
                received.insert(event.gtid);
            }
        });
        let (reader, _acks) = replica.dump_gtid(&received).await?;
        Ok(reader)
    }

    async fn apply_all(self: Arc<Self>) {
        let arrived = self.volatile(|state| state.replica.arrived.clone());
        loop {
            let next = self.volatile(|state| state.replica.relay_log.front().cloned());
            let Some(next) = next else {
                arrived.notified().await;
                continue;
            };
            self.machine.apply_delay().await;
            self.wait_if_paused().await;
            while !next.1.is_empty() && self.machine.with(|state| state.applier_blocked) {
                self.record_no_ops_early();
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            // With the semi-sync source enabled, the applier's commits would wait for an ACK.
            while self.is_on("rpl_semi_sync_source_enabled") {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let binlog_guard = self.binlog_lock.clone().lock_owned().await;
            let (done, applied) = oneshot::channel();
            let applier = self.clone();
            // Use a separate task, because `STOP REPLICA` aborts the applier but lets the current
            // transaction finish.
            self.spawn(async move {
                let _ = done.send(applier.apply(next).await);
                drop(binlog_guard);
            });
            match applied.await {
                Ok(Ok(())) => {
                    self.volatile(|state| state.replica.relay_log.pop_front());
                }
                Ok(Err(error)) => {
                    self.volatile(|state| {
                        state.replica.applying = false;
                        state.replica.apply_error = error.to_string();
                    });
                    return;
                }
                Err(_) => return,
            }
        }
    }

    /// Records the GTIDs of relayed transactions that change nothing, although an earlier
    /// transaction is still blocked. MySQL does this for some statements, such as `OPTIMIZE TABLE`.
    fn record_no_ops_early(&self) {
        let relayed = self.volatile(|state| state.replica.relay_log.clone());
        let no_ops = relayed.iter().filter(|(_, changes)| changes.is_empty());
        for (event, _) in no_ops {
            self.record_gtid(event.gtid);
        }
    }

    /// Records a GTID in the engine, like a row in `mysql.gtid_executed`.
    fn record_gtid(&self, gtid: Gtid) {
        self.with_datadir(|dir| {
            dir.engine.executed.insert(gtid);
            dir.engine.no_op_gtids.insert(gtid);
        });
    }

    /// Applies a relayed transaction. Like a real replica, the server re-encodes it for its own
    /// binlog.
    async fn apply(&self, (event, changes): RelayedTransaction) -> Result<(), ApplierError> {
        let gtid = event.gtid;
        if self.executed_set().contains(gtid) {
            return Ok(());
        }
        // A repeated transaction succeeds, as in a table without a key, so that the invariants see it.
        let is_repeated =
            || self.with_datadir(|dir| dir.engine.history.iter().any(|(done, _)| *done == gtid));
        if let Some(key) = self.find_duplicate_key(&changes)
            && is_repeated() != Some(true)
        {
            return Err(ApplierError::DuplicateKey { gtid, key });
        }
        if let [
            Change::Alter {
                key: UNREPLAYABLE, ..
            },
        ] = changes[..]
        {
            return Err(ApplierError::Unreplayable { gtid });
        }
        let xid = self.with_datadir(|dir| dir.engine.prepare(&changes));
        let xid = xid.unwrap_or_default();
        let events = EventBuilder {
            commit_us: event.original_commit_us + 1,
            original_commit_us: Some(event.original_commit_us),
            ..EventBuilder::new(self.settings.server_id)
        };
        self.append_to_binlog(&events, gtid, xid, &changes);
        self.commit_in_engine(xid);
        if let [
            Change::Alter {
                key: MISCOMPUTED,
                value,
            },
        ] = changes[..]
        {
            self.with_datadir(|dir| dir.engine.registers.insert(MISCOMPUTED, value + 1));
        }
        self.logged.send_modify(|count| *count += 1);
        self.record_visible(&[gtid]);
        Ok(())
    }
}

/// Reassembles transactions from the chunks of a binlog stream.
#[derive(Default)]
struct TransactionDecoder {
    assembler: TransactionBoundaryParser,
    algorithm: ChecksumAlgorithm,
    partial: BytesMut,
    current: Option<RelayedTransaction>,
}

impl TransactionDecoder {
    fn push(
        &mut self,
        bytes: &[u8],
        first: bool,
        last: bool,
    ) -> Result<Option<RelayedTransaction>, ReplicationReceiveError> {
        if first {
            self.partial.clear();
        }
        self.partial.extend_from_slice(bytes);
        if !last {
            return Ok(None);
        }
        let bytes = self.partial.split().freeze();
        let header = EventHeader::parse(&bytes)?;
        if header.event_type == EventType::FORMAT_DESCRIPTION {
            let format = quorate_binlog::FormatDescription::parse(bytes.clone());
            self.algorithm = format?.algorithm;
        }
        // Ignore rotate events: the first one arrives before the checksum algorithm is known, and
        // none is needed here.
        if header.event_type == EventType::ROTATE {
            return Ok(None);
        }
        let event = Event::parse(bytes, self.algorithm)?;
        match self.assembler.push(&event)? {
            PositionInTransaction::Outside => {}
            PositionInTransaction::Begin(event) => self.current = Some((event, Vec::new())),
            PositionInTransaction::Within => {
                if let (Some((_, changes)), Some(change)) =
                    (&mut self.current, decode_change(&event))
                {
                    changes.push(change);
                }
            }
            PositionInTransaction::End(_) => {
                let mut complete = self.current.take();
                if let (Some((_, changes)), Some(change)) = (&mut complete, decode_change(&event)) {
                    changes.push(change);
                }
                return Ok(complete);
            }
        }
        Ok(None)
    }
}
