//! Serves a binlog dump to one consumer: validates its GTID set, then streams every accepted
//! transaction that it is missing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_binlog::{ChainedUpdateSplitter, correct_server_text};
use quorate_mysql_wire::{PacketError, PacketReader, ServerError};
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, BarrierError, Gtid, GtidSet, ReadError, UnreadParts,
};
use tokio::time::{Instant, sleep, timeout};

use super::sink::{Agreed, Sink, SinkError};
use super::told::Told;
use super::virtual_file::Place;
use super::{BeforeTransaction, FeedOptions, Servers};
use crate::contract::CommittedLog;
use crate::metrics::FeedMetrics;
use crate::reached::reached;

/// Maximum bytes of the Raft log that are held in memory for one consumer at a time.
const READ_BYTES_MAX: usize = 1 << 20;
/// Delay between attempts to get a read index from the leader, for a consumer that is ahead of this
/// node.
const BARRIER_WAIT: Duration = Duration::from_millis(200);
/// Timeout for sending the final error packet to a consumer, which may have stopped reading.
const REFUSE_WAIT: Duration = Duration::from_secs(10);
/// Minimum interval between sends to a consumer that has caught up. Under load, a replica then
/// receives several transactions at once, which share wakeups and syncs. An isolated transaction is
/// not delayed.
const PACE: Duration = Duration::from_millis(5);
/// Maximum length in bytes of a GTID set in an error message, so that the message fits into an ERR
/// packet.
const SET_TEXT_MAX: usize = 200;

/// The SQLSTATE of error 1236 when the required transactions were purged from the Raft log. Other
/// 1236 errors use `HY000`.
pub const PURGED_STATE: &str = "HYQ01";

/// The parameters of a consumer's binlog dump request.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) executed: GtidSet,
    pub(super) agreed: Agreed,
    /// Whether the dump ends after the last accepted transaction instead of waiting for more.
    pub(super) non_block: bool,
    pub(super) heartbeat_period: Option<Duration>,
}

/// The reason why a binlog dump to a feed consumer ended abnormally.
#[derive(Debug, thiserror::Error)]
pub(super) enum DumpEnd {
    #[error("the consumer disconnected")]
    Left(#[source] PacketError),
    #[error(transparent)]
    Sink(#[from] SinkError),
    #[error("refused to serve the consumer: {0}")]
    Refused(ServerError),
}

/// A binlog dump that streams transactions to one consumer until it disconnects or cannot be
/// served.
pub(super) struct Dump<L> {
    pub(super) log: L,
    pub(super) sink: Sink,
    pub(super) request: Request,
    /// Whether the consumer connected with an empty GTID set.
    pub(super) from_scratch: bool,
    pub(super) options: Arc<FeedOptions>,
    pub(super) metrics: Arc<FeedMetrics>,
    /// Delays transactions until the local mysqld has executed them. `None` for a consumer that
    /// does not need this.
    pub(super) told: Option<Arc<Told>>,
    /// The callback to run before each transaction. Set only if the consumer is the local mysqld.
    pub(super) before_transaction: Option<BeforeTransaction>,
    /// Lists the cluster's server UUIDs. Set only if the consumer is a following cluster, which may
    /// have extra GTIDs of other UUIDs.
    pub(super) servers: Option<Servers>,
    /// Whether the consumer is the local mysqld, or the server that is being restored.
    pub(super) is_own_server: bool,
}

impl<L: CommittedLog> Dump<L> {
    /// Runs the dump and returns why it ended, or `None` if a non-blocking dump completed. If
    /// `refusal` resolves, the dump ends with that error.
    pub(super) async fn run(
        mut self,
        mut commands: PacketReader,
        refusal: impl Future<Output = ServerError>,
    ) -> Option<DumpEnd> {
        let counted = Counted::new(&self.metrics);
        let left = async {
            loop {
                // Discard any packets that the consumer sends. They are read only to detect a
                // disconnect.
                if let Err(error) = commands.next_packet().await {
                    return error;
                }
            }
        };
        let end = tokio::select! {
            biased;
            error = left => Some(DumpEnd::Left(error)),
            error = refusal => Some(DumpEnd::Refused(error)),
            end = self.stream() => end.err(),
        };
        drop(counted);
        if let Some(DumpEnd::Refused(error)) = &end {
            self.metrics.refused.inc();
            // The consumer may have disconnected or stopped reading.
            drop(timeout(REFUSE_WAIT, self.sink.refuse(error)).await);
        }
        end
    }

    async fn stream(&mut self) -> Result<(), DumpEnd> {
        self.judge().await?;
        if let Some(told) = &self.told {
            told.came_with(&self.request.executed.intersection(&self.log.accepted()));
        }
        let mut applied = self.log.applied();
        let mut next = self.log.seek(&self.request.executed).await.map_err(told)?;
        loop {
            let last = *applied.borrow_and_update();
            let batch = match self.log.read(next, READ_BYTES_MAX).await {
                // The consumer may already have all purged transactions, so look for a later
                // starting point.
                Err(ReadError::Purged { .. }) => {
                    let found = self.log.seek(&self.request.executed).await.map_err(told)?;
                    if found <= next {
                        return Err(told(ReadError::Purged { first: found }));
                    }
                    next = found;
                    continue;
                }
                batch => batch.map_err(told)?,
            };
            let is_last = batch.next <= next || batch.next > last;
            next = next.max(batch.next);
            for entry in &batch.entries {
                self.entry(entry).await?;
            }
            if is_last {
                self.sink.caught_up(&self.request.executed).await?;
                if self.request.non_block {
                    return Ok(self.sink.eof().await?);
                }
                // Sleep before waiting for a change, so that transactions accepted in the meantime
                // cause no wakeups.
                sleep(PACE).await;
                let changed = self.beat_until(applied.changed()).await?;
                changed.map_err(|_| for_now(&BarrierError::Stopped))?;
            } else if self.heartbeat_at().is_some_and(|at| at <= Instant::now()) {
                // A long run of entries was skipped because the consumer already has them, so a
                // heartbeat is due.
                self.sink.heartbeat(&self.request.executed).await?;
            }
        }
    }

    /// Checks that the consumer has no errant transactions, that is, GTIDs outside the accepted
    /// set. This node may lag behind the node that served the consumer before, so it catches up
    /// with the leader before it refuses the consumer.
    async fn judge(&mut self) -> Result<(), DumpEnd> {
        if self.log.accepted().contains_set(&self.request.executed) {
            return Ok(());
        }
        loop {
            match self.log.barrier().await {
                Ok(()) => break,
                Err(BarrierError::NoLeader) => sleep(BARRIER_WAIT).await,
                Err(error @ BarrierError::Stopped) => return Err(for_now(&error)),
            }
        }
        let more = self.request.executed.difference(&self.log.accepted());
        let mut errant = more.difference(&(self.options.inert)());
        if let Some(servers) = self.servers.as_ref().map(|servers| servers()) {
            let all = std::mem::take(&mut errant);
            for (source, interval) in all.iter().filter(|(one, _)| servers.contains(&one.uuid)) {
                errant.insert_interval(source, interval);
            }
        }
        if errant.is_empty() {
            return Ok(());
        }
        let text = format!(
            "Cannot replicate because the consumer has transactions that are not in the cluster's \
             log: {}",
            short_text(&errant)
        );
        Err(refused("HY000", text))
    }

    async fn entry(&mut self, entry: &AcceptedEntry) -> Result<(), DumpEnd> {
        for transaction in &entry.transactions {
            let gtid = transaction.gtid();
            if self.request.executed.contains(gtid) {
                continue;
            }
            self.until_told(gtid).await?;
            let events: &[u8] = match transaction {
                AcceptedTransaction::Whole(whole) => &whole.events,
                AcceptedTransaction::Parts(_) => &[],
            };
            let before = self.before_transaction.as_ref();
            if let Some(wait) =
                before.and_then(|before| before(gtid, &self.request.executed, events))
            {
                self.idle_until(wait).await?;
            }
            let place = Place {
                from_scratch: self.from_scratch,
                index: entry.index,
                executed: &self.request.executed,
            };
            self.sink.enter(entry.epoch, &entry.source, place).await?;
            match transaction {
                AcceptedTransaction::Whole(whole) => self.push_whole(gtid, &whole.events).await?,
                AcceptedTransaction::Parts(parts) if self.options.workarounds.has_failed(gtid) => {
                    let events = self.read_whole(*parts).await?;
                    self.push_whole(gtid, &events).await?;
                }
                AcceptedTransaction::Parts(parts) => self.parts(*parts).await?,
            }
            self.sink.end_transaction()?;
            self.request.executed.insert(gtid);
        }
        Ok(())
    }

    /// Waits until the transaction may be sent to this consumer, which is normally once the local
    /// mysqld has executed it.
    async fn until_told(&mut self, gtid: Gtid) -> Result<(), DumpEnd> {
        let Some(told) = self.told.clone().filter(|told| !told.may_tell(gtid)) else {
            return Ok(());
        };
        let told = self.idle_until(told.tell(gtid)).await?;
        told.map_err(DumpEnd::Refused)
    }

    /// Flushes queued events, then sends heartbeats until `wait` completes.
    async fn idle_until<T>(&mut self, wait: impl Future<Output = T>) -> Result<T, DumpEnd> {
        // The wait may be long, so do not leave events in the buffer.
        self.sink.flush().await?;
        self.beat_until(wait).await
    }

    /// Sends heartbeats until `wait` completes. Queued events must already have been flushed.
    async fn beat_until<T>(&mut self, wait: impl Future<Output = T>) -> Result<T, DumpEnd> {
        let mut wait = std::pin::pin!(wait);
        loop {
            let heartbeat_at = self.heartbeat_at();
            tokio::select! {
                biased;
                done = &mut wait => return Ok(done),
                () = reached(heartbeat_at) => self.sink.heartbeat(&self.request.executed).await?,
            }
        }
    }

    /// Sends a complete transaction, with the corrections that appliers need.
    async fn push_whole(&mut self, gtid: Gtid, events: &Bytes) -> Result<(), DumpEnd> {
        let workarounds = &self.options.workarounds;
        let rewritten = workarounds.rewrite(gtid, events, self.is_own_server);
        let events = rewritten.as_ref().unwrap_or(events);
        let corrected = correct_server_text(events).unwrap_or_else(|| events.clone());
        let mut splitter = ChainedUpdateSplitter::default();
        self.push(&mut splitter, corrected).await?;
        ensure_complete(&splitter)
    }

    /// Sends the next bytes of a transaction. Chained row updates are split only for the local
    /// mysqld. Other consumers receive the original events.
    async fn push(
        &mut self,
        splitter: &mut ChainedUpdateSplitter,
        bytes: Bytes,
    ) -> Result<(), SinkError> {
        if !self.is_own_server {
            return self.sink.push(&bytes).await;
        }
        for piece in splitter.push(bytes)? {
            self.sink.push(&piece).await?;
        }
        Ok(())
    }

    /// Reads a fragmented transaction into memory. Heartbeats keep the consumer connected meanwhile.
    async fn read_whole(&mut self, mut unread: UnreadParts) -> Result<Bytes, DumpEnd> {
        let mut events = Vec::new();
        while !unread.is_empty() {
            let parts = self.log.read_parts(&mut unread).await.map_err(told)?;
            if parts.is_empty() {
                return Err(SinkError::Torn.into());
            }
            for part in &parts {
                events.extend_from_slice(part);
            }
            if self.heartbeat_at().is_some_and(|at| at <= Instant::now()) {
                self.sink.heartbeat(&self.request.executed).await?;
            }
        }
        Ok(events.into())
    }

    async fn parts(&mut self, mut unread: UnreadParts) -> Result<(), DumpEnd> {
        let mut splitter = ChainedUpdateSplitter::default();
        while !unread.is_empty() {
            let parts = self.log.read_parts(&mut unread).await.map_err(told)?;
            if parts.is_empty() {
                return Err(SinkError::Torn.into());
            }
            for part in parts {
                self.push(&mut splitter, part).await?;
            }
        }
        ensure_complete(&splitter)
    }

    fn heartbeat_at(&self) -> Option<Instant> {
        let period = self.request.heartbeat_period?;
        self.sink.last_sent.checked_add(period)
    }
}

fn ensure_complete(splitter: &ChainedUpdateSplitter) -> Result<(), DumpEnd> {
    match splitter.is_inside_event() {
        true => Err(SinkError::Torn.into()),
        false => Ok(()),
    }
}

/// A guard that counts a consumer in the `quorate_feed_consumers` gauge until it is dropped.
struct Counted(Arc<FeedMetrics>);

impl Counted {
    fn new(metrics: &Arc<FeedMetrics>) -> Self {
        metrics.consumers.inc();
        Self(Arc::clone(metrics))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.consumers.dec();
    }
}

fn refused(state: &str, text: String) -> DumpEnd {
    let code = ServerError::FATAL_BINLOG_READ;
    DumpEnd::Refused(ServerError::new(code, state, text))
}

/// Converts a log read error into the MySQL error that is sent to the consumer.
fn told(error: ReadError) -> DumpEnd {
    match error {
        ReadError::Purged { .. } => refused(
            PURGED_STATE,
            // Released versions search this message for "no longer has", so keep those words.
            format!(
                "The consumer needs transactions that the cluster no longer has: {error}. Rebuild \
                 the consumer from a backup or a clone"
            ),
        ),
        ReadError::Disk(_) => for_now(&error),
    }
}

/// Builds the refusal for a temporary failure. It avoids error 1236, after which a MySQL replica
/// stops reconnecting.
fn for_now(error: &dyn std::error::Error) -> DumpEnd {
    let code = ServerError::SERVER_SHUTDOWN;
    DumpEnd::Refused(ServerError::new(code, "08S01", error.to_string()))
}

fn short_text(set: &GtidSet) -> String {
    let mut text = set.to_string();
    if text.len() > SET_TEXT_MAX {
        text.truncate(SET_TEXT_MAX);
        text.push('…');
    }
    text
}
