//! Tests that foreign key actions take effect even when several threads concurrently open a parent
//! table for the first time.

use std::ops::Range;

use quorate_tests::{Cluster, Signal, SqlClient, assert_servers_equal, eventually};
use quorate_types::NodeId;

use super::{CHECK_DISABLED, TIMEOUT, start, tag_datadirs, was_cloned};

/// The number of concurrent clients. Each parent table has one row per client. The first use of a
/// parent table is a race that goes wrong about one time in three.
const CLIENTS: usize = 4;
/// The parent tables whose child tables already exist when the replica restarts.
const EXISTING: Range<usize> = 0..12;
/// The parent tables whose child tables are created while the replica catches up.
const ADDED_LATER: Range<usize> = 12..24;
/// The parent tables that are first written after the restarted server has become the primary.
const ON_NEW_PRIMARY: Range<usize> = 24..36;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_key_actions_survive_a_restart() {
    let (mut cluster, primary) = start("cascades", 3, CHECK_DISABLED).await;
    let replica = cluster.others(primary)[0];
    let mut admin = cluster.connect(primary).await;
    for n in 0..ON_NEW_PRIMARY.end {
        let create = format!("CREATE TABLE p{n} (id INT PRIMARY KEY)");
        let fill = format!("INSERT INTO p{n} VALUES (0), (1), (2), (3)");
        admin.run_all(&[&create, &fill]).await;
        if !ADDED_LATER.contains(&n) {
            create_children(&mut admin, n).await;
        }
    }
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    tag_datadirs(&cluster, &[replica]);
    cluster.node(replica).signal(Signal::TERM);
    cluster.node_mut(replica).wait_for_exit(TIMEOUT).await;

    let mut clients = connect_clients(&cluster, primary).await;
    for n in EXISTING.chain(ADDED_LATER) {
        if ADDED_LATER.contains(&n) {
            create_children(&mut admin, n).await;
        }
        // Transactions that overlap on the primary are applied in parallel.
        for (id, client) in clients.iter_mut().enumerate() {
            client.run_all(&["BEGIN", &change_parent(n, id)]).await;
        }
        for client in &mut clients {
            client.run_all(&["COMMIT"]).await;
        }
    }
    cluster.node_mut(replica).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    let switchover = ["switchover", "--to", &replica.to_string()];
    // The replica is eligible once the tables that it created while catching up have been compared.
    let switched = eventually(TIMEOUT, async || {
        cluster.run_command(primary, &switchover).await.is_ok()
    });
    assert!(switched.await, "the switchover never succeeded");

    let mut clients = connect_clients(&cluster, replica).await;
    for n in ON_NEW_PRIMARY {
        let changes = clients.iter_mut().enumerate();
        let changes =
            changes.map(async |(id, client)| client.run_all(&[&change_parent(n, id)]).await);
        futures_util::future::join_all(changes).await;
    }
    let mut orphans = Vec::new();
    for tables in [EXISTING, ADDED_LATER, ON_NEW_PRIMARY] {
        orphans.push(count_orphans(&mut clients[0], tables).await);
    }
    assert_eq!(orphans, [0, 0, 0]);
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert!(!was_cloned(&cluster, replica));
    cluster.stop();
}

async fn connect_clients(cluster: &Cluster, node: NodeId) -> Vec<SqlClient> {
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut client = cluster.connect(node).await;
        // Gap locks in the child's index would make the open transactions wait for each other.
        client
            .run_all(&["SET SESSION transaction_isolation = 'READ-COMMITTED'"])
            .await;
        clients.push(client);
    }
    clients
}

/// Creates a child and a grandchild table with foreign key checks off, as a dump does, so that no
/// insert opens the parent table.
async fn create_children(session: &mut SqlClient, n: usize) {
    let action = [
        "ON DELETE CASCADE",
        "ON DELETE SET NULL",
        "ON UPDATE CASCADE",
    ][n % 3];
    let statements = [
        "SET foreign_key_checks = 0",
        &format!(
            "CREATE TABLE c{n} (id INT PRIMARY KEY, k INT, FOREIGN KEY (k) REFERENCES p{n} (id) {action})"
        ),
        &format!(
            "CREATE TABLE g{n} (k INT PRIMARY KEY, FOREIGN KEY (k) REFERENCES c{n} (id) ON DELETE CASCADE)"
        ),
        &format!("INSERT INTO c{n} VALUES (0, 0), (1, 1), (2, 2), (3, 3)"),
        &format!("INSERT INTO g{n} VALUES (0), (1), (2), (3)"),
    ];
    session.run_all(&statements).await;
}

fn change_parent(n: usize, id: usize) -> String {
    match n % 3 {
        2 => format!("UPDATE p{n} SET id = id + 10 WHERE id = {id}"),
        _ => format!("DELETE FROM p{n} WHERE id = {id}"),
    }
}

async fn count_orphans(session: &mut SqlClient, tables: Range<usize>) -> u64 {
    let mut orphans = 0;
    for n in tables {
        let sql = format!(
            "SELECT (SELECT COUNT(*) FROM c{n} WHERE k IS NOT NULL AND k NOT IN (SELECT id FROM p{n})) \
             + (SELECT COUNT(*) FROM g{n} WHERE k NOT IN (SELECT id FROM c{n}))"
        );
        let count = session.value(&sql).await.expect(&sql);
        orphans += count.parse::<u64>().expect("parse the count");
    }
    orphans
}
