//! Times the work with MySQL's own features, Percona Toolkit and mydumper.

use std::path::Path;

use quorate_tests::write_follow_config;

use super::data::{DataSet, Inputs, STREAM_SETUP, catch_up, execute, write_stream};
use super::plain_server::PlainServer;
use super::timings::{Timings, output_mib, shell};

/// Writes the dumps of all inputs, and times the initial copy, which needs no cluster.
pub(super) async fn dump_and_copy(
    inputs: &Inputs,
    programs: &[String],
    timings: &mut Timings,
) -> anyhow::Result<()> {
    let dir = inputs.dir();
    let write_config = |name, user, port| {
        write_follow_config(
            dir.join(name),
            &format!("[sql]\naddress = '127.0.0.1:{port}'\nuser = '{user}'\npassword = 'app'\n"),
        );
    };
    let origin = PlainServer::create(dir.join("origin"), "app").await?;
    write_config("old.toml", "app", origin.port);
    for DataSet {
        label,
        file,
        statements,
    } in &inputs.sets
    {
        execute(origin.socket(), statements).await?;
        let (login, case) = (origin.login(), ("follow copy", label.as_str()));
        let options = "--single-transaction --set-gtid-purged=OFF --databases d";
        shell(
            dir,
            &format!("mysqldump --no-defaults {login} {options} > {file}.sql"),
        )
        .await?;
        let target = PlainServer::create(dir.join("target"), "app").await?;
        let copy = format!(
            "mydumper {login} -B d -r 50000 -v 1 -o {file}.dir && myloader {} -d {file}.dir",
            target.login()
        );
        timings
            .time(case, "mydumper, myloader", shell(dir, &copy))
            .await?;
        drop(target);
        for program in programs {
            let target = PlainServer::create(dir.join("target"), "copier").await?;
            write_config("new.toml", "copier", target.port);
            let copy = format!("{program} follow copy --source old.toml --follower new.toml");
            timings.time(case, program, shell(dir, &copy)).await?;
        }
    }
    Ok(())
}

struct ReplicatedServers<'a> {
    dir: &'a Path,
    source: PlainServer,
    replicas: [PlainServer; 2],
}

pub(super) async fn measure(inputs: &Inputs, timings: &mut Timings) -> anyhow::Result<()> {
    let dir = inputs.dir();
    let create = async |name| PlainServer::create(dir.join(name), "app").await;
    let servers = ReplicatedServers {
        dir,
        source: create("source").await?,
        replicas: [create("first").await?, create("second").await?],
    };
    for replica in &servers.replicas {
        replica.replicate_from(&servers.source).await?;
    }
    for set in &inputs.sets {
        servers.measure_tables(set, timings).await?;
    }
    for count in inputs.streams {
        servers.measure_stream(count, timings).await?;
    }
    timings
        .time(
            ("add a node", "after all others"),
            "CLONE",
            servers.add_replica(),
        )
        .await
        .map(drop)
}

impl ReplicatedServers<'_> {
    /// Runs a command line, and waits for the replicas.
    async fn run(&self, line: &str) -> anyhow::Result<()> {
        shell(self.dir, line).await?;
        catch_up(
            self.source.socket(),
            &self
                .replicas
                .each_ref()
                .map(|replica| replica.socket().to_owned()),
        )
        .await
    }

    async fn query(&self, sql: &str) -> anyhow::Result<()> {
        self.run(&format!(
            "mysql --no-defaults {} -e '{sql}'",
            self.source.login()
        ))
        .await
    }

    async fn back_up(&self) -> anyhow::Result<()> {
        execute(
            self.replicas[0].socket(),
            &[format!(
                "CLONE LOCAL DATA DIRECTORY '{}/clone'",
                self.dir.display()
            )],
        )
        .await
    }

    async fn restore(&self) -> anyhow::Result<PlainServer> {
        shell(self.dir, "cp -r clone restored && sync -f restored").await?;
        Ok(PlainServer::open(self.dir.join("restored")).await)
    }

    async fn measure_tables(
        &self,
        DataSet { label, file, .. }: &DataSet,
        timings: &mut Timings,
    ) -> anyhow::Result<()> {
        let (login, socket) = (self.source.login(), self.source.socket().display());
        for (tool, load) in [
            ("myloader", format!("myloader {login} -e -d {file}.dir")),
            ("mysql", format!("mysql --no-defaults {login} < {file}.sql")),
        ] {
            self.query("DROP DATABASE IF EXISTS d").await?;
            timings.time(("load", label), tool, self.run(&load)).await?;
        }
        // Debian's version cannot find the replicas of MySQL 8.4, so it never waits for them.
        let check = format!(
            "pt-table-checksum --no-version-check --recursion-method=none --no-check-binlog-format --databases d \
             h=localhost,S={socket},u=app,p=app"
        );
        timings
            .time(("verify", label), "pt-table-checksum", self.run(&check))
            .await?;
        self.query("DROP DATABASE percona").await?;
        timings
            .time(("backup", label), "CLONE LOCAL", self.back_up())
            .await?;
        timings.record(
            ("backup size, MiB", label),
            "CLONE, zstd -1",
            output_mib(self.dir, "tar c clone | zstd -1").await?,
        );
        timings
            .time(("restore", label), "copy, start", self.restore())
            .await?;
        Ok(std::fs::remove_dir_all(self.dir.join("clone"))?)
    }

    async fn measure_stream(&self, count: u64, timings: &mut Timings) -> anyhow::Result<()> {
        let label = &format!("{count} commits");
        execute(self.source.socket(), &STREAM_SETUP).await?;
        self.query("DO 0").await?;
        self.back_up().await?;
        write_stream(self.source.socket(), count).await?;
        self.query("DO 0").await?;
        let replay = async {
            let server = self.restore().await?;
            server.replicate_from(&self.source).await?;
            catch_up(self.source.socket(), &[server.socket().to_owned()]).await?;
            shell(self.dir, "sync -f restored").await.map(|_| server)
        };
        let mut restored = timings
            .time(
                ("restore with replay", label),
                "copy, start, replicate",
                replay,
            )
            .await?;
        restored.shut_down().await?;
        self.query("DELETE FROM d.log").await?;
        let copy_rows = async {
            restored.start_again().await;
            let options =
                "--set-gtid-purged=OFF --no-create-info --insert-ignore --skip-add-locks d log";
            let (from, to) = (restored.login(), self.source.login());
            self.run(&format!(
                "mysqldump --no-defaults {from} {options} | mysql --no-defaults {to} d"
            ))
            .await
        };
        timings
            .time(("restore-rows", label), "mysqldump, mysql", copy_rows)
            .await?;
        Ok(std::fs::remove_dir_all(self.dir.join("clone"))?)
    }

    async fn add_replica(&self) -> anyhow::Result<PlainServer> {
        let (empty, datadir) = (
            PlainServer::create(self.dir.join("empty"), "app").await?,
            self.dir.join("added"),
        );
        let port = self.replicas[0].port;
        let clone = [
            format!("SET GLOBAL clone_valid_donor_list = '127.0.0.1:{port}'"),
            format!(
                "CLONE INSTANCE FROM app@'127.0.0.1':{port} IDENTIFIED BY 'app' DATA DIRECTORY '{}'",
                datadir.display()
            ),
        ];
        execute(empty.socket(), &clone).await?;
        drop(empty);
        let added = PlainServer::open(datadir).await;
        added.replicate_from(&self.source).await?;
        catch_up(self.source.socket(), &[added.socket().to_owned()])
            .await
            .map(|()| added)
    }
}
