//! Creates the shadow table and copies rows into it: in key order, and again by key for rows that
//! changed since.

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

const COPY: &str = "copy rows into the shadow table";
/// The maximum number of keys in one `IN` list. With more, the range optimizer would exceed its
/// memory limit and fall back to a full table scan.
const KEYS: usize = 1000;

/// The result of copying one chunk of rows into the shadow table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The key of the chunk's last row, or `None` if the chunk extends to the end of the table.
    pub last: Option<Vec<KeyText>>,
}

/// The copy of a table into its shadow table during an online schema change.
///
/// The methods need a dedicated session that was configured with [`TableCopy::prepare`]. They do
/// not commit unless documented otherwise.
#[derive(Clone, Debug)]
pub struct TableCopy {
    pub(super) table: TableName,
    pub(super) plan: Plan,
    /// The original table's `CREATE TABLE` statement, without its `AUTO_INCREMENT` counter.
    pub(super) definition: String,
    /// Whether the `ALTER TABLE` sets the `AUTO_INCREMENT` counter explicitly.
    pub(super) sets_next_number: bool,
}

impl TableCopy {
    /// Applies the session settings that the other methods rely on.
    ///
    /// # Errors
    /// Fails if the server rejects the settings.
    pub async fn prepare(session: &mut Session) -> Result<(), ControlError> {
        terms::set(session).await
    }

    /// Creates the empty shadow table, and the progress row with the content `note`. Commits. A new
    /// column that defaults to the current time gets the Unix time `started_s` in all copied rows.
    ///
    /// # Errors
    /// Fails if the change is invalid or cannot run online. In that case everything that was
    /// created is dropped again.
    pub async fn begin(
        session: &mut Session,
        alteration: &Alteration,
        started_s: u64,
        note: &str,
    ) -> Result<Self, AlterError> {
        if terms::clauses(alteration)?.adds_foreign_key {
            return refuse("the change adds a foreign key, and foreign keys are not supported");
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

    /// Resumes the copy into an existing shadow table.
    ///
    /// # Errors
    /// Fails if the shadow table is missing or no longer matches the original table.
    pub async fn resume(
        session: &mut Session,
        alteration: &Alteration,
        started_s: u64,
    ) -> Result<Self, AlterError> {
        let (table, clauses) = (TableName::of(alteration), terms::clauses(alteration)?);
        // This must come first, because a table definition shows timestamps in the session's time
        // zone.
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
        let what = "alter the shadow table";
        let sql = format!("ALTER TABLE {} {}", new.quoted(), alteration.change);
        terms::run_as_asked(session, alteration, (what, &sql)).await?;
        refuse_foreign_keys(session, &new).await?;
        refuse_checks_without_columns(session, &new).await?;
        add_mark(session, &new).await?;
        // Rebuild the table while it is empty, so that adding the guard column does not count
        // towards the limited number of instant changes that a table can have.
        let sql = format!("ALTER TABLE {} FORCE", new.quoted());
        Ok(session.execute(what, &sql).await?)
    }

    /// Returns the description of the original table that is needed to extract changed keys from
    /// row events.
    #[must_use]
    pub fn followed(&self) -> &FollowedTable {
        &self.plan.followed
    }

    /// Copies up to `rows` rows whose keys are greater than `after`. Starts at the first row if
    /// `after` is `None`.
    ///
    /// # Errors
    /// Fails if the server rejects a statement. If [`AlterError::is_duplicate`] is true, the caller
    /// must roll back the transaction.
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

    /// Copies the rows with the given keys again, replacing their outdated versions in the shadow
    /// table. Skips keys that are greater than `copied`, if that bound is given.
    ///
    /// # Errors
    /// Same as [`TableCopy::copy`].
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
        // Delete all outdated rows before inserting any: an outdated row may hold a unique value
        // that now belongs to another row.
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
        Ok(session.execute("delete outdated rows from the shadow table", &sql).await?)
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

    /// Builds a condition that compares the key columns with `key`, using the operator `sign` (`>`
    /// or `<=`). The comparison is expanded column by column, so that the server can use an index
    /// range scan.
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

    /// Builds an `IN` condition that matches the rows with the given keys.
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

    /// Pairs the quoted name of each key column with the SQL literal of its value in `key`.
    fn terms<'a>(
        &'a self,
        key: &'a [KeyText],
        side: Side,
    ) -> impl Iterator<Item = (String, String)> + 'a {
        let columns = self.plan.key.iter().zip(key);
        columns.map(move |(column, value)| (side.name(column), column.kind.literal(value)))
    }

    /// Converts a key from a binlog row event for use with [`TableCopy::follow`]. Returns `None` if
    /// the values do not match the types of the key columns.
    #[must_use]
    pub fn key_text(&self, key: &[KeyValue]) -> Option<Vec<KeyText>> {
        self.plan.key_text(key)
    }
}

/// Selects whether a condition uses the column names of the original table or of the shadow table.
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
