//! A standalone proxy runs an online schema change with the client's own account and settings, and learns its result.

use futures_util::future::join_all;
use quorate_tests::{Release, Signal, SqlClient, SqlError, eventually, messages, released_binary};

use super::{
    TIMEOUT, create_large_table, indexes, restart_node, resume, spawn_statement, start_and_pause,
    start_cluster, start_version, start_with_policy, start_with_settings,
};
use crate::BINARY;

const ALTER: &str = "ALTER TABLE t ADD INDEX by_name (name)";

#[tokio::test]
async fn change_has_the_settings_and_the_role_of_its_session() {
    let (cluster, _certs) = start_with_policy("alter-settings", 1, "online_or_plain").await;
    let proxy = cluster.start_proxy().await;
    let mut root = cluster
        .node(cluster.wait_for_primary(TIMEOUT).await)
        .root()
        .await;
    root.run_all(&[
        "CREATE ROLE `schlüssel`",
        "CREATE USER deploy IDENTIFIED BY 'deploy'",
        "GRANT ALL ON app.* TO `schlüssel`",
        "GRANT `schlüssel` TO deploy",
        "CREATE DATABASE plain",
        "USE plain",
    ])
    .await;
    create_large_table(&mut root, "t").await;
    create_large_table(&mut proxy.connect().await, "t").await;
    let mut sql = proxy.connect_to_socket("deploy", "deploy").await.unwrap();
    sql.run_all(&["SET ROLE ALL; USE app"]).await;
    for (setting, change) in [
        ("foreign_key_checks = 0", "ADD INDEX (n)"),
        (
            "NAMES utf8mb4, character_set_results = NULL",
            "MODIFY n BIGINT COMMENT 'größe'",
        ),
        (
            "sql_mode = CONCAT('TRADI', 'TIONAL')",
            "ADD d DATE DEFAULT '2026-02-28', FORCE",
        ),
        (
            "time_zone = '+09:00', wait_timeout = GREATEST(1, 90)",
            "MODIFY at DATETIME",
        ),
        ("NAMES latin1", "MODIFY n INT"),
    ] {
        let file = format!("SET {setting}; ALTER TABLE t {change}");
        let info = sql.run_for_info(&file).await.expect(&file);
        assert!(info.ends_with("Quorate: online"), "{file}: {info}");
        root.run_all(&[&file]).await;
        for read in ["SHOW CREATE TABLE t", "SELECT MAX(at) FROM t"] {
            assert_eq!(sql.rows(read).await, root.rows(read).await, "{file}");
        }
    }
    root.run_all(&[
        "CREATE USER single WITH MAX_USER_CONNECTIONS 1",
        "GRANT ALL ON app.* TO single",
    ])
    .await;
    let mut single = proxy.connect_to_socket("single", "").await.unwrap();
    let info = single
        .run_for_info("ALTER TABLE app.t DROP d, FORCE")
        .await
        .unwrap();
    assert!(info.contains("Quorate: not online"), "{info}");
    cluster.stop();
}

#[tokio::test]
async fn client_gets_its_result_whichever_node_is_lost() {
    let (mut cluster, _certs) = start_cluster("alter-lost-node").await;
    let proxy = cluster.start_proxy().await;
    create_large_table(&mut proxy.connect().await, "t").await;
    // A repeated statement would add another index.
    for (signal, is_proxy_frozen, expected) in [
        (Signal::KILL, false, "n"),
        (Signal::TERM, false, "n,n_2"),
        (Signal::KILL, true, "n,n_2,n_3"),
    ] {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let pending = start_and_pause(
            &cluster,
            proxy.connect().await,
            "ALTER TABLE t ADD INDEX (n)",
        )
        .await;
        if is_proxy_frozen {
            proxy.signal(Signal::STOP);
        }
        cluster.node(primary).signal(signal);
        cluster.node_mut(primary).wait_for_exit(TIMEOUT).await;
        cluster.kill_node(primary).await;
        resume(&cluster).await;
        assert!(eventually(TIMEOUT, async || indexes(&cluster).await == expected).await);
        proxy.signal(Signal::CONT);
        let result = pending.await.unwrap().1;
        assert_eq!(
            (result, indexes(&cluster).await.as_str()),
            (Ok(()), expected)
        );
        restart_node(&mut cluster, primary).await;
    }
    cluster.stop();
}

/// The sessions that wait for a change exceed the number of unread requests that an HTTP/2 connection tolerates.
#[tokio::test(flavor = "multi_thread")]
async fn burst_of_changes_gets_true_results_while_the_nodes_stall() {
    const SESSIONS: usize = 200;
    let (cluster, _certs) = start_cluster("alter-burst").await;
    let proxy = cluster.start_proxy().await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["SET GLOBAL max_connections = 1000"]).await;
    create_large_table(&mut proxy.connect().await, "t").await;
    let mut pending = vec![start_and_pause(&cluster, proxy.connect().await, ALTER).await];
    for _ in 1..SESSIONS {
        pending.push(spawn_statement(proxy.connect().await, ALTER));
    }
    let results = cluster.with_stalls(async {
        wait_for_waiting_sessions(&mut root, SESSIONS * 3 / 4).await;
        resume(&cluster).await;
        join_all(pending).await
    });
    let results = tokio::time::timeout(5 * TIMEOUT, results).await.unwrap();
    for result in results.into_iter().map(|finished| finished.unwrap().1) {
        let is_true = matches!(result, Ok(()) | Err(SqlError::Server { code: 1061, .. }));
        assert!(is_true, "{result:?}");
    }
    assert_eq!(indexes(&cluster).await, "by_name");
    assert!(!proxy.log().contains(" WARN "), "{}", proxy.log());
    cluster.stop();
}

/// A node that ignores hosts would check the second login against another account than the first.
#[tokio::test]
async fn change_is_refused_if_the_nodes_ignore_hosts() {
    let settings = "alter_table = 'online_or_plain'\nhost_restrictions = 'ignore'";
    let (cluster, _certs) = start_with_settings(BINARY, "alter-ignore", 1, settings).await;
    let proxy = cluster.start_proxy().await;
    let mut sql = proxy.connect().await;
    create_large_table(&mut sql, "t").await;
    let result = sql.run(ALTER).await;
    let is_refused = matches!(result, Err(SqlError::Server { code: 1105, .. }));
    assert!(is_refused, "{result:?}");
    // This would fail if the index existed.
    sql.run_all(&[&format!("{ALTER}, ALGORITHM=DEFAULT")]).await;
    cluster.stop();
}

#[tokio::test]
async fn change_needs_the_privilege_and_can_be_killed() {
    check_privileges_and_kills(BINARY, BINARY).await;
}

#[tokio::test]
async fn released_proxy_and_nodes_work_during_an_upgrade() {
    let old = released_binary(Release::V0_5_0).await;
    check_privileges_and_kills(&old, BINARY).await;
    check_privileges_and_kills(BINARY, &old).await;
}

/// Returns once at least this many connections to the server of `root` wait for a change.
async fn wait_for_waiting_sessions(root: &mut SqlClient, count: usize) {
    let waiting = "SELECT COUNT(*) FROM performance_schema.processlist WHERE USER = 'app' AND STATE = 'User sleep'";
    let has_all = async || {
        let found = root.value(waiting).await;
        found.is_ok_and(|found| found.parse().is_ok_and(|found: usize| found >= count))
    };
    assert!(eventually(TIMEOUT, has_all).await);
}

async fn check_privileges_and_kills(node_binary: &str, proxy_binary: &str) {
    let (cluster, _certs) = start_version(node_binary, "alter-standalone", 3, "online").await;
    let proxy = cluster.start_proxy_of(proxy_binary).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut killer = proxy.connect().await;
    create_large_table(&mut killer, "t").await;
    cluster
        .node(primary)
        .root()
        .await
        .run_all(&["CREATE USER reader", "GRANT SELECT ON app.* TO reader"])
        .await;
    let mut reader = SqlClient::connect_as(proxy.read_write, "reader", None, Some("app"))
        .await
        .expect("the session has failed");
    assert!(matches!(
        reader.run(ALTER).await,
        Err(SqlError::Server { code: 1142, .. })
    ));

    for (kill, new_primary) in [
        ("KILL QUERY", None),
        ("KILL CONNECTION", None),
        ("KILL QUERY", Some(cluster.others(primary)[1])),
    ] {
        let mut sql = proxy.connect().await;
        let id = match new_primary {
            Some(_) => sql.driver_id().to_string(),
            None => sql
                .value("SELECT CONNECTION_ID()")
                .await
                .expect("the session has failed"),
        };
        let pending = start_and_pause(&cluster, sql, ALTER).await;
        if let Some(node) = new_primary {
            cluster.switch_over(node).await;
            let mut root = cluster.node(node).root().await;
            wait_for_waiting_sessions(&mut root, 1).await;
        }
        killer.run_all(&[&format!("{kill} {id}")]).await;
        let result = tokio::time::timeout(TIMEOUT, pending)
            .await
            .expect("the session has failed")
            .expect("the session has failed")
            .1;
        let is_cancelled = match kill {
            "KILL CONNECTION" => {
                matches!(&result, Err(SqlError::Unknown(text)) if text.contains(messages::TABLE_UNCHANGED))
            }
            _ => matches!(result, Err(SqlError::Server { code: 1317, .. })),
        };
        assert!(is_cancelled, "{kill}: {result:?}");
    }

    let pending = start_and_pause(
        &cluster,
        proxy.connect().await,
        "ALTER TABLE t ADD INDEX by_n (n)",
    )
    .await;
    cluster.switch_over(cluster.others(primary)[0]).await;
    resume(&cluster).await;
    let (mut sql, result) = pending.await.expect("the session has failed");
    assert_eq!((result, indexes(&cluster).await.as_str()), (Ok(()), "by_n"));
    sql.run_all(&["DELETE FROM t LIMIT 1"]).await;
    cluster.stop();
}
