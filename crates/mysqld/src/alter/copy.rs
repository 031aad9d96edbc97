use std::collections::BTreeSet;

use quorate_binlog::{FollowedTable, KeyValue};
use quorate_types::Alteration;

use super::company::{refuse_checks_without_columns, refuse_company, refuse_foreign_keys};
use super::definition::{Definition, make_twin, show_create, split_next_number};
use super::ending::add_mark;
use super::lossy::{refuse_date_conversions, refuse_non_ascii_text};
use super::own_schema::OwnSchema;
use super::plan::{KeyColumn, KeyText, Plan};
use super::{AlterError, refuse, terms};
use crate::session::control::{ControlError, Session, commas, quote_name};
use crate::session::verify::TableName;

const COPY: &str = "copy rows into the new table";
/// More in one statement would take the optimizer too much memory, and it would read the whole table.
const KEYS: usize = 1000;

/// The rows that one step copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The key of the last one; none if it goes to the table's end.
    pub last: Option<Vec<KeyText>>,
}

/// A table, and the new one beside it.
///
/// Its session is one of its own: [`TableCopy::prepare`] gives it the terms that all others here need. None of them
/// commits, unless it says so.
#[derive(Clone, Debug)]
pub struct TableCopy {
    pub(super) table: TableName,
    pub(super) plan: Plan,
    /// The old one's, without its next number.
    pub(super) definition: String,
    /// The change says which number the next row gets.
    pub(super) sets_next_number: bool,
}

impl TableCopy {
    /// Sets a session up.
    ///
    /// # Errors
    /// If the server refuses.
    pub async fn prepare(session: &mut Session) -> Result<(), ControlError> {
        terms::set(session).await
    }

    /// Makes the new table, empty, with `note` beside it. A new column's default means the time `started_s` by "now".
    ///
    /// # Errors
    /// Also if the table cannot be changed in this way, or not at all: then nothing is left.
    pub async fn begin(
        session: &mut Session,
        alteration: &Alteration,
        started_s: u64,
        note: &str,
    ) -> Result<Self, AlterError> {
        if terms::clauses(alteration)?.adds_foreign_key {
            return refuse("it is to get a foreign key");
        }
        let table = TableName::of(alteration);
        refuse_company(session, &table).await?;
        refuse_non_ascii_text(&show_create(session, &table).await?)?;
        OwnSchema::begin(session, note).await?;
        let made = async {
            Self::make_new_table(session, alteration).await?;
            Self::resume(session, alteration, started_s).await
        };
        let made = made.await;
        if made.is_err() {
            OwnSchema::remove(session).await?;
        }
        made
    }

    /// Goes on with a new table that is there.
    ///
    /// # Errors
    /// If it is not, or does not fit any more.
    pub async fn resume(
        session: &mut Session,
        alteration: &Alteration,
        started_s: u64,
    ) -> Result<Self, AlterError> {
        let (table, clauses) = (TableName::of(alteration), terms::clauses(alteration)?);
        // First: a definition shows its times in the session's zone.
        terms::set_for_rows(session, alteration).await?;
        session.run(COPY, &table.use_schema()).await?;
        let old = Definition::of(session, &table).await?;
        let shadow = OwnSchema::new_table(&table);
        let new = Definition::of(session, &shadow).await?;
        let (_, definition) = split_next_number(&show_create(session, &table).await?);
        let new_definition = show_create(session, &shadow).await?;
        let allows_invalid_dates = terms::allows_invalid_dates(session, alteration).await?;
        session.run(COPY, "COMMIT").await?;
        // The old definition is checked again, because an older version may have begun the change.
        refuse_non_ascii_text(&definition)?;
        refuse_non_ascii_text(&new_definition)?;
        if allows_invalid_dates {
            refuse_date_conversions(&old, &new, &clauses)?;
        }
        Ok(Self {
            plan: Plan::new(&table, &old, &new, &clauses, started_s)?,
            table,
            definition,
            sets_next_number: clauses.sets_next_number,
        })
    }

    async fn make_new_table(
        session: &mut Session,
        alteration: &Alteration,
    ) -> Result<(), AlterError> {
        let table = TableName::of(alteration);
        let new = OwnSchema::new_table(&table);
        make_twin(session, &table, &new).await?;
        let what = "change the new table";
        let sql = format!("ALTER TABLE {} {}", new.quoted(), alteration.change);
        terms::run_as_asked(session, alteration, (what, &sql)).await?;
        refuse_foreign_keys(session, &new).await?;
        refuse_checks_without_columns(session, &new).await?;
        add_mark(session, &new).await?;
        // So that it does not count as a change of a table with rows, of which there may be so many.
        let sql = format!("ALTER TABLE {} FORCE", new.quoted());
        Ok(session.execute(what, &sql).await?)
    }

    #[must_use]
    pub fn followed(&self) -> &FollowedTable {
        &self.plan.followed
    }

    /// Copies up to `rows` rows that are behind the key `after`, or the first ones.
    ///
    /// # Errors
    /// With [`AlterError::is_duplicate`] the transaction is to be rolled back.
    pub async fn copy(
        &self,
        session: &mut Session,
        after: Option<&[KeyText]>,
        rows: u64,
    ) -> Result<Chunk, AlterError> {
        let begin = after.map(|after| self.compare(">", after, Side::Old));
        let (table, index) = (self.table.quoted(), quote_name(&self.plan.old_index));
        let sql = format!(
            "SELECT {} FROM {table} FORCE INDEX ({index}) WHERE {} ORDER BY {} LIMIT {}, 1",
            self.plan.select_key(),
            begin.as_deref().unwrap_or("TRUE"),
            commas(self.plan.key.iter().map(|key| quote_name(&key.old))),
            rows.max(1) - 1,
        );
        let found = session.run(COPY, &sql).await?;
        let last: Option<Vec<_>> = found.rows.first().map(|row| {
            let values = 0..self.plan.key.len();
            values.map(|at| row.text(at).unwrap_or_default()).collect()
        });
        let end = last.as_ref().map(|key| self.compare("<=", key, Side::Old));
        let bounds: Vec<_> = begin.into_iter().chain(end).collect();
        self.insert(session, &bounds).await?;
        Ok(Chunk { last })
    }

    /// Copies the rows of these keys anew, but leaves out those behind `copied`, if there is such a bound.
    ///
    /// # Errors
    /// As [`TableCopy::copy`].
    pub async fn follow(
        &self,
        session: &mut Session,
        keys: &BTreeSet<Vec<KeyText>>,
        copied: Option<&[KeyText]>,
    ) -> Result<(), AlterError> {
        let keys: Vec<_> = keys.iter().collect();
        let conditions = |keys: &[&Vec<KeyText>], side| {
            let bound = copied.map(|copied| self.compare("<=", copied, side));
            let keys = std::iter::once(self.is_one_of(keys, side));
            keys.chain(bound).collect::<Vec<_>>()
        };
        // All outdated rows go first: one may have a unique value that another row has now.
        for keys in keys.chunks(KEYS) {
            self.delete(session, &conditions(keys, Side::New)).await?;
        }
        for keys in keys.chunks(KEYS) {
            self.insert(session, &conditions(keys, Side::Old)).await?;
        }
        Ok(())
    }

    async fn delete(&self, session: &mut Session, conditions: &[String]) -> Result<(), AlterError> {
        let new = OwnSchema::new_table(&self.table);
        let sql = format!(
            "DELETE /*+ INDEX({} {}) */ FROM {} WHERE {}",
            quote_name(&new.table),
            quote_name(&self.plan.new_index),
            new.quoted(),
            conditions.join(" AND "),
        );
        Ok(session.execute("copy changed rows anew", &sql).await?)
    }

    async fn insert(&self, session: &mut Session, conditions: &[String]) -> Result<(), AlterError> {
        let names = self.plan.values.iter().map(|(name, _)| quote_name(name));
        let values = self.plan.values.iter().map(|(_, value)| value.clone());
        let conditions = match conditions {
            [] => "TRUE".to_owned(),
            all => all.join(" AND "),
        };
        let sql = format!(
            "INSERT INTO {} ({}) SELECT {} FROM {} FORCE INDEX ({}) WHERE {conditions}",
            OwnSchema::new_table(&self.table).quoted(),
            commas(names),
            commas(values),
            self.table.quoted(),
            quote_name(&self.plan.old_index),
        );
        Ok(session.execute(COPY, &sql).await?)
    }

    /// Selects the rows behind or up to a key, in a form by which the server finds the place in the index.
    fn compare(&self, sign: &str, key: &[KeyText], side: Side) -> String {
        let columns: Vec<_> = self.terms(key, side).collect();
        let Some(((last, last_value), before)) = columns.split_last() else {
            return "TRUE".to_owned();
        };
        let strict = &sign[..1];
        let mut text = format!("{last} {sign} {last_value}");
        for (column, value) in before.iter().rev() {
            text = format!("({column} {strict} {value} OR {column} = {value} AND ({text}))");
        }
        format!("({text})")
    }

    fn is_one_of(&self, keys: &[&Vec<KeyText>], side: Side) -> String {
        let row = |words: Vec<String>| match words.len() {
            1 => words.concat(),
            _ => format!("({})", words.join(", ")),
        };
        let columns = self.plan.key.iter().map(|key| side.name(key));
        let values = keys
            .iter()
            .map(|key| row(self.terms(key, side).map(|(_, value)| value).collect()));
        format!("{} IN ({})", row(columns.collect()), commas(values))
    }

    /// Gives each column of the key with its value.
    fn terms<'a>(
        &'a self,
        key: &'a [KeyText],
        side: Side,
    ) -> impl Iterator<Item = (String, String)> + 'a {
        let columns = self.plan.key.iter().zip(key);
        columns.map(move |(column, value)| (side.name(column), column.kind.literal(value)))
    }

    /// A key that an event has, for [`TableCopy::follow`]; none if it cannot be one of this table.
    #[must_use]
    pub fn key_text(&self, key: &[KeyValue]) -> Option<Vec<KeyText>> {
        self.plan.key_text(key)
    }
}

#[derive(Clone, Copy)]
enum Side {
    Old,
    New,
}

impl Side {
    fn name(self, key: &KeyColumn) -> String {
        quote_name(match self {
            Self::Old => &key.old,
            Self::New => &key.new,
        })
    }
}
