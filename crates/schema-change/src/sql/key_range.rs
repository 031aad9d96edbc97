//! Builds the conditions that select rows by key, in forms for which the server scans only a range of the key's index.

use std::collections::BTreeSet;

use quorate_mysql_wire::Row;
use quorate_mysqld::{AdminSession, AdminSessionError, TableName, comma_list};
use quorate_sql::quote_name;

use super::definition::{ColumnDefinition, TableDefinition};
use super::key::{KeyColumn, KeyColumnType, KeyText};

/// The maximum number of values in the `IN` list of a key with one column.
const LISTED_KEYS_MAX: usize = 1000;
/// The maximum number of composite keys in one condition. The server compares each row with them one by one.
const COMPOSITE_KEYS_MAX: usize = 200;
/// The maximum size of the keys in one condition. A prefix key may have values of any length.
const KEY_BYTES_MAX: usize = 1 << 20;
/// The longest prefix that InnoDB can index in `utf8mb4`.
const SORTED_PREFIX_CHARS: usize = 768;

/// Consecutive rows in the order of the key.
pub(super) struct KeyRange {
    pub(super) condition: String,
    /// The key of the last row, or `None` if the range extends to the end of the table.
    pub(super) last_key: Option<Vec<KeyText>>,
}

/// The original table or the shadow table, together with the key that they share.
#[derive(Clone, Debug)]
pub(super) struct KeyedTable {
    /// The quoted name of the table, with its schema.
    pub(super) name: String,
    /// The quoted name of the key's index.
    pub(super) index: String,
    /// The key columns, each with its fully qualified name.
    pub(super) columns: Vec<(String, KeyColumn)>,
    /// An addition to a select list that reads a column outside the key, if the table has one. If the index covers a
    /// query, the server may scan it from the start instead of using a large range.
    pub(super) uncovered: String,
    is_partitioned: bool,
}

impl KeyedTable {
    /// `name_of` selects the name that a key column has in this table.
    pub(super) fn new(
        table: &TableName,
        definition: &TableDefinition,
        index: &str,
        key: &[KeyColumn],
        name_of: fn(&KeyColumn) -> String,
    ) -> Self {
        let name = table.quoted();
        let qualify = |column: &KeyColumn| format!("{name}.{}", quote_name(&name_of(column)));
        let columns = key.iter().map(|column| (qualify(column), column.clone()));
        let columns = columns.collect();
        let cost = |column: &&ColumnDefinition| {
            let mut keys = definition.keys.iter();
            let is_in_key = keys.any(|key| key.columns.contains(&column.name));
            (
                is_in_key,
                column.is_generated,
                column.data_type == "json",
                column.length,
            )
        };
        let cheapest = definition.columns.iter().min_by_key(cost);
        let uncovered = cheapest.map(|column| {
            format!(
                ", {name}.{} IS NULL AS quorate_uncovered",
                quote_name(&column.name)
            )
        });
        Self {
            name,
            index: quote_name(index),
            columns,
            uncovered: uncovered.unwrap_or_default(),
            is_partitioned: definition.is_partitioned,
        }
    }

    /// Returns the table as it appears in a `FROM` clause.
    pub(super) fn source(&self) -> String {
        format!("{} FORCE INDEX ({})", self.name, self.index)
    }

    /// Returns the optimizer hints that every statement with a condition on the key needs.
    pub(super) fn hints(&self) -> String {
        // At its memory limit, the range optimizer falls back to a full scan.
        let mut hints = "SET_VAR(range_optimizer_max_mem_size=0)".to_owned();
        let mut columns = self.columns.iter();
        if columns.any(|(_, column)| column.kind == KeyColumnType::Timestamp) {
            hints.push_str(" SET_VAR(time_zone='+00:00')");
        }
        hints
    }

    /// Returns the select list that [`Self::read_key`] parses.
    pub(super) fn key_select_list(&self) -> String {
        let columns = self.columns.iter();
        comma_list(columns.map(|(name, column)| column.kind.select(name)))
    }

    pub(super) fn read_key(&self, row: &Row) -> Vec<KeyText> {
        let positions = 0..self.columns.len();
        positions
            .map(|at| row.text(at).unwrap_or_default())
            .collect()
    }

    /// Finds a range of about `rows` rows that starts after the key `after`, or at the first row.
    ///
    /// Consecutive ranges cover the table whichever row ends a range. The order in which the server returns rows
    /// affects only their size.
    pub(super) async fn next_range(
        &self,
        session: &mut AdminSession,
        after: Option<&[KeyText]>,
        rows: u64,
    ) -> Result<KeyRange, AdminSessionError> {
        // For `>` on a prefix, the server also scans all rows with an equal value. Finish those rows first, so that
        // they are not scanned again for every range.
        let prefix = self.columns.iter().position(|(_, column)| column.is_prefix);
        let fixed = prefix.map_or(self.columns.len(), |at| at + 1);
        if after.is_some() && fixed < self.columns.len() {
            let range = self.next_range_within(session, fixed, after, rows).await?;
            if range.last_key.is_some() {
                return Ok(range);
            }
        }
        self.next_range_within(session, 0, after, rows).await
    }

    /// Works like [`Self::next_range`], among the rows whose first `fixed` key columns are the same as in `after`.
    async fn next_range_within(
        &self,
        session: &mut AdminSession,
        fixed: usize,
        after: Option<&[KeyText]>,
        rows: u64,
    ) -> Result<KeyRange, AdminSessionError> {
        let mut condition = match after {
            Some(after) => {
                let (same, later) = (self.equals(after, fixed), self.compare(after, fixed, true));
                format!("{same} AND {later}")
            }
            None => "TRUE".to_owned(),
        };
        let offset = rows.max(1) - 1;
        let has_prefix = self.columns.iter().any(|(_, column)| column.is_prefix);
        let last_key = if has_prefix && self.is_partitioned {
            self.find_key_by_sampling(session, &condition, fixed, offset)
                .await?
        } else {
            let sql = format!(
                "SELECT /*+ {} */ {}{} FROM {} WHERE {condition} {} LIMIT {offset}, 1",
                self.hints(),
                self.key_select_list(),
                self.uncovered,
                self.source(),
                self.order_by(after, fixed),
            );
            self.query_key(session, &sql).await?
        };
        if let Some(last_key) = &last_key {
            condition = format!("{condition} AND {}", self.compare(last_key, fixed, false));
        }
        Ok(KeyRange {
            condition,
            last_key,
        })
    }

    /// Finds the key at `offset` among the rows that match `condition`, for a partitioned table whose index has a
    /// column prefix. The server cannot merge the partitions in the order of such an index, and would sort all rows.
    ///
    /// Each query sorts only a sample of the rows, which gives an upper bound for the key. The next sample is taken
    /// from the rows up to that bound, until the bound stays the same.
    async fn find_key_by_sampling(
        &self,
        session: &mut AdminSession,
        condition: &str,
        fixed: usize,
        offset: u64,
    ) -> Result<Option<Vec<KeyText>>, AdminSessionError> {
        let columns = self.columns.iter().enumerate();
        let aliased = columns.map(|(at, (name, column))| (name, format!("sample.k{at}"), column));
        let aliased: Vec<_> = aliased.collect();
        let sampled = aliased.iter().enumerate();
        let sampled = comma_list(sampled.map(|(at, (name, ..))| format!("{name} AS k{at}")));
        let selected = comma_list(
            aliased
                .iter()
                .map(|(_, alias, column)| column.kind.select(alias)),
        );
        // A complete value may not fit into the sort buffer.
        let order = comma_list(
            aliased
                .iter()
                .map(|(_, alias, column)| match column.is_prefix {
                    true => sort_order(&format!("LEFT({alias}, {SORTED_PREFIX_CHARS})"), column),
                    false => sort_order(alias, column),
                }),
        );
        let (mut bound, mut within_bound) = (None, "TRUE".to_owned());
        loop {
            let sql = format!(
                "SELECT /*+ {} */ {selected} FROM (SELECT {sampled}{} FROM {} WHERE {condition} \
                 AND {within_bound} LIMIT {}) AS sample ORDER BY {order} LIMIT {offset}, 1",
                self.hints(),
                self.uncovered,
                self.source(),
                (offset + 1) * 2,
            );
            match self.query_key(session, &sql).await? {
                Some(key) if bound.as_ref() != Some(&key) => {
                    within_bound = self.compare(&key, fixed, false);
                    bound = Some(key);
                }
                _ => return Ok(bound),
            }
        }
    }

    async fn query_key(
        &self,
        session: &mut AdminSession,
        sql: &str,
    ) -> Result<Option<Vec<KeyText>>, AdminSessionError> {
        let result = session.run("find the next range of rows", sql).await?;
        Ok(result.rows.first().map(|row| self.read_key(row)))
    }

    /// Returns the `ORDER BY` clause for the rows after a key, as far as the server can satisfy it without sorting.
    fn order_by(&self, after: Option<&[KeyText]>, fixed: usize) -> String {
        // Only one value of an `ENUM` or `SET` may be left. The server then sorts if the clause names the column.
        let columns = self.columns.iter().zip(after.unwrap_or_default());
        let constant = columns.take_while(|((name, column), value)| {
            beyond(name, column, value, true, false).is_none()
        });
        let ordered = self.columns.iter().skip(constant.count());
        let ordered = ordered.take_while(|(_, column)| fixed == 0 && !column.is_prefix);
        let ordered = comma_list(ordered.map(|(name, column)| sort_order(name, column)));
        match ordered.is_empty() {
            true => ordered,
            false => format!("ORDER BY {ordered}"),
        }
    }

    /// Returns the condition for the rows up to and including `key`, as a filter on rows that are found by their keys.
    pub(super) fn up_to(&self, key: &[KeyText]) -> String {
        // `IF` hides the condition from the range optimizer. A prefix may sort after `key` although its value does not.
        format!("IF({}, 1, 0)", self.compare(key, 0, false))
    }

    /// Returns the condition for the rows after `key`, or for all other rows, ignoring the first `skipped` columns.
    /// It is expanded column by column, because the server does not use a range for a comparison of rows.
    fn compare(&self, key: &[KeyText], skipped: usize, is_after: bool) -> String {
        let mut rest: Option<String> = None;
        for ((name, column), value) in self.columns.iter().zip(key).skip(skipped).rev() {
            let is_inclusive = rest.is_none() && !is_after;
            let decided = beyond(name, column, value, is_after, is_inclusive);
            let decided = decided.unwrap_or_else(|| "FALSE".to_owned());
            let value = column.kind.literal(value);
            rest = Some(match rest {
                Some(rest) => format!("({decided} OR {name} = {value} AND {rest})"),
                None => decided,
            });
        }
        rest.unwrap_or_else(|| "TRUE".to_owned())
    }

    /// Returns the condition for the rows whose first `count` key columns are the same as in `key`.
    fn equals(&self, key: &[KeyText], count: usize) -> String {
        let columns = self.columns.iter().zip(key).take(count);
        let equalities: Vec<_> = columns
            .map(|((name, column), value)| format!("{name} = {}", column.kind.literal(value)))
            .collect();
        match equalities.is_empty() {
            true => "TRUE".to_owned(),
            false => equalities.join(" AND "),
        }
    }

    /// Returns conditions that together match the rows with the given keys, each small enough for one statement.
    pub(super) fn conditions_for(&self, keys: &BTreeSet<Vec<KeyText>>) -> Vec<String> {
        // A composite key is not written as `(a, b) IN (…)`, which finds no row if an `ENUM` is given by its number.
        let (start, separator, keys_max) = match &self.columns[..] {
            [(name, _)] => (format!("{name} IN "), ", ", LISTED_KEYS_MAX),
            _ => (String::new(), " OR ", COMPOSITE_KEYS_MAX),
        };
        let (mut conditions, mut items, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (at, key) in keys.iter().enumerate() {
            let item = match (&self.columns[..], &key[..]) {
                ([(_, column)], [value]) => column.kind.literal(value),
                _ => self.equals(key, key.len()),
            };
            bytes += item.len();
            items.push(item);
            if items.len() == keys_max || bytes >= KEY_BYTES_MAX || at + 1 == keys.len() {
                conditions.push(format!("{start}({})", items.join(separator)));
                items.clear();
                bytes = 0;
            }
        }
        conditions
    }
}

fn sort_order(name: &str, column: &KeyColumn) -> String {
    match column.is_descending {
        true => format!("{name} DESC"),
        false => name.to_owned(),
    }
}

/// Returns the condition for the values of one column that come after or before `value` in the index. Returns `None`
/// if the column's type has no such value.
fn beyond(
    name: &str,
    column: &KeyColumn,
    value: &str,
    is_after: bool,
    is_inclusive: bool,
) -> Option<String> {
    let is_greater = is_after != column.is_descending;
    let (KeyColumnType::Enumerated { max }, Ok(number)) = (&column.kind, value.parse::<u64>())
    else {
        let operator = if is_greater { ">" } else { "<" };
        let or_equal = if is_inclusive { "=" } else { "" };
        let value = column.kind.literal(value);
        return Some(format!("{name} {operator}{or_equal} {value}"));
    };
    let is_beyond = |other: &u64| match *other == number {
        true => is_inclusive,
        false => (*other > number) == is_greater,
    };
    let list = comma_list((0..=*max).filter(is_beyond).map(|other| other.to_string()));
    (!list.is_empty()).then(|| format!("{name} IN ({list})"))
}
