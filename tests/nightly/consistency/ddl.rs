//! Tests that DDL that depends on the client's session gives the same result on every server,
//! without a clone, and that the check after DDL repairs a replica that differs nevertheless.

use quorate_tests::{
    Cluster, SqlClient, assert_servers_equal, change_without_logging, eventually, messages,
};
use quorate_types::NodeId;

use super::{CHECK_DISABLED, TIMEOUT, start, tag_datadirs, was_cloned};

const ROWS: &str = "VALUES (1, 'about'), (2, 'zebra')";
/// Test cases: a table name, the session setting for its full-text index, and the IDs that a search
/// for both words must find. "about" is a built-in stopword, and "zebra" is the only word in
/// `app.words`.
const INDEXES: [(&str, &str, &str); 4] = [
    ("none", "SET innodb_ft_enable_stopword = OFF", "1,2"),
    (
        "custom",
        "SET innodb_ft_user_stopword_table = 'app/words'",
        "1",
    ),
    ("builtin", "DO 0", "2"),
    ("truncated", "SET innodb_ft_enable_stopword = OFF", "1,2"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_select_keeps_backslashes_under_no_backslash_escapes() {
    let (cluster, primary) = start("ddl-backslashes", 2, CHECK_DISABLED).await;
    tag_datadirs(&cluster, &cluster.others(primary));
    let statements = [
        "SET sql_mode = 'NO_BACKSLASH_ESCAPES'",
        r"CREATE TABLE t (id INT PRIMARY KEY, e ENUM('a\b'), d CHAR(5) DEFAULT 'c\') SELECT 1 id, 'a\b' e",
    ];
    cluster.connect(primary).await.run_all(&statements).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    for socket in cluster.sockets() {
        let mut server = SqlClient::connect_root(&socket).await.expect("connect");
        let rows = server.rows("SELECT e, DEFAULT(d) FROM app.t").await;
        assert_eq!(rows.expect("read"), [[r"a\b", r"c\"]]);
    }
    assert_no_clone(&cluster, primary).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_stopwords_reach_the_replicas() {
    let (cluster, primary) = start("ddl-stopwords", 3, CHECK_DISABLED).await;
    let replicas = cluster.others(primary);
    tag_datadirs(&cluster, &replicas);
    let words = [
        "CREATE TABLE words (value VARCHAR(30) PRIMARY KEY)",
        "INSERT INTO words VALUES ('zebra')",
    ];
    cluster.connect(primary).await.run_all(&words).await;
    for (table, setting, _) in INDEXES {
        let create = format!("CREATE TABLE `{table}` (id INT PRIMARY KEY, body TEXT)");
        let index = format!("CREATE FULLTEXT INDEX body ON `{table}` (body)");
        let fill = format!("INSERT INTO `{table}` {ROWS}");
        let statements = match table {
            "truncated" => [&create, &index, setting, "TRUNCATE truncated", &fill],
            _ => [&create, &fill, setting, &index, "DO 0"],
        };
        cluster.connect(primary).await.run_all(&statements).await;
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    for socket in cluster.sockets() {
        let mut server = SqlClient::connect_root(&socket).await.expect("connect");
        for (table, _, expected) in INDEXES {
            let search = format!(
                "SELECT GROUP_CONCAT(id ORDER BY id) FROM app.`{table}` WHERE MATCH (body) AGAINST ('about zebra')"
            );
            let found = server.value(&search).await.expect(&search);
            assert_eq!(found, expected, "{table} on {}", socket.display());
        }
        let globals =
            "SELECT @@GLOBAL.innodb_ft_enable_stopword, @@GLOBAL.innodb_ft_user_stopword_table";
        assert_eq!(server.rows(globals).await.expect(globals), [["1", "NULL"]]);
    }
    assert_no_clone(&cluster, primary).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_id_default_has_the_clients_value_everywhere() {
    let (cluster, primary) = start("ddl-connection-id", 3, CHECK_DISABLED).await;
    tag_datadirs(&cluster, &cluster.others(primary));
    let statements = [
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t VALUES (1), (2)",
        "ALTER TABLE t ADD w BIGINT DEFAULT (CONNECTION_ID())",
        "ALTER TABLE t ADD x CHAR(30) DEFAULT (CONCAT('c', connection_id ()))",
    ];
    cluster.connect(primary).await.run_all(&statements).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_no_clone(&cluster, primary).await;
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn differing_replica_is_cloned_once_its_disk_has_room() {
    let (cluster, primary) = start("ddl-no-room", 3, CHECK_DISABLED).await;
    let id = cluster.others(primary)[0];
    let replica = cluster.node(id);
    let table = [
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
        "INSERT INTO t VALUES (1, 0)",
    ];
    cluster.connect(primary).await.run_all(&table).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    tag_datadirs(&cluster, &[id]);
    // A sparse file makes the data directory appear as large as its file system.
    let disk = rustix::fs::statvfs(&replica.dir).expect("read the size of the file system");
    let ballast = replica.dir.join("mysql/ballast");
    let file = std::fs::File::create(&ballast).expect("create the file");
    file.set_len(disk.f_blocks * disk.f_frsize)
        .expect("extend the file");
    change_without_logging(replica, "UPDATE app.t SET v = 1").await;
    let alter = ["ALTER TABLE t ADD w INT DEFAULT (id + 1)"];
    cluster.connect(primary).await.run_all(&alter).await;

    let reports_space = async || {
        let status = replica.http_get("/api/status").await;
        status.map(|status| status.contains(messages::REPAIR_NEEDS_SPACE))
    };
    assert!(eventually(TIMEOUT, async || reports_space().await == Some(true)).await);
    assert!(!was_cloned(&cluster, id));

    std::fs::remove_file(&ballast).expect("remove the file");
    assert!(eventually(TIMEOUT, async || was_cloned(&cluster, id)).await);
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert!(eventually(TIMEOUT, async || reports_space().await == Some(false)).await);
    cluster.stop();
}

/// Asserts that no replica was cloned. Runs a switchover first, because that waits for the
/// consistency check after DDL and for any clone that the check causes.
async fn assert_no_clone(cluster: &Cluster, primary: NodeId) {
    cluster.wait_until_healthy(TIMEOUT).await;
    let switched = cluster.run_command(primary, &["switchover"]).await;
    switched.expect("switch over");
    for node in cluster.others(primary) {
        assert!(!was_cloned(cluster, node), "node {node} was cloned");
    }
}
