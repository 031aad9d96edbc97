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
/// Writers queue behind a lock that waits.
const LOCK_WAIT: Duration = Duration::from_secs(1);
/// Writers catch up between two tries.
const PAUSE: Duration = Duration::from_secs(2);
/// A lock wait that timed out, a deadlock, and a statement that was stopped.
const BUSY: [u16; 3] = [1205, 1213, 1317];
/// A schema, table, account, routine, trigger or event was dropped after it was listed.
const DROPPED: [u16; 7] = [1049, 1141, 1146, 1305, 1360, 1396, 1539];
/// MySQL answers `XA RECOVER` so if the account may not ask.
const XA_DENIED: u16 = 1401;

/// The source at one GTID set. The rows are in the open transactions of the readers.
pub(crate) struct Snapshot {
    pub(crate) executed: GtidSet,
    pub(crate) definitions: Definitions,
    pub(crate) accounts: AccountList,
    pub(crate) table_ids: BTreeSet<String>,
}

/// The error says why a try failed, where the next one may succeed.
type Try<T> = Result<Result<T, String>, CopyError>;

impl Snapshot {
    /// `source` keeps the backup lock, if it may have it, until its session ends.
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
                    "DDL is running. Try again when it has ended".to_owned()
                }
                Err(error) => return Err(error),
            };
            source.run("unlock the tables", "UNLOCK TABLES").await?;
            // DDL that waits for the backup lock holds up the next read lock.
            allowed(source, "allow DDL", "UNLOCK INSTANCE").await?;
            for reader in &mut *readers {
                reader.run("end a snapshot", "ROLLBACK").await?;
            }
        }
        Err(CopyError::NoSnapshot { tries: TRIES, why })
    }

    async fn try_once(source: &mut Link, readers: &mut [Link], skip: &[String]) -> Try<Self> {
        allowed(source, "make DDL wait", "LOCK INSTANCE FOR BACKUP").await?;
        let before = Definitions::read(source, |_| true).await?;
        let table_ids = table_ids(source).await?;
        let accounts = AccountList::read(source, skip).await?;
        if let Err(why) = stop_commits(source, &mut readers[0], &before).await? {
            return Ok(Err(why));
        }
        let executed = source.gtid_executed().await?;
        for reader in &mut *readers {
            let sql = "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY";
            reader.run("begin a snapshot", sql).await?;
        }
        let is_unmoved = source.gtid_executed().await? == executed;
        source.run("unlock the tables", "UNLOCK TABLES").await?;
        if !is_unmoved {
            return Ok(Err("transactions commit in spite of the lock".to_owned()));
        }
        // The server's dictionary has no snapshots.
        let definitions = Definitions::read(source, |_| true).await?;
        let mut changed = before.differences(&definitions, |_| true);
        if AccountList::read(source, skip).await? != accounts {
            changed.push("an account".to_owned());
        }
        if !changed.is_empty() {
            let changed = changed.join(", ");
            return Ok(Err(format!("{changed} changed. Try again without DDL")));
        }
        Ok(Ok(Self {
            executed,
            definitions,
            accounts,
            table_ids,
        }))
    }
}

/// Takes a lock under which no transaction commits, and none is prepared.
async fn stop_commits(source: &mut Link, other: &mut Link, definitions: &Definitions) -> Try<()> {
    let prepared = "an XA transaction is prepared. Commit it or roll it back (XA RECOVER)";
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
        // A prepared transaction keeps its tables locked, so this lock also proves that there is none.
        let tables = definitions.of(|kind| kind == Kind::Table).into_iter();
        // A cloud lets nobody lock its own tables.
        let tables = tables.filter(|table| table.name.schema != "mysql");
        let sql = match commas(tables.map(|table| table.name.quoted() + " READ")).as_str() {
            "" => "DO 0".to_owned(),
            tables => format!("LOCK TABLES {tables}"),
        };
        locked = lock(source, other, &sql).await?;
    }
    let held_up = "long statements or open transactions hold up the read lock. End them (SHOW PROCESSLIST), \
                   or try again under less load";
    let denied = "The source's account may not take a read lock. Grant it LOCK TABLES ON *.*.";
    match locked {
        Some(true) if has_prepared(source).await? == Some(true) => Ok(Err(prepared.to_owned())),
        Some(true) => Ok(Ok(())),
        Some(false) => Ok(Err(held_up.to_owned())),
        None => Err(CopyError::Refused(vec![denied.to_owned()])),
    }
}

/// A flush makes everybody wait for the statements that use a table, even after the flush has given up.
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

/// Whether an XA transaction is prepared; none if the account may not ask.
async fn has_prepared(source: &mut Link) -> Result<Option<bool>, CopyError> {
    match source.run("list prepared transactions", "XA RECOVER").await {
        Ok(listed) => Ok(Some(!listed.rows.is_empty())),
        Err(error) if error.is_denied() || error.has_code(&[XA_DENIED]) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether the lock was taken in time; none if the account may not take it.
async fn lock(source: &mut Link, other: &mut Link, sql: &str) -> Result<Option<bool>, CopyError> {
    // A proxy may greet with an id of its own.
    let id: u64 = source
        .value("ask for the session's id", "SELECT CONNECTION_ID()")
        .await?;
    let mut locking = pin!(source.run("take a read lock", sql));
    // The server's own timeout counts anew for each table.
    let Ok(result) = timeout(LOCK_WAIT, &mut locking).await else {
        let what = "stop waiting for a lock";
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

/// Runs a statement that the copy can do without.
async fn allowed(link: &mut Link, what: &'static str, sql: &str) -> Result<(), CopyError> {
    match link.run(what, sql).await {
        Err(error) if error.is_denied() => Ok(()),
        result => result.map(drop),
    }
}

/// InnoDB's name and id of each table and partition. They show an exchange that leaves all definitions as they are.
async fn table_ids(source: &mut Link) -> Result<BTreeSet<String>, CopyError> {
    let sql = "SELECT CONCAT(NAME, ' (id ', TABLE_ID, ')') FROM information_schema.INNODB_TABLES \
               WHERE NAME NOT LIKE '%/#sql%'";
    match source.names("list the ids of the tables", sql).await {
        Err(error) if error.is_denied() => Ok(BTreeSet::new()),
        ids => ids,
    }
}

/// Without the backup lock, a reader may have read a table as it was after the snapshot. New tables do no harm.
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
