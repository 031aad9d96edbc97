//! Imitates a slower disk by preloading `slow_disk.c` into the servers.

use anyhow::Context;
use quorate_tests::build_preload;
use tempfile::TempDir;

/// Environment variables that delay every `fsync` and `fdatasync` of the processes that get them.
#[derive(Debug, Default)]
pub(crate) struct SlowDisk {
    pub(crate) environment: Vec<(String, String)>,
    /// Temporary directory that holds the compiled preload library.
    _library_dir: Option<TempDir>,
}

impl SlowDisk {
    /// Builds the preload library for a delay of `delay_us` microseconds per sync. For 0, the
    /// environment is empty.
    pub(crate) fn with_delay(delay_us: u32) -> anyhow::Result<Self> {
        if delay_us == 0 {
            return Ok(Self::default());
        }
        let dir = tempfile::tempdir().context(
            "failed to create a temporary directory for the \
             preload library",
        )?;
        let source = dir.path().join("slow.c");
        std::fs::write(&source, include_str!("../slow_disk.c"))?;
        let library = build_preload(&source, dir.path())?;
        let environment = [
            ("LD_PRELOAD", library.display().to_string()),
            ("SLOWER_SYNC_US", delay_us.to_string()),
        ];
        Ok(Self {
            environment: environment
                .map(|(name, value)| (name.to_owned(), value))
                .to_vec(),
            _library_dir: Some(dir),
        })
    }
}
