//! Tests pruning and off-site copies of backups.
//!
//! Old backups, and the archive files that only they needed, are pruned while the archiver runs.
//! The off-site script and the manual's restic commands then copy the rest to an S3 object store and back. The latest
//! rows are restored from each copy, although the script also ran on a backup disk that was emptied, unmounted and replaced.

use std::fs::{File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_mysqld::default_cache;
use quorate_tests::{
    Archiver, Cluster, ClusterOptions, RestorePoint, RowWriter, assert_restores,
    cluster_backup_dir, debian_packages, eventually, free_ports, messages, python_with,
    run_quorate,
};
use quorate_types::GtidSet;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

use crate::BINARY;

const MANUAL: &str = include_str!("../../../docs/operations/offsite-backups.md");
const SECTION_HEADING: &str = "## Copy backups to an object store";
/// The Python packages of moto, a mock S3 server.
const S3_PACKAGES: [&str; 3] = ["moto[s3]==5.2.5", "flask==3.1.3", "flask-cors==6.0.5"];
const OFFSITE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../crates/quorate/containers/chart/files/offsite"
);
const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pruned_backups_restore_from_s3() {
    let binary = BINARY;
    let root = tempfile::tempdir().expect("create a temp directory");
    let store = root.path().join("store");
    let options = ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("object-store", binary, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut sql = cluster.node(primary).root().await;
    let setup = [RowWriter::CREATE_TABLE, RestorePoint::EVENT];
    sql.run_all(&setup).await;
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 2);
    let out = store.display().to_string();
    let connection_args = cluster.connection_args();
    let backup = |extra_args: &[&str]| {
        let connection_args = connection_args.iter().map(String::as_str);
        let args: Vec<_> = ["backup", "create", &out]
            .into_iter()
            .chain(connection_args)
            .collect();
        println!("{}", run_quorate(binary, &[&args, extra_args].concat()));
    };

    // Each restart of the archiver begins a new archive file.
    let mut acknowledged = 0;
    for keep in [&[][..], &[], &["--keep", "2"]] {
        let archiver = Archiver::start(binary, &cluster, &store);
        writer.wait_for_more_than(acknowledged + 50, TIMEOUT).await;
        acknowledged = writer.snapshot().acknowledged.len();
        backup(keep);
        archiver.stop();
    }
    let dir = cluster_backup_dir(&store);
    let backups = || {
        let entries = dir.read_dir().expect("list the backups").flatten();
        let backups = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        backups.filter(|name| name.starts_with("backup-")).count()
    };
    assert_eq!(backups(), 2, "wrong number of backups");
    let archiver = Archiver::start(binary, &cluster, &store);
    let prune = ["backup", "prune", &out, "--keep", "1"];
    let dry_run = run_quorate(binary, &[&prune[..], &["--dry-run"]].concat());
    assert!(
        dry_run.contains(messages::PRUNE_DRY_RUN) && backups() == 2,
        "{dry_run}"
    );
    run_quorate(binary, &prune);
    assert_eq!(backups(), 1, "wrong number of backups");

    RestorePoint::create_tables(&cluster, primary).await;
    let point = RestorePoint::record(&cluster, primary).await;
    wait_for_archive(&dir, &point).await;
    let server = ObjectStore::start(root.path()).await;
    // The archiver keeps writing during the copy.
    let manual = ManualCommands::prepare(&server, &store).await;
    // This also creates the bucket.
    manual.restic("init");
    manual.restic("backup");
    let copy = manual.start_offsite();
    manual.wait_for_check(true).await;
    writer.finish().await;
    archiver.stop();
    cluster.stop();
    let disk = manual.lose_backup_disk(&dir, copy).await;
    manual.assert_succeeds(&format!("{OFFSITE} fetch ~/copy {disk}"));
    manual.restic("restore");
    assert_copies_restore(root.path(), &store, &point).await;
}

async fn wait_for_archive(dir: &Path, point: &RestorePoint) {
    let reached = eventually(TIMEOUT, async || {
        let text = std::fs::read(dir.join("archive/reached.json")).unwrap_or_default();
        let reached = serde_json::from_slice::<Value>(&text).unwrap_or_default();
        let set = reached["gtid_set"].as_str().unwrap_or_default();
        set.parse()
            .is_ok_and(|set: GtidSet| set.contains(point.last))
    });
    assert!(reached.await, "the archive did not catch up");
}

async fn assert_copies_restore(root: &Path, store: &Path, point: &RestorePoint) {
    let snapshot = store.strip_prefix("/").expect("the path is absolute");
    for copy in ["copy".into(), Path::new("snapshot").join(snapshot)] {
        let copy = root.join(copy);
        let list = run_quorate(BINARY, &["backup", "list", &copy.display().to_string()]);
        assert!(list.contains(messages::ARCHIVE_RANGE), "{list}");
        assert_restores(BINARY, &copy, &point.last.to_string(), point).await;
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
        let python = python_with("s3", &S3_PACKAGES, "moto").await;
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
        let is_listening = eventually(TIMEOUT, async || {
            std::net::TcpStream::connect(format!("127.0.0.1:{port}")).is_ok()
        });
        assert!(
            is_listening.await,
            "the object store did not start listening"
        );
        server
    }
}

/// The commands in the manual's section on object stores, with the paths and the URL of this test.
struct ManualCommands<'a> {
    server: &'a ObjectStore,
    store: &'a Path,
}

impl<'a> ManualCommands<'a> {
    async fn prepare(server: &'a ObjectStore, store: &'a Path) -> Self {
        let bin_dir = server.root.join("bin");
        std::fs::create_dir(&bin_dir).expect("create the script directory");
        symlink(BINARY, bin_dir.join("quorate")).expect("link the binary");
        for name in ["rclone", "restic"] {
            let tool = debian_packages(name, &[name]).await.tool(name);
            let args = [tool.get_program()].into_iter().chain(tool.get_args());
            let args: Vec<_> = args.map(|arg| format!("'{}'", arg.display())).collect();
            let script = format!("#!/bin/sh\nexec {} \"$@\"\n", args.join(" "));
            let path = bin_dir.join(name);
            std::fs::write(&path, script).expect("write a script");
            let mode = Permissions::from_mode(0o700);
            std::fs::set_permissions(path, mode).expect("make the script executable");
        }
        Self { server, store }
    }

    fn start_offsite(&self) -> OffsiteCopy {
        let mut command = self.shell(&format!("exec {OFFSITE} copy {}", self.store.display()));
        OffsiteCopy(
            command
                .process_group(0)
                .spawn()
                .expect("start the off-site copy"),
        )
    }

    async fn wait_for_check(&self, succeeds: bool) {
        let mut check = self.shell(&format!("{OFFSITE} check"));
        let is_expected =
            async || check.output().expect("run the check").status.success() == succeeds;
        assert!(
            eventually(3 * TIMEOUT, is_expected).await,
            "the check's success is not {succeeds}"
        );
    }

    /// Waits for a successful upload of the archive and of the backups.
    async fn wait_for_uploads(&self) {
        for name in ["copy_archive.ok", "copy_backups.ok"] {
            let file = self.server.root.join("state").join(name);
            let _ = std::fs::remove_file(&file);
            assert!(eventually(TIMEOUT, async || file.exists()).await, "{name}");
        }
    }

    /// Lets the script see each way of losing the files in `cluster_dir`. Returns the ID of the lost disk.
    async fn lose_backup_disk(&self, cluster_dir: &Path, copy: OffsiteCopy) -> String {
        let (id, root) = (self.store.join("disk-id"), &self.server.root);
        let disk = std::fs::read_to_string(&id).expect("read the disk's ID");
        std::fs::remove_file(&id).expect("remove the disk's ID");
        self.wait_for_check(false).await;
        std::fs::rename(cluster_dir, root.join("lost")).expect("remove the backups");
        std::fs::write(&id, &disk).expect("restore the disk's ID");
        self.wait_for_uploads().await;
        drop(copy);
        std::fs::remove_file(&id).expect("remove the disk's ID");
        // A new archive reuses the names of the old one's files.
        std::fs::create_dir_all(cluster_dir.join("archive")).expect("create a new archive");
        for file in root
            .join("lost/archive")
            .read_dir()
            .expect("list the archive")
            .flatten()
        {
            let path = cluster_dir.join("archive").join(file.file_name());
            std::fs::write(path, "other contents").expect("write a new archive file");
        }
        let _copy = self.start_offsite();
        self.wait_for_uploads().await;
        disk
    }

    fn assert_succeeds(&self, command: &str) {
        let output = self.shell(command).output().expect("run a command");
        assert!(output.status.success(), "{command}: {output:?}");
    }

    /// Runs the manual's first restic command with this verb.
    fn restic(&self, verb: &str) {
        let (_, section) = MANUAL
            .split_once(SECTION_HEADING)
            .expect("find the section in the manual");
        let mut commands = section.lines().filter_map(|line| line.strip_prefix("$ "));
        let root = &self.server.root;
        let command = commands
            .find(|line| line.starts_with("restic") && line.contains(&format!(" {verb}")))
            .expect(verb)
            .replace("/tmp/", &format!("{}/", root.display()))
            .replace("/var/backups/quorate", &self.store.display().to_string())
            .replace("https://s3.example", &self.server.url);
        self.assert_succeeds(&command);
    }

    fn shell(&self, script: &str) -> Command {
        let root = &self.server.root;
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new("sh");
        command
            .args(["-c", script])
            .env("QUORATE_S3_BUCKET", "restic/offsite")
            .env("QUORATE_S3_ENDPOINT", &self.server.url)
            .env("QUORATE_S3_STATE_DIR", root.join("state"))
            .env("QUORATE_S3_INTERVAL_S", "1")
            .env("PATH", format!("{}/bin:{path}", root.display()))
            .env("HOME", root)
            .env(
                "XDG_CACHE_HOME",
                default_cache().parent().expect("the cache has a parent"),
            )
            .env("AWS_ACCESS_KEY_ID", "somebody")
            .env("AWS_SECRET_ACCESS_KEY", "something")
            .env("RESTIC_PASSWORD", "something")
            // rclone 1.60 exits if this variable is set. The mock server does not use TLS.
            .env_remove("AWS_CA_BUNDLE");
        command
    }
}

impl Drop for ObjectStore {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// The process group of `offsite copy`, which is killed on drop.
struct OffsiteCopy(Child);

impl Drop for OffsiteCopy {
    fn drop(&mut self) {
        let _ = (
            kill_process_group(Pid::from_child(&self.0), Signal::KILL),
            self.0.wait(),
        );
    }
}
