//! Connection limits and password formats behave as on a plain server.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_tests::{
    ClusterOptions, EntryPoint, NodeOnlyFeature, SqlClient, SqlError, eventually, mysql,
    older_mysql,
};
use quorate_types::NodeId;
use tokio::task::JoinSet;

use super::{TIMEOUT, ToolTestbed, error_code};

async fn log_in(port: u16, user: &str) -> Result<SqlClient, SqlError> {
    SqlClient::connect_as(port, user, Some(user), None).await
}

/// Checks that a new session of `user`, whose password is its name, reads from a replica and migrates.
async fn check_session_of(testbed: &ToolTestbed, user: &str) {
    const READ: &str = "SELECT COUNT(*) FROM app.written";
    let ports = &testbed.cluster.node(NodeId(3)).ports;
    let login = (user, user);
    assert!(quorate_tests::can_log_in(
        &mysql().await,
        login,
        ports.read_write,
        "REQUIRED"
    ));
    let mut sql = log_in(testbed.split_ports[2], user).await.expect(user);
    let [before, _] = testbed.cluster.split_port_reads(NodeId(3)).await;
    let uses_replica = eventually(TIMEOUT, async || {
        sql.run_all(&[READ]).await;
        testbed.cluster.split_port_reads(NodeId(3)).await[0] > before
    });
    assert!(uses_replica.await, "{user}");
    testbed.switch_over().await;
    sql.run_all(&["BEGIN", READ, "COMMIT"]).await;
}

/// A replica keeps room only for the sessions that the primary, node 1, has reported to it.
async fn wait_until_reported(testbed: &ToolTestbed, connections: u64) {
    let is_reported = eventually(TIMEOUT, async || {
        let statuses = testbed.cluster.statuses().await;
        let mut primaries = statuses.values().map(|status| status.node(NodeId(1)));
        statuses.len() == 3 && primaries.all(|primary| primary["connections"] == connections)
    });
    assert!(is_reported.await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pool_of_a_failed_node_reconnects_to_a_nearly_full_server() {
    // Slow logins make the migration of the idle sessions last as long as that of thousands.
    let mysqld_extra = ["--max-connections=60", "--init-connect=DO SLEEP(0.5)"];
    let options = ClusterOptions {
        mysqld_extra: mysqld_extra.map(str::to_owned).into(),
        ..ClusterOptions::default()
    };
    // Only a node loses its pool in a failure.
    let mut testbed =
        ToolTestbed::start_with_entry("tools-lost-pool", options, EntryPoint::Nodes).await;
    let ports = testbed.cluster.read_write_ports();
    let open_pool = async |port, size| {
        let open = async |_| {
            let mut sql = log_in(port, "app").await.expect("the client was refused");
            sql.run_all(&["DO 0"]).await;
            sql
        };
        join_all((0..size).map(open)).await
    };
    let _lost = open_pool(ports[0], 12).await;
    let mut surviving = open_pool(ports[2], 24).await;
    wait_until_reported(&testbed, 37).await;

    testbed.cluster.kill_node(NodeId(1)).await;
    let _reopened = open_pool(ports[1], 12).await;
    for sql in &mut surviving {
        sql.run_all(&["DO 0"]).await;
    }
    testbed.writer.finish().await;
    testbed.cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_server_keeps_its_pool_and_admits_administrators() {
    let options = ClusterOptions {
        mysqld_extra: vec!["--max-connections=60".to_owned()],
        ..ClusterOptions::default()
    };
    let testbed = ToolTestbed::start_with_entry(
        "tools-connection-limit",
        options,
        NodeOnlyFeature::ReservedLogins.into(),
    )
    .await;
    let mut root = testbed.root().await;
    root.run_all(&[
        "CREATE ROLE operators",
        "GRANT CONNECTION_ADMIN ON *.* TO operators",
        "CREATE USER dba IDENTIFIED BY 'dba' DEFAULT ROLE operators",
    ])
    .await;
    let (port, mut pool) = (testbed.cluster.node(NodeId(3)).ports.read_write, Vec::new());
    let refusal = loop {
        match log_in(port, "app").await {
            Ok(sql) => pool.push(sql),
            refused => break error_code(&refused),
        }
    };
    assert_eq!((refusal, pool.len() >= 35), (Some(1040), true));
    log_in(port, "dba")
        .await
        .expect("the administrator was refused");
    wait_until_reported(&testbed, 40).await;

    let mut newcomers = JoinSet::new();
    for _ in 0..4 {
        newcomers.spawn(async move {
            let mut admitted = Vec::new();
            while admitted.len() < 40 {
                admitted.extend(log_in(port, "app").await);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
    }
    testbed.switch_over().await;
    for sql in &mut pool {
        sql.run_all(&["DO 0"]).await;
    }
    drop((newcomers, pool));
    testbed.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn native_password_sessions_migrate() {
    let mysqld = older_mysql().await.executable().display().to_string();
    let options = ClusterOptions {
        environment: vec![("QUORATE_MYSQLD".to_owned(), mysqld)],
        mysqld_extra: vec!["--loose-mysql-native-password=ON".to_owned()],
        ..ClusterOptions::default()
    };
    let testbed = ToolTestbed::start_with_entry(
        "tools-native-password",
        options,
        NodeOnlyFeature::NativePasswordMigration.into(),
    )
    .await;
    let mut root = testbed.root().await;
    root.run_all(&[
        "CREATE USER old IDENTIFIED WITH mysql_native_password BY 'old'",
        "GRANT SELECT ON app.* TO old",
    ])
    .await;
    let port = testbed.cluster.node(NodeId(3)).ports.read_write;
    let (mut kept, mut outdated) = (
        log_in(port, "old").await.expect("old"),
        log_in(port, "old").await.expect("old"),
    );
    testbed.switch_over().await;
    kept.run_all(&["DO 0"]).await;
    outdated.run_all(&["SET PASSWORD = 'new'"]).await;
    testbed.switch_over().await;
    assert!(outdated.run("DO 0").await.is_err());
    testbed.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pbkdf2_passwords_can_be_enforced() {
    const FORMATS: &str = "SELECT GROUP_CONCAT(DISTINCT LEFT(authentication_string, 3)) FROM mysql.user \
                           WHERE User LIKE 'quorate%'";
    let testbed = ToolTestbed::start("tools-pbkdf2", ClusterOptions::default()).await;
    let mut root = testbed.root().await;
    root.run_all(&[
        "SET GLOBAL caching_sha2_password_storage_format = 'PBKDF2_SHA512'",
        "CREATE USER fresh IDENTIFIED BY 'fresh'",
        "GRANT SELECT ON app.* TO fresh",
        "ALTER USER app IDENTIFIED BY 'app'",
    ])
    .await;
    assert!(
        eventually(TIMEOUT, async || root.value(FORMATS).await.as_deref()
            == Ok("$B$"))
        .await
    );
    root.run_all(&["SET GLOBAL caching_sha2_password_enforce_storage_format = ON"])
        .await;
    check_session_of(&testbed, "fresh").await;
    testbed.finish().await;

    let options = ClusterOptions {
        mysqld_extra: vec![
            "--caching-sha2-password-storage-format=PBKDF2_SHA512".to_owned(),
            "--caching-sha2-password-enforce-storage-format=ON".to_owned(),
        ],
        ..ClusterOptions::default()
    };
    ToolTestbed::start("tools-pbkdf2-from-start", options)
        .await
        .finish()
        .await;
}
