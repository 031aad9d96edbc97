//! The writer process that the tests kill. It is this test binary, started again as a child.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_storage::{Error, LogDisk, SledDisk, SledOptions, SyncMode};
use tempfile::TempDir;

use crate::workload::Workload;

/// The exit code of a writer that received the expected disk-full error.
const DISK_FULL_EXIT_CODE: i32 = 28;

/// A writer child process and its directories.
pub(crate) struct WriterProcess {
    temp_dir: TempDir,
    seed: u64,
    process: Child,
}

/// The kind of crash to simulate, which determines the writes that survive.
#[derive(Clone, Copy)]
pub(crate) enum CrashMode {
    /// Only the process dies, so every write that reached the kernel survives.
    ProcessKill,
    /// The machine loses power, so only synced writes survive. The disk may be limited to a number
    /// of written bytes.
    PowerLoss { capacity: Option<u64> },
}

impl WriterProcess {
    pub(crate) fn start(seed: u64, sync: SyncMode, mode: CrashMode) -> Self {
        let temp_dir = tempfile::tempdir().unwrap();
        let root = temp_dir.path().canonicalize().unwrap();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args([
                "--exact",
                "writer::writes_until_it_is_killed",
                "--ignored",
                "--nocapture",
            ])
            .env("WRITER_ROOT", &root)
            .env("WRITER_SEED", seed.to_string())
            .env(
                "WRITER_FLUSH_ONLY",
                u8::from(sync == SyncMode::FlushOnly).to_string(),
            )
            .stdout(Stdio::null());
        fs::create_dir(root.join("live")).unwrap();
        if let CrashMode::PowerLoss { capacity } = mode {
            fs::create_dir(root.join("durable")).unwrap();
            command
                .env("LD_PRELOAD", build_shim(&root))
                .env("PL_LIVE", root.join("live"))
                .env("PL_DURABLE", root.join("durable"));
            if let Some(capacity) = capacity {
                command.env("PL_ROOM", capacity.to_string());
            }
        }
        let process = command.spawn().unwrap();
        Self {
            temp_dir,
            seed,
            process,
        }
    }

    /// Kills the writer some time after its first sync.
    pub(crate) fn kill_after(&mut self, delay: Duration) {
        while self.synced() == 0 {
            assert_eq!(
                self.process.try_wait().unwrap(),
                None,
                "the writer exited unexpectedly"
            );
            std::thread::sleep(Duration::from_millis(5));
        }
        std::thread::sleep(delay);
        assert_eq!(
            self.process.try_wait().unwrap(),
            None,
            "the writer exited unexpectedly"
        );
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    /// Waits for the writer to exit because of a disk-full error.
    pub(crate) fn wait_for_disk_full(&mut self) {
        assert_eq!(
            self.process.wait().unwrap().code(),
            Some(DISK_FULL_EXIT_CODE)
        );
    }

    /// Returns the number of groups that the writer has confirmed as synced.
    pub(crate) fn synced(&self) -> u64 {
        let acks = fs::metadata(self.temp_dir.path().join("acks"));
        acks.map_or(0, |acks| acks.len())
    }

    pub(crate) fn workload(&self) -> Workload {
        Workload::new(self.seed)
    }

    pub(crate) fn live(&self) -> PathBuf {
        self.temp_dir.path().join("live")
    }

    pub(crate) fn durable(&self) -> PathBuf {
        self.temp_dir.path().join("durable")
    }
}

impl Drop for WriterProcess {
    fn drop(&mut self) {
        // Do not leave a writer running after a failed test. Errors mean that it has already
        // exited.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

pub(crate) fn build_shim(root: &Path) -> PathBuf {
    let shim = root.join("shim.so");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/powerloss/shim.c");
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"])
        .args([&shim, &source])
        .arg("-ldl")
        .status();
    assert!(built.unwrap().success(), "failed to compile shim.c with cc");
    shim
}

#[test]
#[ignore = "runs only as a child process of the other tests"]
fn writes_until_it_is_killed() {
    let Some(root) = std::env::var_os("WRITER_ROOT").map(PathBuf::from) else {
        return;
    };
    let seed = std::env::var("WRITER_SEED").unwrap().parse().unwrap();
    let flush_only = std::env::var("WRITER_FLUSH_ONLY").unwrap() == "1";
    let sync = if flush_only {
        SyncMode::FlushOnly
    } else {
        SyncMode::Fdatasync
    };
    let options = SledOptions {
        sync,
        ..SledOptions::default()
    };
    let mut acks = OpenOptions::new()
        .append(true)
        .create(true)
        .open(root.join("acks"))
        .unwrap();
    let outcome = write_all(&root.join("live"), &options, seed, &mut acks);
    let Err(Error::Full { .. }) = outcome else {
        panic!("{outcome:?}");
    };
    // Exit without dropping the store, which would try to write its remaining data.
    std::process::exit(DISK_FULL_EXIT_CODE);
}

fn write_all(dir: &Path, options: &SledOptions, seed: u64, acks: &mut File) -> Result<(), Error> {
    let mut disk = SledDisk::open(dir, options)?;
    for writes in Workload::new(seed) {
        let outcome = disk.write(writes).and_then(|()| disk.sync());
        if let Err(error) = outcome {
            disk.sync()
                .expect_err("every sync after an error must fail");
            // Do not drop the store, because the writes made on drop are not under test.
            std::mem::forget(disk);
            return Err(error);
        }
        // Write one byte per group, so that the file's length is a valid count whenever the kill
        // comes.
        acks.write_all(b".").unwrap();
        disk.tidy()?;
    }
    Ok(())
}
