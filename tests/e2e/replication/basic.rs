//! A write through any node's read-write port is acknowledged once a majority has it, and reaches every server and
//! read-only port unchanged.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, assert_servers_equal, eventually};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The number of rows in the large transaction. It far exceeds the size of one log entry, so it is
/// replicated in fragments.
const LARGE_ROWS: usize = 8;
const LARGE_ROW_BYTES: usize = 256 * 1024;

#[tokio::test(flavor = "multi_thread")]
async fn write_through_any_node_reaches_every_server() {
    let binary = BINARY;
    let cluster = Cluster::start("any_node", binary, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    // The `app` user is not allowed to create users.
    root.run("CREATE USER admin@'%' IDENTIFIED BY 'admin'")
        .await
        .expect("failed to create the admin user");
    root.run("GRANT ALL ON *.* TO admin@'%' WITH GRANT OPTION")
        .await
        .expect("failed to grant privileges");

    for node in cluster.nodes.values() {
        write_everything(node.id.0, node.ports.read_write).await;
    }
    for node in cluster.nodes.values() {
        for writer in cluster.nodes.keys() {
            read_everything(writer.0, node.ports.read_only).await;
        }
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let mut counts = Vec::new();
    for socket in cluster.sockets() {
        let mut sql = SqlClient::connect_root(&socket)
            .await
            .expect("failed to connect as root");
        let tables = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'app'";
        let users = "SELECT COUNT(*) FROM mysql.user WHERE user LIKE 'made_by_%'";
        counts.push((
            sql.value(tables).await.expect("failed to count the tables"),
            sql.value(users).await.expect("failed to count the users"),
        ));
    }
    assert_eq!(counts, vec![("9".to_owned(), "3".to_owned()); 3]);
    // A primary that becomes a replica during the test warns about this privileged account.
    let expected = ["'admin'@'%'"];
    assert_eq!(
        cluster.unexpected_log_lines(&expected),
        Vec::<String>::new()
    );
    cluster.stop();
}

/// Runs one write of each kind through a single port.
async fn write_everything(id: u64, port: u16) {
    let mut sql = SqlClient::connect_as(port, "admin", Some("admin"), Some("app"))
        .await
        .expect("failed to connect to the read-write port");
    let bytes: String = (0..=255u8).map(|byte| format!("{byte:02x}")).collect();
    let mut statements = vec![
        format!(
            "CREATE TABLE rows_{id} (id INT PRIMARY KEY, note VARCHAR(40) CHARACTER SET utf8mb4)"
        ),
        format!(
            "ALTER TABLE rows_{id} ADD COLUMN at TIMESTAMP(6) DEFAULT NOW(6), ADD INDEX (note)"
        ),
        format!(
            "CREATE TABLE bytes_{id} (id INT PRIMARY KEY, payload VARBINARY(1024), bits BIT(64), amount DECIMAL(30, 10))"
        ),
        format!("CREATE TABLE large_{id} (id INT PRIMARY KEY, payload LONGTEXT)"),
        format!("CREATE USER made_by_{id}@'%' IDENTIFIED BY 'made'"),
        format!("GRANT SELECT ON app.* TO made_by_{id}@'%'"),
        format!("INSERT INTO rows_{id} (id, note) VALUES (1, 'grün')"),
        "BEGIN".to_owned(),
        format!("INSERT INTO rows_{id} (id, note) VALUES (2, 'two'), (3, 'three'), (4, 'four')"),
        format!("UPDATE rows_{id} SET note = 'changed' WHERE id = 3"),
        format!("DELETE FROM rows_{id} WHERE id = 4"),
        "COMMIT".to_owned(),
        format!(
            "INSERT INTO bytes_{id} VALUES (1, x'{bytes}', b'1010', -12345678901234567890.0123456789), (2, '', NULL, NULL)"
        ),
        "BEGIN".to_owned(),
    ];
    for row in 0..LARGE_ROWS {
        // Random content keeps the rows from being optimised away in transit.
        statements.push(format!(
            "INSERT INTO large_{id} VALUES ({row}, REPEAT(SHA2(RAND(), 256), {}))",
            LARGE_ROW_BYTES / 64
        ));
    }
    statements.push("COMMIT".to_owned());
    for statement in statements {
        let result = sql.run_within(&statement, TIMEOUT).await;
        result.unwrap_or_else(|error| panic!("{statement:.60}: {error}"));
    }
}

/// Waits until the user that [`write_everything`] created can read all its writes through a
/// read-only port.
async fn read_everything(writer: u64, port: u16) {
    let bytes: String = (0..=255u8).map(|byte| format!("{byte:02X}")).collect();
    let queries = [
        (
            format!("SELECT GROUP_CONCAT(id, note ORDER BY id) FROM rows_{writer}"),
            "1grün,2two,3changed".to_owned(),
        ),
        (
            format!("SELECT HEX(payload) FROM bytes_{writer} WHERE id = 1"),
            bytes,
        ),
        (
            format!(
                "SELECT COUNT(*) FROM bytes_{writer} WHERE bits + 0 = 10 AND amount < -12345678901234567890"
            ),
            "1".to_owned(),
        ),
        (
            format!("SELECT SUM(LENGTH(payload)) FROM large_{writer}"),
            (LARGE_ROWS * LARGE_ROW_BYTES).to_string(),
        ),
    ];
    let mut last_error = String::new();
    let all_visible = eventually(TIMEOUT, async || {
        let user = format!("made_by_{writer}");
        let mut sql = match SqlClient::connect_as(port, &user, Some("made"), Some("app")).await {
            Ok(sql) => sql,
            Err(error) => {
                last_error = format!("failed to log in as {user}: {error}");
                return false;
            }
        };
        for (query, expected) in &queries {
            match sql.value(query).await {
                Ok(value) if value == *expected => {}
                other => {
                    last_error = format!("{query}: {other:?}");
                    return false;
                }
            }
        }
        true
    })
    .await;
    assert!(all_visible, "read-only port {port}: {last_error}");
}
