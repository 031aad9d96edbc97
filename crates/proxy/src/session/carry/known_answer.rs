//! Reconstructs the lost OK packet of an autocommitted statement from the Raft log and the SQL
//! text.
//!
//! If the affected row count or the insert id is uncertain, no response is reconstructed.

use std::fmt::Write as _;

use quorate_binlog::{Effects, TableEffects};
use quorate_net::BoxIo;
use quorate_types::Gtid;
use tokio::time::timeout;

use super::Carried;
use crate::packets::ask::{ask, say};
use crate::packets::frames::STEP_MAX;
use crate::packets::protocol::HEADER_OK;
use crate::session::state::SessionState;
use crate::sql::names::Table;
use crate::sql::own_commit::{Given, Insert, OwnCommit, Values};

const CLIENT_FOUND_ROWS: u32 = 1 << 1;

/// The affected row count and the last insert id of an OK packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) rows: u64,
    pub(super) id: u64,
}

impl Carried<'_> {
    /// Reconstructs the response to the last command, whose transactions in the log are `accepted`.
    /// If `was_open` is set, the first of them may be an earlier transaction that the command
    /// committed implicitly.
    pub(super) async fn known_answer(
        &mut self,
        accepted: &[Gtid],
        was_open: bool,
    ) -> Option<Counts> {
        let followed = &self.followed;
        let state = &followed.state;
        if !state.is_plain() || state.reading().sets_insert_id {
            return None;
        }
        let command = state.whole_command()?;
        let statement = OwnCommit::parse(state.text(command)?, state.escapes())?;
        let (last, before) = accepted.split_last()?;
        let outcomes = &self.proxy.parts.outcomes;
        let effects = outcomes.effects(*last, followed.sent_after).await?;
        if let OwnCommit::Definition(rows) = statement {
            let is_it = effects.is_definition && before.len() <= usize::from(was_open);
            return is_it.then_some(Counts { rows, id: 0 });
        }
        if was_open || !before.is_empty() || !effects.is_strict {
            return None;
        }
        let counts_found = state.capabilities() & CLIENT_FOUND_ROWS != 0;
        let rows = count(&statement, &effects, counts_found)?;
        let OwnCommit::Insert(insert) = &statement else {
            return Some(Counts { rows, id: 0 });
        };
        let table = written(&insert.table, &effects)?;
        let names = (Some(table.schema()), table.name());
        let server = &mut self.server.io;
        let numbered = Numbered::of(names, server, state);
        let numbered = timeout(STEP_MAX, numbered).await;
        let (id, is_new) = number(insert, table, &numbered.ok()??)?;
        if is_new {
            // Otherwise the session's next `LAST_INSERT_ID()` would return an older value.
            let set = set_insert_id(id, server, state);
            timeout(STEP_MAX, set).await.ok()??;
        }
        Some(Counts { rows, id })
    }
}

/// Finds the row changes of the statement's target table in its transaction. Returns `None` for a
/// view, because row events name only base tables.
fn written<'e>(table: &Table, effects: &'e Effects) -> Option<&'e TableEffects> {
    let schema = table.schema.as_ref().unwrap_or(&effects.schema);
    let mut tables = effects.tables.iter();
    tables.find(|written| written.is(schema, &table.name))
}

/// Returns the affected row count of a statement, or `None` if it is uncertain.
///
/// Triggers and functions cannot write to the statement's target table. All row events of that
/// table therefore come from the statement, except for cascades of a self-referencing foreign key.
fn count(statement: &OwnCommit, effects: &Effects, counts_found: bool) -> Option<u64> {
    let (table, is_single) = match statement {
        OwnCommit::Definition(_) => return None,
        // `CLIENT_FOUND_ROWS` also counts rows that matched but did not change, and those are not
        // logged.
        OwnCommit::Update(_) if counts_found => return None,
        OwnCommit::Update(table) | OwnCommit::Delete(table) => (table, false),
        // An insert that updates or replaces existing rows reports a different count.
        OwnCommit::Insert(insert) if insert.may_change && insert.values.one().is_none() => {
            return None;
        }
        OwnCommit::Insert(insert) => (&insert.table, insert.values.one().is_some()),
    };
    let table = written(table, effects)?;
    let (rows, others) = match statement {
        OwnCommit::Update(_) => (table.updated, table.inserted + table.deleted),
        OwnCommit::Delete(_) => (table.deleted, table.inserted + table.updated),
        _ => (table.inserted, table.updated + table.deleted),
    };
    let is_insert = matches!(statement, OwnCommit::Insert(_));
    let is_certain = match is_insert {
        true => rows == 1 || rows > 1 && !is_single,
        false => rows <= 1 || !table.may_cascade,
    };
    (others == 0 && is_certain).then_some(rows)
}

/// The `AUTO_INCREMENT` column of a table, if it has one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Numbered {
    /// The current number of columns in the table.
    columns: usize,
    /// Zero-based position of the `AUTO_INCREMENT` column.
    column: Option<usize>,
    is_unsigned: bool,
    name: Vec<u8>,
}

/// Builds the query that describes a table's `AUTO_INCREMENT` column. Names are hex-encoded,
/// because they may contain any character. Without `schema`, the session's default database is
/// used.
fn question(schema: Option<&[u8]>, table: &[u8]) -> String {
    const NUMBERS: &str = "EXTRA LIKE 'auto_increment%'";
    let text = |name| format!("CONVERT(X'{}' USING utf8mb4)", hex(name));
    let schema = schema.map_or("DATABASE()".to_owned(), text);
    format!(
        "SELECT CONCAT_WS(' ', COUNT(*), MAX(IF({NUMBERS}, ORDINAL_POSITION, 0)), \
         MAX({NUMBERS} AND COLUMN_TYPE LIKE '%unsigned%'), HEX(MAX(IF({NUMBERS}, COLUMN_NAME, '')))) \
         FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {}",
        text(table),
    )
}

fn hex(name: &[u8]) -> String {
    name.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

impl Numbered {
    /// Queries the server for the `AUTO_INCREMENT` column of a table.
    pub(super) async fn of(
        (schema, table): (Option<&[u8]>, &[u8]),
        server: &mut BoxIo,
        state: &SessionState,
    ) -> Option<Self> {
        let question = state.query(&question(schema, table));
        let answer: String = ask(server, &question, state.capabilities()).await.ok()??;
        Self::parse(&answer)
    }

    /// Returns the position of the `AUTO_INCREMENT` column among the values of an inserted row.
    fn place(&self, insert: &Insert) -> Option<usize> {
        match &insert.columns {
            Some(names) => names
                .iter()
                .position(|name| name.eq_ignore_ascii_case(&self.name)),
            None => self.column,
        }
    }

    /// Classifies the value that an insert supplies for the `AUTO_INCREMENT` column.
    pub(super) fn given(&self, insert: &Insert) -> Given {
        if self.column.is_none() {
            return Given::Unclear;
        }
        match (self.place(insert), &insert.values) {
            (None, _) => Given::Next,
            (_, Values::Unnamed) => Given::Unclear,
            // Without a column list there is one value per column, unless some columns are
            // invisible.
            (_, Values::One(all) | Values::Several(all))
                if insert.columns.is_none() && all.len() != self.columns =>
            {
                Given::Unclear
            }
            (Some(place), Values::One(all) | Values::Several(all)) => {
                all.get(place).copied().unwrap_or(Given::Unclear)
            }
        }
    }

    fn parse(answer: &str) -> Option<Self> {
        let mut words = answer.split(' ');
        let columns = words.next()?.parse().ok()?;
        let place: usize = words.next()?.parse().ok()?;
        let is_unsigned = words.next()? == "1";
        let digits = words.next().unwrap_or_default().as_bytes().chunks(2);
        let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
        Some(Self {
            columns,
            column: place.checked_sub(1),
            is_unsigned,
            name: digits.map(byte).collect::<Option<_>>()?,
        })
    }
}

/// Returns the insert id for the OK packet, and whether the server generated it. Only a generated
/// id changes `LAST_INSERT_ID()`.
fn number(insert: &Insert, table: &TableEffects, numbered: &Numbered) -> Option<(u64, bool)> {
    // The table may have been altered since the insert, or the account may not see all its columns.
    if numbered.columns != table.columns() {
        return None;
    }
    let Some(column) = numbered.column else {
        return Some((0, false));
    };
    let is_new = match numbered.given(insert) {
        // In a multi-row insert only some rows may have a generated id, and the server reports the
        // first of those.
        _ if numbered.place(insert).is_some() && insert.values.one().is_none() => return None,
        Given::Next => true,
        Given::Itself => false,
        Given::Unclear => return None,
    };
    Some((table.first_id(column, numbered.is_unsigned)?, is_new))
}

pub(super) async fn set_insert_id(id: u64, server: &mut BoxIo, state: &SessionState) -> Option<()> {
    let set = state.query(&format!("SET last_insert_id = {id}"));
    let answer = say(server, &set).await.ok()?;
    (answer.first() == Some(&HEADER_OK)).then_some(())
}

#[cfg(test)]
mod tests;
