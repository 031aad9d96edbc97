//! On the read-only port, a session never waits for the replica that it blocks, the connections of a
//! process share the server that it has locked, and other reads stay fresh.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterStatus, SqlClient, assert_servers_equal, can_log_in, eventually, mysql,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const CONFIG: &str = "[read_only]\nfreshness = \"linearizable\"\nmax_lag_transactions = 10\n";
/// Far more than twice the limit above, at which other sessions leave a replica.
const WRITES: u64 = 100;
const READ: &str = "SELECT n FROM t";
const NO_READ: &str = "SELECT n FROM t WHERE 0";
const READ_COMMITTED: &str = "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";
const SLOW_WRITE: &str = "INSERT INTO app.filler (data) SELECT REPEAT('x', 4000000)";
const SNAPSHOT: &str = "START TRANSACTION WITH CONSISTENT SNAPSHOT";

struct Fixture {
    cluster: Cluster,
    replicas: Vec<NodeId>,
    writer: SqlClient,
    value: u64,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn locks_and_snapshots_survive_the_lag_that_they_cause() {
    let (cluster, _certs) =
        Cluster::start_with_session_migration("stable-views", BINARY, CONFIG).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut writer = cluster.node(primary).root().await;
    let setup = [
        "GRANT RELOAD, BACKUP_ADMIN ON *.* TO app",
        "CREATE TABLE app.t (id INT PRIMARY KEY, n INT)",
        "CREATE TABLE app.filler (id SERIAL PRIMARY KEY, data LONGBLOB)",
        "INSERT INTO app.t VALUES (1, 0)",
    ];
    writer.run_all(&setup).await;
    // The nodes learn the password from a login with TLS, which `SqlClient` does not use.
    for port in cluster.read_write_ports() {
        assert!(can_log_in(&mysql().await, ("app", "app"), port, "REQUIRED"));
    }
    let mut fixture = Fixture {
        replicas: cluster.others(primary),
        cluster,
        writer,
        value: 0,
    };
    fixture
        .check_own_view(&["LOCK TABLES t READ"], "UNLOCK TABLES")
        .await;
    fixture
        .check_new_view(&["BEGIN", "SELECT 1 FROM DUAL"], &[])
        .await;
    fixture
        .check_new_view(&["LOCK INSTANCE FOR BACKUP"], &[])
        .await;
    fixture
        .check_new_view(&["LOCK TABLES t READ"], &[SNAPSHOT])
        .await;
    fixture.check_own_view(&[SNAPSHOT, READ], "ROLLBACK").await;
    fixture.check_shared_snapshot().await;
    fixture
        .check_own_view(&["SET autocommit = 0", READ], "COMMIT")
        .await;
    for begin in [
        &[READ_COMMITTED, SNAPSHOT, READ][..],
        &[READ_COMMITTED, "BEGIN", READ],
        &["BEGIN", NO_READ],
        &["BEGIN", NO_READ, "SAVEPOINT a"],
    ] {
        fixture.check_no_view(begin).await;
    }
    fixture.cluster.stop();
}

impl Fixture {
    /// Opens a session on the read-only port of a replica's node.
    async fn connect(&self, replica: usize) -> SqlClient {
        let port = self.cluster.node(self.replicas[replica]).ports.read_only;
        SqlClient::connect(port).await.expect("failed to connect")
    }

    async fn catch_up(&self) {
        assert_servers_equal(&self.cluster.sockets(), TIMEOUT).await;
        let is_reported = eventually(TIMEOUT, async || {
            let statuses = self.cluster.statuses().await;
            let mut nodes = statuses.values().flat_map(ClusterStatus::nodes);
            nodes.all(|node| node["lag_transactions"] == 0)
        });
        assert!(is_reported.await, "a node still reports lag");
    }

    /// Commits DDL, which any open transaction on the table blocks, and then many writes.
    async fn write(&mut self) {
        self.writer
            .run_all(&["ALTER TABLE app.t COMMENT 'changed'"])
            .await;
        for _ in 0..WRITES {
            self.writer.run_all(&["UPDATE app.t SET n = n + 1"]).await;
        }
        self.value += WRITES;
    }

    async fn check_own_view(&mut self, begin: &[&str], end: &str) {
        self.catch_up().await;
        let (mut session, before) = (self.connect(0).await, self.value);
        session.run_all(begin).await;
        self.write().await;
        assert_eq!(read(&mut session).await, before, "{begin:?}");
        assert_eq!(
            read(&mut self.connect(0).await).await,
            self.value,
            "another client"
        );
        assert_eq!(read(&mut session).await, before, "{begin:?}");
        session.run_all(&[end]).await;
        assert_eq!(read(&mut session).await, self.value, "after {end}");
    }

    /// The commands in `before` fix no view that outlasts those in `after`.
    async fn check_new_view(&mut self, before: &[&str], after: &[&str]) {
        self.catch_up().await;
        let mut session = self.connect(0).await;
        session.run_all(before).await;
        // The replica needs a moment for the first of these, so a read that does not wait is stale.
        self.writer
            .run_all(&[SLOW_WRITE, "UPDATE app.t SET n = n + 1"])
            .await;
        self.value += 1;
        session.run_all(after).await;
        assert_eq!(read(&mut session).await, self.value, "{before:?}");
    }

    /// The workers connect before and after the lock, and through both nodes.
    async fn check_shared_snapshot(&mut self) {
        self.catch_up().await;
        let mut workers = vec![self.connect(0).await, self.connect(1).await];
        let (mut holder, before) = (self.connect(0).await, self.value);
        holder.run_all(&["FLUSH TABLES WITH READ LOCK"]).await;
        self.write().await;
        workers.extend([self.connect(0).await, self.connect(1).await]);
        for worker in &mut workers {
            worker.run_all(&["SET wait_timeout = 1000", SNAPSHOT]).await;
        }
        assert_eq!(
            read(&mut self.connect(0).await).await,
            self.value,
            "another client"
        );

        let mut pinned = self.connect(1).await;
        pinned.run_all(&["DO GET_LOCK('a', 0)"]).await;
        let refusal = pinned
            .run(SNAPSHOT)
            .await
            .expect_err("a snapshot on another server");
        assert!(refusal.to_string().contains("GET_LOCK"), "{refusal}");

        for worker in &mut workers {
            assert_eq!(read(worker).await, before, "a worker");
        }
        holder.run_all(&["UNLOCK TABLES"]).await;
        drop(workers);
        let mut later = self.connect(1).await;
        later.run_all(&[SNAPSHOT]).await;
        assert_eq!(
            read(&mut later).await,
            self.value,
            "a snapshot after the lock"
        );
    }

    /// The transaction blocks its replica and has no snapshot, so its read must see new commits, or fail.
    async fn check_no_view(&mut self, begin: &[&str]) {
        self.catch_up().await;
        let mut session = self.connect(0).await;
        session.run_all(begin).await;
        self.write().await;
        if let Ok(value) = session.value(READ).await {
            assert_eq!(value, self.value.to_string(), "{begin:?}");
        }
    }
}

async fn read(session: &mut SqlClient) -> u64 {
    let value = session.value(READ).await.expect(READ);
    value.parse().expect("the value is not a number")
}
