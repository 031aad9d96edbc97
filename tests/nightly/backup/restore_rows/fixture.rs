//! A cluster with a backup and an archive, and the commands of `docs/operations/undo.md`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};
use std::time::Duration;

use quorate_tests::{Archiver, Cluster, ClusterOptions, SqlClient, wait_until_archived};
use serde_json::Value;

use crate::BINARY;

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct UndoFixture {
    pub(super) cluster: Cluster,
    archiver: Archiver,
    /// The options with which `restore-rows` logs in to the first primary's node.
    login: String,
}

impl UndoFixture {
    /// Also returns a session of root in the database `app`.
    pub(super) async fn start(name: &str, options: ClusterOptions) -> (Self, SqlClient) {
        let cluster = Cluster::start(name, BINARY, options).await;
        let node = cluster.node(cluster.wait_for_primary(TIMEOUT).await);
        let mut sql = node.root().await;
        sql.run_all(&[
            "CREATE USER clerk IDENTIFIED BY 'secret'",
            "GRANT SELECT, INSERT, UPDATE, CREATE ON app.* TO clerk",
            "USE app",
            "SET cte_max_recursion_depth = 1000000",
        ])
        .await;
        let password = cluster.dir.join("password");
        std::fs::write(&password, "secret").expect("write the password");
        std::fs::set_permissions(password, Permissions::from_mode(0o600))
            .expect("restrict the password");
        let (address, port) = (
            format!("--addr 127.0.0.1:{}", node.ports.grpc),
            node.ports.read_write,
        );
        let fixture = Self {
            archiver: Archiver::start(BINARY, &cluster, &cluster.dir.join("store")),
            login: format!(
                "{address} --write 127.0.0.1:{port} --user clerk --password-file password"
            ),
            cluster,
        };
        fixture
            .json(&format!("backup create store {address}"))
            .expect("create a backup");
        (fixture, sql)
    }

    /// Prepares a command whose `args` are separated by spaces.
    pub(super) fn command(&self, args: &str) -> Command {
        let mut command = Command::new(BINARY);
        command.current_dir(&self.cluster.dir).args(args.split(' '));
        command
    }

    fn json(&self, args: &str) -> Result<Value, String> {
        to_json(
            &self
                .command(args)
                .arg("--json")
                .output()
                .expect("run quorate"),
        )
    }

    /// Searches the archive, once it has all transactions.
    pub(super) async fn find(&self, table: &str) -> Value {
        let primary = self.cluster.wait_for_primary(TIMEOUT).await;
        let executed = self
            .cluster
            .node(primary)
            .root()
            .await
            .gtid_executed()
            .await;
        wait_until_archived(&self.cluster.dir.join("store"), &executed, TIMEOUT).await;
        let found = self.json(&format!("binlog find --from store --table app.{table}"));
        found.expect("search the archive")
    }

    /// Restores to before the first listed deletion in `table`.
    pub(super) async fn restore_before_mistake_in(&self, table: &str) {
        let found = self.find(table).await;
        let mut listed = found["transactions"].as_array().into_iter().flatten();
        let gtid = listed
            .find(|it| it["deleted"] != 0)
            .and_then(|it| it["gtid"].as_str());
        let gtid = gtid.expect("no deletion is listed");
        self.json(&format!(
            "restore --from store --before {gtid} --out before"
        ))
        .expect("restore");
    }

    /// `args` starts with the table's name.
    pub(super) fn restore_rows_command(&self, args: &str) -> Command {
        self.command(&format!(
            "restore-rows before --json {} --table app.{args}",
            self.login
        ))
    }

    pub(super) fn restore_rows(&self, args: &str) -> Result<Value, String> {
        to_json(
            &self
                .restore_rows_command(args)
                .output()
                .expect("run quorate"),
        )
    }

    pub(super) fn written_rows(&self, args: &str) -> Result<u64, String> {
        let report = self.restore_rows(&format!("{args} --yes"))?;
        Ok(report["written_rows"].as_u64().expect("a number"))
    }

    pub(super) fn stop(self) {
        self.archiver.stop();
        self.cluster.stop();
    }
}

/// Returns a command's JSON, or its messages if it has failed.
pub(super) fn to_json(output: &Output) -> Result<Value, String> {
    serde_json::from_slice(&output.stdout)
        .ok()
        .filter(|_| output.status.success())
        .ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
}
