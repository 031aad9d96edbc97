//! `super_read_only` does not block XA statements, so the read-only port must keep them from a replica.

use quorate_tests::{
    Cluster, ClusterOptions, EntryPoint, SqlClient, SqlError, assert_servers_equal,
    client_port_tls_config, eventually,
};

use super::{TABLES, TIMEOUT, run_sql, wait_until_served_by};
use crate::BINARY;

/// The statements of one session, each with its error code or 0.
const STATEMENTS: [(&str, u16); 19] = [
    ("XA RECOVER", 0),
    ("XA COMMIT 'prepared'", 1792),
    ("XA ROLLBACK 'prepared'", 1792),
    ("DO 1; XA COMMIT 'prepared'", 1792),
    ("BEGIN", 0),
    ("XA COMMIT 'prepared'", 1399),
    // This statement fails after it has ended the transaction.
    ("CALL commits_and_fails()", 1146),
    ("XA COMMIT 'prepared'", 1792),
    ("XA START 'own'", 0),
    ("SELECT id FROM t", 0),
    ("XA END 'own'", 0),
    ("XA PREPARE 'own'", 1792),
    ("XA ROLLBACK 'prepared'", 1399),
    ("XA ROLLBACK 'own'", 0),
    ("XA START 'own'", 0),
    ("SELECT id FROM t", 0),
    ("XA END 'own'", 0),
    ("XA COMMIT 'own' ONE PHASE", 0),
    ("XA COMMIT 'prepared' ONE PHASE", 1792),
];

/// Covers threat A8.
#[tokio::test(flavor = "multi_thread")]
async fn xa_statements_do_not_change_a_replica() {
    let certs = tempfile::tempdir().expect("failed to create a temporary directory");
    let options = ClusterOptions {
        config: client_port_tls_config(&certs.path().join("ports"), BINARY),
        entry: EntryPoint::for_test("read-only-xa"),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("read-only-xa", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let replica = cluster.others(primary)[0];
    let setup = [
        "GRANT XA_RECOVER_ADMIN ON *.* TO app",
        "CREATE PROCEDURE app.commits_and_fails() BEGIN COMMIT; SELECT * FROM app.missing; END",
        "XA START 'prepared'",
        "INSERT INTO app.t VALUES (4)",
        "XA END 'prepared'",
        "XA PREPARE 'prepared'",
    ];
    run_sql(&cluster, primary, &[TABLES, &setup].concat()).await;
    let mut root = cluster.node(replica).root().await;
    let has_arrived = eventually(TIMEOUT, async || root.value("XA RECOVER").await.is_ok());
    assert!(has_arrived.await, "the transaction was not replicated");
    let port = cluster.node(replica).ports.read_only;
    wait_until_served_by(&cluster, port, replica).await;

    let mut sql = SqlClient::connect(port).await.expect("failed to connect");
    for (statement, expected) in STATEMENTS {
        let code = match sql.run(statement).await {
            Ok(()) => 0,
            Err(SqlError::Server { code, .. }) => code,
            Err(error) => panic!("{statement}: {error}"),
        };
        assert_eq!(code, expected, "{statement}");
    }
    run_sql(&cluster, primary, &["XA COMMIT 'prepared'"]).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}
