//! Repeated logins share their account lookups, but a logged change takes effect with the next one.

use std::time::Duration;

use quorate_tests::{Cluster, ClusterOptions, SqlClient, SqlError, run_in_private_network};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const LOOKUPS: &str = "SELECT SUM(COUNT_STAR) FROM performance_schema.events_statements_summary_by_digest \
                       WHERE DIGEST_TEXT RLIKE 'USER_PRIVILEGES|authentication_string'";

async fn log_in(port: u16, user: &str, password: &str) -> Result<SqlClient, SqlError> {
    let mut sql = SqlClient::connect_as(port, user, Some(password), None).await?;
    sql.run("DO 1").await.map(|()| sql)
}

/// Executes `statement`, and returns as soon as all servers have. The first session is the primary's.
async fn change(roots: &mut [SqlClient], statement: &str) {
    roots[0].run_all(&[statement]).await;
    let wait = format!(
        "DO WAIT_FOR_EXECUTED_GTID_SET('{}')",
        roots[0].gtid_executed().await
    );
    for root in roots {
        root.run_all(&[&wait]).await;
    }
}

async fn assert_lookups_are_shared(root: &mut SqlClient, port: u16) {
    let before: u64 = root
        .value(LOOKUPS)
        .await
        .expect("count")
        .parse()
        .expect("a number");
    for _ in 0..200 {
        log_in(port, "app", "app").await.expect("log in");
    }
    let after: u64 = root
        .value(LOOKUPS)
        .await
        .expect("count")
        .parse()
        .expect("a number");
    assert!(
        (1..200).contains(&(after - before)),
        "{before} to {after} lookups"
    );
}

async fn run_logins() {
    let options = ClusterOptions {
        proxies: true,
        machines: true,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("account-cache", BINARY, options).await;
    let (primary, proxy) = (
        cluster.wait_for_primary(TIMEOUT).await,
        cluster.start_proxy().await,
    );
    let (replica, mut roots, mut sessions) = (cluster.others(primary)[0], Vec::new(), Vec::new());
    for node in cluster.upgrade_order().await.into_iter().rev() {
        roots.push(cluster.node(node).root().await);
    }
    let [own, other] = [primary, replica].map(|node| cluster.node(node).ports);
    assert_lookups_are_shared(&mut roots[0], own.read_write).await;
    for (statement, password, is_allowed) in [
        ("CREATE USER {} IDENTIFIED BY 'old'", "old", true),
        // The gate's own address would match this account.
        ("CREATE USER {}@'127.%' IDENTIFIED BY 'near'", "near", false),
        ("ALTER USER {} ACCOUNT LOCK", "old", false),
        (
            "ALTER USER {} IDENTIFIED BY 'old' ACCOUNT UNLOCK",
            "old",
            true,
        ),
        ("ALTER USER {} IDENTIFIED BY 'new'", "new", true),
    ] {
        for port in [
            own.read_write,
            other.read_write,
            other.read_only,
            proxy.read_write,
            proxy.read_only,
            proxy.split,
        ] {
            let user = format!("u{port}");
            // Nothing is cached until the nodes have noticed that the previous statement was executed.
            for _ in 0..10 {
                let _ = log_in(port, &user, "old").await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            change(&mut roots, &statement.replace("{}", &user)).await;
            let login = log_in(port, &user, password).await;
            assert_eq!(
                login.is_ok(),
                is_allowed,
                "{port}: {statement}: {:?}",
                login.err()
            );
            if password == "near" {
                change(&mut roots, &format!("DROP USER {user}@'127.%'")).await;
            }
            sessions.extend(login.ok().filter(|_| password == "new"));
        }
    }
    // A session with an outdated record of its account would be closed.
    cluster.switch_over(replica).await;
    for mut sql in sessions {
        sql.run_all(&["DO 1"]).await;
    }
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn logged_change_applies_to_the_next_login_on_every_port() {
    run_in_private_network(run_logins()).await;
}
