//! Snapshots of the definitions of schemas, tables, views, stored programs and accounts.
//! Definitions are normalized text, so that they can be compared between servers and over time.

use std::collections::BTreeMap;

use quorate_tests::{SqlClient, SqlError};

/// Maps each object to its definition. A key consists of the object's kind and quoted name, such as
/// "table `w1`.`t2`".
pub(crate) type SchemaSnapshot = BTreeMap<String, String>;

/// Lock timeouts for rows and tables (1205) and for accounts (3547), and the port's error for a read
/// whose server failed (1213). They do not reflect the state of the object.
const TRANSIENT_ERRORS: [u16; 3] = [1205, 3547, 1213];

/// Selects the objects of a snapshot by SQL conditions on schema names and account names.
pub(crate) struct SnapshotScope {
    schemas: String,
    accounts: String,
}

impl SnapshotScope {
    /// Selects all objects that clients created, and `root`. Excludes Quorate's own accounts, which
    /// each node creates locally.
    pub(crate) fn everything() -> Self {
        Self {
            schemas: "NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')"
                .to_owned(),
            accounts: "NOT LIKE 'quorate%'".to_owned(),
        }
    }

    /// Selects the schemas and accounts whose names start with `prefix` and an underscore.
    pub(crate) fn with_prefix(prefix: &str) -> Self {
        let like = format!("LIKE '{prefix}\\_%'");
        Self {
            schemas: like.clone(),
            accounts: like,
        }
    }

    /// Returns one query per object kind, without the `SELECT` keyword.
    ///
    /// A single combined query would open so many tables that `FLUSH TABLES` in other sessions
    /// would keep restarting it for minutes, using a full CPU.
    fn list_queries(&self) -> [String; 6] {
        let Self { schemas, accounts } = self;
        [
            format!(
                "'schema', schema_name, '' FROM information_schema.schemata WHERE schema_name {schemas}"
            ),
            format!(
                "IF(table_type = 'VIEW', 'view', 'table'), table_schema, table_name \
                 FROM information_schema.tables WHERE table_schema {schemas}"
            ),
            format!(
                "'trigger', trigger_schema, trigger_name FROM information_schema.triggers WHERE trigger_schema {schemas}"
            ),
            format!(
                "'event', event_schema, event_name FROM information_schema.events WHERE event_schema {schemas}"
            ),
            format!(
                "IF(routine_type = 'PROCEDURE', 'procedure', 'function'), routine_schema, routine_name \
                 FROM information_schema.routines WHERE routine_schema {schemas}"
            ),
            format!("'account', user, host FROM mysql.user WHERE user {accounts}"),
        ]
    }
}

/// Server-side time limit for the queries that list objects. After this time, the client has given
/// up waiting.
const QUERY_TIMEOUT_MS: u64 = 30_000;

/// Takes a snapshot of the objects in `scope`. For objects that still exist and are in `cached`,
/// the definition is reused instead of read again.
///
/// # Errors
/// Fails if the server is unreachable or a lock wait times out. If the server cannot show an
/// object, for example because a dependency was dropped, the error message becomes its definition.
pub(crate) async fn take(
    sql: &mut SqlClient,
    scope: &SnapshotScope,
    mut cached: SchemaSnapshot,
) -> Result<SchemaSnapshot, SqlError> {
    let mut objects = Vec::new();
    for select in scope.list_queries() {
        let select = format!("SELECT /*+ MAX_EXECUTION_TIME({QUERY_TIMEOUT_MS}) */ {select}");
        objects.extend(sql.rows(&select).await?);
    }
    let mut snapshot = SchemaSnapshot::new();
    for object in objects {
        let [kind, first, second] = &object[..] else {
            return Err(SqlError::Unknown(format!(
                "expected three columns in the object list, got \
                 {object:?}"
            )));
        };
        let name = match (kind.as_str(), second.as_str()) {
            ("schema", _) => format!("`{first}`"),
            ("account", host) => format!("`{first}`@`{host}`"),
            (_, name) => format!("`{first}`.`{name}`"),
        };
        let key = format!("{kind} {name}");
        let text = match cached.remove(&key) {
            Some(text) => text,
            None => match read_definition(sql, kind, &name).await {
                Err(SqlError::Server { code, message }) if !TRANSIENT_ERRORS.contains(&code) => {
                    format!("error {code}: {message}")
                }
                text => text?,
            },
        };
        snapshot.insert(key, text);
    }
    Ok(snapshot)
}

async fn read_definition(sql: &mut SqlClient, kind: &str, name: &str) -> Result<String, SqlError> {
    if kind == "account" {
        let mut lines = sql.rows(&format!("SHOW CREATE USER {name}")).await?;
        let mut grants = sql.rows(&format!("SHOW GRANTS FOR {name}")).await?;
        // The server returns grants in hash table order.
        grants.sort();
        lines.append(&mut grants);
        return Ok(lines.concat().join("\n"));
    }
    let rows = sql.rows(&format!("SHOW CREATE {kind} {name}")).await?;
    let mut row = rows.into_iter().next().unwrap_or_default();
    row.drain(..1.min(row.len()));
    if matches!(kind, "trigger" | "event") {
        // The last column can differ between servers: it is a trigger's local creation time, or the
        // schema's collation when the server enabled an event.
        row.pop();
    }
    let text = row.join(" | ");
    Ok(match kind {
        "table" => strip_default_collations(&strip_auto_increment(&text)),
        "event" => strip_event_state(&text),
        _ => text,
    })
}

/// Removes the `AUTO_INCREMENT` counter. A replica only counts the rows that were replicated to it,
/// so the counter may differ after a failover.
fn strip_auto_increment(table: &str) -> String {
    const COUNTER: &str = " AUTO_INCREMENT=";
    let Some((before, after)) = table.rsplit_once(COUNTER) else {
        return table.to_owned();
    };
    let rest = after.trim_start_matches(|digit: char| digit.is_ascii_digit());
    format!("{before}{rest}")
}

/// Removes clauses that only restate a default collation or character set. A copied column may omit
/// them on the primary but have them on a replica.
fn strip_default_collations(table: &str) -> String {
    let mut text = table.to_owned();
    for (charset, collation) in [
        ("latin1", "latin1_swedish_ci"),
        ("utf8mb3", "utf8mb3_general_ci"),
    ] {
        text = text.replace(&format!(" COLLATE {collation}"), "");
        if text.contains(&format!("DEFAULT CHARSET={charset}")) {
            text = text.replace(&format!(" CHARACTER SET {charset}"), "");
        }
    }
    if text.contains("DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_0900_ai_ci") {
        text = text.replace(" CHARACTER SET utf8mb4 COLLATE utf8mb4_0900_ai_ci", "");
    }
    text
}

/// Removes an event's enabled state. Events are disabled on replicas, so `event_states` checks it.
fn strip_event_state(event: &str) -> String {
    let mut text = event.to_owned();
    for state in [
        " DISABLE ON REPLICA",
        " DISABLE ON SLAVE",
        " DISABLE",
        " ENABLE",
    ] {
        text = text.replacen(&format!(" PRESERVE{state}"), " PRESERVE", 1);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_only_expected_differences() {
        let table = "CREATE TABLE `a` (\n  `id` int\n) ENGINE=InnoDB AUTO_INCREMENT=17 DEFAULT CHARSET=utf8mb4";
        let same = table.replace("17", "4");
        assert_eq!(strip_auto_increment(table), strip_auto_increment(&same));
        assert!(strip_auto_increment(table).ends_with("ENGINE=InnoDB DEFAULT CHARSET=utf8mb4"));
        let column = "`c` text CHARACTER SET latin1";
        let explicit = format!("{column} COLLATE latin1_swedish_ci");
        assert_eq!(strip_default_collations(&explicit), column);
        let other = format!("{column} COLLATE latin1_german1_ci");
        assert_eq!(strip_default_collations(&other), other);
        let explicit = " CHARACTER SET utf8mb4 COLLATE utf8mb4_0900_ai_ci";
        for (default, is_stripped) in [("utf8mb4_0900_ai_ci", true), ("utf8mb4_bin", false)] {
            let table = format!("(`c` text{explicit}) DEFAULT CHARSET=utf8mb4 COLLATE={default}");
            let stripped = strip_default_collations(&table);
            assert_eq!(stripped.contains(explicit), !is_stripped, "{stripped}");
        }
        let event = |state| {
            let text =
                format!("CREATE EVENT `e` EVERY 1 DAY ON COMPLETION PRESERVE {state} DO SELECT 1");
            strip_event_state(&text)
        };
        assert_eq!(event("ENABLE"), event("DISABLE ON REPLICA"));
        assert_eq!(event("DISABLE"), event("DISABLE ON SLAVE"));
        assert!(event("ENABLE").ends_with("PRESERVE DO SELECT 1"));
    }
}
