//! Finds out whether an `ALTER TABLE` changes only metadata, by running it on an empty copy of the
//! table.

use quorate_sql::{SqlToken, SqlTokenizer};
use quorate_types::SchemaChangeSpec;

use super::create_table::create_empty_copy;
use super::foreign_keys::{attach_to_missing_parents, index_ids};
use super::{AlterError, session_settings};
use crate::session::admin::{AdminSession, AdminSessionError, quote, quote_name};
use crate::session::verify::TableName;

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
    /// or a longer `VARCHAR`. InnoDB gives a new id to every index that it builds, so the dry run
    /// checks that no new index id appears.
    ///
    /// # Errors
    /// Fails if the server is unreachable or read-only.
    pub async fn is_metadata_only(
        session: &mut AdminSession,
        alteration: &SchemaChangeSpec,
    ) -> Result<bool, AlterError> {
        // Unsupported clauses, such as EXCHANGE PARTITION, could affect tables other than the empty
        // copy.
        if !Self::is_supported(alteration) {
            return Ok(false);
        }
        let table = TableName::from_alteration(alteration);
        if has_qualified_reference(&alteration.change) {
            return Ok(false);
        }
        Self::lock_and_drop_schema(session).await?;
        let schema = quote_name(SCRATCH_SCHEMA);
        let create = format!("CREATE DATABASE {schema} DEFAULT ENCRYPTION 'N'");
        session.run(DRY_RUN_ACTION, &create).await?;
        let copy = TableName::new(SCRATCH_SCHEMA, &table.table);
        let result = async {
            create_empty_copy(session, &table, &copy).await?;
            attach_to_missing_parents(session, &table, &copy).await?;
            let before = index_ids(session, SCRATCH_SCHEMA).await?;
            let (name, change) = (copy.quoted(), &alteration.change);
            let sql = format!("ALTER TABLE {name} ALGORITHM=INPLACE, {change}");
            session_settings::run_with_client_settings(session, alteration, (DRY_RUN_ACTION, &sql))
                .await?;
            let after = index_ids(session, SCRATCH_SCHEMA).await?;
            Ok(!after.is_empty() && after.is_subset(&before))
        };
        let result = match result.await {
            Err(AlterError::Server(error)) if !error.session_is_usable() => {
                return Err(error.into());
            }
            result => result,
        };
        Self::lock_and_drop_schema(session).await?;
        Ok(result.unwrap_or(false))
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

/// Returns whether a foreign key qualifies its parent table with a schema name, which would make
/// the empty copy a child of a real table.
fn has_qualified_reference(text: &str) -> bool {
    [true, false].into_iter().any(|escapes| {
        let tokens: Vec<_> = SqlTokenizer::new(text.as_bytes(), escapes).collect();
        let mut windows = tokens.windows(3);
        windows.any(|window| window[0].is_word("REFERENCES") && window[2] == SqlToken::Symbol(b'.'))
    })
}
