//! Test fixtures for capture: a fake primary and a Raft log whose outcomes the test controls.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use crc32fast::hash;
use quorate_binlog::build::EventBuilder;
use quorate_binlog::{
    ChecksumAlgorithm, Checksummer, Event, EventHeader, EventType, fake_rotate, heartbeat_v2,
    rewrite,
};
use quorate_mysql_wire::{
    ChecksumRequest, Command as Packet, ConnectOptions, Connection, EventChunk, PacketReader,
    PacketWriter, ReplicaOptions, Row, ServerConnection, ServerError, ServerOptions,
};
use quorate_net::BoxIo;
use quorate_types::{Command, Fragment, LogIndex, Outcome, ProposalFate, Rejection, Secret};
use tokio::io::duplex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::*;
use crate::testing::{SERVER, epoch, gtid};

mod parts;
mod proposals;

/// Timeout for expected events, generous enough for a loaded machine.
const SOON: Duration = Duration::from_secs(10);
/// Time to wait when asserting that something does not happen.
const A_WHILE: Duration = Duration::from_millis(60);

fn builder() -> EventBuilder {
    EventBuilder::new(1)
}

/// A proposed command and the channel on which the test reports its outcome.
type Proposed = (Command, oneshot::Sender<ProposalFate>);

impl Propose for mpsc::UnboundedSender<Proposed> {
    async fn propose(&self, command: Command) -> oneshot::Receiver<ProposalFate> {
        let (tx, rx) = oneshot::channel();
        self.send((command, tx)).unwrap();
        rx
    }
}

/// A fake Raft log that passes each proposal to the test, which decides its outcome.
struct Script(mpsc::UnboundedReceiver<Proposed>);

impl Script {
    /// Waits for the next proposal.
    async fn next(&mut self) -> Proposed {
        let next = timeout(SOON, self.0.recv()).await;
        next.expect("timed out waiting for a proposal").unwrap()
    }

    async fn nothing_comes(&mut self) {
        tokio::time::sleep(A_WHILE).await;
        assert!(self.0.try_recv().is_err());
    }
}

fn accepted(count: u32) -> ProposalFate {
    ProposalFate::Applied {
        index: LogIndex(1),
        outcome: Outcome::Transactions {
            accepted: count,
            rejected: None,
        },
    }
}

fn rejected(rejection: Rejection) -> ProposalFate {
    ProposalFate::Applied {
        index: LogIndex(1),
        outcome: Outcome::Transactions {
            accepted: 0,
            rejected: Some(rejection),
        },
    }
}

fn refuse(proposal: Proposed) {
    proposal.1.send(ProposalFate::Refused).unwrap();
}

fn accept(proposal: Proposed) {
    let count = sequences(&proposal.0).len() as u32;
    proposal.1.send(accepted(count)).unwrap();
}

fn sequences(command: &Command) -> Vec<u64> {
    match command {
        Command::Transactions(batch) => {
            let all = batch.transactions.iter();
            all.map(|transaction| transaction.gtid.sequence).collect()
        }
        Command::Fragment(part) => vec![part.gtid.sequence],
        other => panic!("{other:?}"),
    }
}

fn first_number(command: &Command) -> u64 {
    match command {
        Command::Transactions(batch) => batch.first_number,
        Command::Fragment(part) => part.number,
        other => panic!("{other:?}"),
    }
}

/// A fake primary that sends binlog events to capture and receives its ACKs.
struct Primary {
    events: PacketWriter,
    commands: PacketReader,
    position: u64,
}

impl Primary {
    async fn begin_file(&mut self, name: &str) {
        let rotate = fake_rotate(name, 4, 1, ChecksumAlgorithm::Crc32);
        self.raw(&rotate, false).await;
        self.position = 4;
        let format = builder().format_description("9.7.4", 0);
        self.event(&format, false).await;
    }

    /// Sends an event with its position set to the current end of the binlog file, and returns the
    /// bytes sent.
    async fn event(&mut self, event: &Bytes, ack_wanted: bool) -> Bytes {
        self.position += event.len() as u64;
        let header = EventHeader::parse(event).unwrap();
        let event = match header.event_type {
            EventType::FORMAT_DESCRIPTION => event.clone(),
            _ => {
                let event = Event::parse(event.clone(), ChecksumAlgorithm::Crc32).unwrap();
                rewrite(&event, self.position, ChecksumAlgorithm::Crc32)
            }
        };
        self.raw(&event, ack_wanted).await;
        event
    }

    async fn raw(&mut self, event: &Bytes, ack_wanted: bool) {
        let prefix = Bytes::copy_from_slice(&[0xef, ack_wanted.into()]);
        self.events.event(&[prefix, event.clone()]).await.unwrap();
    }

    /// Queues an insert transaction with a row of `row` bytes, and returns the transaction's bytes.
    /// It is sent by the next flush.
    async fn insert(&mut self, sequence: u64, row: usize) -> Bytes {
        let row = vec![sequence as u8; row];
        let events = builder().insert(gtid(sequence), sequence as i64, sequence, &row);
        let mut bytes = BytesMut::new();
        for (at, event) in events.iter().enumerate() {
            let is_last = at + 1 == events.len();
            bytes.extend_from_slice(&self.event(event, is_last).await);
        }
        bytes.freeze()
    }

    /// Queues an insert transaction like [`Self::insert`] and sends it immediately.
    async fn commit(&mut self, sequence: u64, row: usize) -> Bytes {
        let bytes = self.insert(sequence, row).await;
        self.flush().await;
        bytes
    }

    async fn flush(&mut self) {
        self.events.flush().await.unwrap();
    }

    /// Waits for the next semi-sync ACK and returns its position and file name.
    async fn ack(&mut self) -> (u64, String) {
        let packet = timeout(SOON, self.commands.next_packet()).await;
        let packet = packet.expect("timed out waiting for an ACK").unwrap();
        assert_eq!(packet[0], 0xef);
        let position = u64::from_le_bytes(packet[1..9].try_into().unwrap());
        (position, String::from_utf8(packet[9..].to_vec()).unwrap())
    }

    async fn no_ack(&mut self) {
        assert!(timeout(A_WHILE, self.commands.next_packet()).await.is_err());
    }
}

async fn answer(mut server: ServerConnection) -> (PacketReader, PacketWriter) {
    loop {
        match server.next_command().await.unwrap() {
            Packet::Query(sql) if sql.starts_with("SELECT") => {
                let row = Row::from_iter([Some("1")]);
                server.rows(&["value"], &[row]).await.unwrap();
            }
            Packet::BinlogDumpGtid(_) => return server.split(),
            _ => server.ok().await.unwrap(),
        }
    }
}

async fn attach(options: CaptureOptions) -> (Script, Capture, Primary) {
    attach_delayed(options, &AckDelay::default()).await
}

async fn attach_delayed(options: CaptureOptions, delay: &AckDelay) -> (Script, Capture, Primary) {
    let (log, proposals) = mpsc::unbounded_channel::<Proposed>();
    let (ours, theirs) = duplex(1 << 16);
    let client = ConnectOptions {
        user: "repl".into(),
        ..ConnectOptions::default()
    };
    let server = ServerOptions {
        deprecates_eof: false,
        version: "9.7.4".into(),
        connection_id: 1,
        scramble: [b'x'; 20],
        tls: None,
        tls_required: false,
        authenticate: &|_| Some(Secret::default()),
    };
    let replica = ReplicaOptions {
        server_id: 2,
        server_uuid: SERVER.parse().unwrap(),
        heartbeat_period: Duration::from_secs(1),
        checksum: ChecksumRequest::AsSource,
        semi_sync: true,
    };
    let begin = async {
        let connection = Connection::connect(BoxIo::new(ours), &client)
            .await
            .unwrap();
        let connection = ReplicaConnection::prepare(connection, &replica)
            .await
            .unwrap();
        let metrics = Arc::new(CaptureMetrics::default());
        let executed = GtidSet::new();
        let capture = Capture::start(
            connection,
            epoch(3, 30),
            &executed,
            log,
            options,
            delay.clone(),
            metrics,
        );
        capture.await.unwrap()
    };
    let serve = async {
        let server = ServerConnection::accept(BoxIo::new(theirs), &server).await;
        answer(server.unwrap()).await
    };
    let (capture, (commands, events)) = tokio::join!(begin, serve);
    let mut primary = Primary {
        events,
        commands,
        position: 0,
    };
    primary.begin_file("binlog.000001").await;
    (Script(proposals), capture, primary)
}

/// Starts a capture that is attached to a fake primary and is allowed to propose.
async fn released(options: CaptureOptions) -> (Script, Capture, Primary) {
    let (script, mut capture, mut primary) = attach(options).await;
    primary.flush().await;
    assert!(timeout(SOON, capture.attached()).await.unwrap());
    capture.release();
    (script, capture, primary)
}

async fn end_of(capture: &Capture) -> CaptureEnd {
    let mut ended = capture.ended();
    let end = timeout(SOON, ended.wait_for(Option::is_some)).await;
    end.expect("capture did not stop").unwrap().clone().unwrap()
}
