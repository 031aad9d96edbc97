//! Finds every reason against a copy before anything is locked or written.

use std::collections::BTreeSet;

use crate::first_copy::definitions::SYSTEM_SCHEMAS;
use crate::first_copy::error::CopyError;
use crate::first_copy::grants::{AccountList, Grant, active_plugins};
use crate::first_copy::link::Link;

/// The server hides objects from an account without these, and does not say so.
const TO_SEE_ALL: [&str; 4] = ["SELECT", "SHOW VIEW", "TRIGGER", "EVENT"];
/// Two series differ by dozens of spatial reference systems.
const NOTED_MAX: usize = 20;
const NO_SUCH_TABLE: [u16; 2] = [1109, 1146];

/// What is not copied and is needed by what is: its name, and the query for it.
const NEEDED: [(&str, &str); 3] = [
    ("loadable functions", "SELECT name FROM mysql.func"),
    (
        "servers of CREATE SERVER",
        "SELECT Server_name FROM mysql.servers",
    ),
    (
        "libraries",
        "SELECT CONCAT(LIBRARY_SCHEMA, '.', LIBRARY_NAME) FROM information_schema.LIBRARIES",
    ),
];

/// What is not copied, and may be the server's or a cloud's own.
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

/// Gives notes on what will be left out.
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
    let text = "The target must be empty, and has schemas";
    reasons.extend(listing(text, schemas));
    let sql = format!(
        "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES WHERE TABLE_SCHEMA \
         NOT IN {SYSTEM_SCHEMAS} AND TABLE_TYPE = 'BASE TABLE' AND NOT ENGINE <=> 'InnoDB'"
    );
    reasons.extend(listing(
        "Only InnoDB has snapshots. Run ALTER TABLE ... ENGINE=InnoDB on the source for",
        source.names("list the engines", &sql).await?,
    ));
    let hidden = privileges(source).await?;
    if !hidden.is_empty() {
        // The other questions would be refused, or answered in part.
        reasons.extend(hidden);
        return Err(CopyError::Refused(reasons));
    }
    reasons.extend(accounts(source, target, skip_accounts).await?);
    for (kind, sql) in NEEDED {
        let text = format!(
            "The copy does not create {kind}. Drop these on the source, or create them on the target"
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
            count if count > NOTED_MAX => format!("{count} {kind} are left out, among them"),
            _ => format!("These {kind} are left out"),
        };
        notes.extend(listing(&text, names.into_iter().take(NOTED_MAX).collect()));
    }
    Ok(notes)
}

async fn settings(source: &mut Link, target: &mut Link) -> Result<Vec<String>, CopyError> {
    let mut reasons = Vec::new();
    let mode = source.variable("gtid_mode").await?.unwrap_or_default();
    if mode != "ON" {
        reasons.push(format!(
            "The source has gtid_mode={mode}. Set enforce_gtid_consistency=ON there, and then gtid_mode to \
             OFF_PERMISSIVE, ON_PERMISSIVE and ON."
        ));
    }
    if source.variable("log_bin").await?.as_deref() != Some("1") {
        reasons.push("The source has no binlog. Start it with log_bin.".to_owned());
    }
    let keys = "show_gipk_in_create_table_and_information_schema";
    for (side, link) in [("source", &mut *source), ("target", &mut *target)] {
        if link.variable(keys).await?.as_deref() == Some("0") {
            reasons.push(format!(
                "The {side} hides generated primary keys. Set {keys}=ON there."
            ));
        }
    }
    let case = "lower_case_table_names";
    let wanted = source.variable(case).await?.unwrap_or_default();
    let found = target.variable(case).await?.unwrap_or_default();
    if wanted != found {
        reasons.push(format!(
            "The source has {case}={wanted}, the target {found}. Give the target the source's value before its first start (mysqld.extra)."
        ));
    }
    // A statement names the zone SYSTEM in the binlog, and not what that is.
    if source.variable("time_zone").await?.as_deref() == Some("SYSTEM")
        && offsets(source).await? != offsets(target).await?
    {
        let zone = source.variable("system_time_zone").await?;
        let zone = zone.unwrap_or_default();
        reasons.push(format!(
            "The source uses the time zone of its machine ({zone}), and the target's machine has another one. Give \
             the target that zone (for a cluster TZ in the environment of this command and of the first node), or set \
             time_zone on the source to an offset or a name."
        ));
    }
    Ok(reasons)
}

/// Reads the offsets of the machine's time zone, in winter and in summer.
async fn offsets(link: &mut Link) -> Result<String, CopyError> {
    let sql = "SELECT CONCAT(CONVERT_TZ('2026-01-15', 'SYSTEM', '+00:00'), CONVERT_TZ('2026-07-15', 'SYSTEM', '+00:00'))";
    link.value("ask for the time zone", sql).await
}

async fn privileges(source: &mut Link) -> Result<Vec<String>, CopyError> {
    // Without FOR, the answer includes what the active roles give.
    let grants = Grant::read(source, "SHOW GRANTS").await?;
    let account = source.account().await?;
    let is_held = |name: &str| grants.iter().any(|one| one.has_globally(name));
    let mut reasons = Vec::new();
    let missing: Vec<_> = TO_SEE_ALL.into_iter().filter(|one| !is_held(one)).collect();
    if !missing.is_empty() {
        let missing = missing.join(", ");
        reasons.push(format!(
            "{account} does not see everything on the source. Grant it {missing} ON *.*."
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
        let text = format!("A partial revoke hides {on} from {account}. Grant it there");
        reasons.extend(listing(&text, revoked.map(|one| one.to_string()).collect()));
    }
    Ok(reasons)
}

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
                "{name} logs in with {plugin}, which is not active on the target. Run ALTER USER {name} \
                 IDENTIFIED WITH caching_sha2_password BY '...' on the source, or leave the account out with \
                 --skip-account."
            ));
        }
    }
    // It also decides whether `_` and `%` in the schema of a grant stand for other characters.
    let partial = source.variable("partial_revokes").await?;
    if target.variable("partial_revokes").await? != partial {
        let value = partial.unwrap_or_default();
        reasons.push(format!(
            "Set partial_revokes={value} on the target, or grants would mean something else."
        ));
    }
    Ok(reasons)
}

/// The names that a query gives on the source and not on the target.
async fn only_on(
    source: &mut Link,
    target: &mut Link,
    sql: &str,
) -> Result<BTreeSet<String>, CopyError> {
    let or_none = |names: Result<_, CopyError>| match names {
        // This series does not know the kind.
        Err(error) if error.has_code(&NO_SUCH_TABLE) => Ok(BTreeSet::new()),
        names => names,
    };
    let what = "list what is not copied";
    let wanted = or_none(source.names(what, sql).await)?;
    Ok(&wanted - &or_none(target.names(what, sql).await)?)
}

fn listing(text: &str, names: BTreeSet<String>) -> Option<String> {
    let names: Vec<_> = names.into_iter().collect();
    (!names.is_empty()).then(|| format!("{text}: {}.", names.join(", ")))
}
