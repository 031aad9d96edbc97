//! Replicates the archived transactions into the temporary mysqld of a restore.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit};
use quorate_mysqld::{
    AdminSession, FEED_USER, ReplicaRowFormatRequirement, ReplicationSource, ReplicationStatus,
};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_replication::{ApplierWorkarounds, BinlogServerOptions, Feed, FeedMetrics};
use quorate_storage::free_bytes;
use quorate_types::{GtidSet, Secret, Uuid};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::archive_log::ArchiveTransactionSource;
use super::stages::BinlogReplayStage;

const FEED_SERVER_ID: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time without an applied transaction after which the restore checks for a full disk.
const STALL_THRESHOLD: Duration = Duration::from_secs(10);
/// Free space below which the disk counts as full, since mysqld extends some files in large steps.
const MIN_FREE_BYTES: u64 = 64 << 20;
/// Each merged transaction leaves a gap in the receiver's GTID set, which slows the receiver until it is reset.
const GAPS_MAX: usize = 5000;

/// Applies the stages of one restore, as fast as their transactions allow.
pub(super) struct ArchiveApplier<'a> {
    datadir: &'a Path,
    password: &'a Secret,
    meter: ProgressMeter,
    /// The transactions to apply from the archive, in all stages.
    to_apply: GtidSet,
    format: ReplicaRowFormatRequirement,
    /// Whether small transactions are merged. That ends with the applier's first error.
    merges: bool,
    /// Whether the server's binlog has merged transactions, which differ from the originals with their GTIDs.
    pub(super) has_merged: bool,
    workarounds: ApplierWorkarounds,
}

impl<'a> ArchiveApplier<'a> {
    pub(super) fn new(
        datadir: &'a Path,
        password: &'a Secret,
        to_apply: GtidSet,
        merges: bool,
    ) -> Self {
        Self {
            datadir,
            password,
            meter: ProgressMeter::new(ProgressUnit::Transactions),
            to_apply,
            format: ReplicaRowFormatRequirement::RowsOnly,
            merges,
            has_merged: false,
            workarounds: ApplierWorkarounds::default(),
        }
    }

    /// Replicates the transactions of one stage.
    pub(super) async fn apply(
        &mut self,
        session: &mut AdminSession,
        stage: &BinlogReplayStage,
        backup_upper_bound: &GtidSet,
    ) -> anyhow::Result<()> {
        if stage.files.is_empty() {
            return Ok(());
        }
        let mut accepted = backup_upper_bound.clone();
        accepted.union(&stage.required_gtids);
        let (mut files, mut executed) = (stage.files.clone(), session.gtid_executed().await?);
        while !executed.contains_set(&stage.required_gtids) {
            let mut log = ArchiveTransactionSource::new(files, accepted.clone());
            if self.merges {
                log = log.with_merging(executed);
            }
            let feed =
                ArchiveBinlogServer::start(log.clone(), self.password, self.workarounds.clone())
                    .await?;
            session.start_replication(&feed.source, self.format).await?;
            self.watch(session, &stage.required_gtids, &log).await?;
            session.stop_replication_and_reset().await?;
            executed = session.gtid_executed().await?;
            self.add_merged_gtids(session, &log, &mut executed).await?;
            files = log.remaining_files();
        }
        let later = executed.difference(&accepted);
        ensure!(
            later.is_empty(),
            "the backup contains transactions that were committed after the restore target: {later}"
        );
        Ok(())
    }

    /// Waits until mysqld has applied all of `required`, or replication must be started again.
    async fn watch(
        &mut self,
        session: &mut AdminSession,
        required: &GtidSet,
        log: &ArchiveTransactionSource,
    ) -> anyhow::Result<()> {
        let (mut last_remaining, mut last_progress, mut gaps) = (u64::MAX, Instant::now(), 0);
        while gaps < GAPS_MAX {
            let mut status = session.replication_status().await?;
            gaps += self
                .add_merged_gtids(session, log, &mut status.executed)
                .await?;
            let remaining = required.difference(&status.executed).count();
            if remaining == 0 || self.prepare_retry(&status)? {
                break;
            }
            if let Some(reason) = log.failure() {
                bail!("failed to read the archive: {reason}");
            }
            if remaining < last_remaining {
                (last_remaining, last_progress) = (remaining, Instant::now());
            }
            if last_progress.elapsed() >= STALL_THRESHOLD {
                self.ensure_disk_not_full()?;
            }
            let applied = self.to_apply.intersection(&status.executed).count();
            let total = ProgressTotal::Exact(self.to_apply.count());
            self.meter
                .update(applied, total, |amount| format!("applied {amount}"));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Gives the server, and `executed`, the other GTIDs of the merged transactions in that set. Returns the number of
    /// gaps that this has closed.
    async fn add_merged_gtids(
        &mut self,
        session: &mut AdminSession,
        log: &ArchiveTransactionSource,
        executed: &mut GtidSet,
    ) -> anyhow::Result<usize> {
        let merged = log.take_merged(executed);
        if !merged.is_empty() {
            session.mark_as_executed(&merged).await?;
            executed.union(&merged);
            self.has_merged = true;
        }
        Ok(merged.iter().count())
    }

    /// Returns whether replication has stopped, and chooses how it continues. Fails if nothing is left to try.
    fn prepare_retry(&mut self, status: &ReplicationStatus) -> anyhow::Result<bool> {
        if status.rejected_statement_format && self.format == ReplicaRowFormatRequirement::RowsOnly
        {
            self.format = ReplicaRowFormatRequirement::Any;
            return Ok(true);
        }
        ensure!(
            !status.receiver_stopped || status.receive_error.is_empty(),
            "mysqld stopped receiving archived transactions: {}",
            status.receive_error
        );
        let error = &status.apply_error;
        // The worker's message is available only after the coordinator has stopped.
        if error.is_empty() || status.applying {
            return Ok(false);
        }
        let advice = match error.contains("keyring") {
            true => ". For encrypted tables, pass --keyring with a copy of a node's keyring file",
            false => "",
        };
        ensure!(
            std::mem::take(&mut self.merges)
                || self
                    .workarounds
                    .enable_next(status.apply_error_code, error)
                    .is_some(),
            "failed to apply an archived transaction: {error}{advice}"
        );
        Ok(true)
    }

    /// Fails if the disk is full, because mysqld would silently wait for free space forever.
    fn ensure_disk_not_full(&self) -> anyhow::Result<()> {
        let free = free_bytes(self.datadir).context("failed to determine the free disk space")?;
        ensure!(
            free >= MIN_FREE_BYTES,
            "the disk that holds {} is full: free up space or choose another --out",
            self.datadir.display()
        );
        Ok(())
    }
}

/// A feed that serves the archive on a loopback port until it is dropped.
struct ArchiveBinlogServer {
    source: ReplicationSource,
    task: JoinHandle<()>,
}

impl ArchiveBinlogServer {
    async fn start(
        log: ArchiveTransactionSource,
        password: &Secret,
        workarounds: ApplierWorkarounds,
    ) -> anyhow::Result<Self> {
        let any_port = Endpoint::Tcp("127.0.0.1:0".to_owned());
        let listener = TokioNet.listen(&any_port).await;
        let listener =
            listener.context("failed to listen on a loopback port for the archive feed")?;
        let source = ReplicationSource {
            host: "127.0.0.1".to_owned(),
            port: listener.local.port().unwrap_or_default(),
            user: FEED_USER.to_owned(),
            password: password.clone(),
        };
        let feed_password = password.clone();
        let options = BinlogServerOptions {
            server_version: "8.0.30".to_owned(),
            server_uuid: Uuid([0x5a; 16]),
            server_id: FEED_SERVER_ID,
            tls: None,
            accounts: Arc::new(move |user| (user == FEED_USER).then(|| feed_password.clone())),
            unix_seconds: Arc::new(|| {
                u64::try_from(quorate_client::output::time::now().timestamp()).unwrap_or_default()
            }),
            inert_gtids: Arc::new(GtidSet::new),
            parallel_max: quorate_mysqld::default_parallel_workers(),
            // A weak seed is enough: it only salts the logins of one mysqld, whose password is
            // random.
            seed: u64::from(source.port),
            workarounds,
        };
        let feed = Feed::new(log, options, Arc::<FeedMetrics>::default());
        Ok(Self {
            source,
            task: tokio::spawn(feed.run(listener)),
        })
    }
}

impl Drop for ArchiveBinlogServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
