//! Preflight checks that find every obstacle to the initial copy before anything is locked or
//! written.

use std::collections::BTreeSet;

use crate::first_copy::definitions::SYSTEM_SCHEMAS;
use crate::first_copy::error::CopyError;
use crate::first_copy::grants::{AccountList, Grant, active_plugins};
use crate::first_copy::link::Link;

/// The privileges needed to see all objects. Without them, the server silently hides objects from
/// the account.
const TO_SEE_ALL: [&str; 4] = ["SELECT", "SHOW VIEW", "TRIGGER", "EVENT"];
/// The maximum number of names listed in one note. Two release series can differ by dozens of
/// spatial reference systems.
const NOTED_MAX: usize = 20;
const NO_SUCH_TABLE: [u16; 2] = [1109, 1146];

/// Kinds of objects that are not copied although copied objects may depend on them, each with the
/// query that lists them. The copy is refused if the target is missing any.
const NEEDED: [(&str, &str); 3] = [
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
const NOTED: [(&str, &str); 5] = [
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

/// Runs all preflight checks, and returns notes about the objects that will not be copied.
pub(crate) async fn check(
    source: &mut Link,
    target: &mut Link,
    skip_accounts: &[String],
) -> Result<Vec<String>, CopyError> {
    let mut reasons = settings(source, target).await?;
    let sql = format!(
        "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME NOT IN {SYSTEM_SCHEMAS}"
    );
    let schemas = target.names("list the schemas", &sql).await?;
    let text = "The target must be empty, but it contains these schemas";
    reasons.extend(listing(text, schemas));
    let sql = format!(
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES WHERE TABLE_SCHEMA \
         NOT IN {SYSTEM_SCHEMAS} AND TABLE_TYPE = 'BASE TABLE' AND NOT ENGINE <=> 'InnoDB'"
    );
    reasons.extend(listing(
        "Only InnoDB tables can be copied from a consistent snapshot. On the source, run ALTER \
         TABLE ... ENGINE=InnoDB for these tables",
        source.names("list the tables that do not use InnoDB", &sql).await?,
    ));
    let hidden = privileges(source).await?;
    if !hidden.is_empty() {
        // Without these privileges, the remaining queries would be denied or return incomplete
        // results.
        reasons.extend(hidden);
        return Err(CopyError::Refused(reasons));
    }
    reasons.extend(accounts(source, target, skip_accounts).await?);
    for (kind, sql) in NEEDED {
        let text = format!(
            "The initial copy does not create {kind}. Drop these on the source, or create them on \
             the target"
        );
        reasons.extend(listing(&text, only_on(source, target, sql).await?));
    }
    if !reasons.is_empty() {
        return Err(CopyError::Refused(reasons));
    }
    let mut notes = Vec::new();
    for (kind, sql) in NOTED {
        let names = only_on(source, target, sql).await?;
        let text = match names.len() {
            count if count > NOTED_MAX => format!("{count} {kind} were not copied, including"),
            _ => format!("These {kind} were not copied"),
        };
        notes.extend(listing(&text, names.into_iter().take(NOTED_MAX).collect()));
    }
    Ok(notes)
}

/// Returns one message for each server setting that prevents the copy.
async fn settings(source: &mut Link, target: &mut Link) -> Result<Vec<String>, CopyError> {
    let mut reasons = Vec::new();
    let mode = source.variable("gtid_mode").await?.unwrap_or_default();
    if mode != "ON" {
        reasons.push(format!(
            "The source has gtid_mode={mode}, but GTIDs are required. On the source, set \
             enforce_gtid_consistency=ON, then set gtid_mode to OFF_PERMISSIVE, ON_PERMISSIVE and \
             ON, in this order."
        ));
    }
    if source.variable("log_bin").await?.as_deref() != Some("1") {
        reasons.push("Binary logging is disabled on the source. Restart it with log_bin enabled.".to_owned());
    }
    let keys = "show_gipk_in_create_table_and_information_schema";
    for (side, link) in [("source", &mut *source), ("target", &mut *target)] {
        if link.variable(keys).await?.as_deref() == Some("0") {
            reasons.push(format!(
                "The {side} hides generated invisible primary keys. Set {keys}=ON on it."
            ));
        }
    }
    let case = "lower_case_table_names";
    let wanted = source.variable(case).await?.unwrap_or_default();
    let found = target.variable(case).await?.unwrap_or_default();
    if wanted != found {
        reasons.push(format!(
            "The source has {case}={wanted}, but the target has {found}. Configure the target with \
             the source's value before its first start (mysqld.extra)."
        ));
    }
    // For a statement that runs in the time zone SYSTEM, the binlog records only that name, not the
    // actual zone.
    if source.variable("time_zone").await?.as_deref() == Some("SYSTEM")
        && offsets(source).await? != offsets(target).await?
    {
        let zone = source.variable("system_time_zone").await?;
        let zone = zone.unwrap_or_default();
        reasons.push(format!(
            "The source uses its host's time zone ({zone}), but the target's host has a different \
             one. Give the target the same time zone (for a cluster, set TZ in the environment of \
             this command and of the first node), or set time_zone on the source to an offset or a \
             named zone."
        ));
    }
    Ok(reasons)
}

/// Returns a value that identifies the UTC offsets of the host's time zone in January and in July.
async fn offsets(link: &mut Link) -> Result<String, CopyError> {
    let sql = "SELECT CONCAT(CONVERT_TZ('2026-01-15', 'SYSTEM', '+00:00'), CONVERT_TZ('2026-07-15', 'SYSTEM', '+00:00'))";
    link.value("read the system time zone", sql).await
}

/// Returns one message for each missing grant or partial revoke that hides objects from the copy's
/// account on the source.
async fn privileges(source: &mut Link) -> Result<Vec<String>, CopyError> {
    // Without a FOR clause, the result includes the privileges of the active roles.
    let grants = Grant::read(source, "SHOW GRANTS").await?;
    let account = source.account().await?;
    let is_held = |name: &str| grants.iter().any(|one| one.has_globally(name));
    let mut reasons = Vec::new();
    let missing: Vec<_> = TO_SEE_ALL.into_iter().filter(|one| !is_held(one)).collect();
    if !missing.is_empty() {
        let missing = missing.join(", ");
        reasons.push(format!(
            "The account {account} cannot see all objects on the source. Grant it {missing} ON *.*."
        ));
    }
    for revoke in grants.iter().filter(|one| one.is_revoke) {
        let on = revoke.on.as_deref().unwrap_or_default();
        let needed = match on {
            "`mysql`.*" => &TO_SEE_ALL[..1],
            "`sys`.*" | "`performance_schema`.*" => &[],
            _ => &TO_SEE_ALL,
        };
        let revoked = needed.iter().filter(|name| revoke.has(name));
        let text = format!("A partial revoke hides {on} from the account {account}. Grant it these \
             privileges on that schema");
        reasons.extend(listing(&text, revoked.map(|one| one.to_string()).collect()));
    }
    Ok(reasons)
}

/// Returns one message for each problem that prevents the source's accounts from working on the
/// target.
async fn accounts(
    source: &mut Link,
    target: &mut Link,
    skip: &[String],
) -> Result<Vec<String>, CopyError> {
    let plugins = active_plugins(target).await?;
    let mut reasons = Vec::new();
    for account in AccountList::read(source, skip).await?.copied {
        let (name, plugin) = (&account.name, &account.plugin);
        if !account.is_role && !plugins.contains(plugin) {
            reasons.push(format!(
                "The account {name} authenticates with {plugin}, which is not active on the \
                 target. Run ALTER USER {name} IDENTIFIED WITH caching_sha2_password BY '...' on \
                 the source, or exclude the account with --skip-account."
            ));
        }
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
async fn only_on(
    source: &mut Link,
    target: &mut Link,
    sql: &str,
) -> Result<BTreeSet<String>, CopyError> {
    let or_none = |names: Result<_, CopyError>| match names {
        // This release series does not have that kind of object.
        Err(error) if error.has_code(&NO_SUCH_TABLE) => Ok(BTreeSet::new()),
        names => names,
    };
    let what = "list the objects that are not copied";
    let wanted = or_none(source.names(what, sql).await)?;
    Ok(&wanted - &or_none(target.names(what, sql).await)?)
}

/// Formats `text` followed by the list of `names`. Returns `None` if the list is empty.
fn listing(text: &str, names: BTreeSet<String>) -> Option<String> {
    let names: Vec<_> = names.into_iter().collect();
    (!names.is_empty()).then(|| format!("{text}: {}.", names.join(", ")))
}
