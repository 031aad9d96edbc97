//! A comparable snapshot of all server state that a statement can change: data dictionary, rows,
//! accounts and files.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_mysql_wire::QueryResult;
use quorate_mysqld::AdminSession;

const USER_SCHEMAS: &str = "NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')";

/// Returns the fixed queries, which do not depend on which tables exist.
fn queries() -> Vec<String> {
    let from = |columns: &str, table: &str, schema: &str| {
        format!("SELECT {columns} FROM information_schema.{table} WHERE {schema} {USER_SCHEMAS}")
    };
    let mut queries = vec![
        from("SCHEMA_NAME, DEFAULT_COLLATION_NAME", "SCHEMATA", "SCHEMA_NAME"),
        from("TABLE_SCHEMA, TABLE_NAME, TABLE_TYPE, ENGINE", "TABLES", "TABLE_SCHEMA"),
        from(
            "ROUTINE_SCHEMA, ROUTINE_NAME, ROUTINE_DEFINITION, ROUTINE_COMMENT",
            "ROUTINES",
            "ROUTINE_SCHEMA",
        ),
        from("TRIGGER_SCHEMA, TRIGGER_NAME, ACTION_STATEMENT", "TRIGGERS", "TRIGGER_SCHEMA"),
        from(
            "EVENT_SCHEMA, EVENT_NAME, EVENT_DEFINITION, INTERVAL_VALUE, STATUS",
            "EVENTS",
            "EVENT_SCHEMA",
        ),
        "SELECT NAME, SPACE_TYPE FROM information_schema.INNODB_TABLESPACES".to_owned(),
        "SELECT FILE_NAME FROM information_schema.FILES".to_owned(),
        "SELECT SRS_ID, SRS_NAME FROM information_schema.ST_SPATIAL_REFERENCE_SYSTEMS WHERE SRS_ID > 900000"
            .to_owned(),
        "XA RECOVER CONVERT XID".to_owned(),
    ];
    let tables = [
        "user",
        "db",
        "tables_priv",
        "columns_priv",
        "procs_priv",
        "proxies_priv",
        "global_grants",
        "role_edges",
        "default_roles",
        "password_history",
    ];
    queries.extend(tables.map(|table| format!("SELECT * FROM mysql.{table}")));
    queries
}

fn add_rows(query: &str, result: &QueryResult, into: &mut BTreeSet<String>) {
    for row in &result.rows {
        let values: Vec<String> = (0..row.0.len())
            .map(|column| row.text(column).unwrap_or_else(|| "NULL".to_owned()))
            .collect();
        into.insert(format!("{query}: {}", values.join(" | ")));
    }
}

pub(super) async fn digest(session: &mut AdminSession, dir: &Path) -> BTreeSet<String> {
    let mut state = BTreeSet::new();
    for query in queries() {
        let result = session.run("digest", &query).await;
        let result = result.unwrap_or_else(|error| panic!("{query}: {error:?}"));
        add_rows(&query, &result, &mut state);
    }
    let tables = format!(
        "SELECT TABLE_SCHEMA, TABLE_NAME, TABLE_TYPE FROM information_schema.TABLES \
         WHERE TABLE_SCHEMA {USER_SCHEMAS}"
    );
    let tables = session.run("digest", &tables).await.unwrap();
    let mut names = Vec::new();
    for row in &tables.rows {
        let text = |column| row.text(column).unwrap_or_default();
        let name = format!("{}.{}", text(0), text(1));
        let create = format!("SHOW CREATE TABLE {name}");
        // This can fail for a table whose tablespace is missing. Record the error instead.
        match session.run("digest", &create).await {
            Ok(result) => add_rows(&create, &result, &mut state),
            Err(error) => drop(state.insert(format!("{create}: {error:?}"))),
        }
        if text(2) == "BASE TABLE" {
            names.push(name);
        }
    }
    let checksum = format!("CHECKSUM TABLE {}", names.join(", "));
    let sums = session.run("digest", &checksum).await.unwrap();
    add_rows("CHECKSUM", &sums, &mut state);
    add_table_files(dir, dir, &mut state);
    state
}

/// Adds the relative paths of all table files under `dir`.
fn add_table_files(dir: &Path, root: &Path, into: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            add_table_files(&path, root, into);
            continue;
        }
        let extension = path.extension().and_then(|extension| extension.to_str());
        // Skip temporary tables, and files that a plugin recreates at every start.
        let transient = ["#innodb_temp", "performance_schema"];
        let transient = transient
            .iter()
            .any(|name| path.starts_with(root.join(name)));
        if matches!(extension, Some("ibd" | "MYD" | "MYI" | "sdi")) && !transient {
            into.insert(format!(
                "file {}",
                path.strip_prefix(root).unwrap().display()
            ));
        }
    }
}

pub(super) fn compare(before: &BTreeSet<String>, after: &BTreeSet<String>) -> Result<(), String> {
    let missing: Vec<_> = before.difference(after).collect();
    let new: Vec<_> = after.difference(before).collect();
    match missing.is_empty() && new.is_empty() {
        true => Ok(()),
        false => Err(format!("missing: {missing:#?}, new: {new:#?}")),
    }
}
