//! Imitates a slower disk by preloading `slow_disk.c` into the servers.

use anyhow::Context;
use quorate_tests::build_preload;
use tempfile::TempDir;

/// Environment variables that delay every `fsync` and `fdatasync` of the processes that get them.
#[derive(Debug, Default)]
pub(crate) struct SlowDisk {
    pub(crate) environment: Vec<(String, String)>,
    /// Temporary directory that holds the compiled preload library.
    _folder: Option<TempDir>,
}

impl SlowDisk {
    /// Builds the preload library for a delay of `delay_us` microseconds per sync. For 0, the
    /// environment is empty.
    pub(crate) fn by(longer_us: u32) -> anyhow::Result<Self> {
        if longer_us == 0 {
            return Ok(Self::default());
        }
        let folder = tempfile::tempdir().context("failed to create a temporary directory for the \
             preload library")?;
        let source = folder.path().join("slow.c");
        std::fs::write(&source, include_str!("../slow_disk.c"))?;
        let library = build_preload(&source, folder.path())?;
        let environment = [
            ("LD_PRELOAD", library.display().to_string()),
            ("SLOWER_SYNC_US", longer_us.to_string()),
        ];
        Ok(Self {
            environment: environment
                .map(|(name, value)| (name.to_owned(), value))
                .to_vec(),
            _folder: Some(folder),
        })
    }
}
