//! Tests of the SQL statements that the feed handles itself.

use quorate_mysql_wire::ColumnKind;

use super::*;
use crate::feed::tests::options;

fn execute(handler: &mut QueryHandler, text: &str) -> QueryResponse {
    let options = options();
    let context = BinlogServerQueryContext {
        options: &options,
        connection_id: 7,
        gtid_executed: Arc::new("30b06607-e52b-11f1-b1db-02fc00000001:1-5".parse().unwrap()),
        server_variable: &(Arc::new(server_variable) as ServerVariableLookup),
    };
    handler.handle(text, &context)
}

fn server_variable(name: &str) -> Option<String> {
    match name {
        "binlog_row_metadata" => Some("FULL".to_owned()),
        // The feed must not report this variable of the local mysqld to consumers.
        "read_only" => Some("OFF".to_owned()),
        _ => None,
    }
}

#[test]
fn reports_binlog_settings_of_local_server() {
    let mut handler = QueryHandler::default();
    let mut query = |text: &str| query(&mut handler, text);
    assert_eq!(query("SELECT @@GLOBAL.binlog_row_metadata"), "FULL");
    assert_eq!(query("SELECT @@binlog_row_image"), "FULL");
    assert_eq!(query("SELECT @@read_only"), "1");
}

/// Runs a statement and returns the first value of its result, or the error code and message.
fn query(handler: &mut QueryHandler, text: &str) -> String {
    match execute(handler, text) {
        QueryResponse::Ok => "OK".to_owned(),
        QueryResponse::Rows { rows, .. } => rows
            .first()
            .map_or("-".to_owned(), |row| row.text(0).unwrap_or("NULL".into())),
        QueryResponse::Error(error) | QueryResponse::Unsupported(error) => {
            format!("{} {}", error.code, error.message)
        }
    }
}

#[test]
fn handles_replica_queries_in_any_case_and_spacing() {
    let mut handler = QueryHandler::default();
    let mut query = |text: &str| query(&mut handler, text);
    assert_eq!(query("SELECT UNIX_TIMESTAMP()"), "1700000000");
    assert_eq!(query("select  unix_timestamp( ) ;"), "1700000000");
    assert_eq!(query("SELECT @@GLOBAL.SERVER_ID"), "99");
    assert_eq!(query("SELECT @@GLOBAL.GTID_MODE"), "ON");
    assert_eq!(
        query("\n SELECT\t@@GLOBAL.SERVER_UUID"),
        "30b06607-e52b-81f1-b1db-02fc00000009"
    );
    assert_eq!(
        query(
            "SET @master_binlog_checksum = @@global.binlog_checksum, @source_binlog_checksum = @@global.binlog_checksum"
        ),
        "OK"
    );
    assert_eq!(query("SELECT @source_binlog_checksum"), "CRC32");
    assert_eq!(query("SET @slave_uuid = 'a,b', @replica_uuid = 'c'"), "OK");
    assert_eq!(query("SELECT @slave_uuid"), "a,b");
    assert_eq!(query("SELECT @nothing"), "NULL");
    assert!(query("SELECT @@global.rpl_semi_sync_source_enabled").starts_with("1193 "));
}

#[test]
fn handles_client_tool_queries() {
    let mut handler = QueryHandler::default();
    let mut query = |text: &str| query(&mut handler, text);
    assert_eq!(query("SELECT VERSION()"), "9.7.4");
    assert_eq!(query("select @@version_comment limit 1"), "Quorate feed");
    assert_eq!(query("/* probe */ SELECT 1"), "1");
    assert_eq!(
        query("select @@gtid_executed"),
        "30b06607-e52b-11f1-b1db-02fc00000001:1-5"
    );
    assert_eq!(query("SHOW MASTER STATUS"), END_FILE);
    assert_eq!(query("SHOW BINARY LOG STATUS;"), END_FILE);
    assert_eq!(query("SHOW BINARY LOGS"), START_FILE);
    assert_eq!(query("SET NAMES utf8mb4"), "OK");
    assert_eq!(
        query("SHOW GLOBAL VARIABLES LIKE 'BINLOG_CHECKSUM'"),
        "binlog_checksum"
    );
    assert_eq!(
        query("SHOW VARIABLES WHERE Variable_name = 'server_id'"),
        "server_id"
    );
    assert_eq!(query("SHOW VARIABLES LIKE 'no_such_thing'"), "-");
    assert!(query("select $$").starts_with("1064 "));
    assert!(query("SELECT * FROM information_schema.columns").starts_with("1064 "));
    assert!(query("DROP TABLE t").starts_with("1064 "));
    assert!(query("SET GLOBAL read_only = 0").starts_with("1227 "));
    assert!(query("").starts_with("1064 "));
}

#[test]
fn reads_comments_and_quotes_like_mysql() {
    let mut handler = QueryHandler::default();
    let mut query = |text: &str| query(&mut handler, text);
    assert_eq!(query("-- probe\nSELECT/* , */@@`server_id` # , x"), "99");
    assert_eq!(query(r"SET @`a b` := 'c\', as ''d'"), "OK");
    assert_eq!(query("SELECT @`a b` AS e\nLIMIT 1"), "c', as 'd");
    assert_eq!(query("SHOW /**/ MASTER STATUS"), END_FILE);
    for global in [
        "SET /**/ GLOBAL read_only = 0",
        "SET @a = 1, @@PERSIST.read_only = 0",
        "SET PASSWORD='a'",
    ] {
        assert!(query(global).starts_with("1227 "), "{global}");
    }
    for forwarded in [
        "/*!40101 SET NAMES utf8mb4 */",
        "START TRANSACTION WITH CONSISTENT SNAPSHOT",
        "SELECT @a + 1",
        "SELECT 'a",
    ] {
        assert!(query(forwarded).starts_with("1064 "), "{forwarded}");
    }
}

#[test]
fn selects_multiple_values_as_one_row() {
    let response = execute(
        &mut QueryHandler::default(),
        "SELECT @@session.auto_increment_increment AS `one`, '2' as two, database()",
    );
    let QueryResponse::Rows { columns, rows } = response else {
        panic!("{response:?}");
    };
    let column = |name: &str, kind| (name.to_owned(), kind);
    let expected = [
        column("one", ColumnKind::Integer),
        column("two", ColumnKind::Text),
        column("database()", ColumnKind::Text),
    ];
    assert_eq!(columns, expected);
    assert_eq!(rows, [Row::from_iter([Some("1"), Some("2"), None])]);

    let response = execute(&mut QueryHandler::default(), "SHOW BINARY LOG STATUS");
    let QueryResponse::Rows { columns, .. } = response else {
        panic!("{response:?}");
    };
    // Consumers do arithmetic on the position, so it must have an integer type.
    assert_eq!(columns[1], column("Position", ColumnKind::Integer));
}

#[test]
fn show_variables_filters_by_pattern() {
    let response = execute(
        &mut QueryHandler::default(),
        "show variables like 'gtid\\_%'",
    );
    let QueryResponse::Rows { rows, .. } = response else {
        panic!("{response:?}");
    };
    let names: Vec<_> = rows.iter().filter_map(|row| row.text(0)).collect();
    assert_eq!(names, ["gtid_executed", "gtid_mode", "gtid_purged"]);
}

#[test]
fn user_variables_configure_dump() {
    let mut handler = QueryHandler::default();
    assert!(!handler.wants_checksums());
    assert_eq!(handler.heartbeat_period(), None);
    query(&mut handler, "SET @master_heartbeat_period= 250000000");
    query(&mut handler, "SET @MASTER_BINLOG_CHECKSUM='crc32'");
    assert!(handler.wants_checksums());
    assert_eq!(handler.heartbeat_period(), Some(Duration::from_millis(250)));
    query(&mut handler, "SET @source_binlog_checksum = 'NONE'");
    assert!(!handler.wants_checksums());
    query(&mut handler, "SET @source_heartbeat_period = 0");
    assert_eq!(handler.heartbeat_period(), None);
}

#[test]
fn user_variables_are_bounded() {
    let mut handler = QueryHandler::default();
    for number in 0..1000 {
        query(&mut handler, &format!("SET @v{number} = 1"));
    }
    let long = "x".repeat(1 << 20);
    assert!(query(&mut handler, &format!("SET @v1 = '{long}'")).starts_with("1064"));
    let long = "x".repeat(1 << 10);
    assert!(query(&mut handler, &format!("SET @v1 = '{long}'")).starts_with("1105"));
    assert_eq!(handler.user_variables.len(), USER_VARIABLES_MAX);
}

proptest::proptest! {
    #[test]
    fn arbitrary_statement_never_panics(text in "(?i)(select|set|show|use)?[ @a-z='\"`(),%.;0-9äß_/*]{0,40}") {
        execute(&mut QueryHandler::default(), &text);
    }
}
