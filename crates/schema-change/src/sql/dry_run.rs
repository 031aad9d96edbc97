//! Finds out how much work an `ALTER TABLE` does, by running it on an empty copy of the table.

use std::collections::BTreeMap;

use quorate_mysqld::{AdminSession, AdminSessionError, TableName};
use quorate_sql::{SqlToken, SqlTokenizer, quote, quote_name};
use quorate_types::SchemaChangeSpec;

use super::create_table::create_empty_copy;
use super::estimate::{InPlaceWork, KEY_BYTES_MAX};
use super::foreign_keys::attach_to_missing_parents;
use super::index_builds::IndexBuildDetector;
use super::session_settings::run_with_client_settings;
use super::{AlterError, session_settings};

const SCRATCH_SCHEMA: &str = "quorate_alter_trial";
const DRY_RUN_ACTION: &str = "test the schema change on an empty table";

/// A namespace for dry runs of an `ALTER TABLE` in a scratch schema. The functions that use the
/// schema each need a dedicated session.
#[derive(Clone, Copy, Debug)]
pub struct AlterDryRun;

impl AlterDryRun {
    /// Returns whether the change can be run on a copy of the table. That excludes changes to
    /// partitions, tablespaces, encryption or the table name, and statements with an `ALGORITHM` or
    /// `LOCK` clause.
    #[must_use]
    pub fn is_supported(alteration: &SchemaChangeSpec) -> bool {
        session_settings::parse_clauses(alteration)
            .is_ok_and(|clauses| !clauses.needs_client_session)
    }

    /// Returns whether the change has an `ALGORITHM` or `LOCK` clause, which would override the one
    /// that Quorate adds.
    #[must_use]
    pub fn has_algorithm_clause(alteration: &SchemaChangeSpec) -> bool {
        session_settings::parse_clauses(alteration) == Err(super::AlterClauseError::Algorithm)
    }

    /// Returns whether the server makes the change in its data dictionary only, as for `DROP INDEX`
    /// or a longer `VARCHAR`.
    ///
    /// # Errors
    /// Fails if the server is unreachable or read-only.
    pub async fn is_metadata_only(
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
    ) -> Result<bool, AlterError> {
        let work = Self::in_place_work(session, alteration).await?;
        Ok(work.is_some_and(|work| work.is_metadata_only()))
    }

    /// Returns the work of the change, or `None` if MySQL cannot make it in place, or would block writes while it
    /// builds an index.
    ///
    /// # Errors
    /// Fails if the server is unreachable or read-only.
    pub async fn in_place_work(
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
    ) -> Result<Option<InPlaceWork>, AlterError> {
        // Unsupported clauses, such as EXCHANGE PARTITION, could affect tables other than the empty
        // copy.
        if !Self::is_supported(alteration) {
            return Ok(None);
        }
        let table = TableName::from_alteration(alteration);
        if has_qualified_reference(&alteration.change) {
            return Ok(None);
        }
        Self::lock_and_drop_schema(session).await?;
        let schema = quote_name(SCRATCH_SCHEMA);
        let create = format!("CREATE DATABASE {schema} DEFAULT ENCRYPTION 'N'");
        session.run(DRY_RUN_ACTION, &create).await?;
        let copy = TableName::new(SCRATCH_SCHEMA, &table.table);
        let result = async {
            create_empty_copy(session, &table, &copy).await?;
            attach_to_missing_parents(session, &table, &copy).await?;
            let old_keys = key_lengths(session).await?;
            let builds = IndexBuildDetector::start(session, SCRATCH_SCHEMA).await?;
            let allows_writes = alter_in_place(session, alteration, &copy).await?;
            let indexes = builds.finish(session, SCRATCH_SCHEMA).await?;
            let work = InPlaceWork {
                built_indexes: indexes.built,
                kept_indexes: indexes.kept,
                entry_bytes: longest_new_entry(
                    &old_keys,
                    &key_lengths(session).await?,
                    indexes.built,
                ),
                computes_values: has_virtual_columns(session).await?,
            };
            let is_innodb = indexes.built > 0 || indexes.kept > Some(0);
            Ok((is_innodb && (allows_writes || work.is_metadata_only())).then_some(work))
        };
        let result = match result.await {
            Err(AlterError::Server(error)) if !error.session_is_usable() => {
                return Err(error.into());
            }
            result => result,
        };
        Self::lock_and_drop_schema(session).await?;
        Ok(result.unwrap_or(None))
    }

    /// Drops the scratch schema that an interrupted dry run left behind, if it exists.
    ///
    /// # Errors
    /// Fails if the server is unreachable or read-only.
    pub async fn remove_leftovers(session: &mut AdminSession) -> Result<(), AdminSessionError> {
        let sql = format!(
            "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = {}",
            quote(SCRATCH_SCHEMA)
        );
        match session.run(DRY_RUN_ACTION, &sql).await?.scalar() {
            Some(_) => Self::lock_and_drop_schema(session).await,
            None => Ok(()),
        }
    }

    /// Takes the user lock that reserves the scratch schema until this session closes, then drops
    /// the schema.
    async fn lock_and_drop_schema(session: &mut AdminSession) -> Result<(), AdminSessionError> {
        let lock = format!("SELECT GET_LOCK({}, 60)", quote(SCRATCH_SCHEMA));
        if session
            .run(DRY_RUN_ACTION, &lock)
            .await?
            .scalar()
            .as_deref()
            != Some("1")
        {
            return Err(AdminSessionError::UnexpectedResponse {
                action: DRY_RUN_ACTION,
            });
        }
        let drop_sql = format!("DROP DATABASE IF EXISTS {}", quote_name(SCRATCH_SCHEMA));
        session.execute(DRY_RUN_ACTION, &drop_sql).await
    }
}

/// Alters the empty copy in place. Returns whether MySQL allows concurrent writes during that change.
async fn alter_in_place(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
    copy: &TableName,
) -> Result<bool, AdminSessionError> {
    const NOT_SUPPORTED_CODES: [u16; 2] = [1845, 1846];
    let (name, change) = (copy.quoted(), &alteration.change);
    let sql = format!("ALTER TABLE {name} ALGORITHM=INPLACE, LOCK=NONE, {change}");
    match run_with_client_settings(session, alteration, (DRY_RUN_ACTION, &sql)).await {
        Err(error) if error.has_code(&NOT_SUPPORTED_CODES) => {}
        result => return result.map(|()| true),
    }
    let sql = format!("ALTER TABLE {name} ALGORITHM=INPLACE, {change}");
    run_with_client_settings(session, alteration, (DRY_RUN_ACTION, &sql)).await?;
    Ok(false)
}

/// Returns the greatest length that each key of the empty copy can have, by its name.
async fn key_lengths(
    session: &mut AdminSession,
) -> Result<BTreeMap<String, u64>, AdminSessionError> {
    let schema = quote(SCRATCH_SCHEMA);
    // A character has at most 4 bytes, a decimal 30, and any other number or time 8.
    let sql = format!(
        "SELECT s.INDEX_NAME, SUM(COALESCE(s.SUB_PART * 4, c.CHARACTER_OCTET_LENGTH, \
         IF(c.DATA_TYPE IS NULL, {KEY_BYTES_MAX}, IF(c.DATA_TYPE = 'decimal', 30, 8)))) \
         FROM information_schema.STATISTICS s LEFT JOIN information_schema.COLUMNS c \
         ON c.TABLE_SCHEMA = {schema} AND c.COLUMN_NAME = s.COLUMN_NAME WHERE s.TABLE_SCHEMA = {schema} GROUP BY 1"
    );
    let parse = |row: &quorate_mysql_wire::Row| {
        let [name, bytes] = row.texts();
        Some((name, bytes.parse().unwrap_or(KEY_BYTES_MAX)))
    };
    session.collect_rows(DRY_RUN_ACTION, &sql, parse).await
}

/// Returns a limit for the entries of the `built` indexes. Unless they are just the new ones, any key may be among them.
fn longest_new_entry(
    old: &BTreeMap<String, u64>,
    new: &BTreeMap<String, u64>,
    built: usize,
) -> u64 {
    let added = new.iter().filter(|(name, _)| !old.contains_key(*name));
    let longest = new.values().max();
    let key = match added.clone().count() == built {
        true => added.map(|(_, bytes)| bytes).max(),
        false => longest,
    };
    // Without a primary key, InnoDB appends a unique key or a row id.
    let parts = [key, new.get("PRIMARY").or(longest)];
    parts.into_iter().flatten().sum()
}

/// Returns whether the empty copy has a virtual column or a functional index.
async fn has_virtual_columns(session: &mut AdminSession) -> Result<bool, AdminSessionError> {
    let schema = quote(SCRATCH_SCHEMA);
    let sql = format!(
        "SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = {schema} AND EXTRA LIKE 'VIRTUAL%' \
         UNION SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = {schema} AND EXPRESSION IS NOT NULL"
    );
    Ok(!session.run(DRY_RUN_ACTION, &sql).await?.rows.is_empty())
}

/// Returns whether a foreign key qualifies its parent table with a schema name, which would make
/// the empty copy a child of a real table.
fn has_qualified_reference(text: &str) -> bool {
    [true, false].into_iter().any(|escapes| {
        let tokens: Vec<_> = SqlTokenizer::new(text.as_bytes(), escapes).collect();
        let mut windows = tokens.windows(3);
        windows.any(|window| window[0].is_word("REFERENCES") && window[2] == SqlToken::Symbol(b'.'))
    })
}
