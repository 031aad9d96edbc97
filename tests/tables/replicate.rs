//! `--mode replicate`: runs scripts through the read-write port, and compares each replica and a restore from the archive
//! with the primary.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, ClusterOptions, MysqldProcess, client_port_tls_config, mysql,
    wait_until_archived,
};
use tokio::time::Instant;

use crate::case::Case;
use crate::compare::{Difference, Servers, compare_replicated};
use crate::copy::command_failure;
use crate::indexes::{compare_indexes, empty_tables, find_corruption};
use crate::report::{Outcome, Verdict};
use crate::session::{CREATE_ACCOUNT, Session, schema_name};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The errors of the applier's workers. The server's log keeps them after the node has restarted the applier.
const APPLIER_ERRORS: &str = "SELECT ERROR_CODE, DATA FROM performance_schema.error_log \
    WHERE SUBSYSTEM = 'Repl' AND PRIO = 'Error' AND DATA LIKE 'Replica SQL%' ORDER BY LOGGED";

pub(crate) struct ReplicateTestbed {
    name: String,
    binary: String,
    /// `None` after a difference, which the cluster would begin to repair.
    servers: Option<RunningCluster>,
    executions: u64,
}

struct RunningCluster {
    archiver: Archiver,
    cluster: Cluster,
    primary: PathBuf,
    port: u16,
    /// A session on each replica. A clone would close it.
    replicas: Vec<(PathBuf, Session)>,
    _certs: tempfile::TempDir,
}

/// A case that has left equal replicas, and whose restore has not been compared yet.
struct PassedCase<'a> {
    position: usize,
    schema: String,
    case: &'a Case,
}

impl ReplicateTestbed {
    pub(crate) fn new(name: &str, binary: &str) -> Self {
        Self {
            name: name.to_owned(),
            binary: binary.to_owned(),
            servers: None,
            executions: 0,
        }
    }

    /// Returns a verdict for each case. They share a backup and a restore, until one leaves a difference.
    pub(crate) async fn check(&mut self, cases: &[Case]) -> anyhow::Result<Vec<Verdict>> {
        let mut verdicts: Vec<Verdict> = Vec::new();
        while verdicts.len() < cases.len() {
            let mut servers = match self.servers.take() {
                Some(servers) => servers,
                None => RunningCluster::start(&self.name, &self.binary).await?,
            };
            let (first, mut passed) = (verdicts.len(), Vec::new());
            let grpc = servers
                .cluster
                .nodes
                .values()
                .map(|node| node.ports.grpc)
                .next();
            let address = format!("--addr=127.0.0.1:{}", grpc.unwrap_or_default());
            let backup = self
                .quorate(&servers, &["backup", "create", "store", &address])
                .await?;
            backup.map_err(anyhow::Error::msg)?;
            let mut end = servers.next_gtid().await?;
            for case in &cases[first..] {
                self.executions += 1;
                let (position, schema) = (verdicts.len(), schema_name(self.executions));
                let differences = servers.run(&schema, case).await?;
                let has_passed = differences.is_empty();
                verdicts.push(Verdict::new(Outcome::Replicated, differences));
                if !has_passed {
                    break;
                }
                end = servers.next_gtid().await?;
                passed.push(PassedCase {
                    position,
                    schema,
                    case,
                });
            }
            let is_intact = passed.len() == verdicts.len() - first;
            if !passed.is_empty() {
                self.check_restore(&servers, &end, &passed, &mut verdicts)
                    .await?;
            }
            // A difference in one schema can keep the replicas from applying anything else.
            for case in passed.iter().filter(|_| is_intact) {
                verdicts[case.position]
                    .differences
                    .extend(servers.check_indexes_and_drop(case).await?);
            }
            match verdicts[first..].iter().all(|it| it.differences.is_empty()) {
                true => self.servers = Some(servers),
                false => servers.archiver.stop(),
            }
        }
        Ok(verdicts)
    }

    /// Returns the messages of a command that fails.
    async fn quorate(
        &self,
        servers: &RunningCluster,
        args: &[&str],
    ) -> anyhow::Result<Result<(), String>> {
        let mut command = tokio::process::Command::new(&self.binary);
        // The backup host has another time zone than the cluster.
        command
            .current_dir(&servers.cluster.dir)
            .env("TZ", "<-05>5");
        let output = command.args(args).output().await?;
        let messages = String::from_utf8_lossy(&output.stderr).into_owned();
        Ok(output.status.success().then_some(()).ok_or(messages))
    }

    /// Restores the transactions before the GTID `end`, and compares the schemas of `passed`.
    async fn check_restore(
        &self,
        servers: &RunningCluster,
        end: &str,
        passed: &[PassedCase<'_>],
        verdicts: &mut [Verdict],
    ) -> anyhow::Result<()> {
        let dir = &servers.cluster.dir;
        // The target of a restore must exist.
        let mut root = Session::root(&servers.primary).await?;
        root.run("DROP DATABASE IF EXISTS absent").await?;
        wait_until_archived(&dir.join("store"), &root.executed().await?, TIMEOUT).await;
        let args = ["restore", "--from=store", "--out=restored", "--before", end];
        if let Err(messages) = self.quorate(servers, &args).await? {
            let named = passed.iter().find(|it| messages.contains(&it.schema));
            let case = named.unwrap_or(&passed[0]);
            let message = messages.lines().last().unwrap_or_default();
            verdicts[case.position].differences.push(command_failure(
                "restore",
                message,
                &case.schema,
            ));
            return Ok(());
        }
        let (datadir, socket) = (dir.join("restored"), dir.join("restored.sock"));
        let mut server = MysqldProcess::on_datadir(&mysql().await, &datadir, &socket, None);
        server.command().args([
            "--skip-networking",
            "--mysqlx=OFF",
            "--skip-log-bin",
            "--secure-file-priv=NULL",
        ]);
        server.start().await;
        for PassedCase {
            position, schema, ..
        } in passed
        {
            let differences = compare(&servers.primary, &socket, schema, "restore").await?;
            verdicts[*position].differences.extend(differences);
        }
        drop(server);
        Ok(std::fs::remove_dir_all(datadir)?)
    }

    pub(crate) fn finish(self) {
        if let Some(servers) = self.servers {
            servers.archiver.stop();
            servers.cluster.stop();
        }
    }
}

impl RunningCluster {
    async fn start(name: &str, binary: &str) -> anyhow::Result<Self> {
        let certs = tempfile::tempdir()?;
        let options = ClusterOptions {
            config: client_port_tls_config(&certs.path().join("ports"), binary)
                + "alter_table = \"online_or_plain\"\n",
            relays: false,
            mysqld_extra: vec!["--loose-restrict-fk-on-non-standard-key=OFF".to_owned()],
            ..ClusterOptions::default()
        };
        let cluster = Cluster::start(name, binary, options).await;
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let node = cluster.node(primary);
        node.root().await.run_all(&CREATE_ACCOUNT).await;
        let mut replicas = Vec::new();
        for replica in cluster.others(primary) {
            let socket = cluster.node(replica).socket();
            replicas.push((socket.clone(), Session::root(&socket).await?));
        }
        Ok(Self {
            archiver: Archiver::start(binary, &cluster, &cluster.dir.join("store")),
            primary: node.socket(),
            port: node.ports.read_write,
            replicas,
            cluster,
            _certs: certs,
        })
    }

    async fn next_gtid(&self) -> anyhow::Result<String> {
        let sql =
            "SELECT CONCAT(@@server_uuid, ':', 1 + SUBSTRING_INDEX(@@gtid_executed, '-', -1))";
        Ok(Session::root(&self.primary)
            .await?
            .run(sql)
            .await?
            .concat()
            .concat())
    }

    /// Runs a script in a new schema, and compares the replicas.
    async fn run(&mut self, schema: &str, case: &Case) -> anyhow::Result<Vec<Difference>> {
        let mut sessions = [
            Session::client(self.port).await?,
            Session::client(self.port).await?,
        ];
        sessions[0]
            .run(&format!("CREATE DATABASE {schema}"))
            .await?;
        for session in &mut sessions {
            session.run(&format!("USE {schema}")).await?;
        }
        for step in &case.script {
            sessions[step.session].attempt(&step.sql).await?;
        }
        drop(sessions);
        // A script that has been shrunk can leave a transaction prepared.
        let mut root = Session::root(&self.primary).await?;
        for prepared in root.run("XA RECOVER").await? {
            root.attempt(&format!("XA ROLLBACK '{}'", prepared[3]))
                .await?;
        }
        if let Some(stop) = self.wait_for_replicas().await? {
            return Ok(vec![stop]);
        }
        let mut differences = Vec::new();
        for (socket, _) in &self.replicas {
            if differences.is_empty() {
                differences = compare(&self.primary, socket, schema, "replica").await?;
            }
        }
        Ok(differences)
    }

    /// Waits until the replicas have the primary's transactions. Returns a difference if an applier has stopped meanwhile.
    async fn wait_for_replicas(&mut self) -> anyhow::Result<Option<Difference>> {
        let executed = Session::root(&self.primary).await?.executed().await?;
        let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{executed}', 0.2)");
        let deadline = Instant::now() + TIMEOUT;
        for (_, session) in &mut self.replicas {
            loop {
                let poll = async {
                    anyhow::Ok((
                        session.number(&wait).await?,
                        session.run(APPLIER_ERRORS).await?,
                    ))
                };
                let (kind, detail) = match poll.await {
                    Err(error) => (
                        "replica was restarted or cloned".to_owned(),
                        format!("{error:#}"),
                    ),
                    Ok((_, errors)) if !errors.is_empty() => {
                        let code = errors[0][1]
                            .rsplit("Error_code: ")
                            .next()
                            .unwrap_or_default();
                        (format!("applier stopped with {code}"), errors[0][1].clone())
                    }
                    Ok((0, _)) => break,
                    Ok(_) if Instant::now() < deadline => continue,
                    Ok(_) => ("applier is stuck".to_owned(), executed.to_string()),
                };
                return Ok(Some(Difference::new(
                    kind,
                    "all transactions apply",
                    detail,
                )));
            }
        }
        Ok(None)
    }

    /// No query returns the entries of a functional index, but `DELETE` leaves a wrong one behind for `CHECK TABLE` to find.
    async fn check_indexes_and_drop(
        &mut self,
        passed: &PassedCase<'_>,
    ) -> anyhow::Result<Option<Difference>> {
        let (schema, mut difference) = (&passed.schema, None);
        let mut session = Session::root(&self.primary).await?;
        session.run(&format!("USE {schema}")).await?;
        let settings = passed
            .case
            .script
            .iter()
            .filter(|it| it.session == 0 && it.sql.starts_with("SET "));
        for setting in settings {
            session.attempt(&setting.sql).await?;
        }
        empty_tables(&mut session).await?;
        if let Some(stop) = self.wait_for_replicas().await? {
            return Ok(Some(stop));
        }
        // Sessions with different settings corrupt such an index on a single server too.
        if find_corruption(&self.primary, schema, &inspection())
            .await?
            .is_none()
        {
            for (socket, _) in &self.replicas {
                difference = difference.or(find_corruption(socket, schema, &inspection()).await?);
            }
        }
        session.run(&format!("DROP DATABASE {schema}")).await?;
        Ok(difference)
    }
}

/// Returns a case that only supplies the settings of the sessions that read the tables.
fn inspection() -> Case {
    Case {
        charset: "utf8mb4".to_owned(),
        ..Case::default()
    }
}

/// Compares definitions, rows and index entries. `side` names the server at `actual`.
async fn compare(
    expected: &Path,
    actual: &Path,
    schema: &str,
    side: &str,
) -> anyhow::Result<Vec<Difference>> {
    let servers = Servers {
        expected,
        actual,
        actual_port: None,
        row_versions_max: 0,
    };
    let mut differences = compare_replicated(servers, schema).await?;
    if differences.is_empty() {
        differences.extend(compare_indexes(servers, schema, &inspection()).await?);
    }
    for difference in &mut differences {
        difference.kind.insert_str(0, &format!("{side}: "));
    }
    Ok(differences)
}
