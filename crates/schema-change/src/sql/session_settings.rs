//! Session settings for online schema changes: fixed ones for Quorate's own statements, and the
//! requesting client's for its `ALTER TABLE`.

use quorate_mysqld::{AdminSession, AdminSessionError};
use quorate_sql::quote;
use quorate_types::SchemaChangeSpec;

use super::clauses::{AlterClauseError, AlterClauses};

/// The session variables of the client that affect the meaning of its `ALTER TABLE`. Variables that
/// affect the evaluation of generated columns are left out, because replicas compute those columns
/// themselves with the cluster's settings.
pub const CLIENT_SETTINGS: [&str; 8] = [
    "collation_connection",
    "default_collation_for_utf8mb4",
    "explicit_defaults_for_timestamp",
    "foreign_key_checks",
    "innodb_strict_mode",
    "sql_mode",
    "sql_require_primary_key",
    "time_zone",
];

const CONFIGURE_ACTION: &str = "configure the session for the schema change";

/// SQL modes that would make the server interpret Quorate's generated statements differently than
/// intended.
const SYNTAX_MODES: [&str; 8] = [
    "ANSI",
    "ANSI_QUOTES",
    "HIGH_NOT_PRECEDENCE",
    "IGNORE_SPACE",
    "NO_BACKSLASH_ESCAPES",
    "PIPES_AS_CONCAT",
    "PAD_CHAR_TO_FULL_LENGTH",
    "REAL_AS_FLOAT",
];
/// SQL modes under which `INSERT … SELECT` validates temporal values instead of copying their bytes,
/// as an in-place `ALTER TABLE` does.
const TEMPORAL_MODES: [&str; 4] = [
    "NO_ZERO_DATE",
    "NO_ZERO_IN_DATE",
    "ALLOW_INVALID_DATES",
    "TRADITIONAL",
];

/// Configures the session for Quorate's own statements. These must be able to recreate a table
/// exactly, whatever rules the cluster enforces for new tables.
pub(super) async fn apply_defaults(session: &mut AdminSession) -> Result<(), AdminSessionError> {
    let sql = "SET NAMES utf8mb4, SESSION sql_mode='', SESSION transaction_isolation='READ-COMMITTED', \
         SESSION autocommit=0, SESSION sql_quote_show_create=1, SESSION foreign_key_checks=1, \
         SESSION unique_checks=1, SESSION show_gipk_in_create_table_and_information_schema=1, \
         SESSION sql_generate_invisible_primary_key=0, SESSION sql_require_primary_key=0, \
         SESSION explicit_defaults_for_timestamp=1, SESSION innodb_strict_mode=0";
    set_between_transactions(session, sql).await
}

/// Commits, then runs the `SET` statement `sql`, because some variables cannot be changed inside a
/// transaction. The commit is harmless: this is called around DDL, when the open transaction
/// contains only reads.
async fn set_between_transactions(
    session: &mut AdminSession,
    sql: &str,
) -> Result<(), AdminSessionError> {
    session.run(CONFIGURE_ACTION, "COMMIT").await?;
    session.execute(CONFIGURE_ACTION, sql).await
}

/// Parses the clauses of the change according to the `sql_mode` of the client's session.
pub(super) fn parse_clauses(
    alteration: &SchemaChangeSpec,
) -> Result<AlterClauses, AlterClauseError> {
    AlterClauses::parse(&alteration.change, has_backslash_escapes(alteration))
}

pub(super) fn has_backslash_escapes(alteration: &SchemaChangeSpec) -> bool {
    let mode = alteration.settings.get("sql_mode");
    !mode.is_some_and(|mode| mode.contains("NO_BACKSLASH_ESCAPES"))
}

/// Returns the value of a variable for the client's `ALTER TABLE`.
pub(super) async fn client_setting(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
    name: &'static str,
) -> Result<Option<String>, AdminSessionError> {
    match alteration.settings.get(name) {
        Some(value) => Ok(Some(value.clone())),
        None => session.global_variable(name).await,
    }
}

/// Returns the value of `foreign_key_checks` for the client's `ALTER TABLE`.
pub(super) async fn checks_foreign_keys(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
) -> Result<bool, AdminSessionError> {
    let value = client_setting(session, alteration, "foreign_key_checks").await?;
    Ok(!matches!(value.as_deref(), Some("0" | "OFF")))
}

/// Runs a statement that contains the client's clauses with the client's session settings, then
/// restores Quorate's settings.
pub(super) async fn run_with_client_settings(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
    (action, sql): (&'static str, &str),
) -> Result<(), AdminSessionError> {
    let mode = sql_modes(session, alteration, &[]).await?;
    let value = |name: &str| match alteration.settings.get(name) {
        Some(value) if value.parse::<u8>().is_ok() => value.clone(),
        Some(value) => quote(value),
        None if name == "sql_mode" => quote(&mode.join(",")),
        None if name == "collation_connection" => format!("@@{name}"),
        // `DEFAULT` would set `foreign_key_checks` to 0.
        None => format!("@@GLOBAL.{name}"),
    };
    let assignments = CLIENT_SETTINGS.map(|name| format!("SESSION {name}={}", value(name)));
    set_between_transactions(session, &format!("SET {}", assignments.join(", "))).await?;
    let result = session.execute(action, sql).await;
    if !matches!(&result, Err(error) if !error.session_is_usable()) {
        apply_defaults(session).await?;
    }
    result
}

/// Sets `sql_mode` and `time_zone` so that copied values are converted as they would be in the
/// client's session.
pub(super) async fn apply_for_row_copy(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
) -> Result<(), AdminSessionError> {
    let mut mode = sql_modes(session, alteration, &TEMPORAL_MODES).await?;
    // An existing row may have 0 in its `AUTO_INCREMENT` column.
    mode.push("NO_AUTO_VALUE_ON_ZERO".to_owned());
    let zone = alteration.settings.get("time_zone");
    let sql = format!(
        "SET SESSION sql_mode={}, SESSION time_zone={}",
        quote(&mode.join(",")),
        zone.map_or_else(|| "DEFAULT".to_owned(), |zone| quote(zone))
    );
    session.execute(CONFIGURE_ACTION, &sql).await
}

/// Returns the SQL modes under which `ALGORITHM=COPY` would store the rows. They include the ones that
/// [`apply_for_row_copy`] leaves out.
pub(super) async fn copy_algorithm_modes(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
) -> Result<Vec<String>, AdminSessionError> {
    let mut modes = sql_modes(session, alteration, &[]).await?;
    modes.push("NO_AUTO_VALUE_ON_ZERO".to_owned());
    Ok(modes)
}

/// Returns the client's SQL modes, or the global ones if the request has none, minus [`SYNTAX_MODES`]
/// and the modes in `excluded`.
async fn sql_modes(
    session: &mut AdminSession,
    alteration: &SchemaChangeSpec,
    excluded: &[&str],
) -> Result<Vec<String>, AdminSessionError> {
    let global = "SELECT @@GLOBAL.sql_mode";
    let mode = match alteration.settings.get("sql_mode") {
        Some(mode) => Some(mode.clone()),
        None => session.run(CONFIGURE_ACTION, global).await?.scalar(),
    };
    let mode = mode.unwrap_or_default();
    let is_kept =
        |mode: &&str| !mode.is_empty() && !SYNTAX_MODES.contains(mode) && !excluded.contains(mode);
    Ok(mode.split(',').filter(is_kept).map(str::to_owned).collect())
}
