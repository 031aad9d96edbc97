//! Preflight checks that decide whether a server can join a cluster. They cover its required
//! settings (see `settings.rs`), plugins, accounts, tables and replication channels, and compare it
//! with the other servers.

mod account_hosts;
mod adoption;
pub(crate) mod inexact_tables;

use std::collections::BTreeMap;
use std::fmt;

use quorate_mysql_wire::Row;

use crate::session::accounts::{CAPTURE_USER, CLONE_USER, CONTROL_USER, RESERVED_USERS};
use crate::session::admin::{
    AdminSession, AdminSessionError, SYSTEM_SCHEMAS, comma_list, quote, text_pair,
};
use crate::session::channels::ReplicationChannel;
use crate::session::source_channel::SOURCE_CHANNEL;

/// The severity of a preflight finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The server must not be started or added to the cluster.
    Blocking,
    /// The server can be used, but this can cause a problem that Quorate cannot prevent.
    Warning,
    /// The finding is for information only.
    Info,
}

/// A problem found by a preflight check, with advice on how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PreflightFinding {
    pub severity: Severity,
    pub problem: String,
    pub advice: String,
}

impl PreflightFinding {
    #[must_use]
    pub fn new(severity: Severity, problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            severity,
            problem: problem.into(),
            advice: advice.into(),
        }
    }
}

impl fmt::Display for PreflightFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            problem, advice, ..
        } = self;
        write!(f, "{problem}: {advice}")
    }
}

/// The properties of a server that are compared between nodes, as values by name. The names are
/// sent to other nodes and must not change.
pub type ServerFacts = BTreeMap<String, String>;

/// Whether a server property must be unique in the cluster or equal on all servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CrossServerConstraint {
    Unique,
    Equal,
}

/// The compared server properties: name, required relation, severity of a violation, and advice.
const COMPARED_FACTS: &[(&str, CrossServerConstraint, Severity, &str)] = &[
    (
        "server_uuid",
        CrossServerConstraint::Unique,
        Severity::Blocking,
        "one data directory is a copy of the other: remove auto.cnf from the copy, or have it cloned",
    ),
    (
        "server_id",
        CrossServerConstraint::Unique,
        Severity::Blocking,
        "give each node a unique id",
    ),
    (
        "lower_case_table_names",
        CrossServerConstraint::Equal,
        Severity::Blocking,
        "this setting is fixed when the data directory is initialized: clone this node from one \
         that has the desired value",
    ),
    (
        "innodb_page_size",
        CrossServerConstraint::Equal,
        Severity::Blocking,
        "this setting is fixed when the data directory is initialized: clone this node from one \
         that has the desired value",
    ),
    (
        "release series",
        CrossServerConstraint::Equal,
        Severity::Warning,
        "run the same MySQL release series on all nodes: servers of different series cannot clone \
         each other",
    ),
    (
        "plugins",
        CrossServerConstraint::Equal,
        Severity::Warning,
        "add the same plugin-load-add options to mysqld.extra on all nodes: INSTALL PLUGIN is not \
         replicated, and a clone requires the same plugins on both servers",
    ),
    (
        "sql_mode",
        CrossServerConstraint::Equal,
        Severity::Warning,
        "set the same value in mysqld.extra on all nodes, or statements will behave differently \
         after a failover",
    ),
    (
        "time_zone",
        CrossServerConstraint::Equal,
        Severity::Warning,
        "set the same default-time-zone in mysqld.extra on all nodes",
    ),
    (
        "time_zone_names",
        CrossServerConstraint::Equal,
        Severity::Warning,
        "load the time zone tables through the read-write port, so that they replicate to all servers",
    ),
    (
        "character_set_server",
        CrossServerConstraint::Equal,
        Severity::Warning,
        "set the same value in mysqld.extra on all nodes",
    ),
    (
        "collation_server",
        CrossServerConstraint::Equal,
        Severity::Warning,
        "set the same value in mysqld.extra on all nodes",
    ),
    (
        "transaction_isolation",
        CrossServerConstraint::Equal,
        Severity::Warning,
        "set the same value in mysqld.extra on all nodes",
    ),
    (
        "explicit_defaults_for_timestamp",
        CrossServerConstraint::Equal,
        Severity::Warning,
        "set the same value in mysqld.extra on all nodes, or the same CREATE TABLE will define \
         different tables",
    ),
];

/// Compares this server's properties with those of the node named `peer_name`. Reports equal values
/// that must be unique, and different values that must be equal.
#[must_use]
pub fn compare_facts(
    own: &ServerFacts,
    peer_name: &str,
    theirs: &ServerFacts,
) -> Vec<PreflightFinding> {
    let mut findings = Vec::new();
    for (name, relation, severity, advice) in COMPARED_FACTS {
        let (Some(own_value), Some(peer_value)) = (own.get(*name), theirs.get(*name)) else {
            continue;
        };
        let problem = match relation {
            CrossServerConstraint::Unique if own_value == peer_value => {
                format!("{name} {own_value} is also used by {peer_name}")
            }
            CrossServerConstraint::Equal if own_value != peer_value => format!(
                "{name} is `{own_value}` on this node, but `{peer_value}` \
                 on {peer_name}"
            ),
            CrossServerConstraint::Unique | CrossServerConstraint::Equal => continue,
        };
        findings.push(PreflightFinding::new(*severity, problem, *advice));
    }
    findings
}

/// Privileges with which an account can release commits that no majority has stored, keep writes
/// out of the Raft log, or shut down the server so that it acknowledges waiting commits.
pub const DANGEROUS_PRIVILEGES: &[&str] = &[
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
const LISTED_NAMES_MAX: usize = 5;

impl AdminSession {
    /// Runs all preflight checks on the server's settings, plugins, accounts, tables and
    /// replication channels. Returns the most severe findings first. `enforces_hosts` is whether the
    /// application ports apply the host part of accounts to clients.
    pub async fn preflight(
        &mut self,
        enforces_hosts: bool,
    ) -> Result<Vec<PreflightFinding>, AdminSessionError> {
        let mut findings = self.startup_preflight(enforces_hosts).await?;
        findings.extend(self.check_primary_keys().await?);
        findings.extend(self.check_inexact_tables().await?);
        findings.extend(self.check_character_set().await?);
        findings.extend(self.check_unlogged_programs().await?);
        findings.extend(self.check_external_tablespaces().await?);
        findings.sort();
        Ok(findings)
    }

    /// Like [`Self::preflight`], but without the checks that only give advice, some of which are slow.
    pub async fn startup_preflight(
        &mut self,
        enforces_hosts: bool,
    ) -> Result<Vec<PreflightFinding>, AdminSessionError> {
        let mut findings: Vec<PreflightFinding> = Vec::new();
        for finding in self.check_settings().await? {
            let problem = match &finding.value {
                Some(value) => format!("mysqld runs with {}={value}", finding.variable),
                None => format!("mysqld does not have the variable {}", finding.variable),
            };
            findings.push(PreflightFinding::new(
                Severity::Blocking,
                problem,
                finding.advice,
            ));
        }
        let facts = self.server_facts().await?;
        findings.extend(check_facts(&facts));
        findings.extend(self.check_plugins().await?);
        findings.extend(self.check_accounts().await?);
        findings.extend(self.check_native_passwords().await?);
        findings.extend(self.check_account_hosts(enforces_hosts).await?);
        findings.extend(self.check_engines().await?);
        findings.extend(self.check_channels().await?);
        findings.sort();
        Ok(findings)
    }

    /// Reads the server properties that are compared with other nodes.
    pub async fn server_facts(&mut self) -> Result<ServerFacts, AdminSessionError> {
        let identity = self.identity().await?;
        let mut facts: ServerFacts = self.global_variables().await?;
        facts.retain(|name, _| {
            let compared = COMPARED_FACTS.iter().any(|(known, ..)| known == name);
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
    async fn active_plugins(&mut self) -> Result<Vec<String>, AdminSessionError> {
        let sql = "SELECT PLUGIN_NAME, PLUGIN_STATUS FROM information_schema.PLUGINS \
                   WHERE PLUGIN_LIBRARY IS NOT NULL ORDER BY PLUGIN_NAME";
        let active = |row: &Row| {
            row.text(0)
                .filter(|_| row.text(1).as_deref() == Some("ACTIVE"))
        };
        self.collect_rows("list the plugins", sql, active).await
    }

    async fn check_plugins(&mut self) -> Result<Vec<PreflightFinding>, AdminSessionError> {
        let plugins = self.active_plugins().await?;
        let active = |name: &str| plugins.iter().any(|known| known == name);
        let mut findings = Vec::new();
        for (name, library) in [
            ("rpl_semi_sync_source", "semisync_source.so"),
            ("clone", "mysql_clone.so"),
        ] {
            if !active(name) {
                let problem = format!("the plugin {name} is not active");
                let advice = format!("start the server with --plugin-load-add={library}");
                findings.push(PreflightFinding::new(Severity::Blocking, problem, advice));
            }
        }
        findings.extend(conflicting_plugins(&plugins));
        Ok(findings)
    }

    async fn check_accounts(&mut self) -> Result<Vec<PreflightFinding>, AdminSessionError> {
        let sql = format!(
            "SELECT GRANTEE, GROUP_CONCAT(PRIVILEGE_TYPE ORDER BY PRIVILEGE_TYPE SEPARATOR ', ') \
             FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE IN ({}) \
             GROUP BY GRANTEE ORDER BY GRANTEE",
            comma_list(DANGEROUS_PRIVILEGES.iter().copied().map(quote))
        );
        let description = "list the privileges of accounts and roles";
        let granted: Vec<_> = self.collect_rows(description, &sql, text_pair).await?;
        let mut findings = Vec::new();
        for (grantee, privileges) in granted {
            let user = grantee.split('\'').nth(1).unwrap_or_default();
            if RESERVED_USERS.contains(&user)
                || TRUSTED_USERS.contains(&user)
                || grantee == SOCKET_ROOT
            {
                continue;
            }
            let description = format!("{grantee} has the privileges {privileges}");
            let advice = format!(
                "REVOKE {privileges} ON *.* FROM {grantee}: these privileges allow writes \
                     that bypass the Raft log"
            );
            findings.push(PreflightFinding::new(
                Severity::Warning,
                description,
                advice,
            ));
        }
        Ok(findings)
    }

    /// Warns about the accounts that an upgrade to the next series would lock out.
    async fn check_native_passwords(
        &mut self,
    ) -> Result<Option<PreflightFinding>, AdminSessionError> {
        let sql = "SELECT CONCAT(User, '@', Host) FROM mysql.user \
                   WHERE plugin = 'mysql_native_password' AND account_locked = 'N' ORDER BY 1";
        let action = "list the accounts that use mysql_native_password";
        let accounts: Vec<_> = self.collect_rows(action, sql, |row| row.text(0)).await?;
        Ok((!accounts.is_empty()).then(|| {
            PreflightFinding::new(
                Severity::Warning,
                format!(
                    "these accounts use mysql_native_password, which MySQL 8.4 disables by default and 9 \
                     has removed: {}",
                    abbreviate_list(&accounts)
                ),
                "before you upgrade MySQL, run ALTER USER … IDENTIFIED WITH caching_sha2_password BY … for each, \
                 or they cannot log in",
            )
        }))
    }

    /// Names the routines and events whose text matches the regular expression `pattern`.
    async fn find_programs(&mut self, pattern: &str) -> Result<Option<String>, AdminSessionError> {
        let sql = format!(
            "SELECT CONCAT(kind, ' ', db, '.', name) FROM (SELECT LOWER(ROUTINE_TYPE) kind, ROUTINE_SCHEMA db, ROUTINE_NAME name, \
             ROUTINE_DEFINITION body FROM information_schema.ROUTINES UNION ALL SELECT 'event', EVENT_SCHEMA, EVENT_NAME, \
             EVENT_DEFINITION FROM information_schema.EVENTS) programs WHERE db NOT IN {SYSTEM_SCHEMAS} \
             AND REGEXP_LIKE(body, '{pattern}', 'i') ORDER BY 1"
        );
        self.query_name_list("search the stored programs", &sql)
            .await
    }

    /// Names the procedures and events that assign `sql_log_bin` anything but a literal that turns it on. MySQL forbids
    /// that in functions and triggers.
    async fn check_unlogged_programs(
        &mut self,
    ) -> Result<Option<PreflightFinding>, AdminSessionError> {
        let pattern = "(?<![^@]@)sql_log_bin`? *:?= *+(?!1|on|true|default)";
        let programs = self.find_programs(pattern).await?;
        Ok(programs.map(|programs| {
            PreflightFinding::new(
                Severity::Warning,
                format!("these stored programs may turn sql_log_bin off: {programs}"),
                "remove that statement. Their writes reach the replicas only by a clone",
            )
        }))
    }

    async fn check_character_set(&mut self) -> Result<Option<PreflightFinding>, AdminSessionError> {
        let charset = self.global_variable("character_set_server").await?;
        Ok((charset.as_deref() == Some("utf8mb3")).then(|| PreflightFinding::new(
            Severity::Warning,
            "character_set_server=utf8mb3, so new databases cannot store emoji by default",
            "run SET GLOBAL character_set_server=utf8mb4 on the primary. Existing databases and \
             tables keep their character sets until you alter them",
        )))
    }

    async fn check_engines(&mut self) -> Result<Option<PreflightFinding>, AdminSessionError> {
        let sql = format!(
            "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME, ' (', ENGINE, ')') \
             FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' \
             AND ENGINE <> 'InnoDB' AND TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} ORDER BY 1"
        );
        let names = self
            .query_name_list("check the storage engines", &sql)
            .await?;
        let problem =
            names.map(|names| format!("tables use storage engines other than InnoDB: {names}"));
        let advice = "convert them with ALTER TABLE … ENGINE=InnoDB: changes in other engines cannot be \
             rolled back";
        Ok(problem.map(|problem| PreflightFinding::new(Severity::Blocking, problem, advice)))
    }

    async fn check_primary_keys(&mut self) -> Result<Option<PreflightFinding>, AdminSessionError> {
        let sql = format!(
            "SELECT CONCAT(t.TABLE_SCHEMA, '.', t.TABLE_NAME) FROM information_schema.TABLES t \
             LEFT JOIN information_schema.TABLE_CONSTRAINTS c ON c.TABLE_SCHEMA = t.TABLE_SCHEMA \
             AND c.TABLE_NAME = t.TABLE_NAME AND c.CONSTRAINT_TYPE = 'PRIMARY KEY' \
             WHERE t.TABLE_TYPE = 'BASE TABLE' AND c.CONSTRAINT_NAME IS NULL \
             AND t.TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS} ORDER BY 1"
        );
        let names = self.query_name_list("check the primary keys", &sql).await?;
        let problem = names.map(|names| format!("tables without a primary key: {names}"));
        let advice = "add primary keys: without one, a replica may scan the entire table to find each \
             changed row";
        Ok(problem.map(|problem| PreflightFinding::new(Severity::Info, problem, advice)))
    }

    async fn check_inexact_tables(&mut self) -> Result<Vec<PreflightFinding>, AdminSessionError> {
        let mut findings = Vec::new();
        for (problem, advice, sql) in inexact_tables::INEXACT_TABLE_CHECKS {
            let names = self
                .query_name_list("check the tables' definitions", sql)
                .await?;
            findings.extend(names.map(|names| {
                PreflightFinding::new(Severity::Warning, format!("{problem}: {names}"), advice)
            }));
        }
        Ok(findings)
    }

    /// Warns about tablespaces outside the data directory. A clone recreates them at the same
    /// absolute path, so a second clone fails because the files already exist.
    pub async fn check_external_tablespaces(
        &mut self,
    ) -> Result<Option<PreflightFinding>, AdminSessionError> {
        let sql = "SELECT CONCAT(TABLESPACE_NAME, ' in ', FILE_NAME) FROM information_schema.FILES \
                   WHERE FILE_TYPE = 'TABLESPACE' AND FILE_NAME LIKE '/%' \
                   AND TABLESPACE_NAME <> 'innodb_system' ORDER BY 1";
        let names = self
            .query_name_list("list the tablespaces outside the data directory", sql)
            .await?;
        let problem = names.map(|names| {
            format!(
                "tablespaces are stored outside the data directory: \
             {names}"
            )
        });
        let advice = "recreate the tables without DATA DIRECTORY, and the tablespaces without an \
             absolute path: otherwise a server cannot be cloned a second time";
        Ok(problem.map(|problem| PreflightFinding::new(Severity::Warning, problem, advice)))
    }

    /// Runs a query and returns an abbreviated list of its first column, or `None` if it returns no
    /// rows.
    async fn query_name_list(
        &mut self,
        action: &'static str,
        sql: &str,
    ) -> Result<Option<String>, AdminSessionError> {
        let names: Vec<_> = self.collect_rows(action, sql, |row| row.text(0)).await?;
        Ok((!names.is_empty()).then(|| abbreviate_list(&names)))
    }

    async fn check_channels(&mut self) -> Result<Vec<PreflightFinding>, AdminSessionError> {
        let channels = self.named_channels().await?.into_iter();
        Ok(channels
            // The channel for an external source belongs to the node, and every repair removes it.
            .filter(|channel| channel.name != SOURCE_CHANNEL)
            .map(|ReplicationChannel { name, source, .. }| {
                let name = quote(&name);
                let problem = format!("mysqld replicates from {source} through the channel {name}");
                let advice = format!(
                    "STOP REPLICA FOR CHANNEL {name}; RESET REPLICA ALL FOR CHANNEL {name}"
                );
                PreflightFinding::new(Severity::Blocking, problem, advice)
            })
            .collect())
    }
}

fn conflicting_plugins(active: &[String]) -> Vec<PreflightFinding> {
    let conflicts =
        |name: &&String| ["group_replication", "rpl_semi_sync_master"].contains(&name.as_str());
    let to_finding = |name| {
        let problem = format!(
            "the plugin {name} is active and would interfere with Quorate's control of commits"
        );
        PreflightFinding::new(
            Severity::Blocking,
            problem,
            format!("UNINSTALL PLUGIN {name}"),
        )
    };
    active.iter().filter(conflicts).map(to_finding).collect()
}

/// Checks the properties of one server without comparing them to other servers.
fn check_facts(facts: &ServerFacts) -> Vec<PreflightFinding> {
    let fact = |name: &str| facts.get(name).map_or("", String::as_str);
    let mut findings = Vec::new();
    if fact("transaction_isolation") == "READ-UNCOMMITTED" {
        findings.push(PreflightFinding::new(
            Severity::Warning,
            "transaction_isolation=READ-UNCOMMITTED",
            "set transaction_isolation=REPEATABLE-READ or READ-COMMITTED: READ-UNCOMMITTED shows \
             rows that no majority has stored, and that may be lost in a failover",
        ));
    }
    if fact("time_zone_names") == "0" {
        findings.push(PreflightFinding::new(
            Severity::Info,
            "the time zone tables are empty",
            "if you use named time zones, load the tables with mysql_tzinfo_to_sql through the \
             read-write port",
        ));
    }
    findings
}

/// Joins the first few names, followed by the number of omitted ones.
#[must_use]
pub fn abbreviate_list(names: &[String]) -> String {
    let first = names
        .iter()
        .take(LISTED_NAMES_MAX)
        .cloned()
        .collect::<Vec<_>>();
    match names.len().saturating_sub(LISTED_NAMES_MAX) {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(pairs: &[(&str, &str)]) -> ServerFacts {
        let pairs = pairs.iter();
        pairs
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn reports_duplicate_and_mismatched_facts() {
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
            ("server_id", "1001", Severity::Blocking),
            ("server_uuid", "a", Severity::Blocking),
            ("sql_mode", "", Severity::Warning),
            ("lower_case_table_names", "1", Severity::Blocking),
        ] {
            let before = other.insert(name.to_owned(), value.to_owned());
            let found = compare_facts(&own, "node 2", &other);
            assert_eq!(found.len(), 1, "{name}: {found:?}");
            assert_eq!(found[0].severity, severity, "{name}");
            assert!(found[0].problem.contains(name) && found[0].problem.contains("node 2"));
            other.insert(name.to_owned(), before.unwrap());
        }
    }

    #[test]
    fn abbreviates_long_name_lists() {
        let names: Vec<String> = (1..=7).map(|number| format!("t{number}")).collect();
        assert_eq!(abbreviate_list(&names[..2]), "t1, t2");
        assert_eq!(abbreviate_list(&names), "t1, t2, t3, t4, t5 and 2 more");
    }
}
