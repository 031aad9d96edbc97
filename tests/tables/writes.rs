//! Concurrent writes. Each one is recorded with its response and with its side of the cutover, so
//! that the reference server can repeat the same history without any concurrency.

use std::cell::Cell;
use std::time::Duration;

use quorate_types::SplitMix64;

use crate::case::Case;
use crate::compare::Difference;
use crate::session::{Response, Session};

const WRITES_MAX: usize = 120;
const PAUSE: Duration = Duration::from_millis(8);
/// Errors that depend on timing: a lock wait timeout, a deadlock, a snapshot that is older than the
/// table, and a server that has become read-only.
const TRANSIENT_CODES: [u16; 4] = [1205, 1213, 1412, 1290];
/// A table to which each write adds its number, if failovers can hide the outcome of a commit.
pub(crate) const JOURNAL: &str = "case_journal.writes";

pub(crate) struct Write {
    pub(crate) number: u64,
    sql: String,
    /// `COMMIT` or `ROLLBACK`.
    end: &'static str,
    response: Response,
    pub(crate) is_after_change: bool,
}

impl Write {
    pub(crate) fn has_effect(&self) -> bool {
        self.response.is_ok() && self.end == "COMMIT"
    }
}

/// Returns a random statement that changes one row of one of the case's tables.
pub(crate) fn random_write(case: &Case, random: &mut SplitMix64) -> String {
    let tables: Vec<_> = case.tables().chain([&case.table]).collect();
    let table = tables[random.below(tables.len() as u64) as usize];
    let [row, other] = [(); 2].map(|()| random.below(case.rows + 8));
    let (name, key) = (&table.name, table.key_terms(row, " AND "));
    let columns: Vec<_> = table
        .columns
        .iter()
        .filter(|it| !it.values.is_empty())
        .collect();
    let assignment = match random.below(10) {
        0..3 => return format!("INSERT {}", table.insertion(row..row + 1)),
        3 => return format!("REPLACE {}", table.insertion(row..row + 1)),
        4 => return format!("DELETE FROM {name} WHERE {key}"),
        choice if choice == 5 || columns.is_empty() => table.key_terms(other, ", "),
        choice => {
            let column = columns[random.below(columns.len() as u64) as usize];
            match column.data_type == "JSON" && choice < 8 {
                // With `PARTIAL_JSON`, the binlog has only the changed part of the document.
                true => format!("{0} = JSON_SET({0}, '$.a', {other})", column.name),
                false => format!("{} = {}", column.name, column.value(other)),
            }
        }
    };
    format!("UPDATE {name} SET {assignment} WHERE {key}")
}

/// Writes to the tables of a case through a port.
pub(crate) struct Writer<'a> {
    pub(crate) case: &'a Case,
    pub(crate) schema: &'a str,
    pub(crate) port: u16,
    /// Whether the primary may be killed. The caller must then check [`JOURNAL`] for each write.
    pub(crate) expects_failover: bool,
}

impl Writer<'_> {
    /// Connects, and returns the session with the table's current definition.
    pub(crate) async fn connect(&self) -> anyhow::Result<(Session, Vec<String>)> {
        let (session, settings) = (
            Session::client(self.port).await?,
            self.case.row_settings_sql(),
        );
        let mut session = session.enter(self.schema, &settings).await?;
        let definition = self.definition(&mut session).await?;
        Ok((session, definition))
    }

    /// Returns the words of the table's definition, without the counter that writes change.
    async fn definition(&self, session: &mut Session) -> anyhow::Result<Vec<String>> {
        let sql = format!("SHOW CREATE TABLE {}", self.case.table.name);
        let text = session.run(&sql).await?.concat().concat();
        let words = text
            .split_whitespace()
            .filter(|it| !it.starts_with("AUTO_INCREMENT="));
        Ok(words.map(str::to_owned).collect())
    }

    /// Writes until `is_done` is set. Takes the result of a [`Self::connect`] before the change.
    pub(crate) async fn run(
        &self,
        (mut session, original): (Session, Vec<String>),
        is_done: &Cell<bool>,
    ) -> anyhow::Result<Vec<Write>> {
        let mut writes = Vec::new();
        let Some(mut random) = self.case.writes.map(SplitMix64::new) else {
            return Ok(writes);
        };
        while !is_done.get() && writes.len() < WRITES_MAX {
            match self
                .write(&mut session, &original, &mut random, &mut writes)
                .await
            {
                Ok(()) => {}
                Err(_) if self.expects_failover => {
                    if let Ok((reconnected, _)) = self.connect().await {
                        session = reconnected;
                    }
                }
                Err(error) => return Err(error),
            }
            // The pauses grow, so that the writes last through a slow change.
            tokio::time::sleep(PAUSE * (1 + writes.len() as u32 / 20)).await;
        }
        Ok(writes)
    }

    async fn write(
        &self,
        session: &mut Session,
        original: &[String],
        random: &mut SplitMix64,
        writes: &mut Vec<Write>,
    ) -> anyhow::Result<()> {
        let (number, sql) = (random.next_u64(), random_write(self.case, random));
        session.run("BEGIN").await?;
        // The metadata lock keeps the cutover from coming between the next two statements.
        let lock = format!("SELECT 1 FROM {} LIMIT 0 FOR UPDATE", self.case.table.name);
        if !session.attempt(&lock).await?.is_ok() {
            return session.run("ROLLBACK").await.map(drop);
        }
        let is_after_change = self.definition(session).await? != original;
        let response = session.attempt(&sql).await?;
        if TRANSIENT_CODES.contains(&response.code) {
            return session.run("ROLLBACK").await.map(drop);
        }
        if self.expects_failover && response.is_ok() {
            let entry = format!("INSERT INTO {JOURNAL} VALUES ('{}', {number})", self.schema);
            session.run(&entry).await?;
        }
        let end = if number.is_multiple_of(10) {
            "ROLLBACK"
        } else {
            "COMMIT"
        };
        writes.push(Write {
            number,
            sql,
            end,
            response,
            is_after_change,
        });
        session.run(end).await.map(drop)
    }
}

/// Repeats writes on the reference server, and returns the first response that differs.
pub(crate) async fn replay(
    session: &mut Session,
    writes: &[Write],
) -> anyhow::Result<Option<Difference>> {
    let mut first = None;
    for write in writes {
        session.run("BEGIN").await?;
        let expected = session.attempt(&write.sql).await?;
        session.run(write.end).await?;
        if first.is_none() && expected.code != write.response.code {
            let kind = format!(
                "concurrent write: {} instead of {}",
                write.response.code, expected.code
            );
            first = Some(Difference::new(kind, &expected, &write.response).of(&write.sql));
        }
    }
    Ok(first)
}
