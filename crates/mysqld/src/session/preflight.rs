//! Preflight checks that decide whether a server can join a cluster. They cover its required
//! settings (see `settings.rs`), plugins, accounts, tables and replication channels, and compare it
//! with the other servers.

mod account_hosts;

use std::collections::BTreeMap;
use std::fmt;

use quorate_mysql_wire::Row;

use crate::session::accounts::{CAPTURE_USER, CLONE_USER, CONTROL_USER, MYSQL_USERS};
use crate::session::channels::Channel;
use crate::session::control::{ControlError, SYSTEM_SCHEMAS, Session, commas, pair, quote};
use crate::session::following::SOURCE_CHANNEL;

/// The severity of a preflight finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The server must not be started or added to the cluster.
    Forbids,
    /// The server can be used, but this can cause a problem that Quorate cannot prevent.
    Warns,
    /// The finding is for information only.
    Notes,
}

/// A problem found by a preflight check, with advice on how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckFinding {
    pub severity: Severity,
    pub what: String,
    pub advice: String,
}

impl CheckFinding {
    #[must_use]
    pub fn new(severity: Severity, what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            severity,
            what: what.into(),
            advice: advice.into(),
        }
    }
}

impl fmt::Display for CheckFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { what, advice, .. } = self;
        write!(f, "{what}: {advice}")
    }
}

/// The properties of a server that are compared between nodes, as values by name. The names are
/// sent to other nodes and must not change.
pub type Facts = BTreeMap<String, String>;

/// Whether a server property must be unique in the cluster or equal on all servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    Unique,
    Equal,
}

/// The compared server properties: name, required relation, severity of a violation, and advice.
const FACTS: &[(&str, Relation, Severity, &str)] = &[
    (
        "server_uuid",
        Relation::Unique,
        Severity::Forbids,
        "one data directory is a copy of the other: remove auto.cnf from the copy, or have it cloned",
    ),
    (
        "server_id",
        Relation::Unique,
        Severity::Forbids,
        "give each node a unique id",
    ),
    (
        "lower_case_table_names",
        Relation::Equal,
        Severity::Forbids,
        "this setting is fixed when the data directory is initialized: clone this node from one \
         that has the desired value",
    ),
    (
        "innodb_page_size",
        Relation::Equal,
        Severity::Forbids,
        "this setting is fixed when the data directory is initialized: clone this node from one \
         that has the desired value",
    ),
    (
        "release series",
        Relation::Equal,
        Severity::Warns,
        "run the same MySQL release series on all nodes: servers of different series cannot clone \
         each other",
    ),
    (
        "plugins",
        Relation::Equal,
        Severity::Warns,
        "run INSTALL PLUGIN or INSTALL COMPONENT on each node: these statements are not \
         replicated, and a clone requires the same plugins on both servers",
    ),
    (
        "sql_mode",
        Relation::Equal,
        Severity::Warns,
        "set the same value in mysqld.extra on all nodes, or statements will behave differently \
         after a failover",
    ),
    (
        "time_zone",
        Relation::Equal,
        Severity::Warns,
        "set the same default-time-zone in mysqld.extra on all nodes",
    ),
    (
        "time_zone_names",
        Relation::Equal,
        Severity::Warns,
        "load the time zone tables through the read-write port, so that they replicate to all servers",
    ),
    (
        "character_set_server",
        Relation::Equal,
        Severity::Warns,
        "set the same value in mysqld.extra on all nodes",
    ),
    (
        "collation_server",
        Relation::Equal,
        Severity::Warns,
        "set the same value in mysqld.extra on all nodes",
    ),
    (
        "transaction_isolation",
        Relation::Equal,
        Severity::Warns,
        "set the same value in mysqld.extra on all nodes",
    ),
    (
        "explicit_defaults_for_timestamp",
        Relation::Equal,
        Severity::Warns,
        "set the same value in mysqld.extra on all nodes, or the same CREATE TABLE will define \
         different tables",
    ),
];

/// Compares this server's properties with those of the node named `other`. Reports equal values
/// that must be unique, and different values that must be equal.
#[must_use]
pub fn compare_facts(own: &Facts, other: &str, theirs: &Facts) -> Vec<CheckFinding> {
    let mut findings = Vec::new();
    for (name, relation, severity, advice) in FACTS {
        let (Some(one), Some(two)) = (own.get(*name), theirs.get(*name)) else {
            continue;
        };
        let what = match relation {
            Relation::Unique if one == two => format!("{name} {one} is also used by {other}"),
            Relation::Equal if one != two => format!("{name} is `{one}` on this node, but `{two}` \
                 on {other}"),
            Relation::Unique | Relation::Equal => continue,
        };
        findings.push(CheckFinding::new(*severity, what, *advice));
    }
    findings
}

/// Privileges with which an account can release commits that no majority has stored, keep writes
/// out of the Raft log, or shut down the server so that it acknowledges waiting commits.
const DANGEROUS: &[&str] = &[
    "REPLICATION SLAVE",
    "SYSTEM_VARIABLES_ADMIN",
    "SESSION_VARIABLES_ADMIN",
    "SUPER",
    "SHUTDOWN",
];
/// The node's accounts that need some of the dangerous privileges.
const TRUSTED_USERS: [&str; 3] = [CONTROL_USER, CAPTURE_USER, CLONE_USER];
/// The local root account. With `skip_name_resolve` it can log in only through the Unix socket.
const SOCKET_ROOT: &str = "'root'@'localhost'";
/// The maximum number of names that one finding lists. There may be thousands of tables.
const NAMED_MAX: usize = 5;

impl Session {
    /// Runs all preflight checks on the server's settings, plugins, accounts, tables and
    /// replication channels. Returns the most severe findings first.
    pub async fn preflight(&mut self) -> Result<Vec<CheckFinding>, ControlError> {
        let mut findings: Vec<CheckFinding> = Vec::new();
        for finding in self.check_settings().await? {
            let what = match &finding.value {
                Some(value) => format!("mysqld runs with {}={value}", finding.variable),
                None => format!("mysqld does not have the variable {}", finding.variable),
            };
            findings.push(CheckFinding::new(Severity::Forbids, what, finding.advice));
        }
        let facts = self.facts().await?;
        findings.extend(judge_facts(&facts));
        findings.extend(self.check_plugins().await?);
        findings.extend(self.check_accounts().await?);
        findings.extend(self.check_account_hosts().await?);
        findings.extend(self.check_tables().await?);
        findings.extend(self.tables_elsewhere().await?);
        findings.extend(self.check_channels().await?);
        findings.sort();
        Ok(findings)
    }

    /// Reads the server properties that are compared with other nodes.
    pub async fn facts(&mut self) -> Result<Facts, ControlError> {
        let identity = self.identity().await?;
        let mut facts: Facts = self.global_variables().await?;
        facts.retain(|name, _| {
            let compared = FACTS.iter().any(|(known, ..)| known == name);
            compared || name == "system_time_zone"
        });
        if let Some(system) = facts.remove("system_time_zone")
            && facts.get("time_zone").is_some_and(|zone| zone == "SYSTEM")
        {
            facts.insert("time_zone".to_owned(), format!("SYSTEM ({system})"));
        }
        let series = identity.version.series_name();
        facts.insert("release series".to_owned(), series);
        let zones = "SELECT COUNT(*) FROM mysql.time_zone_name";
        let zones = self.run("count the time zones", zones).await?.scalar();
        facts.insert("time_zone_names".to_owned(), zones.unwrap_or_default());
        facts.insert("plugins".to_owned(), self.active_plugins().await?.join(","));
        Ok(facts)
    }

    /// Lists the active plugins that are loaded from libraries, and not the built-in ones.
    async fn active_plugins(&mut self) -> Result<Vec<String>, ControlError> {
        let sql = "SELECT PLUGIN_NAME, PLUGIN_STATUS FROM information_schema.PLUGINS \
                   WHERE PLUGIN_LIBRARY IS NOT NULL ORDER BY PLUGIN_NAME";
        let active = |row: &Row| {
            row.text(0)
                .filter(|_| row.text(1).as_deref() == Some("ACTIVE"))
        };
        self.list("list the plugins", sql, active).await
    }

    async fn check_plugins(&mut self) -> Result<Vec<CheckFinding>, ControlError> {
        let plugins = self.active_plugins().await?;
        let active = |name: &str| plugins.iter().any(|known| known == name);
        let mut findings = Vec::new();
        for (name, library) in [
            ("rpl_semi_sync_source", "semisync_source.so"),
            ("clone", "mysql_clone.so"),
        ] {
            if !active(name) {
                let what = format!("the plugin {name} is not active");
                let advice = format!("start the server with --plugin-load-add={library}");
                findings.push(CheckFinding::new(Severity::Forbids, what, advice));
            }
        }
        for name in ["group_replication", "rpl_semi_sync_master"] {
            if active(name) {
                let what = format!("the plugin {name} is active and would interfere with Quorate's \
                     control of commits");
                let advice = format!("UNINSTALL PLUGIN {name}");
                findings.push(CheckFinding::new(Severity::Forbids, what, advice));
            }
        }
        Ok(findings)
    }

    async fn check_accounts(&mut self) -> Result<Vec<CheckFinding>, ControlError> {
        let sql = format!(
            "SELECT GRANTEE, GROUP_CONCAT(PRIVILEGE_TYPE ORDER BY PRIVILEGE_TYPE SEPARATOR ', ') \
             FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE IN ({}) \
             GROUP BY GRANTEE ORDER BY GRANTEE",
            commas(DANGEROUS.iter().copied().map(quote))
        );
        let what = "list the privileges of accounts and roles";
        let granted: Vec<_> = self.list(what, &sql, pair).await?;
        let mut findings = Vec::new();
        for (grantee, privileges) in granted {
            let user = grantee.split('\'').nth(1).unwrap_or_default();
            if MYSQL_USERS.contains(&user)
                || TRUSTED_USERS.contains(&user)
                || grantee == SOCKET_ROOT
            {
                continue;
            }
            let what = format!("{grantee} has the privileges {privileges}");
            let advice =
                format!("REVOKE {privileges} ON *.* FROM {grantee}: these privileges allow writes \
                     that bypass the Raft log");
            findings.push(CheckFinding::new(Severity::Warns, what, advice));
        }
        Ok(findings)
    }

    async fn check_tables(&mut self) -> Result<Vec<CheckFinding>, ControlError> {
        let other_engine = format!(
            "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME, ' (', ENGINE, ')') \
             FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' \
             AND ENGINE <> 'InnoDB' AND TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} ORDER BY 1"
        );
        let no_key = format!(
            "SELECT CONCAT(t.TABLE_SCHEMA, '.', t.TABLE_NAME) FROM information_schema.TABLES t \
             LEFT JOIN information_schema.TABLE_CONSTRAINTS c ON c.TABLE_SCHEMA = t.TABLE_SCHEMA \
             AND c.TABLE_NAME = t.TABLE_NAME AND c.CONSTRAINT_TYPE = 'PRIMARY KEY' \
             WHERE t.TABLE_TYPE = 'BASE TABLE' AND c.CONSTRAINT_NAME IS NULL \
             AND t.TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} ORDER BY 1"
        );
        let mut findings = Vec::new();
        let looks = [
            (
                other_engine,
                Severity::Forbids,
                "tables use storage engines other than InnoDB",
                "convert them with ALTER TABLE … ENGINE=InnoDB: changes in other engines cannot be \
                 rolled back",
            ),
            (
                no_key,
                Severity::Notes,
                "tables without a primary key",
                "add primary keys: without one, a replica may scan the entire table to find each \
                 changed row",
            ),
        ];
        for (sql, severity, what, advice) in looks {
            let names = self.some_names("check the table definitions", &sql).await?;
            let what = names.map(|names| format!("{what}: {names}"));
            findings.extend(what.map(|what| CheckFinding::new(severity, what, advice)));
        }
        Ok(findings)
    }

    /// Warns about tablespaces outside the data directory. A clone recreates them at the same
    /// absolute path, so a second clone fails because the files already exist.
    pub async fn tables_elsewhere(&mut self) -> Result<Option<CheckFinding>, ControlError> {
        let sql = "SELECT CONCAT(TABLESPACE_NAME, ' in ', FILE_NAME) FROM information_schema.FILES \
                   WHERE FILE_TYPE = 'TABLESPACE' AND FILE_NAME LIKE '/%' \
                   AND TABLESPACE_NAME <> 'innodb_system' ORDER BY 1";
        let names = self.some_names("list the tablespaces outside the data directory", sql).await?;
        let what = names.map(|names| format!("tablespaces are stored outside the data directory: \
             {names}"));
        let advice = "recreate the tables without DATA DIRECTORY, and the tablespaces without an \
             absolute path: otherwise a server cannot be cloned a second time";
        Ok(what.map(|what| CheckFinding::new(Severity::Warns, what, advice)))
    }

    /// Runs a query and returns an abbreviated list of its first column, or `None` if it returns no
    /// rows.
    async fn some_names(
        &mut self,
        what: &'static str,
        sql: &str,
    ) -> Result<Option<String>, ControlError> {
        let names: Vec<_> = self.list(what, sql, |row| row.text(0)).await?;
        Ok((!names.is_empty()).then(|| some(&names)))
    }

    async fn check_channels(&mut self) -> Result<Vec<CheckFinding>, ControlError> {
        let channels = self.other_channels().await?.into_iter();
        Ok(channels
            // The channel for an external source belongs to the node, and every repair removes it.
            .filter(|channel| channel.name != SOURCE_CHANNEL)
            .map(|Channel { name, source, .. }| {
                let name = quote(&name);
                let what = format!("mysqld replicates from {source} through the channel {name}");
                let advice = format!(
                    "STOP REPLICA FOR CHANNEL {name}; RESET REPLICA ALL FOR CHANNEL {name}"
                );
                CheckFinding::new(Severity::Forbids, what, advice)
            })
            .collect())
    }
}

/// Checks the properties of one server without comparing them to other servers.
fn judge_facts(facts: &Facts) -> Vec<CheckFinding> {
    let fact = |name: &str| facts.get(name).map_or("", String::as_str);
    let mut findings = Vec::new();
    if fact("transaction_isolation") == "READ-UNCOMMITTED" {
        findings.push(CheckFinding::new(
            Severity::Warns,
            "transaction_isolation=READ-UNCOMMITTED",
            "set transaction_isolation=REPEATABLE-READ or READ-COMMITTED: READ-UNCOMMITTED shows \
             rows that no majority has stored, and that may be lost in a failover",
        ));
    }
    if fact("time_zone_names") == "0" {
        findings.push(CheckFinding::new(
            Severity::Notes,
            "the time zone tables are empty",
            "if you use named time zones, load the tables with mysql_tzinfo_to_sql through the \
             read-write port",
        ));
    }
    findings
}

/// Joins the first few names, followed by the number of omitted ones.
fn some(names: &[String]) -> String {
    let first = names.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>();
    match names.len().saturating_sub(NAMED_MAX) {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(pairs: &[(&str, &str)]) -> Facts {
        let pairs = pairs.iter();
        pairs
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn what_two_servers_share_or_do_not_share_is_found_with_what_to_do() {
        let own = facts(&[
            ("server_id", "1001"),
            ("server_uuid", "a"),
            ("sql_mode", "ANSI"),
            ("lower_case_table_names", "0"),
        ]);
        let mut other = facts(&[
            ("server_id", "1002"),
            ("server_uuid", "b"),
            ("sql_mode", "ANSI"),
            ("lower_case_table_names", "0"),
            ("time_zone", "SYSTEM (UTC)"),
        ]);
        assert_eq!(compare_facts(&own, "node 2", &other), []);
        for (name, value, severity) in [
            ("server_id", "1001", Severity::Forbids),
            ("server_uuid", "a", Severity::Forbids),
            ("sql_mode", "", Severity::Warns),
            ("lower_case_table_names", "1", Severity::Forbids),
        ] {
            let before = other.insert(name.to_owned(), value.to_owned());
            let found = compare_facts(&own, "node 2", &other);
            assert_eq!(found.len(), 1, "{name}: {found:?}");
            assert_eq!(found[0].severity, severity, "{name}");
            assert!(found[0].what.contains(name) && found[0].what.contains("node 2"));
            other.insert(name.to_owned(), before.unwrap());
        }
    }

    #[test]
    fn long_lists_of_tables_are_cut_short() {
        let names: Vec<String> = (1..=7).map(|number| format!("t{number}")).collect();
        assert_eq!(some(&names[..2]), "t1, t2");
        assert_eq!(some(&names), "t1, t2, t3, t4, t5 and 2 more");
    }
}
