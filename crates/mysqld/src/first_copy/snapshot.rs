//! Takes a consistent snapshot of the source: blocks commits briefly, so that all reader sessions
//! start their transactions at the same GTID set.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use quorate_types::GtidSet;
use tokio::time::{sleep, timeout};

use crate::first_copy::definitions::{Definitions, Kind};
use crate::first_copy::error::CopyError;
use crate::first_copy::grants::{AccountList, Grant};
use crate::first_copy::link::Link;
use crate::session::control::commas;

const TRIES: u32 = 20;
/// How long to wait for the read lock. It is short, because writers queue behind a pending lock
/// request.
const LOCK_WAIT: Duration = Duration::from_secs(1);
/// The pause between two attempts, which lets blocked writers catch up.
const PAUSE: Duration = Duration::from_secs(2);
/// MySQL errors for a lock wait timeout, a deadlock and a killed query.
const BUSY: [u16; 3] = [1205, 1213, 1317];
/// MySQL errors which mean that a schema, table, account, routine, trigger or event was dropped
/// after it was listed.
const DROPPED: [u16; 7] = [1049, 1141, 1146, 1305, 1360, 1396, 1539];
/// The error that `XA RECOVER` returns if the account is missing the required privilege.
const XA_DENIED: u16 = 1401;

/// The state of the source at one GTID set. The rows themselves are read through the open
/// transactions of the reader sessions.
pub(crate) struct Snapshot {
    pub(crate) executed: GtidSet,
    pub(crate) definitions: Definitions,
    pub(crate) accounts: AccountList,
    pub(crate) table_ids: BTreeSet<String>,
}

/// The result of one attempt. The inner error describes a failure that a retry may fix, and the
/// outer error is fatal.
type Try<T> = Result<Result<T, String>, CopyError>;

impl Snapshot {
    /// Starts a snapshot transaction in each of the `readers`, retrying if the source is busy. If
    /// the account may take the backup lock, the session `source` holds it until it is closed.
    pub(crate) async fn take(
        source: &mut Link,
        readers: &mut [Link],
        skip_accounts: &[String],
    ) -> Result<Self, CopyError> {
        let mut why = String::new();
        for tried in 0..TRIES {
            if tried > 0 {
                sleep(PAUSE).await;
            }
            source.set("lock_wait_timeout=1").await?;
            why = match Self::try_once(source, readers, skip_accounts).await {
                Ok(Ok(snapshot)) => {
                    source.set("lock_wait_timeout=31536000").await?;
                    return Ok(snapshot);
                }
                Ok(Err(why)) => why,
                Err(error) if error.has_code(&BUSY) || error.has_code(&DROPPED) => {
                    "DDL is running on the source. Try again when it has finished".to_owned()
                }
                Err(error) => return Err(error),
            };
            source.run("unlock the tables", "UNLOCK TABLES").await?;
            // Release the backup lock too: DDL that waits for it would block the next read lock.
            allowed(source, "release the backup lock", "UNLOCK INSTANCE").await?;
            for reader in &mut *readers {
                reader.run("roll back the snapshot transaction", "ROLLBACK").await?;
            }
        }
        Err(CopyError::NoSnapshot { tries: TRIES, why })
    }

    async fn try_once(source: &mut Link, readers: &mut [Link], skip: &[String]) -> Try<Self> {
        allowed(source, "take the backup lock", "LOCK INSTANCE FOR BACKUP").await?;
        let before = Definitions::read(source, |_| true).await?;
        let table_ids = table_ids(source).await?;
        let accounts = AccountList::read(source, skip).await?;
        if let Err(why) = stop_commits(source, &mut readers[0], &before).await? {
            return Ok(Err(why));
        }
        let executed = source.gtid_executed().await?;
        for reader in &mut *readers {
            let sql = "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY";
            reader.run("start the snapshot transaction", sql).await?;
        }
        let is_unmoved = source.gtid_executed().await? == executed;
        source.run("unlock the tables", "UNLOCK TABLES").await?;
        if !is_unmoved {
            return Ok(Err("transactions kept committing on the source despite the read lock".to_owned()));
        }
        // The data dictionary is not covered by the snapshot, so check that it did not change
        // meanwhile.
        let definitions = Definitions::read(source, |_| true).await?;
        let mut changed = before.differences(&definitions, |_| true);
        if AccountList::read(source, skip).await? != accounts {
            changed.push("an account".to_owned());
        }
        if !changed.is_empty() {
            let changed = changed.join(", ");
            return Ok(Err(format!("{changed} changed while the snapshot was being taken. Try again \
                 when no DDL is running")));
        }
        Ok(Ok(Self {
            executed,
            definitions,
            accounts,
            table_ids,
        }))
    }
}

/// Takes a read lock that blocks all commits, and ensures that no XA transaction is in the prepared
/// state. `other` is used to cancel a lock request that takes too long.
async fn stop_commits(source: &mut Link, other: &mut Link, definitions: &Definitions) -> Try<()> {
    let prepared = "the source has a prepared XA transaction. Commit it or roll it back (see XA \
         RECOVER)";
    let is_prepared = has_prepared(source).await?;
    if is_prepared == Some(true) {
        return Ok(Err(prepared.to_owned()));
    }
    let may_flush = is_prepared.is_some() && is_free_of_long_statements(source).await?;
    let mut locked = None;
    if may_flush {
        locked = lock(source, other, "FLUSH TABLES WITH READ LOCK").await?;
    }
    if locked.is_none() {
        // A prepared transaction keeps its tables locked, so getting this lock also proves that
        // there is none.
        let tables = definitions.of(|kind| kind == Kind::Table).into_iter();
        // Cloud providers do not allow locks on their tables in the `mysql` schema.
        let tables = tables.filter(|table| table.name.schema != "mysql");
        let sql = match commas(tables.map(|table| table.name.quoted() + " READ")).as_str() {
            "" => "DO 0".to_owned(),
            tables => format!("LOCK TABLES {tables}"),
        };
        locked = lock(source, other, &sql).await?;
    }
    let held_up = "long-running statements or open transactions are blocking the read lock. \
         Terminate them (see SHOW PROCESSLIST), or try again under lower load";
    let denied = "The account on the source is not allowed to take a read lock. Grant it LOCK \
         TABLES ON *.*.";
    match locked {
        Some(true) if has_prepared(source).await? == Some(true) => Ok(Err(prepared.to_owned())),
        Some(true) => Ok(Ok(())),
        Some(false) => Ok(Err(held_up.to_owned())),
        None => Err(CopyError::Refused(vec![denied.to_owned()])),
    }
}

/// Returns whether it is certain that no statement has been running for a second or more.
/// `FLUSH TABLES` makes all sessions wait for the running statements on a table, even after the
/// flush itself is cancelled.
async fn is_free_of_long_statements(source: &mut Link) -> Result<bool, CopyError> {
    let grants = Grant::read(source, "SHOW GRANTS").await?;
    if !grants.iter().any(|one| one.has_globally("PROCESS")) {
        return Ok(false);
    }
    let sessions = source
        .texts("list the sessions", "SHOW PROCESSLIST")
        .await?;
    let is_long = |[_, _, _, _, _, seconds, _, statement]: &[String; 8]| {
        !statement.is_empty() && seconds != "0"
    };
    Ok(!sessions.iter().any(is_long))
}

/// Returns whether any XA transaction is prepared, or `None` if the account may not run
/// `XA RECOVER`.
async fn has_prepared(source: &mut Link) -> Result<Option<bool>, CopyError> {
    match source.run("list prepared transactions", "XA RECOVER").await {
        Ok(listed) => Ok(Some(!listed.rows.is_empty())),
        Err(error) if error.is_denied() || error.has_code(&[XA_DENIED]) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Runs the lock statement `sql`. Returns whether it got the lock within [`LOCK_WAIT`], or `None`
/// if the account may not take the lock.
async fn lock(source: &mut Link, other: &mut Link, sql: &str) -> Result<Option<bool>, CopyError> {
    // Query the id, because a proxy may send a different connection id in its handshake.
    let id: u64 = source
        .value("read the connection id", "SELECT CONNECTION_ID()")
        .await?;
    let mut locking = pin!(source.run("take a read lock", sql));
    // `lock_wait_timeout` restarts for each table, so enforce the overall timeout here.
    let Ok(result) = timeout(LOCK_WAIT, &mut locking).await else {
        let what = "cancel the lock request";
        allowed(other, what, &format!("KILL QUERY {id}")).await?;
        return match locking.await {
            Err(error) if !error.has_code(&BUSY) => Err(error),
            _ => Ok(Some(false)),
        };
    };
    match result {
        Ok(_) => Ok(Some(true)),
        Err(error) if error.has_code(&BUSY) => Ok(Some(false)),
        Err(error) if error.is_denied() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Runs an optional statement, ignoring access-denied errors.
async fn allowed(link: &mut Link, what: &'static str, sql: &str) -> Result<(), CopyError> {
    match link.run(what, sql).await {
        Err(error) if error.is_denied() => Ok(()),
        result => result.map(drop),
    }
}

/// Returns the InnoDB name and id of each table and partition, or nothing if access is denied. The
/// ids reveal a swap of tables or partitions that leaves all definitions unchanged.
async fn table_ids(source: &mut Link) -> Result<BTreeSet<String>, CopyError> {
    let sql = "SELECT CONCAT(NAME, ' (id ', TABLE_ID, ')') FROM information_schema.INNODB_TABLES \
               WHERE NAME NOT LIKE '%/#sql%'";
    match source.names("list the InnoDB table ids", sql).await {
        Err(error) if error.is_denied() => Ok(BTreeSet::new()),
        ids => ids,
    }
}

/// Fails if a copied table was altered, replaced or dropped on the source during the copy. Without
/// the backup lock, a reader may then have seen data from after the snapshot. Newly created tables
/// are ignored.
pub(crate) async fn check_tables_unchanged(
    source: &mut Link,
    definitions: &Definitions,
    ids: &BTreeSet<String>,
) -> Result<(), CopyError> {
    let is_table = |kind| kind == Kind::Table;
    let now = Definitions::read(source, is_table).await?;
    let mut changed = definitions.differences(&now, is_table);
    let copied = definitions.of(is_table);
    changed.retain(|name| copied.iter().any(|one| one.name.to_string() == *name));
    if changed.is_empty() {
        changed.extend(ids - &table_ids(source).await?);
    }
    match changed.is_empty() {
        true => Ok(()),
        false => Err(CopyError::Changed(changed)),
    }
}
