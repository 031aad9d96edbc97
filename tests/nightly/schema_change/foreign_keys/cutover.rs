//! A failover between any two statements of the cutover leaves no gap in enforcement.
//!
//! The primary sends a statement to the other nodes only after the previous one was accepted. The relays cut its links
//! when they see the text of a chosen statement, so exactly the earlier statements are accepted.

use quorate_tests::{Cluster, ClusterOptions, Release, SqlClient, eventually, released_binary};
use quorate_types::GtidSet;

use super::tables::{BOTH_DIRECTIONS, CHILD_KEY, Layout, PARENT_KEY, TwinTables};
use super::workload::{DELETE_BOTTOM_UP, REPLACE_PARENT, Workload};
use super::{PendingAlter, TIMEOUT, start_cluster, start_cluster_of};
use crate::BINARY;

const CHANGE: &str = "MODIFY n BIGINT";

/// For each statement of the cutover, a part of its text in the binlog, without backticks, that is unique to it.
const CUTOVER_STATEMENTS: [&str; 5] = [
    "FOREIGN KEY",
    "DROP COLUMN quorate_copied",
    // The rename that swaps the tables.
    "quorate_alter.t TO ",
    // The server appends a comment to `DROP TABLE`.
    "quorate_altered.t /*",
    // The rename that reattaches the children.
    "quorate_altered.t TO ",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_keys_hold_after_a_failover_between_any_cutover_statements() {
    let (mut cluster, _certs) = start_cluster("alter-fk-cutover", ClusterOptions::default()).await;
    for accepted in 1..CUTOVER_STATEMENTS.len() {
        println!("failover after {accepted} statements of the cutover");
        check_failover_after(&mut cluster, accepted).await;
    }
    cluster.stop();
}

/// All nodes of the release die during the cutover, and return with the current version.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cutover_of_fb3f357d_is_finished_after_an_upgrade() {
    let released = released_binary(Release::FB3F357D).await;
    for first_lost in &CUTOVER_STATEMENTS[1..] {
        println!("upgrade before `{first_lost}`");
        let options = ClusterOptions::default();
        let (mut cluster, _certs) = start_cluster_of(&released, "alter-fk-upgrade", options).await;
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let survivors = cluster.others(primary);
        let mut root = cluster.node(primary).root().await;
        let setup = [PARENT_KEY, CHILD_KEY];
        let tables = TwinTables::create(&mut root, 0, Layout::OneSchema, &setup).await;
        let sql = cluster.connect(primary).await;
        let (_alter, mut blocker) =
            PendingAlter::start_and_block_cutover(&cluster, sql, &tables.online, CHANGE).await;
        cluster.links.cut_at_text(primary, first_lost);
        blocker.run_all(&["COMMIT"]).await;
        let is_cut = eventually(TIMEOUT, async || cluster.links.has_cut_relay(primary));
        assert!(is_cut.await, "the primary never sent `{first_lost}`");
        for id in [survivors[0], survivors[1], primary] {
            cluster.kill_node(id).await;
            cluster.node_mut(id).replace_binary(BINARY.as_ref());
        }

        cluster.links.heal();
        for id in &survivors {
            cluster.node_mut(*id).start(false);
        }
        let next = cluster.wait_for_primary_among(&survivors, TIMEOUT).await;
        let has_ended = eventually(TIMEOUT, async || {
            let status = cluster.node(next).status().await;
            status.is_some_and(|status| status.node(next)["table_change"]["ended"] == "")
        });
        assert!(has_ended.await, "the change has not completed");
        let mut root = cluster.node(next).root().await;
        tables.alter_plain(&mut root, CHANGE).await;
        cluster.node_mut(primary).start(false);
        cluster.wait_until_healthy(TIMEOUT).await;
        tables.assert_equivalent(&cluster).await;
        cluster.stop();
    }
}

/// `LOCK TABLES` does not exclude a backup lock, which then blocks the statements after the swap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_keys_hold_if_a_backup_lock_blocks_the_cutover() {
    const IS_HALF_DONE: &str = "SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS \
         WHERE UNIQUE_CONSTRAINT_SCHEMA = 'quorate_altered'";
    let options = ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    };
    let (cluster, _certs) = start_cluster("alter-fk-backup-lock", options).await;
    let node = cluster.wait_for_primary(TIMEOUT).await;
    let mut backup = cluster.node(node).root().await;
    let setup = [PARENT_KEY, CHILD_KEY];
    let tables = TwinTables::create(&mut backup, 0, Layout::OneSchema, &setup).await;
    let port = cluster.node(node).ports.read_write;
    let workload = Workload::start(port, &tables, &[DELETE_BOTTOM_UP], BOTH_DIRECTIONS).await;
    let sql = cluster.connect(node).await;
    let (alter, mut blocker) =
        PendingAlter::start_and_block_cutover(&cluster, sql, &tables.online, CHANGE).await;
    blocker.run_all(&["COMMIT"]).await;

    // A request that arrives during one statement of the cutover is granted before the next.
    backup.run_all(&["LOCK INSTANCE FOR BACKUP"]).await;
    while backup.value(IS_HALF_DONE).await.is_err() {
        assert!(!alter.is_finished(), "the backup lock missed the swap");
        backup
            .run_all(&["UNLOCK INSTANCE", "LOCK INSTANCE FOR BACKUP"])
            .await;
    }
    let is_restarted = eventually(TIMEOUT, async || backup.run("DO 0").await.is_err());
    assert!(is_restarted.await, "the node did not end its epoch");

    alter.assert_completes_online().await;
    workload.wait_for_rounds(3).await;
    workload.finish().await;
    let mut root = cluster.node(node).root().await;
    tables.alter_plain(&mut root, CHANGE).await;
    tables.assert_equivalent(&cluster).await;
    cluster.stop();
}

/// Kills the primary when the first `accepted` statements of a cutover have been accepted.
async fn check_failover_after(cluster: &mut Cluster, accepted: usize) {
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let survivors = cluster.others(primary);
    let mut root = cluster.node(primary).root().await;
    let server_id = root.value("SELECT @@server_id").await;
    let server_id = server_id.expect("failed to read the server ID");
    let setup = [PARENT_KEY, CHILD_KEY];
    let tables = TwinTables::create(&mut root, accepted, Layout::OneSchema, &setup).await;
    // The port holds each client's statement during the failover, so all of them reach the new primary as soon as it
    // admits writes.
    let port = cluster.node(survivors[0]).ports.read_write;
    let writes = &[DELETE_BOTTOM_UP, REPLACE_PARENT];
    let workload = Workload::start(port, &tables, writes, BOTH_DIRECTIONS).await;
    let sql = cluster.connect(survivors[0]).await;
    let (alter, mut blocker) =
        PendingAlter::start_and_block_cutover(cluster, sql, &tables.online, CHANGE).await;

    let before_cutover = root.gtid_executed().await;
    let first_lost = CUTOVER_STATEMENTS[accepted];
    cluster.links.cut_at_text(primary, first_lost);
    blocker.run_all(&["COMMIT"]).await;
    let is_cut = eventually(TIMEOUT, async || cluster.links.has_cut_relay(primary));
    assert!(is_cut.await, "the primary never sent `{first_lost}`");
    cluster.kill_node(primary).await;

    let next = cluster.wait_for_primary_among(&survivors, TIMEOUT).await;
    let mut root = cluster.node(next).root().await;
    let statements = logged_statements(&mut root, &server_id, &before_cutover).await;
    let steps: Vec<&str> = statements
        .iter()
        .filter_map(|statement| {
            let mut texts = CUTOVER_STATEMENTS.into_iter();
            texts.find(|text| statement.contains(*text))
        })
        .collect();
    // An attempt that exceeded its time limit may precede the interrupted one.
    assert!(
        steps.ends_with(&CUTOVER_STATEMENTS[..accepted]),
        "{statements:#?}"
    );

    workload.wait_for_rounds(1).await;
    alter.assert_completes_online().await;
    workload.wait_for_rounds(6).await;
    workload.finish().await;
    tables.alter_plain(&mut root, CHANGE).await;
    cluster.links.heal();
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(TIMEOUT).await;
    tables.assert_equivalent(cluster).await;
}

/// Returns the statements in the binlog that originated on `server_id` and are not in `skipped`, without backticks.
async fn logged_statements(
    root: &mut SqlClient,
    server_id: &str,
    skipped: &GtidSet,
) -> Vec<String> {
    let files = root.rows("SHOW BINARY LOGS").await;
    let (mut statements, mut is_skipped) = (Vec::new(), true);
    for file in files.expect("failed to list the binlog files") {
        let show = format!("SHOW BINLOG EVENTS IN '{}'", file[0]);
        for event in root.rows(&show).await.expect(&show) {
            let (kind, origin, info) = (&event[2], &event[3], &event[5]);
            if kind.starts_with("Gtid") {
                let gtid = info.split('\'').nth(1).expect("the event shows no GTID");
                let gtid: GtidSet = gtid.parse().expect("the GTID is invalid");
                is_skipped = skipped.contains_set(&gtid);
            } else if kind == "Query" && origin == server_id && !is_skipped && info != "BEGIN" {
                statements.push(info.replace('`', ""));
            }
        }
    }
    statements
}
