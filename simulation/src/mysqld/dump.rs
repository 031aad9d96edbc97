//! The binlog dump thread of a simulated mysqld: streams events to a replica or to capture, and
//! receives semi-sync ACKs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_binlog::{
    ChecksumAlgorithm, Event, EventType, FLAG_BINLOG_IN_USE, GtidEvent, fake_rotate, heartbeat_v2,
};
use quorate_mysql_wire::{PacketError, PacketReader, PacketWriter, ServerConnection};
use quorate_types::GtidSet;
use tokio::time::timeout;

use super::binlog::parse_events;
use super::machine::process::{BinlogOffset, Process};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const SEMI_SYNC_MAGIC: u8 = 0xef;
const FIRST_EVENT_OFFSET: u64 = 4;
/// Offset of the flags within an event header.
const FLAGS_OFFSET: usize = 17;

/// Guard that counts a connected semi-sync replica until it is dropped.
struct SemiSyncReplicaGuard<'a>(&'a Process);

impl<'a> SemiSyncReplicaGuard<'a> {
    fn new(process: &'a Process) -> Self {
        process.volatile(|state| state.semi_sync_clients += 1);
        Self(process)
    }
}

impl Drop for SemiSyncReplicaGuard<'_> {
    fn drop(&mut self) {
        self.0.volatile(|state| state.semi_sync_clients -= 1);
    }
}

/// Streams all existing and future transactions that are not in `executed`, until the replica
/// disconnects.
pub(crate) async fn run(
    process: &Arc<Process>,
    connection: ServerConnection,
    executed: GtidSet,
    semi_sync: bool,
) {
    let _guard = semi_sync.then(|| SemiSyncReplicaGuard::new(process));
    let (mut acks, writer) = connection.split();
    let dump = BinlogSender {
        process,
        writer,
        executed,
        semi_sync,
        skipping: false,
    };
    tokio::select! {
        biased;
        _ = receive_acks(process, &mut acks) => {}
        _ = dump.send_all() => {}
    }
}

async fn receive_acks(process: &Process, acks: &mut PacketReader) -> Result<(), PacketError> {
    loop {
        let packet = acks.next_packet().await?;
        process.wait_if_paused().await;
        if let [SEMI_SYNC_MAGIC, rest @ ..] = &packet[..]
            && let Some((offset, file)) = rest.split_first_chunk()
        {
            let file = String::from_utf8_lossy(file).into_owned();
            process.handle_ack((file, u64::from_le_bytes(*offset)));
        }
    }
}

/// Returns an event as it is sent in a dump, where the format description has the in-use flag
/// cleared.
fn dump_bytes(event: &Event) -> Bytes {
    if event.event_type() != EventType::FORMAT_DESCRIPTION {
        return event.bytes().clone();
    }
    let mut bytes = event.bytes().to_vec();
    bytes[FLAGS_OFFSET] &= !(FLAG_BINLOG_IN_USE as u8);
    bytes.into()
}

/// The sending half of one binlog dump connection.
struct BinlogSender<'a> {
    process: &'a Arc<Process>,
    writer: PacketWriter,
    executed: GtidSet,
    semi_sync: bool,
    /// Whether the current transaction is skipped because the replica already has it.
    skipping: bool,
}

impl BinlogSender<'_> {
    async fn send_all(mut self) -> Result<(), PacketError> {
        let mut logged = self.process.logged.subscribe();
        let mut position: Option<BinlogOffset> = None;
        loop {
            logged.borrow_and_update();
            while let Some((file, offset, bytes)) = self.next_bytes(position.as_ref()) {
                if position
                    .as_ref()
                    .is_none_or(|(current_file, _)| *current_file != file)
                {
                    self.rotate(&file).await?;
                }
                let end = self.send(&file, offset, &bytes).await?;
                position = Some((file, end));
            }
            self.writer.flush().await?;
            if timeout(HEARTBEAT_INTERVAL, logged.changed()).await.is_err()
                && let Some((file, end)) = &position
            {
                self.process.wait_if_paused().await;
                let server_id = self.process.settings.server_id;
                let event = heartbeat_v2(file, *end, server_id, ChecksumAlgorithm::Crc32);
                self.send_event(0, event).await?;
                self.writer.flush().await?;
            }
        }
    }

    /// Returns the unsent data after `position` as file name, offset and bytes: the rest of that
    /// file, or else the next file.
    fn next_bytes(&self, position: Option<&BinlogOffset>) -> Option<(String, u64, Vec<u8>)> {
        self.process.with_datadir(|dir| {
            let mut files = dir.binlogs.files.keys();
            let rest = |file: &str, from: u64| {
                let bytes = dir.binlogs.bytes(file).get(from as usize..)?;
                (!bytes.is_empty()).then(|| (file.to_owned(), from, bytes.to_vec()))
            };
            match position {
                None => rest(files.next()?, FIRST_EVENT_OFFSET),
                Some((file, end)) => rest(file, *end).or_else(|| {
                    let next = files.find(|next| *next > file)?;
                    rest(next, FIRST_EVENT_OFFSET)
                }),
            }
        })?
    }

    async fn rotate(&mut self, file: &str) -> Result<(), PacketError> {
        let server_id = self.process.settings.server_id;
        let event = fake_rotate(
            file,
            FIRST_EVENT_OFFSET,
            server_id,
            ChecksumAlgorithm::Crc32,
        );
        self.send_event(0, event).await
    }

    /// Sends the events in `bytes`, which start at offset `from` of `file`, and returns their end
    /// offset.
    async fn send(&mut self, file: &str, from: u64, bytes: &[u8]) -> Result<u64, PacketError> {
        let mut end = from;
        for event in parse_events(bytes) {
            end += event.bytes().len() as u64;
            if self.should_skip(&event) {
                continue;
            }
            self.process.wait_if_paused().await;
            let needs_ack = event.event_type() == EventType::XID
                && self.process.is_waiting(&(file.to_owned(), end));
            self.send_event(needs_ack.into(), dump_bytes(&event))
                .await?;
        }
        Ok(end)
    }

    fn should_skip(&mut self, event: &Event) -> bool {
        if let Ok(gtid) = GtidEvent::parse(event) {
            self.skipping = self.executed.contains(gtid.gtid);
        }
        let in_transaction = !matches!(
            event.event_type(),
            EventType::FORMAT_DESCRIPTION | EventType::PREVIOUS_GTIDS | EventType::ROTATE
        );
        self.skipping && in_transaction
    }

    async fn send_event(&mut self, flag: u8, event: Bytes) -> Result<(), PacketError> {
        match self.semi_sync {
            true => {
                let head = Bytes::copy_from_slice(&[SEMI_SYNC_MAGIC, flag]);
                self.writer.queue_event(&[head, event]).await
            }
            false => self.writer.queue_event(&[event]).await,
        }
    }
}
