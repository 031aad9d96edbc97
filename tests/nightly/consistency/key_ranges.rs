//! Tests that the consecutive key ranges of a consistency check cover every row of a table exactly
//! once.

use quorate_mysql_wire::ConnectOptions;
use quorate_mysqld::{AdminSession, TableName};
use quorate_net::{Endpoint, TokioNet};

use super::{CHECK_DISABLED, start};

const ROWS: u64 = 60;
const RANGE_ROWS: u64 = 7;
/// Test cases: the column definitions, the values of row `i`, and whether the table can be split
/// into key ranges.
const TABLES: [(&str, &str, bool); 13] = [
    (
        "a BIGINT UNSIGNED PRIMARY KEY",
        "18446744073709551615 - i",
        true,
    ),
    (
        "a DECIMAL(40, 30) PRIMARY KEY",
        "(i - 30) * 0.000000000000000000000000000001",
        true,
    ),
    (
        "a VARCHAR(9) PRIMARY KEY",
        "CONCAT(ELT(1 + i % 4, 'a', 'B', '\u{1f600}', '''\\\\'), i)",
        true,
    ),
    (
        "a CHAR(9) CHARSET latin1 COLLATE latin1_german2_ci PRIMARY KEY",
        "CONCAT(ELT(1 + i % 3, '\u{e4}', 'z', 'Af'), i)",
        true,
    ),
    ("a VARCHAR(9) CHARSET utf16 PRIMARY KEY", "i", true),
    ("a BINARY(16) PRIMARY KEY", "UNHEX(HEX(i * 4))", true),
    (
        "a TIMESTAMP(6), b TIME, PRIMARY KEY (a, b)",
        "'2025-10-26 02:30:00.5' + INTERVAL i % 5 MICROSECOND, SEC_TO_TIME((i - 30) * 9999)",
        true,
    ),
    ("a INT, b INT, PRIMARY KEY (a DESC, b)", "i % 20, i", true),
    (
        "a INT, b ENUM('z', 'a'), PRIMARY KEY (a, b)",
        "i DIV 2, 1 + i % 2",
        true,
    ),
    ("a INT UNIQUE, b INT NOT NULL UNIQUE", "NULL, i", true),
    ("a INT UNIQUE", "NULLIF(i, 5)", false),
    ("a TEXT, PRIMARY KEY (a(5))", "i", false),
    ("a DOUBLE PRIMARY KEY", "i / 7e0", false),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_cover_each_row_once() {
    let (cluster, primary) = start("key-ranges", 1, CHECK_DISABLED).await;
    let login = ConnectOptions {
        user: "root".to_owned(),
        secure_transport: true,
        ..ConnectOptions::default()
    };
    let socket = Endpoint::Unix(cluster.node(primary).socket());
    let mut session = AdminSession::open(&TokioNet, &socket, &login)
        .await
        .expect("connect");
    for (number, (columns, values, can_split)) in TABLES.into_iter().enumerate() {
        let create = format!("CREATE TABLE app.t{number} ({columns})");
        let fill = format!(
            "INSERT INTO app.t{number} WITH RECURSIVE n (i) AS \
             (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS}) SELECT {values} FROM n"
        );
        for sql in [create, fill] {
            session.run("create a table", &sql).await.expect(&sql);
        }
        let table = TableName::new("app", &format!("t{number}"));
        let (mut after, mut total, mut ranges) = (Vec::new(), (0, 0), 0);
        loop {
            let range = session.next_key_range(&table, &after, RANGE_ROWS).await;
            let range = range.expect(columns).unwrap_or_default();
            let checksum = session.checksum_range(&table, &range).await;
            let (rows, sum) = parse_checksum(&checksum.expect(columns).expect(columns));
            (total, ranges, after) = ((total.0 + rows, total.1 + sum), ranges + 1, range.up_to);
            assert!(ranges <= ROWS, "{columns}: no progress");
            if after.is_empty() {
                break;
            }
        }
        let expected = parse_checksum(&session.checksum_table(&table).await.expect(columns));
        assert_eq!((total, expected.0), (expected, ROWS), "{columns}");
        assert_eq!(ranges >= 7, can_split, "{columns}: {ranges} ranges");
    }
    cluster.stop();
}

/// Splits a table checksum into its row count and its sum.
fn parse_checksum(checksum: &str) -> (u64, u64) {
    let (rows, sum) = checksum.split_once(" rows, ").expect("split the checksum");
    (
        rows.parse().expect("parse the count"),
        sum.parse().expect("parse the sum"),
    )
}
