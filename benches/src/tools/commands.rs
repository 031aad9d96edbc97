//! Times the work with Quorate's commands, on a cluster of three nodes.

use std::path::{Path, PathBuf};

use quorate_tests::{Archiver, Cluster, ClusterOptions, SqlClient, wait_until_archived};
use quorate_types::NodeId;

use super::data::{DataSet, Inputs, STREAM_SETUP, TIMEOUT, catch_up, execute, write_stream};
use super::plain_server::BUFFER_POOL;
use super::timings::{Timings, output_mib, shell};

struct MeasuredCluster<'a> {
    dir: &'a Path,
    program: &'a str,
    cluster: &'a Cluster,
    primary: NodeId,
}

pub(super) async fn measure(
    inputs: &Inputs,
    program: &str,
    timings: &mut Timings,
) -> anyhow::Result<()> {
    let options = ClusterOptions {
        buffer_pool: BUFFER_POOL.to_owned(),
        relays: false,
        ..ClusterOptions::default()
    };
    let mut cluster = Box::pin(Cluster::start("tools", program, options)).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    cluster.cache_app_password().await;
    let measured = MeasuredCluster {
        dir: inputs.dir(),
        program,
        cluster: &cluster,
        primary,
    };
    execute(&measured.socket(), &["GRANT ALL ON d.* TO app"]).await?;
    for set in &inputs.sets {
        measured.measure_tables(set, timings).await?;
    }
    for count in inputs.streams {
        measured.measure_stream(count, timings).await?;
    }
    let source = measured.socket();
    let add_node = async {
        cluster.add_learner(NodeId(4)).await;
        cluster.wait_until_healthy(TIMEOUT).await;
        catch_up(&source, &cluster.sockets()).await
    };
    timings
        .time(("add a node", "after all others"), program, add_node)
        .await?;
    cluster.stop();
    Ok(())
}

impl MeasuredCluster<'_> {
    fn socket(&self) -> PathBuf {
        self.cluster.node(self.primary).socket()
    }

    fn port(&self) -> u16 {
        self.cluster.node(self.primary).ports.read_write
    }

    /// Runs a command, in which `NODES` and `ONE_NODE` stand for addresses, and waits for the replicas.
    async fn run(&self, command: &str) -> anyhow::Result<()> {
        let command = command.replace("NODES", &self.cluster.connection_args().join(" "));
        let grpc = self.cluster.node(self.primary).ports.grpc;
        let command = command.replace("ONE_NODE", &format!("--addr 127.0.0.1:{grpc}"));
        shell(self.dir, &format!("{} {command}", self.program)).await?;
        catch_up(&self.socket(), &self.cluster.sockets()).await
    }

    async fn prepare(&self, statements: &[&str]) -> anyhow::Result<()> {
        execute(&self.socket(), statements).await?;
        catch_up(&self.socket(), &self.cluster.sockets()).await?;
        self.cluster.wait_until_healthy(TIMEOUT).await;
        Ok(())
    }

    async fn measure_tables(
        &self,
        DataSet { label, file, .. }: &DataSet,
        timings: &mut Timings,
    ) -> anyhow::Result<()> {
        self.prepare(&["DROP DATABASE IF EXISTS d"]).await?;
        let load = format!(
            "load {file}.sql -- -h127.0.0.1 -P{} -uapp --ssl-mode=DISABLED",
            self.port()
        );
        for (work, command) in [
            ("load", load.as_str()),
            ("verify", "verify ONE_NODE"),
            ("backup", "backup create store NODES"),
            ("restore", "restore --from store --out before"),
        ] {
            timings
                .time((work, label), self.program, self.run(command))
                .await?;
            self.prepare(&[]).await?;
        }
        timings.record(
            ("backup size, MiB", label),
            self.program,
            output_mib(self.dir, "tar c store").await?,
        );
        shell(self.dir, "rm -r store before").await.map(drop)
    }

    async fn measure_stream(&self, count: u64, timings: &mut Timings) -> anyhow::Result<()> {
        let (label, store) = (&format!("{count} commits"), self.dir.join("store"));
        self.prepare(&STREAM_SETUP).await?;
        self.run("backup create store NODES").await?;
        let archiver = Archiver::start(self.program, self.cluster, &store);
        write_stream(&self.socket(), count).await?;
        let executed = SqlClient::connect_root(&self.socket())
            .await?
            .gtid_executed()
            .await;
        wait_until_archived(&store, &executed, TIMEOUT).await;
        archiver.stop();
        self.prepare(&[]).await?;
        let grep = "mysqlbinlog --no-defaults store/*/archive/binlog.0* | grep -caF 'Table_map: `d`.`rare`'";
        timings
            .time(
                ("binlog find", label),
                "mysqlbinlog, grep",
                shell(self.dir, grep),
            )
            .await?;
        timings
            .time(
                ("binlog find", label),
                self.program,
                self.run("binlog find --from store --table d.rare"),
            )
            .await?;
        timings
            .time(
                ("restore with replay", label),
                self.program,
                self.run("restore --from store --out before"),
            )
            .await?;
        self.prepare(&["DELETE FROM d.log"]).await?;
        shell(self.dir, "umask 077 && echo app > password").await?;
        let restore_rows = format!(
            "restore-rows before --table d.log --yes ONE_NODE --write 127.0.0.1:{} --user app --password-file password",
            self.port()
        );
        timings
            .time(
                ("restore-rows", label),
                self.program,
                self.run(&restore_rows),
            )
            .await?;
        shell(self.dir, "rm -r store before").await.map(drop)
    }
}
