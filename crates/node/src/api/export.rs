//! Streams the accepted transactions to gRPC clients as binlog files.
//!
//! The events come from this node's feed (its built-in MySQL replication source), so the files
//! contain what any feed consumer receives. Unlike other consumers, an archive does not wait for a
//! mysqld to apply the transactions, because its client never queries a server about them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_binlog::{
    Assembler, ChecksumAlgorithm, Event, EventHeader, EventType, FLAG_ARTIFICIAL, MAGIC, Rotate,
    Step, note_event,
};
use quorate_mysql_wire::{
    ChecksumRequest, ConnectOptions, Connection, DumpPacket, DumpReader, EventChunk,
    ReplicaConnection, ReplicaOptions,
};
use quorate_mysqld::SettingsHistory;
use quorate_net::{Endpoint, Net};
use quorate_replication::{PURGED_STATE, stable_identity};
use quorate_types::{Gtid, GtidSet, Secret, Uuid, chain};
use quorate_wire::NoBinlog;
use quorate_wire::v1::{ExportReply, FollowBinlogReply};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::context::Context;
use crate::server::feed::export_login;

/// Capacity of the response channel. A message holds at most one chunk of an event, and a slow
/// client applies backpressure here.
const REPLIES: usize = 4;
/// The `server_id` with which the exporter connects to the feed. The feed never exposes it, so any
/// value works except 0, which `mysqlbinlog` uses to request a dump that stops at the end of the
/// log.
const SERVER_ID: u32 = 1;
const SILENCE: Duration = Duration::from_secs(1);

/// An item of the binlog export stream: a message, or the error that ends the stream.
pub(crate) type Exported = Result<ExportReply, Status>;
/// Callback that starts an export of all accepted transactions that are not in the given GTID set.
pub(crate) type Export = Arc<dyn Fn(GtidSet) -> ReceiverStream<Exported> + Send + Sync>;
/// Callback that starts a continuous export of the transactions that are not in the given GTID set.
/// It runs until the channel's receiver is dropped.
pub(crate) type Follow = Arc<dyn Fn(GtidSet, mpsc::Sender<Followed>) + Send + Sync>;
pub(crate) type Followed = Result<FollowBinlogReply, Status>;

/// The next chunk of bytes in a stream of binlog files.
#[derive(Default)]
struct Piece {
    /// If not empty, the name of a new binlog file that starts with this chunk.
    file: String,
    data: Bytes,
    /// The GTID of the transaction that ends with this chunk, if any.
    ended: Option<Gtid>,
}

impl From<Piece> for ExportReply {
    fn from(piece: Piece) -> Self {
        Self {
            file: piece.file,
            data: piece.data,
        }
    }
}

impl From<Piece> for FollowBinlogReply {
    fn from(piece: Piece) -> Self {
        Self {
            file: piece.file,
            data: piece.data,
            gtid: piece.ended.map(|gtid| gtid.to_string()).unwrap_or_default(),
            accepted: None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    /// Stop when all transactions accepted so far have been sent.
    Now,
    /// Keep streaming until the client disconnects.
    Left,
}

/// Reads binlog events from this node's feed, to which it connects like a MySQL replica.
#[derive(Clone)]
struct Exporter<N> {
    net: N,
    feed: Endpoint,
    login: (&'static str, Secret),
    uuid: Uuid,
    settings: watch::Receiver<Arc<SettingsHistory>>,
    /// The runtime that runs exports. Requests may arrive on the Raft runtime, which must not do
    /// such heavy work.
    runtime: Handle,
}

/// Returns the callbacks that start a one-time export and a continuous export.
pub(crate) fn exporter<N: Net>(context: &Context, net: &N, feed: Endpoint) -> (Export, Follow) {
    let (mut uuid, _) = stable_identity(context.cluster);
    // Derive a UUID that differs from those of the feed and of capture.
    uuid.0[14] ^= 0x80;
    let exporter = Exporter {
        net: net.clone(),
        feed,
        login: export_login(&context.secrets),
        uuid,
        settings: context.latest.settings_history.subscribe(),
        runtime: Handle::current(),
    };
    let follower = exporter.clone();
    let export = move |executed| {
        let (replies, receiver) = mpsc::channel(REPLIES);
        exporter.start(executed, Until::Now, replies);
        ReceiverStream::new(receiver)
    };
    let follow = move |executed, replies| follower.start(executed, Until::Left, replies);
    (Arc::new(export), Arc::new(follow))
}

impl<N: Net> Exporter<N> {
    fn start<T: From<Piece> + Send + 'static>(
        &self,
        executed: GtidSet,
        until: Until,
        replies: mpsc::Sender<Result<T, Status>>,
    ) {
        let exporter = self.clone();
        self.runtime.spawn(async move {
            if let Err(status) = exporter.run(executed, until, &replies).await {
                // The client may have disconnected.
                let _ = replies.send(Err(status)).await;
            }
        });
    }

    async fn run<T: From<Piece>>(
        &self,
        executed: GtidSet,
        until: Until,
        replies: &mpsc::Sender<Result<T, Status>>,
    ) -> Result<(), Status> {
        let mut dump = self.dump(&executed, until).await?;
        let mut pieces = Pieces::default();
        let mut settings = self.settings.clone();
        // An idle feed sends a heartbeat every second, so a disconnected client is noticed.
        while !replies.is_closed() {
            let packet = dump.next().await.map_err(failed)?;
            let chunk = match packet {
                DumpPacket::Eof => return Ok(()),
                DumpPacket::Error(error) if error.state == PURGED_STATE => {
                    return Err(NoBinlog::Purged.to_status(&error.message));
                }
                DumpPacket::Error(error) => {
                    return Err(Status::failed_precondition(error.message));
                }
                DumpPacket::Event(chunk) => chunk,
            };
            let piece = pieces.next(chunk)?;
            if !piece.file.is_empty() {
                settings.mark_changed();
            }
            let is_empty = piece.file.is_empty() && piece.data.is_empty();
            let noted = until == Until::Left
                && pieces.is_between
                && settings.has_changed().unwrap_or_default();
            let noted = noted.then(|| note_settings(&settings.borrow_and_update()));
            for piece in (!is_empty).then_some(piece).into_iter().chain(noted) {
                if replies.send(Ok(piece.into())).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn dump(&self, executed: &GtidSet, until: Until) -> Result<DumpReader, Status> {
        let io = self.net.connect(&self.feed).await.map_err(failed)?;
        let options = ConnectOptions {
            user: self.login.0.to_owned(),
            password: self.login.1.clone(),
            ..ConnectOptions::default()
        };
        let connection = Connection::connect(io, &options).await.map_err(failed)?;
        let replica = ReplicaOptions {
            server_id: SERVER_ID,
            server_uuid: self.uuid,
            heartbeat_period: SILENCE,
            checksum: ChecksumRequest::AsSource,
            semi_sync: false,
        };
        let connection = ReplicaConnection::prepare(connection, &replica).await;
        let connection = connection.map_err(failed)?;
        let dump = match until {
            Until::Now => connection.dump_gtid_to_the_end(executed).await,
            Until::Left => connection.dump_gtid(executed).await,
        };
        Ok(dump.map_err(failed)?.0)
    }
}

/// Converts the events of a binlog dump into chunks of binlog files.
#[derive(Default)]
struct Pieces {
    /// Whether the current event is a heartbeat or an artificial event, which are not written to
    /// files.
    skipping: bool,
    transactions: Assembler,
    open: Option<Gtid>,
    /// Whether the current event is the last one of its transaction.
    ends: bool,
    /// Whether the current event is `PREVIOUS_GTIDS`, the last event before a file's transactions.
    ends_head: bool,
    /// Whether the stream is at a transaction boundary: the next event starts a transaction or a
    /// new file.
    is_between: bool,
}

impl Pieces {
    fn next(&mut self, chunk: EventChunk) -> Result<Piece, Status> {
        let mut piece = Piece::default();
        if chunk.first {
            let header = EventHeader::parse(&chunk.bytes).map_err(failed)?;
            let artificial = header.flags & FLAG_ARTIFICIAL != 0;
            self.skipping = artificial
                || matches!(
                    header.event_type,
                    EventType::HEARTBEAT | EventType::HEARTBEAT_V2
                );
            if artificial && header.event_type == EventType::ROTATE {
                piece = begin_file(&chunk)?;
                self.is_between = false;
            }
            if !self.skipping {
                self.begin_event(&header, &chunk)?;
            }
        }
        if self.skipping {
            return Ok(piece);
        }
        if chunk.last && self.ends {
            (piece.ended, self.ends) = (self.open.take(), false);
            self.is_between = true;
        }
        self.is_between |= chunk.last && std::mem::take(&mut self.ends_head);
        piece.data = chunk.bytes;
        Ok(piece)
    }

    fn begin_event(&mut self, header: &EventHeader, chunk: &EventChunk) -> Result<(), Status> {
        let mut body = &chunk.bytes[EventHeader::LEN..];
        if chunk.last {
            let checksum = ChecksumAlgorithm::Crc32.len();
            body = &body[..body.len().saturating_sub(checksum)];
        }
        let step = self.transactions.push_head(header, body);
        match step.map_err(failed)? {
            Step::Begin(event) => {
                self.open = Some(event.gtid);
                self.is_between = false;
            }
            Step::End(_) => self.ends = true,
            Step::Outside => self.ends_head = header.event_type == EventType::PREVIOUS_GTIDS,
            Step::Within => {}
        }
        Ok(())
    }
}

/// Starts a new binlog file, named by the artificial `ROTATE` event in `chunk`. That event is not
/// written to any file.
fn begin_file(chunk: &EventChunk) -> Result<Piece, Status> {
    let event = Event::parse(chunk.bytes.clone(), ChecksumAlgorithm::Crc32);
    let rotate = Rotate::parse(&event.map_err(failed)?);
    Ok(Piece {
        file: rotate.map_err(failed)?.file,
        data: Bytes::from_static(&MAGIC),
        ended: None,
    })
}

/// Encodes the history of the cluster's MySQL settings as a binlog event, so that a restore can
/// replay the archive with the same settings.
fn note_settings(history: &SettingsHistory) -> Piece {
    let text = serde_json::to_vec(history).expect("settings serialize to JSON");
    Piece {
        data: note_event(&text),
        ..Piece::default()
    }
}

fn failed(error: impl std::error::Error) -> Status {
    Status::unavailable(format!("failed to read from this node's feed: {}", chain(&error)))
}
