//! Takes a backup, deletes rows, and copies them back with the commands of `docs/operations/undo.md`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use quorate_tests::{Archiver, Cluster, run_quorate, wait_until_archived};
use serde_json::Value;
use tokio::task::block_in_place;

use super::{StepLog, TIMEOUT};
use crate::BINARY;

const MISTAKEN_ROWS: &str = "id<=1000";

/// Runs a command whose `args` are separated by spaces.
fn run(args: &str) -> Value {
    let args: Vec<_> = args.split(' ').chain(["--json"]).collect();
    let output = block_in_place(|| run_quorate(BINARY, &args));
    // The messages follow the JSON.
    let first = serde_json::Deserializer::from_str(&output)
        .into_iter()
        .next();
    first.and_then(Result::ok).expect(&output)
}

pub(super) async fn back_up_and_undo(cluster: &Cluster, steps: &mut StepLog) {
    let files = tempfile::tempdir_in(&cluster.dir).expect("create a directory");
    let (dir, store, password) = (
        files.path().display(),
        files.path().join("store"),
        files.path().join("password"),
    );
    std::fs::write(&password, "app").expect("write the password");
    std::fs::set_permissions(password, Permissions::from_mode(0o600))
        .expect("restrict the password");
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let node = cluster.node(primary);
    let address = format!("--addr 127.0.0.1:{}", node.ports.grpc);
    let archiver = Archiver::start(BINARY, cluster, &store);
    run(&format!("backup create {dir}/store {address}"));
    steps.finish(cluster, "back up");

    let delete = format!("DELETE FROM large WHERE {MISTAKEN_ROWS}");
    cluster.connect(primary).await.run_all(&[&delete]).await;
    wait_until_archived(&store, &node.root().await.gtid_executed().await, TIMEOUT).await;
    let found = run(&format!("binlog find --from {dir}/store --table app.large"));
    let mut listed = found["transactions"].as_array().into_iter().flatten();
    let mistake = listed
        .find(|it| it["deleted"] == 1000)
        .expect("the deletion is listed");
    let gtid = mistake["gtid"].as_str().expect("a GTID");
    run(&format!(
        "restore --from {dir}/store --before {gtid} --out {dir}/before"
    ));
    steps.finish(cluster, "restore to before a mistake");
    let report = run(&format!(
        "restore-rows {dir}/before --table app.large --where {MISTAKEN_ROWS} --yes {address} --write 127.0.0.1:{} \
         --user app --password-file {dir}/password",
        node.ports.read_write
    ));
    assert_eq!(report["written_rows"], 1000);
    archiver.stop();
    steps.finish(cluster, "copy 1,000 rows back");
}
