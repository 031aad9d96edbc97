//! The replica's side of a table comparison: takes a snapshot at the primary's GTID set and returns
//! its checksum.

use quorate_mysqld::{KeyRange, TableName, Version};
use quorate_types::{Epoch, GtidSet};
use quorate_wire::v1::{ChecksumTableReply, ChecksumTableRequest};
use tokio::sync::mpsc;

use super::error::ServeChecksumError;
use super::{ChecksumResult, ConsistencyChecker, WRITE_BLOCK_MAX, with_timeout};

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
        let executed = GtidSet::try_from_wire(&request.executed_gtid_set);
        let executed = executed.map_err(ServeChecksumError::InvalidGtidSet)?;
        let epoch: Epoch = request.epoch.ok_or(ServeChecksumError::NoEpoch)?.into();
        let table = TableName {
            schema: request.schema,
            table: request.table,
        };
        let (mut session, mut monitor) = (self.session().await?, self.session().await?);
        let own_version = with_timeout(monitor.identity()).await?.version;
        let primary_version = Version::parse_supported(&request.server_version);
        let primary_version = primary_version.map_err(ServeChecksumError::PrimaryVersion)?;
        if !own_version.same_series(primary_version) {
            return Err(ServeChecksumError::OtherSeries {
                replica: own_version,
                primary: primary_version,
            });
        }
        let wait_s = WRITE_BLOCK_MAX.as_secs_f64();
        if !with_timeout(session.wait_for_gtids(&executed, wait_s)).await? {
            return Err(ServeChecksumError::Lagging);
        }
        let snapshot = self
            .server
            .snapshot(session, monitor, &table, self.table_timeout());
        let snapshot = with_timeout(snapshot).await?;
        // The feed sends no transaction of an epoch before the start of that epoch is applied on
        // this node. If the epoch still matches, the snapshot therefore contains nothing from a
        // later one.
        if self.context.applied_state().epoch != Some(epoch) {
            return Err(ServeChecksumError::OtherEpoch);
        }
        let ready = ChecksumTableReply {
            missing: snapshot.is_none(),
            supports_range: true,
            ..ChecksumTableReply::default()
        };
        let _ = replies.send(Ok(ready)).await;
        let Some(snapshot) = snapshot else {
            return Ok(());
        };
        let range = request.range.map(|range| KeyRange {
            after: range.after,
            up_to: range.up_to,
        });
        let content = snapshot
            .checksum(&self.context, epoch, range.as_ref())
            .await?;
        let reply = ChecksumTableReply {
            checksum: content.rows,
            stop_words: content.stop_words,
            ..ChecksumTableReply::default()
        };
        let _ = replies.send(Ok(reply)).await;
        Ok(())
    }
}
