//! Builds `preload.c`, which imitates a slower disk and clients on another machine.

use anyhow::Context;
use quorate_tests::build_preload;
use tempfile::TempDir;

/// Quorate checks less for a client on 127.0.0.1, or on any other address that it can bind itself.
const CLIENT_ADDRESS: &str = "127.0.0.2";

pub(crate) type Environment = Vec<(String, String)>;

/// The compiled library. Dropping the value deletes it.
#[derive(Debug)]
pub(crate) struct PreloadLibrary {
    path: String,
    _dir: TempDir,
}

impl PreloadLibrary {
    pub(crate) fn build() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir().context("failed to create a temporary directory")?;
        let source = dir.path().join("preload.c");
        std::fs::write(&source, include_str!("../preload.c"))?;
        Ok(Self {
            path: build_preload(&source, dir.path())?.display().to_string(),
            _dir: dir,
        })
    }

    /// Returns the environment of a server whose syncs take `sync_delay_us` microseconds longer.
    pub(crate) fn for_servers(&self, sync_delay_us: u32) -> Environment {
        let mut environment = self.with_client_address("FOREIGN_ADDRESS");
        if sync_delay_us > 0 {
            environment.push(("SLOWER_SYNC_US".to_owned(), sync_delay_us.to_string()));
        }
        environment
    }

    pub(crate) fn for_clients(&self) -> Environment {
        self.with_client_address("SOURCE_ADDRESS")
    }

    fn with_client_address(&self, variable: &str) -> Environment {
        vec![
            ("LD_PRELOAD".to_owned(), self.path.clone()),
            (variable.to_owned(), CLIENT_ADDRESS.to_owned()),
        ]
    }
}
