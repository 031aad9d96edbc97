//! A statement that a user has cancelled is not executed again when the primary changes.

use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, Signal, SqlClient, SqlError, assert_servers_equal,
    client_port_tls_config, eventually,
};

use super::raw_session::{RawSession, StatementResult};
use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const ROWS: u32 = 150_000;
/// Changes all rows, and then waits at the last one, so that the rollback takes seconds.
const MISTAKE: &str = "UPDATE goods FORCE INDEX (PRIMARY) SET price = 0";
const ER_QUERY_INTERRUPTED: u16 = 1317;

/// The way in which the `KILL` reaches mysqld.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Killer {
    SamePort,
    OtherNode,
    Socket,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Switchover,
    Crash,
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_statement_is_not_retried() {
    let dir = tempfile::tempdir().expect("create a directory");
    let options = ClusterOptions {
        config: client_port_tls_config(&dir.path().join("certs"), BINARY),
        proxies: true,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("cancellation", BINARY, options).await;
    let proxy = cluster.start_proxy().await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let fill = format!(
        "INSERT INTO app.goods WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {ROWS}) \
         SELECT n, n FROM s"
    );
    let mut root = cluster.node(primary).root().await;
    for sql in [
        "CREATE TABLE app.goods (id INT PRIMARY KEY, price INT, KEY (price), KEY (price, id DESC))",
        &format!("SET cte_max_recursion_depth = {ROWS}"),
        &fill,
    ] {
        root.run_within(sql, TIMEOUT).await.expect(sql);
    }
    for (is_standalone, killer, kind, fault) in [
        (false, Killer::SamePort, "QUERY", Fault::Switchover),
        (false, Killer::Socket, "QUERY", Fault::Switchover),
        (true, Killer::Socket, "QUERY", Fault::Switchover),
        (true, Killer::SamePort, "CONNECTION", Fault::Switchover),
        (true, Killer::SamePort, "QUERY", Fault::Crash),
        (false, Killer::OtherNode, "QUERY", Fault::Crash),
    ] {
        let port = is_standalone.then_some(proxy.read_write);
        let result = cancel_and_lose(&cluster, port, killer, kind, fault).await;
        let expected = match kind {
            "QUERY" => ER_QUERY_INTERRUPTED,
            _ => 2013,
        };
        let case = format!("{is_standalone} {killer:?} {kind} {fault:?}");
        assert_eq!(result, [StatementResult::Error(expected)], "{case}");
        let mut sql = proxy.connect().await;
        let changed = sql.value("SELECT COUNT(*) FROM goods WHERE price = 0");
        assert_eq!(changed.await.as_deref(), Ok("0"), "{case}");
    }
    cluster.stop();
}

/// Cancels the mistake, loses the primary during its rollback, and returns its result.
async fn cancel_and_lose(
    cluster: &Cluster,
    port: Option<u16>,
    killer: Killer,
    kind: &str,
    fault: Fault,
) -> Vec<StatementResult> {
    cluster.wait_until_healthy(TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let others = cluster.others(primary);
    let port = port.unwrap_or(cluster.node(others[0]).ports.read_write);
    let mut session = RawSession::connect(port, 0).await;
    let mut root = cluster.node(primary).root().await;
    let mut holder = cluster.node(primary).root().await;
    let lock = format!("SELECT id FROM app.goods WHERE id = {ROWS} FOR UPDATE");
    holder.run_all(&["BEGIN", &lock]).await;
    let mut other = match killer {
        Killer::SamePort => SqlClient::connect(port).await.expect("connect"),
        Killer::OtherNode => cluster.connect(others[1]).await,
        Killer::Socket => cluster.node(primary).root().await,
    };
    let session_id = session.connection_id;
    let cancel = async {
        let server_id = wait_for_lock_wait(&mut root).await;
        let id = match killer {
            Killer::Socket => server_id.clone(),
            _ => session_id.to_string(),
        };
        other.run_all(&[&format!("KILL {kind} {id}")]).await;
        let state =
            format!("SELECT state FROM information_schema.processlist WHERE id = {server_id}");
        let is_rolling_back = eventually(TIMEOUT, async || {
            root.value(&state).await.as_deref() == Ok("query end")
        });
        assert!(is_rolling_back.await);
        match fault {
            Fault::Switchover => cluster.switch_over(others[1]).await,
            Fault::Crash => cluster.node(primary).signal_mysqld(Signal::KILL),
        }
    };
    let (result, ()) = tokio::join!(session.run(MISTAKE), cancel);
    if kind == "QUERY" {
        assert_eq!(session.run("DO 1").await, [StatementResult::Ok]);
    }
    result
}

/// Waits until a statement waits for a row lock, and returns the server's id of its connection.
async fn wait_for_lock_wait(root: &mut SqlClient) -> String {
    const WAITING: &str = "SELECT processlist_id FROM performance_schema.data_lock_waits \
        JOIN performance_schema.threads ON thread_id = requesting_thread_id";
    let mut id: Result<Vec<Vec<String>>, SqlError> = Ok(Vec::new());
    let is_waiting = eventually(TIMEOUT, async || {
        id = root.rows(WAITING).await;
        id.as_ref().is_ok_and(|rows| !rows.is_empty())
    });
    assert!(is_waiting.await, "the statement waits for no lock");
    id.expect("list the lock waits").concat().concat()
}
