//! Detects a deadlock between a replica's applier and a prepared XA transaction, and turns it into an applier error.
//!
//! The applier can need locks that the primary did not: it scans tables without a primary key, and it takes gap locks
//! when it checks unique keys. If a prepared XA transaction holds such a lock, the applier waits for an `XA COMMIT`
//! that comes later in the log. MySQL detects no deadlock, and fails only after minutes of lock wait timeouts.

use crate::session::admin::{AdminSession, AdminSessionError};
use crate::session::applier_activity::{ApplierState, ApplierThreadSample};

/// Finds the worker with the oldest uncommitted transaction, if it waits for a prepared XA transaction.
///
/// Workers commit in log order, so nothing can end that wait. A later worker's wait may end with an earlier `XA COMMIT`.
/// GTID numbers give that order only if all workers apply transactions of one source.
///
/// A prepared transaction has no session. One that modified no rows was not replicated, and a restart removes it.
/// Transactions that crash recovery has yet to roll back look the same, so nothing is found while it rolls one back.
const DEADLOCKED_WORKER_SQL: &str = "SELECT worker.PROCESSLIST_ID FROM (\
    SELECT THREAD_ID FROM performance_schema.replication_applier_status_by_worker \
    WHERE CHANNEL_NAME = '' AND APPLYING_TRANSACTION <> '' \
    ORDER BY CAST(SUBSTRING_INDEX(APPLYING_TRANSACTION, ':', -1) AS UNSIGNED) LIMIT 1) oldest \
    JOIN performance_schema.threads worker ON worker.THREAD_ID = oldest.THREAD_ID \
    JOIN performance_schema.data_lock_waits waits ON waits.REQUESTING_THREAD_ID = oldest.THREAD_ID \
    JOIN information_schema.innodb_trx holder ON holder.trx_id = waits.BLOCKING_ENGINE_TRANSACTION_ID \
    WHERE holder.trx_mysql_thread_id = 0 AND holder.trx_rows_modified > 0 \
    AND NOT EXISTS (SELECT 1 FROM information_schema.innodb_trx \
    WHERE trx_mysql_thread_id = 0 AND trx_state = 'ROLLING BACK') \
    AND 1 = (SELECT COUNT(DISTINCT REGEXP_REPLACE(APPLYING_TRANSACTION, '[0-9]+$', '')) \
    FROM performance_schema.replication_applier_status_by_worker \
    WHERE CHANNEL_NAME = '' AND APPLYING_TRANSACTION <> '') \
    LIMIT 1";

/// An applier worker that is blocked forever by a lock of a prepared XA transaction.
#[derive(Clone, Copy, Debug)]
pub struct XaDeadlock {
    worker: u64,
}

impl AdminSession {
    /// Checks whether the applier is deadlocked with a prepared XA transaction.
    pub async fn find_xa_deadlock(
        &mut self,
        activity: &ApplierThreadSample,
    ) -> Result<Option<XaDeadlock>, AdminSessionError> {
        if !matches!(activity.state, ApplierState::Blocked(_)) || !self.has_prepared_xa().await? {
            return Ok(None);
        }
        let found = self.run("check for an XA deadlock", DEADLOCKED_WORKER_SQL);
        let worker = found.await?.scalar().and_then(|id| id.parse().ok());
        Ok(worker.map(|worker| XaDeadlock { worker }))
    }

    /// Interrupts the worker. The applier then stops with an error that names the blocked transaction, as for any other
    /// transaction that it cannot apply.
    pub async fn interrupt_applier(
        &mut self,
        deadlock: XaDeadlock,
    ) -> Result<(), AdminSessionError> {
        tracing::warn!(
            "the replication applier is deadlocked with a prepared XA transaction; \
             interrupting it. A table without a primary key is the usual cause"
        );
        self.kill_query(deadlock.worker).await
    }
}
