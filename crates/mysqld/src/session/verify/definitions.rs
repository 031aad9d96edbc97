//! Reads a checksum of each definition on a server, for the comparison between a primary and its replicas.
//!
//! A false difference costs a clone, so the checksums omit whatever a correct replica can store differently: times,
//! counters, statistics, comments, password hashes, grantors, and text that depends on settings that the binlog does not
//! record. The queries read the session's snapshot, and open no table of an application.

use std::collections::BTreeMap;

use quorate_mysql_wire::Row;

use super::CHECK_QUERY_PREFIX;
use super::key_range::SHOW_GENERATED_KEYS;
use crate::session::accounts::{NODE_USERS, RESERVED_USERS};
use crate::session::admin::{AdminSession, AdminSessionError, SYSTEM_SCHEMAS, comma_list, quote};

/// The checksum of each definition, by a name such as `view app.v`.
pub type Definitions = BTreeMap<String, u64>;

/// The object that a row of a system table describes, as SQL expressions.
#[derive(Clone, Copy)]
enum Owner {
    Schema,
    /// The object's kind, schema and name.
    InSchema(&'static str, &'static str, &'static str),
    /// The account's user and host.
    Account(&'static str, &'static str),
}

/// A system table, the owner of its rows, the rows to read, and the values to compare.
struct Source(&'static str, Owner, &'static str, &'static str);

const TABLE: Owner = Owner::InSchema("'table'", "table_schema", "table_name");
const ACCOUNT: Owner = Owner::Account("user", "host");

macro_rules! schema_privileges {
    () => {
        "select_priv, insert_priv, update_priv, delete_priv, create_priv, drop_priv, grant_priv, references_priv, \
         index_priv, alter_priv, create_tmp_table_priv, lock_tables_priv, create_view_priv, show_view_priv, \
         create_routine_priv, alter_routine_priv, execute_priv, event_priv, trigger_priv"
    };
}

const SOURCES: &[Source] = &[
    Source(
        "information_schema.SCHEMATA",
        Owner::Schema,
        "TRUE",
        "default_collation_name",
    ),
    Source(
        "information_schema.TABLES",
        TABLE,
        "table_type = 'BASE TABLE'",
        "engine, table_collation",
    ),
    // The types of a view's columns, the text of expressions and `TIMESTAMP` defaults depend on the session.
    Source(
        "information_schema.COLUMNS",
        TABLE,
        "(table_schema, table_name) NOT IN (SELECT table_schema, table_name FROM information_schema.VIEWS)",
        "column_name, ordinal_position, column_type, is_nullable, collation_name, extra, srs_id, \
         IF(data_type = 'timestamp' OR extra LIKE 'DEFAULT_G%', column_default IS NULL, HEX(column_default))",
    ),
    Source(
        "information_schema.STATISTICS",
        TABLE,
        "TRUE",
        "index_name, seq_in_index, column_name, non_unique, sub_part, collation, index_type, is_visible",
    ),
    Source(
        "information_schema.KEY_COLUMN_USAGE",
        TABLE,
        "referenced_table_name IS NOT NULL",
        "constraint_name, ordinal_position, column_name, referenced_table_schema, referenced_table_name, \
         referenced_column_name",
    ),
    Source(
        "information_schema.REFERENTIAL_CONSTRAINTS",
        Owner::InSchema("'table'", "constraint_schema", "table_name"),
        "TRUE",
        "constraint_name, update_rule, delete_rule",
    ),
    Source(
        "information_schema.TABLE_CONSTRAINTS",
        TABLE,
        "constraint_type = 'CHECK'",
        "constraint_name, enforced",
    ),
    Source(
        "information_schema.PARTITIONS",
        TABLE,
        "partition_name IS NOT NULL",
        "partition_name, subpartition_name, partition_ordinal_position, partition_method, subpartition_method, \
         partition_description",
    ),
    // The quoting follows `sql_quote_show_create`.
    Source(
        "information_schema.VIEWS",
        Owner::InSchema("'view'", "table_schema", "table_name"),
        "TRUE",
        "REPLACE(view_definition, '`', ''), definer, security_type, check_option",
    ),
    Source(
        "information_schema.ROUTINES",
        Owner::InSchema("LOWER(routine_type)", "routine_schema", "routine_name"),
        "TRUE",
        "routine_definition, definer, security_type, is_deterministic, sql_data_access",
    ),
    Source(
        "information_schema.PARAMETERS",
        Owner::InSchema("LOWER(routine_type)", "specific_schema", "specific_name"),
        "TRUE",
        "ordinal_position, parameter_mode, parameter_name, data_type",
    ),
    Source(
        "information_schema.TRIGGERS",
        Owner::InSchema("'trigger'", "trigger_schema", "trigger_name"),
        "TRUE",
        "event_object_table, event_manipulation, action_timing, action_order, action_statement, definer",
    ),
    // An event that has finished drops itself without logging that.
    Source(
        "information_schema.EVENTS",
        Owner::InSchema("'event'", "event_schema", "event_name"),
        "on_completion = 'PRESERVE' OR execute_at IS NULL AND ends IS NULL",
        "event_definition, definer, interval_field, on_completion",
    ),
    Source(
        "mysql.user",
        ACCOUNT,
        "TRUE",
        concat!(
            schema_privileges!(),
            ", reload_priv, shutdown_priv, process_priv, file_priv, show_db_priv, super_priv, repl_slave_priv, \
             repl_client_priv, create_user_priv, create_tablespace_priv, create_role_priv, drop_role_priv, plugin, \
             account_locked, ssl_type, HEX(ssl_cipher), HEX(x509_issuer), HEX(x509_subject), max_questions, \
             max_updates, max_connections, max_user_connections, password_lifetime, password_reuse_history, \
             password_reuse_time, password_require_current"
        ),
    ),
    // Partial revokes, in any order.
    Source(
        "mysql.user, JSON_TABLE(user_attributes, '$.Restrictions[*]' COLUMNS (d CHAR(64) CHARSET utf8mb4 PATH \
         '$.Database', NESTED PATH '$.Privileges[*]' COLUMNS (p CHAR(64) PATH '$'))) j",
        ACCOUNT,
        "TRUE",
        "d, p",
    ),
    // `GRANT ALL` and upgrades grant the privileges that each server and its plugins know.
    Source(
        "mysql.global_grants",
        ACCOUNT,
        "priv IN ('BACKUP_ADMIN', 'BINLOG_ADMIN', 'CLONE_ADMIN', 'CONNECTION_ADMIN', 'ENCRYPTION_KEY_ADMIN', \
         'PERSIST_RO_VARIABLES_ADMIN', 'REPLICATION_APPLIER', 'REPLICATION_SLAVE_ADMIN', 'ROLE_ADMIN', \
         'SESSION_VARIABLES_ADMIN', 'SHOW_ROUTINE', 'SYSTEM_USER', 'SYSTEM_VARIABLES_ADMIN', 'XA_RECOVER_ADMIN')",
        "priv, with_grant_option",
    ),
    Source(
        "mysql.db",
        ACCOUNT,
        "TRUE",
        concat!("db, ", schema_privileges!()),
    ),
    Source(
        "mysql.tables_priv",
        ACCOUNT,
        "TRUE",
        "db, table_name, table_priv",
    ),
    Source(
        "mysql.columns_priv",
        ACCOUNT,
        "TRUE",
        "db, table_name, column_name, column_priv",
    ),
    // If a routine's creator has its privileges through a role, only the replicas grant it those of an owner.
    Source(
        "mysql.procs_priv",
        ACCOUNT,
        "proc_priv NOT LIKE '%Alter%' AND CRC32(LOWER(CONCAT_WS('@', db, routine_name, user))) NOT IN \
         (SELECT CRC32(LOWER(CONCAT_WS('@', routine_schema, routine_name, SUBSTRING_INDEX(definer, '@', 1)))) \
         FROM information_schema.ROUTINES)",
        "db, routine_name, routine_type, proc_priv",
    ),
    Source(
        "mysql.proxies_priv",
        ACCOUNT,
        "TRUE",
        "proxied_user, proxied_host, with_grant",
    ),
    Source(
        "mysql.role_edges",
        Owner::Account("to_user", "to_host"),
        "TRUE",
        "from_user, from_host, with_admin_option",
    ),
    Source(
        "mysql.default_roles",
        ACCOUNT,
        "TRUE",
        "default_role_user, default_role_host",
    ),
];

impl Source {
    fn query(&self) -> String {
        let Self(table, owner, condition, values) = self;
        let (name, is_compared) = match owner {
            Owner::Schema => (
                "'schema ', schema_name".to_owned(),
                format!("schema_name NOT IN {SYSTEM_SCHEMAS}"),
            ),
            Owner::InSchema(kind, schema, name) => (
                format!("{kind}, ' ', {schema}, '.', {name}"),
                format!("{schema} NOT IN {SYSTEM_SCHEMAS}"),
            ),
            Owner::Account(user, host) => {
                let internal = NODE_USERS.iter().chain(&RESERVED_USERS);
                let internal = comma_list(internal.map(|name| quote(name)));
                (
                    format!("'account ', {user}, '@', {host}"),
                    format!("{user} NOT IN ({internal})"),
                )
            }
        };
        format!(
            "{CHECK_QUERY_PREFIX} CONCAT({name}) object, SUM(CRC32(JSON_ARRAY({values}))) FROM {table} \
             WHERE {is_compared} AND ({condition}) GROUP BY object"
        )
    }
}

impl AdminSession {
    /// Returns the checksums of all schemas, tables, views, stored programs and accounts, apart from those of MySQL
    /// and of the nodes.
    ///
    /// If this call is cancelled, the server keeps running its query. See [`AdminSession::kill_check_sessions`].
    pub async fn definitions(&mut self) -> Result<Definitions, AdminSessionError> {
        let action = "read the definitions";
        self.run(action, SHOW_GENERATED_KEYS).await?;
        let mut definitions = Definitions::new();
        for source in SOURCES {
            let read = |row: &Row| Some((row.text(0)?, row.text(1)?.parse::<u64>().ok()?));
            let parts: Vec<_> = self.collect_rows(action, &source.query(), read).await?;
            for (name, part) in parts {
                let checksum = definitions.entry(name).or_default();
                *checksum = checksum.wrapping_add(part);
            }
        }
        Ok(definitions)
    }
}
