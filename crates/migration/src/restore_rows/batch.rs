//! Compares a batch of restored rows with the live table, and writes those that need it in one transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_mysql_wire::Row;
use quorate_mysqld::AdminSessionError;
use quorate_sql::{quote, quote_name};
use tokio::time::{Instant, sleep};

use super::RestoreRowsOptions;
use super::columns::RestoredColumns;
use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::write_zone::WriteZone;
use crate::{InitialCopyError, SessionFactory};

const ER_DUP_ENTRY: u16 = 1062;
const ER_READ_ONLY: u16 = 1290;
const ER_NO_REFERENCED_ROW: u16 = 1452;
/// The errors for a shutdown, a deadlock or a lost transaction, and a session that a proxy closes.
const INTERRUPTION_CODES: [u16; 4] = [1053, 1213, 2006, 2013];
/// For how long one batch is repeated while the cluster has no primary.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The result of comparing and writing a batch. Rows are identified by their index in it.
#[derive(Default)]
pub(super) struct BatchOutcome {
    /// The rows that were missing or different at the first comparison.
    pub(super) affected: Option<Vec<usize>>,
    pub(super) skipped_rows: u64,
    pub(super) written: BTreeSet<usize>,
    /// The rows whose unique value another row has at present, each with the server's error.
    pub(super) blocked: Vec<(usize, String)>,
}

pub(super) struct BatchWriter<'a> {
    pub(super) open: &'a SessionFactory,
    pub(super) columns: &'a RestoredColumns,
    pub(super) options: &'a RestoreRowsOptions,
    pub(super) zone: &'a WriteZone,
    /// `None` before the first batch, and after an error, which rolls a batch back by closing its session.
    pub(super) live: Option<LiveSession>,
}

pub(super) struct LiveSession {
    conn: CopyConnection,
    packet_bytes_max: usize,
}

impl BatchWriter<'_> {
    /// Compares `batch`, and with `writes` restores it. Continues in a new session after a change of the primary.
    pub(super) async fn apply(
        &mut self,
        batch: &[Row],
        writes: bool,
    ) -> anyhow::Result<BatchOutcome> {
        let (mut outcome, mut failed_at) = (BatchOutcome::default(), None);
        loop {
            let attempt = async {
                let mut live = match self.live.take() {
                    Some(live) => live,
                    None => self.connect().await?,
                };
                let rows = self.compare(&mut live, batch, &mut outcome).await?;
                if writes && !rows.is_empty() {
                    self.write(&mut live, batch, rows, &mut outcome).await?;
                }
                anyhow::Ok(live)
            };
            match attempt.await {
                Ok(live) => {
                    self.live = Some(live);
                    return Ok(outcome);
                }
                Err(error) => {
                    let failing_for = failed_at.get_or_insert_with(Instant::now).elapsed();
                    if !is_interruption(&error) || failing_for > RETRY_TIMEOUT {
                        return Err(error);
                    }
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    pub(super) async fn close(self) {
        if let Some(live) = self.live {
            live.conn.close().await;
        }
    }

    async fn connect(&self) -> Result<LiveSession, InitialCopyError> {
        let mut conn = CopyConnection::open(self.open, "live").await?;
        // Without gap locks, the application's inserts never wait.
        let checks = !self.options.skip_foreign_key_checks;
        let settings = format!(
            "transaction_isolation='READ-COMMITTED', foreign_key_checks={checks}, autocommit=1"
        );
        conn.set(&settings).await?;
        conn.set_time_zone(&self.zone.name).await?;
        let schema = quote_name(&self.options.table.schema);
        conn.run("select the database", format!("USE {schema}"))
            .await?;
        let packet_bytes_max = conn.packet_bytes_max().await?;
        Ok(LiveSession {
            conn,
            packet_bytes_max,
        })
    }

    /// Returns the rows that have to be written.
    async fn compare(
        &self,
        live: &mut LiveSession,
        batch: &[Row],
        outcome: &mut BatchOutcome,
    ) -> anyhow::Result<Vec<usize>> {
        let all: Vec<_> = (0..batch.len()).collect();
        let found = self.find(live, batch, &all, &self.only_if()).await?;
        let different = self.differing(batch, &found);
        let missing: Vec<_> = all
            .into_iter()
            .filter(|at| !found.contains_key(at))
            .collect();
        let (affected, skipped) = match self.options.inserts() {
            true => (missing, different),
            false => (different, missing),
        };
        if outcome.affected.is_none() {
            outcome.affected = Some(affected.clone());
            outcome.skipped_rows = skipped.len() as u64;
        }
        outcome.blocked.clear();
        Ok(affected)
    }

    async fn write(
        &self,
        live: &mut LiveSession,
        batch: &[Row],
        mut rows: Vec<usize>,
        outcome: &mut BatchOutcome,
    ) -> anyhow::Result<()> {
        let (inserts, columns) = (self.options.inserts(), self.columns);
        live.conn.run("begin a transaction", "BEGIN").await?;
        if inserts {
            let insert = columns.insert_statement(rows.iter().map(|at| &batch[*at]));
            live.execute(insert).await.map_err(explain)?;
        }
        // A trigger may have changed the inserted rows, and the application those to revert.
        let locking = format!("{} FOR UPDATE", self.only_if());
        let mut stored = self.find(live, batch, &rows, &locking).await?;
        let differing = self.differing(batch, &stored);
        if !inserts {
            rows.clone_from(&differing);
        }
        if let Some(updated) = self.update_together(live, batch, &differing).await? {
            stored.extend(updated);
        } else {
            for at in differing {
                match live.execute(columns.update_statement(&batch[at])).await {
                    // The row that has the value may be reverted later.
                    Err(error) if !inserts && error.has_code(&[ER_DUP_ENTRY]) => {
                        outcome.blocked.push((at, error.server_message()));
                        rows.retain(|other| *other != at);
                    }
                    result => result.map_err(explain)?,
                }
            }
            stored = self.find(live, batch, &rows, "").await?;
        }
        for at in &rows {
            let stored = stored
                .get(at)
                .context("a trigger or a narrower type changes the primary key")?;
            self.ensure_restored(&batch[*at], stored)?;
        }
        // If the response is lost, the next attempt finds these rows restored, or writes them again.
        outcome.written.extend(rows);
        live.conn.run("commit the rows", "COMMIT").await?;
        Ok(())
    }

    /// Restores `rows` with one statement, and returns them as they are stored. Returns `None`, and changes nothing, if
    /// that fails or is not exact. Single updates then find the row that is to blame.
    async fn update_together(
        &self,
        live: &mut LiveSession,
        batch: &[Row],
        rows: &[usize],
    ) -> anyhow::Result<Option<BTreeMap<usize, Row>>> {
        if rows.is_empty() {
            return Ok(Some(BTreeMap::new()));
        }
        let restored: Vec<_> = rows.iter().map(|at| &batch[*at]).collect();
        live.conn
            .run("set a savepoint", "SAVEPOINT before_update")
            .await?;
        match live
            .execute(self.columns.update_all_statement(&restored))
            .await
            .map_err(anyhow::Error::from)
        {
            Err(error) if is_interruption(&error) => return Err(error),
            Err(_) => {}
            Ok(()) => {
                let stored = self.find(live, batch, rows, "").await?;
                if stored.len() == rows.len() && self.differing(batch, &stored).is_empty() {
                    return Ok(Some(stored));
                }
            }
        }
        live.conn
            .run("undo the update", "ROLLBACK TO SAVEPOINT before_update")
            .await?;
        Ok(None)
    }

    fn ensure_restored(&self, restored: &Row, live: &Row) -> anyhow::Result<()> {
        let different = self.columns.differences(restored, live);
        if let Some(name) = different.iter().find(|name| self.columns.was_retyped(name)) {
            bail!(
                "column {name} has a different type now, and a restored value does not fit into it; give it its \
                 former definition first"
            );
        }
        let advice = match self.options.inserts() {
            true => "name them in --may-differ",
            false => "leave them out",
        };
        ensure!(
            different.is_empty(),
            "these columns do not keep their restored values: {}. Drop the trigger that sets them, or {advice}",
            different.join(",")
        );
        Ok(())
    }

    fn only_if(&self) -> String {
        let condition = self.options.only_if.as_ref();
        condition.map_or_else(String::new, |condition| format!("AND ({condition}\n)"))
    }

    /// Looks up `rows` of `batch` in the live table, with `suffix` at the end of the query. The server decides which
    /// row has which key, because keys that are equal in their collation can have different bytes.
    async fn find(
        &self,
        live: &mut LiveSession,
        batch: &[Row],
        rows: &[usize],
        suffix: &str,
    ) -> anyhow::Result<BTreeMap<usize, Row>> {
        let (action, mut found) = ("read the rows", BTreeMap::new());
        if rows.is_empty() {
            return Ok(found);
        }
        let keys = rows
            .iter()
            .map(|at| self.columns.key_condition(&batch[*at]));
        let keys: Vec<_> = keys.collect();
        let cases = rows.iter().zip(&keys);
        let cases: String = cases
            .map(|(at, key)| format!("WHEN {key} THEN {at} "))
            .collect();
        let select = self.columns.select_live(format!("CASE {cases}END"));
        // The session stays in the zone of the writes, which the replicas get with the commit.
        let zone = quote(self.options.condition_zone());
        let select = select.replacen(
            "SELECT",
            &format!("SELECT /*+ SET_VAR(time_zone = {zone}) */"),
            1,
        );
        let sql = format!("{select} WHERE ({}) {suffix}", keys.join(" OR "));
        live.conn.begin_rows(action, &sql).await?;
        while let Some(mut row) = live.conn.next_row(action).await? {
            let at = row.0.pop().flatten();
            let at = at.and_then(|at| str::from_utf8(&at).ok()?.parse().ok());
            let at = at.filter(|at| *at < batch.len());
            found.insert(at.ok_or_else(|| live.conn.unexpected_result(action))?, row);
        }
        Ok(found)
    }

    fn differing(&self, batch: &[Row], found: &BTreeMap<usize, Row>) -> Vec<usize> {
        let differs =
            |(at, live): &(&usize, &Row)| !self.columns.differences(&batch[**at], live).is_empty();
        found.iter().filter(differs).map(|(at, _)| *at).collect()
    }
}

impl LiveSession {
    async fn execute(&mut self, sql: Vec<u8>) -> Result<(), InitialCopyError> {
        InitialCopyError::ensure_fits(&sql, self.packet_bytes_max)?;
        self.conn.run("write the rows", sql).await.map(drop)
    }
}

/// Adds the remedy to the error of a write.
fn explain(error: InitialCopyError) -> anyhow::Error {
    let advice = match error.server_error().map(|error| error.code) {
        Some(ER_DUP_ENTRY) => {
            "a newer row has the same unique value; exclude the old one with --where"
        }
        Some(ER_NO_REFERENCED_ROW) => {
            "restore the parent rows first, or pass --skip-foreign-key-checks"
        }
        Some(ER_READ_ONLY) => "--write must be a read-write port",
        _ => return error.into(),
    };
    anyhow::Error::from(error).context(advice)
}

fn is_interruption(error: &anyhow::Error) -> bool {
    let Some(InitialCopyError::Server { source, .. }) = error.downcast_ref() else {
        return false;
    };
    match source {
        AdminSessionError::Connect { .. } | AdminSessionError::Login { .. } => true,
        AdminSessionError::Query { source, .. } => source
            .server_error()
            .is_none_or(|error| INTERRUPTION_CODES.contains(&error.code)),
        _ => false,
    }
}
