//! Takes a consistent snapshot of the source: blocks commits briefly, so that all reader sessions
//! start their transactions at the same GTID set.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use quorate_mysqld::comma_list;
use quorate_types::GtidSet;
use tokio::time::{sleep, timeout};

use crate::initial_copy::checks::LOCK_DENIED;
use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::{SchemaObjectDefinitions, SchemaObjectKind};
use crate::initial_copy::error::{InitialCopyError, SnapshotAttemptError};
use crate::initial_copy::grants::{AccountList, ParsedGrantStatement};

const ATTEMPTS_MAX: u32 = 20;
/// How long to wait for the read lock. It is short, because writers queue behind a pending lock
/// request.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two attempts, which lets blocked writers catch up.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// MySQL errors for a lock wait timeout, a deadlock and a killed query.
const BUSY_CODES: [u16; 3] = [1205, 1213, 1317];
/// MySQL errors which mean that a schema, table, column, account, routine, trigger or event was
/// dropped after it was listed.
const OBJECT_DROPPED_CODES: [u16; 8] = [1049, 1054, 1141, 1146, 1305, 1360, 1396, 1539];
/// The error that `XA RECOVER` returns if the account is missing the required privilege.
const XA_DENIED: u16 = 1401;

/// The state of the source at one GTID set. The rows themselves are read through the open
/// transactions of the reader sessions.
pub(crate) struct SourceSnapshot {
    pub(crate) executed: GtidSet,
    pub(crate) definitions: SchemaObjectDefinitions,
    pub(crate) accounts: AccountList,
    pub(crate) table_ids: BTreeSet<String>,
}

/// The result of one attempt. The inner error describes a failure that a retry may fix, and the
/// outer error is fatal.
type AttemptResult<T> = Result<Result<T, SnapshotAttemptError>, InitialCopyError>;

impl SourceSnapshot {
    /// Starts a snapshot transaction in each of the `readers`, retrying if the source is busy. If
    /// the account may take the backup lock, the session `source` holds it until it is closed.
    pub(crate) async fn take(
        source: &mut CopyConnection,
        readers: &mut [CopyConnection],
        skip_accounts: &[String],
    ) -> Result<Self, InitialCopyError> {
        let mut attempts = 0;
        loop {
            source.set("lock_wait_timeout=1").await?;
            let reason = match Self::try_once(source, readers, skip_accounts).await {
                Ok(Ok(snapshot)) => {
                    source.set("lock_wait_timeout=31536000").await?;
                    return Ok(snapshot);
                }
                Ok(Err(reason)) => reason,
                Err(error) => retry_reason(error)?,
            };
            source.run("unlock the tables", "UNLOCK TABLES").await?;
            // Release the backup lock too: DDL that waits for it would block the next read lock.
            run_if_allowed(source, "release the backup lock", "UNLOCK INSTANCE").await?;
            for reader in &mut *readers {
                reader
                    .run("roll back the snapshot transaction", "ROLLBACK")
                    .await?;
            }
            attempts += 1;
            if attempts == ATTEMPTS_MAX {
                return Err(InitialCopyError::NoSnapshot { attempts, reason });
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Reads only the definitions and accounts, without any lock. This is enough to find the
    /// remaining problems of a copy that will be refused anyway.
    pub(crate) async fn without_rows(
        source: &mut CopyConnection,
        skip_accounts: &[String],
    ) -> Result<Self, InitialCopyError> {
        Ok(Self {
            executed: GtidSet::new(),
            definitions: SchemaObjectDefinitions::read(source, |_| true).await?,
            accounts: AccountList::read(source, skip_accounts).await?,
            table_ids: BTreeSet::new(),
        })
    }

    async fn try_once(
        source: &mut CopyConnection,
        readers: &mut [CopyConnection],
        skip: &[String],
    ) -> AttemptResult<Self> {
        run_if_allowed(source, "take the backup lock", "LOCK INSTANCE FOR BACKUP").await?;
        let before = SchemaObjectDefinitions::read(source, |_| true).await?;
        let table_ids = read_table_ids(source).await?;
        let accounts = AccountList::read(source, skip).await?;
        if let Err(reason) = block_commits(source, &mut readers[0], &before).await? {
            return Ok(Err(reason));
        }
        let executed = source.gtid_executed().await?;
        for reader in &mut *readers {
            let sql = "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY";
            reader.run("start the snapshot transaction", sql).await?;
        }
        let executed_after = source.gtid_executed().await?;
        source.run("unlock the tables", "UNLOCK TABLES").await?;
        if let Err(reason) = check_no_commits(&executed, &executed_after) {
            return Ok(Err(reason));
        }
        // The data dictionary is not covered by the snapshot, so check that it did not change
        // meanwhile.
        let definitions = SchemaObjectDefinitions::read(source, |_| true).await?;
        let changed = before.differences(&definitions, |_| true);
        let accounts_after = AccountList::read(source, skip).await?;
        if let Err(reason) = check_no_ddl(changed, &accounts, &accounts_after) {
            return Ok(Err(reason));
        }
        Ok(Ok(Self {
            executed,
            definitions,
            accounts,
            table_ids,
        }))
    }
}

/// Returns the reason to retry if concurrent DDL explains `error`. Passes on any other error.
fn retry_reason(error: InitialCopyError) -> Result<SnapshotAttemptError, InitialCopyError> {
    match error.has_code(&BUSY_CODES) || error.has_code(&OBJECT_DROPPED_CODES) {
        true => Ok(SnapshotAttemptError::DdlRunning),
        false => Err(error),
    }
}

/// Fails if the source committed a transaction while the readers started theirs.
fn check_no_commits(before: &GtidSet, after: &GtidSet) -> Result<(), SnapshotAttemptError> {
    match before == after {
        true => Ok(()),
        false => Err(SnapshotAttemptError::CommitsContinued),
    }
}

/// Fails if any schema object has `changed` during the attempt, or if the accounts differ.
fn check_no_ddl(
    mut changed: Vec<String>,
    accounts_before: &AccountList,
    accounts_after: &AccountList,
) -> Result<(), SnapshotAttemptError> {
    if accounts_before != accounts_after {
        changed.push("an account".to_owned());
    }
    match changed.is_empty() {
        true => Ok(()),
        false => Err(SnapshotAttemptError::DefinitionsChanged { objects: changed }),
    }
}

/// Takes a read lock that blocks all commits, and ensures that no XA transaction is in the prepared
/// state. `other` is used to cancel a lock request that takes too long.
async fn block_commits(
    source: &mut CopyConnection,
    other: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
) -> AttemptResult<()> {
    let is_prepared = has_prepared_xa(source).await?;
    if is_prepared == Some(true) {
        return Ok(Err(SnapshotAttemptError::PreparedXa));
    }
    let may_flush = is_prepared.is_some() && has_no_long_statements(source).await?;
    let mut locked = None;
    if may_flush {
        locked = try_lock(source, other, "FLUSH TABLES WITH READ LOCK").await?;
    }
    if locked.is_none() {
        // A prepared transaction keeps its tables locked, so getting this lock also proves that
        // there is none.
        let tables = definitions
            .of_kinds(|kind| kind == SchemaObjectKind::Table)
            .into_iter();
        // Cloud providers do not allow locks on their tables in the `mysql` schema.
        let tables = tables.filter(|table| table.name.schema != "mysql");
        let sql = match comma_list(tables.map(|table| table.name.quoted() + " READ")).as_str() {
            "" => "DO 0".to_owned(),
            tables => format!("LOCK TABLES {tables}"),
        };
        locked = try_lock(source, other, &sql).await?;
    }
    if locked == Some(true) && has_prepared_xa(source).await? == Some(true) {
        return Ok(Err(SnapshotAttemptError::PreparedXa));
    }
    check_locked(locked)
}

/// Classifies the result of [`try_lock`]: a blocked lock is retried, and a denied one is fatal.
fn check_locked(locked: Option<bool>) -> AttemptResult<()> {
    match locked {
        Some(true) => Ok(Ok(())),
        Some(false) => Ok(Err(SnapshotAttemptError::LockBlocked)),
        None => Err(InitialCopyError::Refused(vec![LOCK_DENIED.to_owned()])),
    }
}

/// Returns whether it is certain that no statement has been running for a second or more.
/// `FLUSH TABLES` makes all sessions wait for the running statements on a table, even after the
/// flush itself is cancelled.
async fn has_no_long_statements(source: &mut CopyConnection) -> Result<bool, InitialCopyError> {
    let grants = ParsedGrantStatement::read(source, "SHOW GRANTS").await?;
    if !grants.iter().any(|item| item.has_globally("PROCESS")) {
        return Ok(false);
    }
    let sessions = source
        .query_rows("list the sessions", "SHOW PROCESSLIST")
        .await?;
    let is_long = |[_, _, _, _, _, seconds, _, statement]: &[String; 8]| {
        !statement.is_empty() && seconds != "0"
    };
    Ok(!sessions.iter().any(is_long))
}

/// Returns whether any XA transaction is prepared, or `None` if the account may not run
/// `XA RECOVER`.
async fn has_prepared_xa(source: &mut CopyConnection) -> Result<Option<bool>, InitialCopyError> {
    match source.run("list prepared transactions", "XA RECOVER").await {
        Ok(listed) => Ok(Some(!listed.rows.is_empty())),
        Err(error) if error.is_access_denied() || error.has_code(&[XA_DENIED]) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Runs the lock statement `sql`. Returns whether it got the lock within [`LOCK_TIMEOUT`], or `None`
/// if the account may not take the lock.
async fn try_lock(
    source: &mut CopyConnection,
    other: &mut CopyConnection,
    sql: &str,
) -> Result<Option<bool>, InitialCopyError> {
    // Query the id, because a proxy may send a different connection id in its handshake.
    let id: u64 = source
        .query_value("read the connection id", "SELECT CONNECTION_ID()")
        .await?;
    let mut locking = pin!(source.run("take a read lock", sql));
    // `lock_wait_timeout` restarts for each table, so enforce the overall timeout here.
    let Ok(result) = timeout(LOCK_TIMEOUT, &mut locking).await else {
        let action = "cancel the lock request";
        run_if_allowed(other, action, &format!("KILL QUERY {id}")).await?;
        return match locking.await {
            Err(error) if !error.has_code(&BUSY_CODES) => Err(error),
            _ => Ok(Some(false)),
        };
    };
    match result {
        Ok(_) => Ok(Some(true)),
        Err(error) if error.has_code(&BUSY_CODES) => Ok(Some(false)),
        Err(error) if error.is_access_denied() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Runs an optional statement, ignoring access-denied errors.
async fn run_if_allowed(
    conn: &mut CopyConnection,
    action: &'static str,
    sql: &str,
) -> Result<(), InitialCopyError> {
    match conn.run(action, sql).await {
        Err(error) if error.is_access_denied() => Ok(()),
        result => result.map(drop),
    }
}

/// Returns the InnoDB name and id of each table and partition, or nothing if access is denied. The
/// ids reveal a swap of tables or partitions that leaves all definitions unchanged.
async fn read_table_ids(source: &mut CopyConnection) -> Result<BTreeSet<String>, InitialCopyError> {
    let sql = "SELECT CONCAT(NAME, ' (id ', TABLE_ID, ')') FROM information_schema.INNODB_TABLES \
               WHERE NAME NOT LIKE '%/#sql%'";
    match source.query_names("list the InnoDB table ids", sql).await {
        Err(error) if error.is_access_denied() => Ok(BTreeSet::new()),
        ids => ids,
    }
}

/// Fails if a copied table was altered, replaced or dropped on the source during the copy. Without
/// the backup lock, a reader may then have seen data from after the snapshot. Newly created tables
/// are ignored.
pub(crate) async fn check_tables_unchanged(
    source: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
    ids: &BTreeSet<String>,
) -> Result<(), InitialCopyError> {
    let is_table = |kind| kind == SchemaObjectKind::Table;
    let current = SchemaObjectDefinitions::read(source, is_table).await?;
    let mut changed = definitions.differences(&current, is_table);
    let copied = definitions.of_kinds(is_table);
    changed.retain(|name| copied.iter().any(|item| item.name.to_string() == *name));
    if changed.is_empty() {
        changed.extend(ids - &read_table_ids(source).await?);
    }
    match changed.is_empty() {
        true => Ok(()),
        false => Err(InitialCopyError::SchemaChanged(changed)),
    }
}

#[cfg(test)]
mod tests {
    use quorate_mysql_wire::{QueryError, ServerError};
    use quorate_mysqld::AdminSessionError;

    use super::*;

    fn source_error(code: u16) -> InitialCopyError {
        let source = QueryError::Server(ServerError {
            code,
            state: "HY000".to_owned(),
            message: String::new(),
        });
        let action = "run a test statement";
        InitialCopyError::Server {
            side: "source",
            source: AdminSessionError::Query { action, source },
        }
    }

    #[test]
    fn only_errors_from_concurrent_ddl_are_retried() {
        // A lock wait timeout, a deadlock, a dropped table and a dropped account.
        for code in [1205, 1213, 1146, 1396] {
            for error in [source_error(code), source_error(code).for_object(&"app.t")] {
                let reason = retry_reason(error);
                assert!(
                    matches!(reason, Ok(SnapshotAttemptError::DdlRunning)),
                    "{code}: {reason:?}"
                );
            }
        }
        // A syntax error and a missing privilege.
        for code in [1064, 1227] {
            let error = retry_reason(source_error(code)).unwrap_err();
            assert!(error.has_code(&[code]), "{error:?}");
        }
    }

    #[test]
    fn blocked_lock_is_retried_and_denied_lock_is_refused() {
        assert!(matches!(check_locked(Some(true)), Ok(Ok(()))));
        assert!(matches!(
            check_locked(Some(false)),
            Ok(Err(SnapshotAttemptError::LockBlocked))
        ));
        assert!(matches!(
            check_locked(None),
            Err(InitialCopyError::Refused(_))
        ));
    }

    #[test]
    fn commit_under_the_read_lock_fails_the_attempt() {
        let up_to = |last: u64| -> GtidSet {
            let text = format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:1-{last}");
            text.parse().unwrap()
        };
        assert!(check_no_commits(&up_to(5), &up_to(5)).is_ok());
        assert!(matches!(
            check_no_commits(&up_to(5), &up_to(6)),
            Err(SnapshotAttemptError::CommitsContinued)
        ));
    }

    #[test]
    fn changed_object_or_account_fails_the_attempt() {
        let before = AccountList::default();
        let after = AccountList {
            copied: Vec::new(),
            skipped: BTreeSet::from(["`new`@`%`".to_owned()]),
        };
        assert!(check_no_ddl(Vec::new(), &after, &after).is_ok());
        assert!(matches!(
            check_no_ddl(Vec::new(), &before, &after),
            Err(SnapshotAttemptError::DefinitionsChanged { objects }) if objects.len() == 1
        ));
        assert!(matches!(
            check_no_ddl(vec!["app.t".to_owned()], &before, &before),
            Err(SnapshotAttemptError::DefinitionsChanged { objects }) if objects == ["app.t"]
        ));
    }
}
