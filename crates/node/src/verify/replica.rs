//! The replica's side of a table comparison: takes a snapshot at the primary's GTID set and returns
//! its checksum.

use std::time::Duration;

use quorate_mysqld::{AdminSession, KeyRange, MysqldIdentity, TableName, Version};
use quorate_types::{Epoch, GtidSet};
use quorate_wire::v1::{ChecksumTableReply, ChecksumTableRequest};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::definitions::to_replies;
use super::error::ServeChecksumError;
use super::snapshot::TableSnapshot;
use super::{APPLIER_WAIT_MAX, ChecksumResult, ConsistencyChecker, with_timeout};

/// How long the feed stays paused for a primary that does not send its position.
const POSITION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a lagging replica may take to reach that position. Its applier has work for all that time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_POLL_S: f64 = 1.0;

/// A validated request for a checksum.
struct ChecksumJob {
    table: TableName,
    range: Option<KeyRange>,
    small_tables: Vec<TableName>,
    executed: GtidSet,
    epoch: Epoch,
    own_version: String,
}

impl ChecksumJob {
    fn new(
        request: ChecksumTableRequest,
        own: &MysqldIdentity,
    ) -> Result<Self, ServeChecksumError> {
        let primary = Version::parse_supported(&request.server_version);
        let primary = primary.map_err(ServeChecksumError::PrimaryVersion)?;
        // The primary decides what different definitions mean between versions.
        let reads_rows = !request.schema.is_empty() || !request.small_tables.is_empty();
        if !own.version.same_series(primary) && reads_rows {
            let replica = own.version;
            return Err(ServeChecksumError::OtherSeries { replica, primary });
        }
        let executed = GtidSet::try_from_wire(&request.executed_gtid_set);
        Ok(Self {
            table: TableName {
                schema: request.schema,
                table: request.table,
            },
            range: request.range.map(|range| KeyRange {
                after: range.after,
                up_to: range.up_to,
            }),
            small_tables: request
                .small_tables
                .iter()
                .map(|small| TableName::new(&small.schema, &small.table))
                .collect(),
            executed: executed.map_err(ServeChecksumError::InvalidGtidSet)?,
            epoch: request.epoch.ok_or(ServeChecksumError::NoEpoch)?.into(),
            own_version: own.version_text.clone(),
        })
    }
}

impl ConsistencyChecker {
    /// Serves a checksum request with two replies: the first when the snapshot is taken, the second
    /// with the checksum.
    pub(super) async fn serve_checksum(
        &self,
        request: ChecksumTableRequest,
        replies: &mpsc::Sender<ChecksumResult>,
    ) -> Result<(), ServeChecksumError> {
        let Ok(_slot) = self.snapshot_slots.try_acquire() else {
            return Err(ServeChecksumError::Busy);
        };
        let (mut session, mut monitor) = (self.session().await?, self.session().await?);
        let job = ChecksumJob::new(request, &with_timeout(monitor.identity()).await?)?;
        let wait_s = APPLIER_WAIT_MAX.as_secs_f64();
        if !with_timeout(session.wait_for_gtids(&job.executed, wait_s)).await? {
            return Err(ServeChecksumError::Lagging);
        }
        let snapshot = self
            .server
            .snapshot(session, monitor, &job.table, self.table_timeout());
        let snapshot = with_timeout(snapshot).await?;
        // The feed sends no transaction of an epoch before the start of that epoch is applied on
        // this node. If the epoch still matches, the snapshot therefore contains nothing from a
        // later one.
        if self.context.applied_state().epoch != Some(job.epoch) {
            return Err(ServeChecksumError::OtherEpoch);
        }
        let ready = ChecksumTableReply {
            missing: snapshot.is_none(),
            // Release 0.5.0 expects this.
            supports_range: true,
            ..ChecksumTableReply::default()
        };
        let _ = replies.send(Ok(ready)).await;
        if let Some(snapshot) = snapshot {
            let digest = snapshot.checksum(&self.context, job.epoch, job.range.as_ref());
            let _ = replies.send(Ok(digest.await?.into_reply())).await;
        }
        Ok(())
    }

    /// Serves a comparison at an exact position with two replies: the first when the feed is paused, the second with
    /// the checksum.
    pub(super) async fn serve_at_position(
        &self,
        requests: tonic::Streaming<ChecksumTableRequest>,
        replies: &mpsc::Sender<ChecksumResult>,
    ) -> Result<(), ServeChecksumError> {
        let Ok(_slot) = self.snapshot_slots.try_acquire() else {
            return Err(ServeChecksumError::Busy);
        };
        let mut applied = self.context.raft.applied_state();
        let epoch = applied.borrow().epoch;
        let epoch_ends = async { drop(applied.wait_for(|state| state.epoch != epoch).await) };
        let (job, snapshot) = tokio::select! {
            biased;
            // A promotion must not wait for the pause.
            () = epoch_ends => return Err(ServeChecksumError::OtherEpoch),
            opened = self.snapshot_with_paused_feed(requests, replies) => opened?,
        };
        let reply = match snapshot {
            Some(snapshot) if !job.small_tables.is_empty() => ChecksumTableReply {
                small_table_checksums: snapshot
                    .small_table_checksums(&self.context, job.epoch, &job.small_tables)
                    .await?,
                ..ChecksumTableReply::default()
            },
            Some(snapshot) if job.table.schema.is_empty() => {
                let definitions = snapshot.definitions(&self.context, job.epoch).await?;
                for reply in to_replies(definitions, job.own_version) {
                    let _ = replies.send(Ok(reply)).await;
                }
                return Ok(());
            }
            Some(snapshot) => {
                let digest = snapshot.checksum(&self.context, job.epoch, job.range.as_ref());
                digest.await?.into_reply()
            }
            None => ChecksumTableReply {
                missing: true,
                ..ChecksumTableReply::default()
            },
        };
        let _ = replies.send(Ok(reply)).await;
        Ok(())
    }

    /// Stops the server at the position that the primary sends, and opens a snapshot if the table exists there.
    async fn snapshot_with_paused_feed(
        &self,
        mut requests: tonic::Streaming<ChecksumTableRequest>,
        replies: &mpsc::Sender<ChecksumResult>,
    ) -> Result<(ChecksumJob, Option<TableSnapshot>), ServeChecksumError> {
        let (mut session, mut monitor) = (self.session().await?, self.session().await?);
        let identity = with_timeout(monitor.identity()).await?;
        let mut pause = self.context.shared.feed_pauses.pause();
        let accepted = self.context.accepted();
        pause.allow(GtidSet::clone(&accepted));
        let paused = ChecksumTableReply {
            paused_after_gtid_set: accepted.to_wire().into(),
            ..ChecksumTableReply::default()
        };
        let _ = replies.send(Ok(paused)).await;
        let Ok(Ok(Some(request))) = timeout(POSITION_TIMEOUT, requests.message()).await else {
            return Err(ServeChecksumError::NoRequest);
        };
        let job = ChecksumJob::new(request, &identity)?;
        if self.context.applied_state().epoch != Some(job.epoch) {
            return Err(ServeChecksumError::OtherEpoch);
        }
        pause.allow(job.executed.clone());
        catch_up(&mut session, &job.executed).await?;
        let mut snapshot =
            self.server
                .prepare_snapshot(session, monitor, &job.table, self.table_timeout());
        let position = with_timeout(snapshot.open_at_known_position()).await?;
        let position = position.ok_or(ServeChecksumError::OtherPosition)?;
        // The result does not rely on the pause. Only local statements that change no rows may be extra.
        let extra = position.executed.difference(&job.executed);
        let is_local = extra.iter().all(|(source, _)| source.uuid == identity.uuid);
        if !is_local || !position.executed.contains_set(&job.executed) {
            return Err(ServeChecksumError::OtherPosition);
        }
        Ok((job, position.has_table.then_some(snapshot)))
    }
}

async fn catch_up(
    session: &mut AdminSession,
    executed: &GtidSet,
) -> Result<(), ServeChecksumError> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while !with_timeout(session.wait_for_gtids(executed, CATCH_UP_POLL_S)).await? {
        if Instant::now() >= deadline {
            return Err(ServeChecksumError::Lagging);
        }
    }
    Ok(())
}
