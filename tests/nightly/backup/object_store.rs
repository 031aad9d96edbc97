//! Tests pruning and off-site copies of backups.
//!
//! Old backups, and the archive files that only they needed, are pruned while the archiver runs.
//! The commands from the manual then copy the rest to an S3 object store and back, and the latest
//! rows are restored from the copy.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_tests::{
    Archiver, Cluster, Options, RestorePoint, Writer, assert_restores, cluster_backup_dir,
    debian_packages, eventually, free_ports, messages, python_with, run_quorate,
};
use quorate_types::GtidSet;
use serde_json::Value;

use crate::PROGRAM;

const MANUAL: &str = include_str!("../../../docs/use/backup.md");
const CHAPTER: &str = "## Copy them to an object store";
/// The Python packages of moto, a mock S3 server.
const S3: [&str; 3] = ["moto[s3]==5.2.5", "flask==3.1.3", "flask-cors==6.0.5"];
const SOON: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pruned_backups_restore_from_s3() {
    let program = PROGRAM;
    let root = tempfile::tempdir().expect("create a temp directory");
    let store = root.path().join("store");
    let options = Options {
        nodes: 1,
        ..Options::default()
    };
    let cluster = Cluster::start("object-store", program, options).await;
    let primary = cluster.wait_for_primary(SOON).await;
    let mut sql = cluster.node(primary).root().await;
    for statement in [Writer::TABLE, RestorePoint::EVENT] {
        sql.run(statement).await.expect(statement);
    }
    let writer = Writer::steady(cluster.read_write_ports(), 2);
    let out = store.display().to_string();
    let at = cluster.connection_args();
    let backup = |more: &[&str]| {
        let at = at.iter().map(String::as_str);
        let words: Vec<_> = ["backup", "--out", &out].into_iter().chain(at).collect();
        println!("{}", run_quorate(program, &[&words, more].concat()));
    };

    // Each restart of the archiver begins a new archive file.
    let mut acknowledged = 0;
    for keep in [&[][..], &[], &["--keep", "2"]] {
        let archive = Archiver::start(program, &cluster, &store);
        writer.wait_for_more_than(acknowledged + 50, SOON).await;
        acknowledged = writer.so_far().acknowledged.len();
        backup(keep);
        archive.stop();
    }
    let folder = cluster_backup_dir(&store);
    let names = || {
        let entries = folder.read_dir().expect("list the backups").flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.starts_with("backup-")).count()
    };
    assert_eq!(names(), 2, "wrong number of backups");
    let archive = Archiver::start(program, &cluster, &store);
    let prune = ["backup", "--prune", &out, "--keep", "1"];
    let would = run_quorate(program, &[&prune[..], &["--dry-run"]].concat());
    assert!(
        would.contains(messages::PRUNE_DRY_RUN) && names() == 2,
        "{would}"
    );
    run_quorate(program, &prune);
    assert_eq!(names(), 1, "wrong number of backups");

    RestorePoint::create_tables(&cluster, primary).await;
    let held = RestorePoint::record(&cluster, primary).await;
    let reached = eventually(SOON, async || {
        let text = std::fs::read(folder.join("archive/reached.json")).unwrap_or_default();
        let reached = serde_json::from_slice::<Value>(&text).unwrap_or_default();
        let set = reached["gtid_set"].as_str().unwrap_or_default();
        set.parse()
            .is_ok_and(|set: GtidSet| set.contains(held.last))
    });
    assert!(reached.await, "the archive did not catch up");
    let server = ObjectStore::start(root.path()).await;
    // The archiver keeps writing during the copy.
    server.run_the_manual(&store).await;
    writer.finish().await;
    archive.stop();
    cluster.stop();
    let snapshot = store.strip_prefix("/").expect("the path is absolute");
    for copy in ["copy".into(), Path::new("snapshot").join(snapshot)] {
        let copy = root.path().join(copy);
        let list = run_quorate(program, &["backup", "--list", &copy.display().to_string()]);
        assert!(list.contains(messages::ARCHIVE_RANGE), "{list}");
        assert_restores(program, &copy, &held.last.to_string(), &held).await;
    }
}

/// A local mock S3 server, which is killed on drop.
struct ObjectStore {
    root: PathBuf,
    url: String,
    server: Child,
}

impl ObjectStore {
    async fn start(root: &Path) -> Self {
        let python = python_with("s3", &S3, "moto").await;
        let port = free_ports(1)[0].to_string();
        let log = File::create(root.join("s3.log")).expect("create the log file");
        let server = Command::new(python)
            .args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &port])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        let server = Self {
            root: root.to_owned(),
            url: format!("http://127.0.0.1:{port}"),
            server: server.expect("start the object store"),
        };
        let listens = eventually(SOON, async || {
            std::net::TcpStream::connect(format!("127.0.0.1:{port}")).is_ok()
        });
        assert!(listens.await, "the object store did not start listening");
        server
    }

    /// Runs the `rclone` and `restic` commands from the manual's section on object stores, with the
    /// paths and the URL of this test.
    async fn run_the_manual(&self, store: &Path) {
        let programs = self.root.join("bin");
        std::fs::create_dir(&programs).expect("create the script directory");
        for name in ["rclone", "restic"] {
            let tool = debian_packages(name, &[name]).await.tool(name);
            let words = [tool.get_program()].into_iter().chain(tool.get_args());
            let words: Vec<_> = words.map(|word| format!("'{}'", word.display())).collect();
            let script = format!("#!/bin/sh\nexec {} \"$@\"\n", words.join(" "));
            let path = programs.join(name);
            std::fs::write(&path, script).expect("write a script");
            let mode = Permissions::from_mode(0o700);
            std::fs::set_permissions(path, mode).expect("make the script executable");
        }
        let (_, chapter) = MANUAL
            .split_once(CHAPTER)
            .expect("find the section in the manual");
        let chapter = chapter.split("\n## ").next().unwrap_or_default();
        let commands = chapter.lines().filter_map(|line| line.strip_prefix("$ r"));
        let mut ran = 0;
        for command in commands {
            let command = format!("r{command}")
                .replace("/tmp/", &format!("{}/", self.root.display()))
                .replace("/var/backups/quorate", &store.display().to_string())
                .replace("https://s3.example", &self.url);
            println!("{command}");
            let path = std::env::var("PATH").unwrap_or_default();
            let output = Command::new("sh")
                .args(["-c", &command])
                .env("PATH", format!("{}:{path}", programs.display()))
                .env("HOME", &self.root)
                .env("AWS_ACCESS_KEY_ID", "somebody")
                .env("AWS_SECRET_ACCESS_KEY", "something")
                .env("RESTIC_PASSWORD", "something")
                // rclone 1.60 exits if this variable is set. The mock server does not use TLS.
                .env_remove("AWS_CA_BUNDLE")
                .output();
            let output = output.expect("run a command");
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{command}: {said}");
            ran += 1;
        }
        assert_eq!(ran, 6, "{chapter}");
    }
}

impl Drop for ObjectStore {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
