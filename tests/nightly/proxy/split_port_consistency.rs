//! The read/write split port never sends a read to a replica whose result would differ from the
//! primary's.

use std::time::Duration;

use quorate_tests::{Cluster, SqlClient, SqlError, can_log_in, eventually, mysql};
use quorate_types::NodeId;
use tokio::time::Instant;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const SESSIONS: u64 = 30;
/// The number of sessions that read while a table and a view of the same name replace each other.
const READERS: usize = 8;
const SWAPS: usize = 12;

const DEFINITIONS: [&str; 13] = [
    "CREATE TABLE secret (tenant INT, v INT)",
    "INSERT INTO secret VALUES (0, 10), (1, 11)",
    "CREATE TABLE who (session BIGINT PRIMARY KEY, tenant INT)",
    "CREATE VIEW mine AS SELECT s.tenant FROM secret s JOIN who USING (tenant) WHERE session = CONNECTION_ID()",
    "CREATE VIEW over_mine AS SELECT tenant FROM mine",
    "CREATE FUNCTION be(x INT) RETURNS INT NO SQL BEGIN SET @tenant = x; RETURN x; END",
    "CREATE FUNCTION tenant() RETURNS INT NO SQL RETURN @tenant",
    "CREATE VIEW own AS SELECT tenant FROM secret WHERE tenant = tenant()",
    "CREATE VIEW server AS SELECT VARIABLE_VALUE FROM performance_schema.global_variables WHERE VARIABLE_NAME = 'port'",
    "CREATE VIEW sums AS SELECT tenant, SUM(v) AS v FROM secret GROUP BY tenant",
    // `ids` starts as a table, and later alternates with a view that returns the connection ID.
    "CREATE TABLE zero (id BIGINT)",
    "INSERT INTO zero VALUES (0)",
    "CREATE TABLE ids SELECT * FROM zero",
];

/// A cluster, and the split port on one of its replicas' nodes.
struct SplitPortFixture {
    cluster: Cluster,
    primary: NodeId,
    client_node: NodeId,
    port: u16,
    _certs: tempfile::TempDir,
}

impl SplitPortFixture {
    async fn start(name: &str) -> Self {
        let mysql = mysql().await;
        let (cluster, ports, certs) = Cluster::start_with_split_ports(name, BINARY).await;
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let client_node = cluster.others(primary)[0];
        let port =
            ports[usize::try_from(client_node.0 - 1).expect("the node ID does not fit into usize")];
        // The test's sessions do not use TLS, so the proxy must learn the password from another
        // login.
        assert!(can_log_in(&mysql, ("app", "app"), port, "REQUIRED"));
        Self {
            cluster,
            primary,
            client_node,
            port,
            _certs: certs,
        }
    }

    async fn connect(&self) -> SqlClient {
        SqlClient::connect(self.port)
            .await
            .expect("failed to open a session")
    }

    async fn connect_to_primary(&self) -> SqlClient {
        let mut root = self.cluster.node(self.primary).root().await;
        root.run("USE app")
            .await
            .expect("failed to select the default database");
        root
    }

    async fn replica_read_count(&self) -> f64 {
        self.cluster.split_port_reads(self.client_node).await[0]
    }

    /// Repeats a query until a replica serves it.
    async fn wait_for_replica_read(&self, session: &mut SqlClient, sql: &str) {
        let is_routed = eventually(TIMEOUT, async || {
            let before = self.replica_read_count().await;
            session.rows(sql).await.expect(sql);
            self.replica_read_count().await > before
        });
        assert!(
            is_routed.await,
            "the query was never routed to a replica: {sql}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn views_return_the_primarys_rows() {
    let fixture = SplitPortFixture::start("one-port-views").await;
    let mut root = fixture.connect_to_primary().await;
    for sql in DEFINITIONS {
        root.run(sql).await.expect(sql);
    }
    let server = fixture
        .cluster
        .node(fixture.primary)
        .ports
        .mysql
        .to_string();
    fixture.cluster.wait_until_healthy(TIMEOUT).await;
    for number in 0..SESSIONS {
        let tenant = (number % 2).to_string();
        let mut session = fixture.connect().await;
        let insert = format!("REPLACE INTO who VALUES (CONNECTION_ID(), {tenant})");
        session
            .run(&insert)
            .await
            .expect("failed to insert the session's row");
        let set_variable = format!("SELECT be({tenant})");
        session
            .run(&set_variable)
            .await
            .expect("failed to set the session's user variable");
        for view in ["mine", "over_mine", "own"] {
            let sql = format!("SELECT tenant FROM {view}");
            let rows = session.rows(&sql).await.expect(&sql);
            assert_eq!(rows, [[tenant.clone()]], "session {number}, {view}");
        }
        let sql = "SELECT * FROM server";
        assert_eq!(session.value(sql).await.expect(sql), server);
    }
    // A view that only reads tables is routed to a replica, just like a table.
    let mut session = fixture.connect().await;
    for sql in ["SELECT v FROM secret", "SELECT v FROM sums"] {
        fixture.wait_for_replica_read(&mut session, sql).await;
    }
    check_table_view_swaps(&fixture, &mut root).await;
    fixture
        .wait_for_replica_read(&mut session, "SELECT id FROM ids")
        .await;
    assert_eq!(fixture.cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    fixture.cluster.stop();
}

/// Swaps a table with a view of `CONNECTION_ID()` under reads. No reader may get the ID of a
/// replica connection.
async fn check_table_view_swaps(fixture: &SplitPortFixture, root: &mut SqlClient) {
    let mut readers = Vec::new();
    for _ in 0..READERS {
        let mut session = fixture.connect().await;
        fixture
            .wait_for_replica_read(&mut session, "SELECT id FROM ids")
            .await;
        readers.push(tokio::spawn(async move {
            // This query reads no table, so it runs on the primary.
            let connection_id = session.value("SELECT CONNECTION_ID()").await;
            let connection_id = connection_id.expect("failed to read the connection ID");
            let mut seen = [0_u64; 2];
            loop {
                match session.value("SELECT id FROM ids").await {
                    Ok(id) if id == "0" => seen[0] += 1,
                    Ok(id) if id == connection_id => seen[1] += 1,
                    Ok(id) if id == "-1" => return seen,
                    // The name does not exist between the two statements of a swap.
                    Err(SqlError::Server { code: 1146, .. }) => {}
                    other => panic!("session {connection_id} got {other:?}"),
                }
            }
        }));
    }
    for _ in 0..SWAPS {
        root.run_all(&[
            "RENAME TABLE ids TO ids_table",
            "CREATE VIEW ids AS SELECT CONNECTION_ID() AS id FROM zero",
        ])
        .await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        root.run_all(&["DROP VIEW ids", "RENAME TABLE ids_table TO ids"])
            .await;
        // Wait until the proxy routes reads of the table to replicas again.
        tokio::time::sleep(Duration::from_millis(1500)).await;
    }
    root.run("UPDATE ids SET id = -1")
        .await
        .expect("failed to write the row that stops the readers");
    for reader in readers {
        let seen = reader
            .await
            .expect("a reader got an error or another connection's ID");
        println!("{} reads of the table, {} of the view", seen[0], seen[1]);
        assert!(seen[0] > 0 && seen[1] > 0, "{seen:?}");
    }
}

/// Cases in which a session learns of another client's write from the primary, so that its next
/// read must include that write. Each has the other client's write, the session's statements, and
/// the expected row count.
const OBSERVED_WRITE_CASES: [(&str, &[&str], &str); 6] = [
    (
        "INSERT INTO tag VALUES (1, 'new')",
        &["INSERT INTO tag VALUES (2, 'new')"],
        "1",
    ),
    (
        "INSERT INTO tag VALUES (1, 'new')",
        &["BEGIN", "SELECT * FROM tag", "COMMIT"],
        "1",
    ),
    (
        "INSERT INTO tag VALUES (1, 'new')",
        &["SELECT * FROM tag FOR UPDATE"],
        "1",
    ),
    (
        "DELETE FROM tag",
        &["UPDATE tag SET id = 3 WHERE name = 'new'"],
        "0",
    ),
    (
        "INSERT INTO tag VALUES (1, 'new')",
        &["SET @found = (SELECT COUNT(*) FROM tag)"],
        "1",
    ),
    // The session's own commit follows the other client's.
    (
        "INSERT INTO tag VALUES (1, 'new')",
        &["INSERT INTO tag VALUES (4, 'own')"],
        "2",
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn session_reads_its_own_writes() {
    const READ: &str = "SELECT COUNT(*) FROM tag";
    let fixture = SplitPortFixture::start("one-port-told").await;
    let mut root = fixture.connect_to_primary().await;
    let table = "CREATE TABLE tag (id INT PRIMARY KEY, name VARCHAR(9) UNIQUE)";
    root.run(table).await.expect(table);
    for (change, statements, count) in OBSERVED_WRITE_CASES {
        let before = match count {
            "0" => "REPLACE INTO tag VALUES (1, 'new')",
            _ => "DELETE FROM tag",
        };
        root.run(before).await.expect(before);
        fixture.cluster.wait_until_healthy(TIMEOUT).await;
        let mut session = fixture.connect().await;
        fixture.wait_for_replica_read(&mut session, READ).await;
        // Block the appliers of all replicas.
        let mut locks = Vec::new();
        for replica in fixture.cluster.others(fixture.primary) {
            let mut root = fixture.cluster.node(replica).root().await;
            root.run("LOCK TABLES app.tag READ")
                .await
                .expect("failed to lock the table");
            locks.push(root);
        }
        root.run(change).await.expect(change);
        for sql in statements {
            let result = session.run(sql).await;
            println!("{sql}: {result:?}");
        }
        let started = Instant::now();
        let found = session.value(READ).await.expect(READ);
        println!("read the row count {found} after {:?}", started.elapsed());
        assert_eq!(found, count, "{change}; {statements:?}");
    }
    assert_eq!(fixture.cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    fixture.cluster.stop();
}
