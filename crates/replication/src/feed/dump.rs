//! Serves a binlog dump to one consumer: validates its GTID set, then streams every accepted
//! transaction that it is missing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_binlog::{
    BlobUpdateEventSplitter, add_time_zone, correct_server_text, replace_hidden_copy,
};
use quorate_mysql_wire::{PacketError, PacketReader, ServerError};
use quorate_types::{
    AcceptedEntry, AcceptedTransaction, Gtid, GtidSet, LogReadError, ReadIndexError, Rule,
    TransactionFragmentCursor, WRITER_TIME_ZONE,
};
use tokio::time::{Instant, sleep, timeout};

use super::local_replica::RelayWindow;
use super::pace::{self, LocalFeedPace};
use super::sink::{BinlogEventSender, BinlogSendError, NegotiatedDumpOptions};
use super::virtual_file::ConsumerPosition;
use super::visibility::TransactionVisibilityTracker;
use super::{BeforeTransactionFn, BinlogServerOptions, LocalReplica, ServerUuidsFn};
use crate::contract::CommittedLog;
use crate::deadline::sleep_until_deadline;
use crate::metrics::FeedMetrics;

/// Maximum bytes of the Raft log that are held in memory for one consumer at a time.
const READ_BYTES_MAX: usize = 1 << 20;
/// Delay between attempts to get a read index from the leader, for a consumer that is ahead of this
/// node.
const BARRIER_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The interval between checks whether the local mysqld has made room in its relay log.
const RELAY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for sending the final error packet to a consumer, which may have stopped reading.
const SEND_ERROR_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length in bytes of a GTID set in an error message, so that the message fits into an ERR
/// packet.
const GTID_TEXT_BYTES_MAX: usize = 200;

/// The SQLSTATE of error 1236 when the required transactions were purged from the Raft log. Other
/// 1236 errors use `HY000`.
pub const PURGED_SQLSTATE: &str = "HYQ01";

/// The parameters of a consumer's binlog dump request.
#[derive(Clone, Debug)]
pub(super) struct DumpRequest {
    pub(super) executed: GtidSet,
    pub(super) negotiated: NegotiatedDumpOptions,
    /// Whether the dump ends after the last accepted transaction instead of waiting for more.
    pub(super) non_block: bool,
    pub(super) heartbeat_period: Option<Duration>,
}

/// The reason why a binlog dump to a feed consumer ended abnormally.
#[derive(Debug, thiserror::Error)]
pub(super) enum DumpError {
    #[error("the consumer disconnected")]
    Disconnected(#[source] PacketError),
    #[error(transparent)]
    Sink(#[from] BinlogSendError),
    #[error("refused to serve the consumer: {0}")]
    Refused(ServerError),
}

/// A binlog dump that streams transactions to one consumer until it disconnects or cannot be
/// served.
pub(super) struct ConsumerBinlogDump<L> {
    pub(super) log: L,
    pub(super) sink: BinlogEventSender,
    pub(super) request: DumpRequest,
    /// Whether the consumer connected with an empty GTID set.
    pub(super) from_scratch: bool,
    pub(super) options: Arc<BinlogServerOptions>,
    pub(super) metrics: Arc<FeedMetrics>,
    /// Delays transactions until the local mysqld has executed them. `None` for a consumer that
    /// does not need this.
    pub(super) visibility: Option<Arc<TransactionVisibilityTracker>>,
    /// The callback to run before each transaction. Set only if the consumer is the local mysqld.
    pub(super) before_transaction: Option<BeforeTransactionFn>,
    /// Set only if the consumer is the local mysqld.
    pub(super) local_pace: Option<LocalFeedPace>,
    /// Set only if the consumer is the local mysqld.
    pub(super) local_replica: Option<Arc<dyn LocalReplica>>,
    /// Lists the cluster's server UUIDs. Set only if the consumer is a following cluster, which may
    /// have extra GTIDs of other UUIDs.
    pub(super) server_uuids: Option<ServerUuidsFn>,
    /// Whether the consumer is the local mysqld, or the server that is being restored.
    pub(super) is_local_server: bool,
    /// Whether the consumer receives an online schema change as a plain `ALTER TABLE`.
    pub(super) hides_copies: bool,
    pub(super) relay_window: RelayWindow,
}

impl<L: CommittedLog> ConsumerBinlogDump<L> {
    /// Runs the dump and returns why it ended, or `None` if a non-blocking dump completed. If
    /// `refusal` resolves, the dump ends with that error.
    pub(super) async fn run(
        mut self,
        mut commands: PacketReader,
        refusal: impl Future<Output = ServerError>,
    ) -> Option<DumpError> {
        let gauge_guard = ConsumerGaugeGuard::new(&self.metrics);
        let disconnected = async {
            loop {
                // Discard any packets that the consumer sends. They are read only to detect a
                // disconnect.
                if let Err(error) = commands.next_packet().await {
                    return error;
                }
            }
        };
        let result = tokio::select! {
            biased;
            error = disconnected => Some(DumpError::Disconnected(error)),
            error = refusal => Some(DumpError::Refused(error)),
            result = self.stream() => result.err(),
        };
        drop(gauge_guard);
        if let Some(DumpError::Refused(error)) = &result {
            self.metrics.refused.inc();
            // The consumer may have disconnected or stopped reading.
            drop(timeout(SEND_ERROR_TIMEOUT, self.sink.close_with_error(error)).await);
        }
        result
    }

    async fn stream(&mut self) -> Result<(), DumpError> {
        self.check_lost_gtids()?;
        self.check_errant_gtids().await?;
        if let Some(visibility) = &self.visibility {
            visibility
                .record_consumer_gtids(&self.request.executed.intersection(&self.log.accepted()));
        }
        let mut applied = self.log.applied();
        let mut next = self
            .log
            .seek(&self.request.executed)
            .await
            .map_err(read_error_refusal)?;
        loop {
            let last = *applied.borrow_and_update();
            let batch = match self.log.read(next, READ_BYTES_MAX).await {
                // The consumer may already have all purged transactions, so look for a later
                // starting point.
                Err(LogReadError::Purged { .. }) => {
                    let found = self
                        .log
                        .seek(&self.request.executed)
                        .await
                        .map_err(read_error_refusal)?;
                    if found <= next {
                        return Err(read_error_refusal(LogReadError::Purged { first: found }));
                    }
                    next = found;
                    continue;
                }
                batch => batch.map_err(read_error_refusal)?,
            };
            let is_last = batch.next <= next || batch.next > last;
            next = next.max(batch.next);
            for entry in &batch.entries {
                self.send_entry(entry).await?;
            }
            if is_last {
                self.sink.flush_caught_up(&self.request.executed).await?;
                if self.request.non_block {
                    return Ok(self.sink.eof().await?);
                }
                // Sleep before waiting for a change, so that transactions accepted in the meantime
                // cause no wakeups.
                pace::pause(self.local_pace.as_ref()).await;
                let changed = self.wait_with_heartbeats(applied.changed()).await?;
                changed.map_err(|_| temporary_refusal(&ReadIndexError::Stopped))?;
            } else if self
                .next_heartbeat_at()
                .is_some_and(|at| at <= Instant::now())
            {
                // A long run of entries was skipped because the consumer already has them, so a
                // heartbeat is due.
                self.sink.heartbeat(&self.request.executed).await?;
            }
        }
    }

    /// Refuses the local mysqld if it may be asking for transactions that it has executed before.
    fn check_lost_gtids(&self) -> Result<(), DumpError> {
        let Some(replica) = self
            .local_replica
            .as_ref()
            .filter(|_| Rule::GtidsOnlyGrow.holds())
        else {
            return Ok(());
        };
        let floor = replica
            .executed_at_least()
            .map(|floor| floor.intersection(&self.log.accepted()));
        match floor.is_some_and(|floor| self.request.executed.contains_set(&floor)) {
            true => Ok(()),
            false => Err(temporary_refusal(
                &"the node has not validated the server's GTID set",
            )),
        }
    }

    /// Checks that the consumer has no errant transactions, that is, GTIDs outside the accepted
    /// set. This node may lag behind the node that served the consumer before, so it catches up
    /// with the leader before it refuses the consumer.
    async fn check_errant_gtids(&mut self) -> Result<(), DumpError> {
        if self.log.accepted().contains_set(&self.request.executed) {
            return Ok(());
        }
        loop {
            match self.log.barrier().await {
                Ok(()) => break,
                Err(ReadIndexError::NoLeader) => sleep(BARRIER_RETRY_DELAY).await,
                Err(error @ ReadIndexError::Stopped) => return Err(temporary_refusal(&error)),
            }
        }
        let unaccepted = self.request.executed.difference(&self.log.accepted());
        let mut errant = unaccepted.difference(&(self.options.inert_gtids)());
        if !errant.is_empty()
            && let Some(replica) = self.local_replica.clone()
        {
            let inert = replica.find_inert(errant.clone()).await;
            errant = errant.difference(&inert);
        }
        if let Some(server_uuids) = self
            .server_uuids
            .as_ref()
            .map(|server_uuids| server_uuids())
        {
            let all = std::mem::take(&mut errant);
            for (source, interval) in all
                .iter()
                .filter(|(source_id, _)| server_uuids.contains(&source_id.uuid))
            {
                errant.insert_interval(source, interval);
            }
        }
        if errant.is_empty() {
            return Ok(());
        }
        let text = format!(
            "Cannot replicate because the consumer has transactions that are not in the cluster's \
             log: {}",
            truncated_gtid_text(&errant)
        );
        Err(fatal_refusal("HY000", text))
    }

    async fn send_entry(&mut self, entry: &AcceptedEntry) -> Result<(), DumpError> {
        for transaction in &entry.transactions {
            let gtid = transaction.gtid();
            if self.request.executed.contains(gtid) {
                continue;
            }
            self.wait_until_visible(gtid).await?;
            let events: &[u8] = match transaction {
                AcceptedTransaction::Complete(complete) => &complete.events,
                AcceptedTransaction::Fragmented(_) => &[],
            };
            let settings = entry.settings.get(&gtid);
            let callback = self.before_transaction.as_ref();
            if let Some(wait) = callback
                .and_then(|callback| callback(gtid, &self.request.executed, events, settings))
            {
                self.flush_and_wait(wait).await?;
            }
            let position = ConsumerPosition {
                from_scratch: self.from_scratch,
                index: entry.index,
                executed: &self.request.executed,
            };
            self.sink
                .enter_file(entry.epoch, &entry.source, position)
                .await?;
            let zone = settings
                .and_then(|all| all.get(WRITER_TIME_ZONE))
                .map(String::as_str);
            self.send_transaction(transaction, zone).await?;
            self.sink.end_transaction()?;
            self.request.executed.insert(gtid);
            if let Some(replica) = self.local_replica.clone()
                && self.relay_window.end_transaction(gtid)
            {
                while self.relay_window.is_full(&*replica) {
                    self.flush_and_wait(sleep(RELAY_POLL_INTERVAL)).await?;
                }
            }
        }
        Ok(())
    }

    async fn send_transaction(
        &mut self,
        transaction: &AcceptedTransaction,
        zone: Option<&str>,
    ) -> Result<(), DumpError> {
        if let Some(replacement) = self.replacement_for(transaction).await? {
            return Ok(self.sink.push(&replacement).await?);
        }
        let gtid = transaction.gtid();
        match transaction {
            AcceptedTransaction::Complete(complete) => {
                self.send_complete(gtid, &complete.events, zone).await
            }
            AcceptedTransaction::Fragmented(parts) if self.options.workarounds.has_failed(gtid) => {
                let events = self.read_all_fragments(*parts).await?;
                self.send_complete(gtid, &events, zone).await
            }
            AcceptedTransaction::Fragmented(parts) => self.send_fragments(*parts, zone).await,
        }
    }

    /// Returns the events that the consumer gets instead of a transaction of an online schema change.
    async fn replacement_for(
        &mut self,
        transaction: &AcceptedTransaction,
    ) -> Result<Option<Bytes>, DumpError> {
        Ok(match transaction {
            _ if !self.hides_copies => None,
            AcceptedTransaction::Complete(complete) => replace_hidden_copy(&complete.events),
            AcceptedTransaction::Fragmented(parts) => {
                let mut unread = *parts;
                let first = self.log.read_fragments(&mut unread).await;
                replace_hidden_copy(&first.map_err(read_error_refusal)?.concat())
            }
        })
    }

    /// Waits until the transaction may be sent to this consumer, which is normally once the local
    /// mysqld has executed it.
    async fn wait_until_visible(&mut self, gtid: Gtid) -> Result<(), DumpError> {
        let Some(visibility) = self
            .visibility
            .clone()
            .filter(|visibility| !visibility.try_publish(gtid))
        else {
            return Ok(());
        };
        let visibility = self.flush_and_wait(visibility.publish(gtid)).await?;
        visibility.map_err(DumpError::Refused)
    }

    /// Flushes queued events, then sends heartbeats until `wait` completes.
    async fn flush_and_wait<T>(&mut self, wait: impl Future<Output = T>) -> Result<T, DumpError> {
        // The wait may be long, so do not leave events in the buffer.
        self.sink.flush().await?;
        self.wait_with_heartbeats(wait).await
    }

    /// Sends heartbeats until `wait` completes. Queued events must already have been flushed.
    async fn wait_with_heartbeats<T>(
        &mut self,
        wait: impl Future<Output = T>,
    ) -> Result<T, DumpError> {
        let mut wait = std::pin::pin!(wait);
        loop {
            let heartbeat_at = self.next_heartbeat_at();
            tokio::select! {
                biased;
                output = &mut wait => return Ok(output),
                () = sleep_until_deadline(heartbeat_at) => self.sink.heartbeat(&self.request.executed).await?,
            }
        }
    }

    /// Sends a complete transaction, with the corrections that appliers need.
    async fn send_complete(
        &mut self,
        gtid: Gtid,
        events: &Bytes,
        zone: Option<&str>,
    ) -> Result<(), DumpError> {
        // The sink reports damaged events.
        let with_zone = zone.and_then(|zone| add_time_zone(events, zone).ok());
        let events = with_zone.as_ref().unwrap_or(events);
        let workarounds = &self.options.workarounds;
        let rewritten = workarounds.rewrite(gtid, events, self.is_local_server);
        let events = rewritten.as_ref().unwrap_or(events);
        let corrected = correct_server_text(events).unwrap_or_else(|| events.clone());
        let mut splitter = BlobUpdateEventSplitter::default();
        self.send_bytes(&mut splitter, corrected).await?;
        ensure_complete(&splitter)
    }

    /// Sends the next bytes of a transaction. Chained row updates are split only for the local
    /// mysqld. Other consumers receive the original events.
    async fn send_bytes(
        &mut self,
        splitter: &mut BlobUpdateEventSplitter,
        bytes: Bytes,
    ) -> Result<(), BinlogSendError> {
        self.relay_window.on_sent(bytes.len());
        if !self.is_local_server {
            return self.sink.push(&bytes).await;
        }
        for piece in splitter.push(bytes)? {
            self.sink.push(&piece).await?;
        }
        Ok(())
    }

    /// Reads a fragmented transaction into memory. Heartbeats keep the consumer connected meanwhile.
    async fn read_all_fragments(
        &mut self,
        mut unread: TransactionFragmentCursor,
    ) -> Result<Bytes, DumpError> {
        let mut events = Vec::new();
        while !unread.is_empty() {
            let parts = self
                .log
                .read_fragments(&mut unread)
                .await
                .map_err(read_error_refusal)?;
            if parts.is_empty() {
                return Err(BinlogSendError::TruncatedEvent.into());
            }
            for part in &parts {
                events.extend_from_slice(part);
            }
            if self
                .next_heartbeat_at()
                .is_some_and(|at| at <= Instant::now())
            {
                self.sink.heartbeat(&self.request.executed).await?;
            }
        }
        Ok(events.into())
    }

    async fn send_fragments(
        &mut self,
        all: TransactionFragmentCursor,
        mut zone: Option<&str>,
    ) -> Result<(), DumpError> {
        let (mut unread, mut splitter) = (all, BlobUpdateEventSplitter::default());
        while !unread.is_empty() {
            let parts = self
                .log
                .read_fragments(&mut unread)
                .await
                .map_err(read_error_refusal)?;
            if parts.is_empty() {
                return Err(BinlogSendError::TruncatedEvent.into());
            }
            for mut part in parts {
                if let Some(zone) = zone.take() {
                    let Ok(with_zone) = add_time_zone(&part, zone) else {
                        // The first statement is compressed together with the rest.
                        let events = self.read_all_fragments(all).await?;
                        return self.send_complete(all.gtid, &events, Some(zone)).await;
                    };
                    part = with_zone;
                }
                self.send_bytes(&mut splitter, part).await?;
            }
        }
        ensure_complete(&splitter)
    }

    fn next_heartbeat_at(&self) -> Option<Instant> {
        let period = self.request.heartbeat_period?;
        self.sink.last_sent.checked_add(period)
    }
}

fn ensure_complete(splitter: &BlobUpdateEventSplitter) -> Result<(), DumpError> {
    match splitter.is_inside_event() {
        true => Err(BinlogSendError::TruncatedEvent.into()),
        false => Ok(()),
    }
}

/// A guard that counts a consumer in the `quorate_feed_consumers` gauge until it is dropped.
struct ConsumerGaugeGuard(Arc<FeedMetrics>);

impl ConsumerGaugeGuard {
    fn new(metrics: &Arc<FeedMetrics>) -> Self {
        metrics.consumers.inc();
        Self(Arc::clone(metrics))
    }
}

impl Drop for ConsumerGaugeGuard {
    fn drop(&mut self) {
        self.0.consumers.dec();
    }
}

fn fatal_refusal(sqlstate: &str, text: String) -> DumpError {
    let code = ServerError::FATAL_BINLOG_READ;
    DumpError::Refused(ServerError::new(code, sqlstate, text))
}

/// Converts a log read error into the MySQL error that is sent to the consumer.
fn read_error_refusal(error: LogReadError) -> DumpError {
    match error {
        LogReadError::Purged { .. } => fatal_refusal(
            PURGED_SQLSTATE,
            format!(
                "The consumer needs transactions that the cluster no longer has: {error}. Rebuild \
                 the consumer from a backup or a clone"
            ),
        ),
        LogReadError::Disk(_) => temporary_refusal(&error),
    }
}

/// Builds the refusal for a temporary failure. It avoids error 1236, after which a MySQL replica
/// stops reconnecting.
fn temporary_refusal(error: &dyn std::fmt::Display) -> DumpError {
    let code = ServerError::SERVER_SHUTDOWN;
    DumpError::Refused(ServerError::new(code, "08S01", error.to_string()))
}

fn truncated_gtid_text(set: &GtidSet) -> String {
    let mut text = set.to_string();
    if text.len() > GTID_TEXT_BYTES_MAX {
        text.truncate(GTID_TEXT_BYTES_MAX);
        text.push('…');
    }
    text
}
