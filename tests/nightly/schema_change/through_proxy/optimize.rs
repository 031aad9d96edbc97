//! `OPTIMIZE TABLE` rebuilds a large table online, and has the result and the privileges of MySQL's statement.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder};
use quorate_tests::{Cluster, SqlClient, assert_servers_equal};

use super::{
    TIMEOUT, connect, create_large_table, last_change, resume, start_and_pause, start_cluster,
};

type Row = (String, String, String, String);

/// Returns the results of `sql` as a query and as a prepared statement, or their errors.
async fn results(port: u16, user: &str, sql: &str) -> [Result<Vec<Row>, String>; 2] {
    let options = OptsBuilder::default()
        .ip_or_hostname("127.0.0.1")
        .tcp_port(port)
        .prefer_socket(false)
        .user(Some(user))
        .db_name(Some("app"));
    let mut session = Conn::new(options).await.expect("failed to log in");
    let mut results = [session.query(sql).await, session.exec(sql, ()).await];
    for rows in results.iter_mut().flatten() {
        // MySQL repeats the messages of a failed table for the next one.
        rows.retain(|row: &Row| row.0 == "app.dated" || !row.3.contains("'posted'"));
    }
    let next: Option<u8> = session.query_first("SELECT 7").await.expect(sql);
    assert_eq!(next, Some(7));
    // The denial names the client's address, which differs through a port.
    results.map(|result| result.map_err(|error| error.to_string().split('@').take(1).collect()))
}

async fn logged_optimizations(root: &mut SqlClient) -> Vec<String> {
    let files = root.rows("SHOW BINARY LOGS").await.expect("list the files");
    let mut statements = Vec::new();
    for file in files {
        let events = root
            .rows(&format!("SHOW BINLOG EVENTS IN '{}'", file[0]))
            .await;
        let texts = events.expect("read the binlog").into_iter().flatten();
        statements.extend(texts.filter(|text| text.contains("OPTIMIZE")));
    }
    statements
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn optimize_runs_online_with_the_result_of_mysql() {
    let (cluster, _certs) = start_cluster("optimize").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let (mut root, ports) = (
        cluster.node(primary).root().await,
        cluster.node(primary).ports,
    );
    for table in ["app.t", "app.keyless", "app.dated"] {
        create_large_table(&mut root, table).await;
    }
    root.run_all(&[
        "ALTER TABLE app.keyless DROP PRIMARY KEY",
        "CREATE TABLE app.small (id INT PRIMARY KEY)",
        "SET sql_mode = ''",
        "ALTER TABLE app.dated ADD posted DATETIME NOT NULL DEFAULT '0000-00-00 00:00:00'",
        "CREATE USER writer, designer, operator",
        "GRANT SELECT, INSERT, RELOAD ON *.* TO operator",
        "GRANT SELECT, INSERT ON app.* TO writer",
        "GRANT SELECT, ALTER, CREATE, DROP, INDEX ON app.* TO designer",
    ])
    .await;
    let cases = [
        ("designer", "OPTIMIZE TABLE t"),
        ("writer", "OPTIMIZE TABLE t, mysql.user"),
        ("writer", "OPTIMIZE TABLE t, app.t"),
        ("writer", "OPTIMIZE TABLE t"),
        ("writer", "OPTIMIZE TABLES small, missing, app.`t`, keyless"),
        ("writer", "OPTIMIZE TABLE dated, t"),
        ("writer", "DO 1; OPTIMIZE TABLE t; DO 2"),
    ];
    let mut through_port = Vec::new();
    for (user, sql) in cases {
        through_port.push(results(ports.read_write, user, sql).await);
        let is_allowed = through_port.iter().any(|[result, _]| result.is_ok());
        assert_eq!(last_change(&cluster).await.is_null(), !is_allowed, "{sql}");
    }
    let logged = logged_optimizations(&mut root).await;
    let is_plain = |name: &str| logged.iter().any(|sql| sql.ends_with(name));
    assert!(is_plain("small") && is_plain("keyless"), "{logged:?}");
    assert!(!is_plain(" t") && !is_plain("`t`"), "{logged:?}");
    for ((user, sql), result) in cases.into_iter().zip(through_port) {
        assert_eq!(result, results(ports.mysql, user, sql).await, "{sql}");
    }

    let mut sql = connect(&cluster, primary).await;
    let before = logged_optimizations(&mut root).await.len();
    root.run_all(&["SET GLOBAL innodb_optimize_fulltext_only = ON"])
        .await;
    sql.run_all(&["OPTIMIZE TABLE t"]).await;
    root.run_all(&["SET GLOBAL innodb_optimize_fulltext_only = OFF"])
        .await;
    sql.run_all(&["LOCK TABLES t WRITE", "OPTIMIZE TABLE t", "UNLOCK TABLES"])
        .await;
    assert_eq!(logged_optimizations(&mut root).await.len(), before + 2);

    assert_refusals_match(&cluster, [ports.read_write, ports.mysql]).await;

    let pending = start_and_pause(&cluster, sql, "OPTIMIZE TABLE small, t").await;
    let switched = cluster.run_command(primary, &["switchover"]).await;
    switched.expect("failed to switch over");
    resume(&cluster).await;
    let result = pending.await.expect("the statement's task panicked").1;
    assert!(result.is_ok(), "{result:?}");
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

/// Checks the sessions in which MySQL would still run `ANALYZE TABLE`.
async fn assert_refusals_match(cluster: &Cluster, ports: [u16; 2]) {
    let last = last_change(cluster).await;
    for (before, after) in [
        (
            "SET transaction_read_only = ON",
            "SET transaction_read_only = OFF",
        ),
        ("FLUSH TABLES WITH READ LOCK", "UNLOCK TABLES"),
    ] {
        let mut results = Vec::new();
        for port in ports {
            let mut sql = SqlClient::connect_as(port, "operator", None, None)
                .await
                .expect("log in");
            sql.run_all(&[before]).await;
            results.push(format!("{:?}", sql.rows("OPTIMIZE TABLE app.t").await));
            sql.run_all(&[after]).await;
        }
        assert_eq!(results[0], results[1], "{before}");
    }
    assert_eq!(last_change(cluster).await, last);
}
