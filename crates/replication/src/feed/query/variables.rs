//! The MySQL system variables that the feed reports to consumers.

use super::BinlogServerQueryContext;

/// Returns the value of a system variable, or `None` if the feed does not have it. The feed has
/// only the variables that consumers need, and does not expose the other variables of the local
/// mysqld.
pub(super) fn system_variable(
    name: &str,
    context: &BinlogServerQueryContext<'_>,
) -> Option<String> {
    let options = context.options;
    Some(match name {
        "server_id" => options.server_id.to_string(),
        "server_uuid" => options.server_uuid.to_string(),
        "gtid_executed" => context.gtid_executed.to_string(),
        "version" => options.server_version.clone(),
        other => {
            let (name, value) = FIXED_VARIABLES.iter().find(|(name, _)| *name == other)?;
            let server_value = SERVER_VARIABLES
                .contains(name)
                .then(|| (context.server_variable)(name));
            server_value
                .flatten()
                .unwrap_or_else(|| (*value).to_owned())
        }
    })
}

/// Returns the names of all system variables of the feed, for `SHOW VARIABLES`.
pub(super) fn variable_names() -> impl Iterator<Item = &'static str> {
    const COMPUTED_VARIABLES: [&str; 4] = ["gtid_executed", "server_id", "server_uuid", "version"];
    COMPUTED_VARIABLES
        .into_iter()
        .chain(FIXED_VARIABLES.iter().map(|(name, _)| *name))
}

/// Variables that consumers need to interpret binlog events. The feed reports the values of the
/// local mysqld for them.
const SERVER_VARIABLES: &[&str] = &[
    "binlog_row_image",
    "binlog_row_metadata",
    "binlog_row_value_options",
    "character_set_server",
    "collation_server",
    "lower_case_table_names",
    "sql_mode",
    "system_time_zone",
    "time_zone",
];

/// Variables with fixed values. For those in [`SERVER_VARIABLES`], the value here is a fallback until the
/// value of the local mysqld is known.
const FIXED_VARIABLES: &[(&str, &str)] = &[
    ("auto_increment_increment", "1"),
    ("autocommit", "1"),
    ("binlog_checksum", "CRC32"),
    ("binlog_format", "ROW"),
    ("binlog_row_image", "FULL"),
    ("binlog_row_metadata", "MINIMAL"),
    ("binlog_row_value_options", ""),
    ("character_set_client", "utf8mb4"),
    ("character_set_connection", "utf8mb4"),
    ("character_set_results", "utf8mb4"),
    ("character_set_server", "utf8mb4"),
    ("collation_connection", "utf8mb4_0900_ai_ci"),
    ("collation_server", "utf8mb4_0900_ai_ci"),
    ("enforce_gtid_consistency", "ON"),
    ("gtid_mode", "ON"),
    // Always empty. A consumer that needs purged transactions gets an error when it requests a
    // dump.
    ("gtid_purged", ""),
    ("init_connect", ""),
    ("interactive_timeout", "28800"),
    ("license", "MIT OR Apache-2.0"),
    ("log_bin", "1"),
    ("lower_case_table_names", "0"),
    ("max_allowed_packet", "1073741824"),
    ("net_write_timeout", "60"),
    ("performance_schema", "0"),
    ("read_only", "1"),
    ("socket", ""),
    ("sql_mode", ""),
    ("super_read_only", "1"),
    ("system_time_zone", "UTC"),
    ("time_zone", "SYSTEM"),
    ("transaction_isolation", "REPEATABLE-READ"),
    ("tx_isolation", "REPEATABLE-READ"),
    ("version_comment", "Quorate feed"),
    ("wait_timeout", "28800"),
];
