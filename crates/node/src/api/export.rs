//! Streams the accepted transactions to gRPC clients as binlog files.
//!
//! The events come from this node's feed (its built-in MySQL replication source), so the files
//! contain what any feed consumer receives. Unlike other consumers, an archive does not wait for a
//! mysqld to apply the transactions, because its client never queries a server about them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_binlog::{
    ChecksumAlgorithm, Event, EventHeader, EventType, FLAG_ARTIFICIAL, MAGIC,
    PositionInTransaction, RotateEvent, TransactionBoundaryParser, annotation_event,
};
use quorate_mysql_wire::{
    BinlogDumpPacket, BinlogDumpReader, BinlogEventChunk, ConnectOptions, Connection,
    ReplicaConnection, ReplicaOptions, RequestedBinlogChecksum,
};
use quorate_mysqld::SettingsHistory;
use quorate_net::{Endpoint, Net};
use quorate_proxy::StreamConnector;
use quorate_replication::{PURGED_SQLSTATE, feed_identity};
use quorate_types::{Gtid, GtidSet, Uuid, error_chain};
use quorate_wire::BinlogUnavailableReason;
use quorate_wire::v1::{ExportReply, FollowBinlogReply};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::core::context::NodeContext;
use crate::core::server::feed::export_login;

/// Capacity of the response channel. A message holds at most one chunk of an event, and a slow
/// client applies backpressure here.
const REPLY_CHANNEL_CAPACITY: usize = 4;
/// The `server_id` with which the exporter connects to the feed. The feed never exposes it, so any
/// value works except 0, which `mysqlbinlog` uses to request a dump that stops at the end of the
/// log.
const SERVER_ID: u32 = 1;
const HEARTBEAT_PERIOD: Duration = Duration::from_secs(1);

/// An item of the binlog export stream: a message, or the error that ends the stream.
pub(crate) type ExportStreamItem = Result<ExportReply, Status>;
pub(crate) type FollowStreamItem = Result<FollowBinlogReply, Status>;

/// The next chunk of bytes in a stream of binlog files.
#[derive(Default)]
struct BinlogChunk {
    /// If not empty, the name of a new binlog file that starts with this chunk.
    file: String,
    data: Bytes,
    /// The GTID of the transaction that ends with this chunk, if any.
    completed_gtid: Option<Gtid>,
}

impl From<BinlogChunk> for ExportReply {
    fn from(file_chunk: BinlogChunk) -> Self {
        Self {
            file: file_chunk.file,
            data: file_chunk.data,
        }
    }
}

impl From<BinlogChunk> for FollowBinlogReply {
    fn from(file_chunk: BinlogChunk) -> Self {
        Self {
            file: file_chunk.file,
            data: file_chunk.data,
            gtid: file_chunk
                .completed_gtid
                .map(|gtid| gtid.to_string())
                .unwrap_or_default(),
            accepted: None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ExportMode {
    /// Stop when all transactions accepted so far have been sent.
    OneTime,
    /// Keep streaming until the client disconnects.
    Continuous,
}

/// Reads binlog events from this node's feed, to which it connects like a MySQL replica.
#[derive(Clone)]
pub(crate) struct BinlogExporter {
    net: Arc<dyn StreamConnector>,
    feed: Endpoint,
    login: ConnectOptions,
    uuid: Uuid,
    settings: watch::Receiver<Arc<SettingsHistory>>,
    /// The runtime that runs exports. Requests may arrive on the Raft runtime, which must not do
    /// such heavy work.
    runtime: Handle,
}

impl BinlogExporter {
    pub(crate) fn new(context: &NodeContext, net: impl Net, feed: Endpoint) -> Self {
        let (mut uuid, _) = feed_identity(context.cluster);
        // Derive a UUID that differs from those of the feed and of capture.
        uuid.0[14] ^= 0x80;
        Self {
            net: Arc::new(net),
            feed,
            login: export_login(&context.secrets),
            uuid,
            settings: context.shared.settings_history.subscribe(),
            runtime: Handle::current(),
        }
    }

    /// Starts an export of all accepted transactions that are not in `executed`.
    pub(super) fn export(&self, executed: GtidSet) -> ReceiverStream<ExportStreamItem> {
        let (replies, receiver) = mpsc::channel(REPLY_CHANNEL_CAPACITY);
        self.start(executed, ExportMode::OneTime, replies);
        ReceiverStream::new(receiver)
    }

    /// Like [`Self::export`], but continues until the receiver of `replies` is dropped.
    pub(super) fn follow(&self, executed: GtidSet, replies: mpsc::Sender<FollowStreamItem>) {
        self.start(executed, ExportMode::Continuous, replies);
    }

    fn start<T: From<BinlogChunk> + Send + 'static>(
        &self,
        executed: GtidSet,
        mode: ExportMode,
        replies: mpsc::Sender<Result<T, Status>>,
    ) {
        let exporter = self.clone();
        self.runtime.spawn(async move {
            if let Err(status) = exporter.run(executed, mode, &replies).await {
                // The client may have disconnected.
                let _ = replies.send(Err(status)).await;
            }
        });
    }

    async fn run<T: From<BinlogChunk>>(
        &self,
        executed: GtidSet,
        mode: ExportMode,
        replies: &mpsc::Sender<Result<T, Status>>,
    ) -> Result<(), Status> {
        let mut dump = self.dump(&executed, mode).await?;
        let mut builder = BinlogFileBuilder::default();
        let mut settings = self.settings.clone();
        // An idle feed sends a heartbeat every second, so a disconnected client is noticed.
        while !replies.is_closed() {
            let packet = dump.next().await.map_err(feed_error)?;
            let chunk = match packet {
                BinlogDumpPacket::Eof => return Ok(()),
                BinlogDumpPacket::Error(error) if error.state == PURGED_SQLSTATE => {
                    return Err(BinlogUnavailableReason::Purged.to_status(&error.message));
                }
                BinlogDumpPacket::Error(error) => {
                    return Err(Status::failed_precondition(error.message));
                }
                BinlogDumpPacket::Event(chunk) => chunk,
            };
            let file_chunk = builder.next(chunk)?;
            if !file_chunk.file.is_empty() {
                settings.mark_changed();
            }
            let is_empty = file_chunk.file.is_empty() && file_chunk.data.is_empty();
            let settings_chunk = mode == ExportMode::Continuous
                && builder.at_boundary
                && settings.has_changed().unwrap_or_default();
            let settings_chunk =
                settings_chunk.then(|| settings_event(&settings.borrow_and_update()));
            for file_chunk in (!is_empty)
                .then_some(file_chunk)
                .into_iter()
                .chain(settings_chunk)
            {
                if replies.send(Ok(file_chunk.into())).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn dump(&self, executed: &GtidSet, mode: ExportMode) -> Result<BinlogDumpReader, Status> {
        let io = self.net.open_stream(&self.feed).await.map_err(feed_error)?;
        let connection = Connection::connect(io, &self.login)
            .await
            .map_err(feed_error)?;
        let replica = ReplicaOptions {
            server_id: SERVER_ID,
            server_uuid: self.uuid,
            heartbeat_period: HEARTBEAT_PERIOD,
            checksum: RequestedBinlogChecksum::SameAsSource,
            semi_sync: false,
        };
        let connection = ReplicaConnection::prepare(connection, &replica).await;
        let connection = connection.map_err(feed_error)?;
        let dump = match mode {
            ExportMode::OneTime => connection.dump_gtid_non_blocking(executed).await,
            ExportMode::Continuous => connection.dump_gtid(executed).await,
        };
        Ok(dump.map_err(feed_error)?.0)
    }
}

/// Converts the events of a binlog dump into chunks of binlog files.
#[derive(Default)]
struct BinlogFileBuilder {
    /// Whether the current event is a heartbeat or an artificial event, which are not written to
    /// files.
    skipping: bool,
    transactions: TransactionBoundaryParser,
    current_gtid: Option<Gtid>,
    /// Whether the current event is the last one of its transaction.
    ends_transaction: bool,
    /// Whether the current event is `PREVIOUS_GTIDS`, the last event before a file's transactions.
    ends_file_header: bool,
    /// Whether the stream is at a transaction boundary: the next event starts a transaction or a
    /// new file.
    at_boundary: bool,
}

impl BinlogFileBuilder {
    fn next(&mut self, chunk: BinlogEventChunk) -> Result<BinlogChunk, Status> {
        let mut file_chunk = BinlogChunk::default();
        if chunk.first {
            let header = EventHeader::parse(&chunk.bytes).map_err(feed_error)?;
            let artificial = header.flags & FLAG_ARTIFICIAL != 0;
            self.skipping = artificial
                || matches!(
                    header.event_type,
                    EventType::HEARTBEAT | EventType::HEARTBEAT_V2
                );
            if artificial && header.event_type == EventType::ROTATE {
                file_chunk = begin_file(&chunk)?;
                self.at_boundary = false;
            }
            if !self.skipping {
                self.begin_event(&header, &chunk)?;
            }
        }
        if self.skipping {
            return Ok(file_chunk);
        }
        if chunk.last && self.ends_transaction {
            (file_chunk.completed_gtid, self.ends_transaction) = (self.current_gtid.take(), false);
            self.at_boundary = true;
        }
        self.at_boundary |= chunk.last && std::mem::take(&mut self.ends_file_header);
        file_chunk.data = chunk.bytes;
        Ok(file_chunk)
    }

    fn begin_event(
        &mut self,
        header: &EventHeader,
        chunk: &BinlogEventChunk,
    ) -> Result<(), Status> {
        let mut body = &chunk.bytes[EventHeader::LEN..];
        if chunk.last {
            let checksum = ChecksumAlgorithm::Crc32.len();
            body = &body[..body.len().saturating_sub(checksum)];
        }
        let step = self.transactions.push_head(header, body);
        match step.map_err(feed_error)? {
            PositionInTransaction::Begin(event) => {
                self.current_gtid = Some(event.gtid);
                self.at_boundary = false;
            }
            PositionInTransaction::End(_) => self.ends_transaction = true,
            PositionInTransaction::Outside => {
                self.ends_file_header = header.event_type == EventType::PREVIOUS_GTIDS
            }
            PositionInTransaction::Within => {}
        }
        Ok(())
    }
}

/// Starts a new binlog file, named by the artificial `ROTATE` event in `chunk`. That event is not
/// written to any file.
fn begin_file(chunk: &BinlogEventChunk) -> Result<BinlogChunk, Status> {
    let event = Event::parse(chunk.bytes.clone(), ChecksumAlgorithm::Crc32);
    let rotate = RotateEvent::parse(&event.map_err(feed_error)?);
    Ok(BinlogChunk {
        file: rotate.map_err(feed_error)?.file,
        data: Bytes::from_static(&MAGIC),
        completed_gtid: None,
    })
}

/// Encodes the history of the cluster's MySQL settings as a binlog event, so that a restore can
/// replay the archive with the same settings.
fn settings_event(history: &SettingsHistory) -> BinlogChunk {
    let text = serde_json::to_vec(history).expect("settings serialize to JSON");
    BinlogChunk {
        data: annotation_event(&text),
        ..BinlogChunk::default()
    }
}

fn feed_error(error: impl std::error::Error) -> Status {
    Status::unavailable(format!(
        "failed to read from this node's feed: {}",
        error_chain(&error)
    ))
}
