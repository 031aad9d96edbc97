//! Preflight checks that find obstacles to the initial copy before anything is locked or written.
//! `trial` then adds the objects that the target rejects to the same report.

use std::collections::BTreeSet;

use quorate_sql::SYSTEM_SCHEMAS;

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::error::{InitialCopyError, PreflightFindings};
use crate::initial_copy::grants::{AccountList, ParsedGrantStatement, active_plugins};
use crate::initial_copy::partial_copy::{PARTIAL_COPY_SCHEMA, PartialCopy};
use crate::initial_copy::server_settings::ServerSettings;

/// The privileges needed to see all objects. Without them, the server silently hides objects from
/// the account.
const VISIBILITY_PRIVILEGES: [&str; 4] = ["SELECT", "SHOW VIEW", "TRIGGER", "EVENT"];
/// The maximum number of names listed in one note. Two release series can differ by dozens of
/// spatial reference systems.
const NAMES_PER_NOTE_MAX: usize = 20;
const NO_SUCH_TABLE: [u16; 2] = [1109, 1146];
pub(crate) const LOCK_DENIED: &str =
    "The account on the source is not allowed to take a read lock. Grant it LOCK TABLES ON *.*.";

/// Kinds of objects that are not copied although copied objects may depend on them, each with the
/// query that lists them. The copy is refused if the target is missing any.
const REQUIRED_ON_TARGET: [(&str, &str); 3] = [
    ("loadable functions", "SELECT name FROM mysql.func"),
    (
        "foreign servers (CREATE SERVER)",
        "SELECT Server_name FROM mysql.servers",
    ),
    (
        "libraries",
        "SELECT CONCAT(LIBRARY_SCHEMA, '.', LIBRARY_NAME) FROM information_schema.LIBRARIES",
    ),
];

/// Kinds of objects that are not copied and only cause a note, because they may belong to MySQL
/// itself or to a cloud provider. Each comes with the query that lists them.
const SKIPPED_WITH_NOTE: [(&str, &str); 6] = [
    (
        "tables in system schemas",
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES \
         WHERE TABLE_SCHEMA = 'sys' OR TABLE_SCHEMA = 'mysql' AND NOT ENGINE <=> 'InnoDB'",
    ),
    (
        "routines in system schemas",
        "SELECT CONCAT(ROUTINE_SCHEMA, '.', ROUTINE_NAME) FROM information_schema.ROUTINES \
         WHERE ROUTINE_SCHEMA IN ('mysql', 'sys')",
    ),
    (
        "events in system schemas",
        "SELECT CONCAT(EVENT_SCHEMA, '.', EVENT_NAME) FROM information_schema.EVENTS \
         WHERE EVENT_SCHEMA IN ('mysql', 'sys')",
    ),
    (
        "spatial reference systems",
        "SELECT SRS_ID FROM information_schema.ST_SPATIAL_REFERENCE_SYSTEMS",
    ),
    (
        "resource groups",
        "SELECT RESOURCE_GROUP_NAME FROM information_schema.RESOURCE_GROUPS \
         WHERE RESOURCE_GROUP_NAME <> 'SYS_internal'",
    ),
    (
        "histograms",
        "SELECT CONCAT_WS('.', SCHEMA_NAME, TABLE_NAME, COLUMN_NAME) \
         FROM information_schema.COLUMN_STATISTICS",
    ),
];

/// Runs all preflight checks. Returns whether the source's objects can be read and created on the
/// target, to find further problems.
pub(crate) async fn run_preflight(
    source: &mut CopyConnection,
    target: &mut CopyConnection,
    skip_accounts: &[String],
    earlier: &PartialCopy,
    findings: &mut PreflightFindings,
) -> Result<bool, InitialCopyError> {
    let (reasons, notes) = (&mut findings.problems, &mut findings.notes);
    let on_source = ServerSettings::read(source).await?;
    reasons.extend(on_source.problems(&ServerSettings::read(target).await?));
    let sql = format!(
        "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME NOT IN {SYSTEM_SCHEMAS}"
    );
    let mut schemas = target.query_names("list the schemas", &sql).await?;
    schemas.retain(|schema| schema != PARTIAL_COPY_SCHEMA && !earlier.owns_schema(schema));
    let is_target_empty = schemas.is_empty();
    let text = "The target must be empty, but it contains these schemas";
    reasons.extend(format_list(text, schemas));
    let sql = format!(
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES WHERE TABLE_SCHEMA \
         NOT IN {SYSTEM_SCHEMAS} AND TABLE_TYPE = 'BASE TABLE' AND NOT ENGINE <=> 'InnoDB'"
    );
    reasons.extend(format_list(
        "Only InnoDB tables can be copied from a consistent snapshot. On the source, run ALTER \
         TABLE ... ENGINE=InnoDB for these tables",
        source
            .query_names("list the tables that do not use InnoDB", &sql)
            .await?,
    ));
    let privilege_problems = check_privileges(source).await?;
    if !privilege_problems.is_empty() {
        // Without these privileges, the remaining queries would be denied or return incomplete
        // results.
        reasons.extend(privilege_problems);
        return Ok(false);
    }
    reasons.extend(check_lock_privilege(source).await?);
    check_cascades(source, reasons, notes).await?;
    reasons.extend(check_accounts(source, target, skip_accounts).await?);
    for (kind, sql) in REQUIRED_ON_TARGET {
        let text = format!(
            "The initial copy does not create {kind}. Drop these on the source, or create those that \
             belong to no schema on the target"
        );
        reasons.extend(format_list(
            &text,
            only_on_source(source, target, sql).await?,
        ));
    }
    for (problem, advice, sql) in quorate_mysqld::INEXACT_TABLE_CHECKS {
        let names = source
            .query_names("check the tables' definitions", sql)
            .await?;
        let text = format!("The source has {problem} ({advice})");
        notes.extend(format_list(
            &text,
            names.into_iter().take(NAMES_PER_NOTE_MAX).collect(),
        ));
    }
    for (kind, sql) in SKIPPED_WITH_NOTE {
        let names = only_on_source(source, target, sql).await?;
        let text = match names.len() {
            count if count > NAMES_PER_NOTE_MAX => {
                format!("{count} {kind} were not copied, including")
            }
            _ => format!("These {kind} were not copied"),
        };
        notes.extend(format_list(
            &text,
            names.into_iter().take(NAMES_PER_NOTE_MAX).collect(),
        ));
    }
    Ok(is_target_empty)
}

/// Refuses a source that performs cascades outside InnoDB, as MySQL 9.6 and later do by default.
/// If no foreign key cascades yet, this only adds a note.
async fn check_cascades(
    source: &mut CopyConnection,
    reasons: &mut Vec<String>,
    notes: &mut Vec<String>,
) -> Result<(), InitialCopyError> {
    let is_native = source.variable("innodb_native_foreign_keys").await?;
    if is_native.as_deref() != Some("0") {
        return Ok(());
    }
    let sql = "SELECT CONCAT(CONSTRAINT_SCHEMA, '.', TABLE_NAME) FROM information_schema.REFERENTIAL_CONSTRAINTS \
               WHERE UPDATE_RULE IN ('CASCADE', 'SET NULL') OR DELETE_RULE IN ('CASCADE', 'SET NULL')";
    let tables = source.query_names("list the foreign keys", sql).await?;
    let text = "The source has innodb_native_foreign_keys=OFF, so it logs cascades in a way that can \
                give a follower different rows. Restart it with innodb_native_foreign_keys=ON";
    let because = format!("{text}, because foreign keys of these tables cascade");
    match format_list(&because, tables) {
        Some(reason) => reasons.push(reason),
        None => notes.push(format!(
            "{text} before you add a foreign key with CASCADE or SET NULL."
        )),
    }
    Ok(())
}

/// Returns a message if the account may take neither of the locks that a snapshot can use.
async fn check_lock_privilege(
    source: &mut CopyConnection,
) -> Result<Option<String>, InitialCopyError> {
    let grants = ParsedGrantStatement::read(source, "SHOW GRANTS").await?;
    // `SHOW GRANTS` does not expand `ALL PRIVILEGES` on a schema.
    let sufficient = ["LOCK TABLES", "RELOAD", "FLUSH_TABLES", "ALL PRIVILEGES"];
    let may_lock = |item: &ParsedGrantStatement| sufficient.iter().any(|name| item.has(name));
    Ok((!grants.iter().any(may_lock)).then(|| LOCK_DENIED.to_owned()))
}

/// Returns one message for each missing grant or partial revoke that hides objects from the copy's
/// account on the source.
async fn check_privileges(source: &mut CopyConnection) -> Result<Vec<String>, InitialCopyError> {
    // Without a FOR clause, the result includes the privileges of the active roles.
    let grants = ParsedGrantStatement::read(source, "SHOW GRANTS").await?;
    let account = source.current_account().await?;
    let is_held = |name: &str| grants.iter().any(|item| item.has_globally(name));
    let mut reasons = Vec::new();
    let missing: Vec<_> = VISIBILITY_PRIVILEGES
        .into_iter()
        .filter(|item| !is_held(item))
        .collect();
    if !missing.is_empty() {
        let missing = missing.join(", ");
        reasons.push(format!(
            "The account {account} cannot see all objects on the source. Grant it {missing} ON *.*."
        ));
    }
    for revoke in grants.iter().filter(|item| item.is_revoke) {
        let on = revoke.on.as_deref().unwrap_or_default();
        let needed = match on {
            "`mysql`.*" => &VISIBILITY_PRIVILEGES[..1],
            "`sys`.*" | "`performance_schema`.*" => &[],
            _ => &VISIBILITY_PRIVILEGES,
        };
        let revoked = needed.iter().filter(|name| revoke.has(name));
        let text = format!(
            "A partial revoke hides {on} from the account {account}. Grant it these \
             privileges on that schema"
        );
        reasons.extend(format_list(
            &text,
            revoked.map(|item| item.to_string()).collect(),
        ));
    }
    Ok(reasons)
}

/// Returns one message for each problem that prevents the source's accounts from working on the
/// target.
async fn check_accounts(
    source: &mut CopyConnection,
    target: &mut CopyConnection,
    skip: &[String],
) -> Result<Vec<String>, InitialCopyError> {
    let plugins = active_plugins(target).await?;
    let mut reasons = Vec::new();
    for account in AccountList::read(source, skip).await?.copied {
        reasons.extend(account.plugin_problem(&plugins));
    }
    // `partial_revokes` also determines whether `_` and `%` in the schema name of a grant are
    // wildcards.
    let partial = source.variable("partial_revokes").await?;
    if target.variable("partial_revokes").await? != partial {
        let value = partial.unwrap_or_default();
        reasons.push(format!(
            "Set partial_revokes={value} on the target to match the source. Otherwise the copied \
             grants would have a different meaning."
        ));
    }
    Ok(reasons)
}

/// Returns the names that the query `sql` lists on the source but not on the target.
async fn only_on_source(
    source: &mut CopyConnection,
    target: &mut CopyConnection,
    sql: &str,
) -> Result<BTreeSet<String>, InitialCopyError> {
    let or_empty = |names: Result<_, InitialCopyError>| match names {
        // This release series does not have that kind of object.
        Err(error) if error.has_code(&NO_SUCH_TABLE) => Ok(BTreeSet::new()),
        names => names,
    };
    let action = "list the objects that are not copied";
    let on_source = or_empty(source.query_names(action, sql).await)?;
    Ok(&on_source - &or_empty(target.query_names(action, sql).await)?)
}

/// Formats `text` followed by the list of `names`. Returns `None` if the list is empty.
fn format_list(text: &str, names: BTreeSet<String>) -> Option<String> {
    let names: Vec<_> = names.into_iter().collect();
    (!names.is_empty()).then(|| format!("{text}: {}.", names.join(", ")))
}
