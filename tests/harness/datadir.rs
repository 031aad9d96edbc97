//! Waits for changes in a server's data directory.

use std::path::Path;
use std::time::Duration;

use crate::polling::eventually;

/// Waits until a binlog file in the data directory contains `text`, and returns false on timeout.
/// The rows and statements of small transactions appear verbatim in the binlog.
///
/// # Panics
/// If the directory cannot be read.
pub async fn wait_for_binlog_text(datadir: &Path, text: &str) -> bool {
    eventually(Duration::from_secs(5), async || {
        let files = std::fs::read_dir(datadir).expect("failed to list the data directory");
        files
            .map(|file| file.expect("failed to read a directory entry").path())
            .any(|path| {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let bytes = if name.starts_with("binlog.0") {
                    std::fs::read(&path).unwrap_or_default()
                } else {
                    Vec::new()
                };
                bytes
                    .windows(text.len())
                    .any(|window| window == text.as_bytes())
            })
    })
    .await
}

/// Waits until a killed server has released the lock on its data directory. After that, its files
/// no longer change.
///
/// # Panics
/// If the lock is not released in time.
pub async fn wait_for_server_exit(datadir: &Path) {
    let lock = datadir.join("quorate.server-lock");
    let exited = eventually(Duration::from_secs(10), async || {
        let acquired = quorate_mysqld::FileLock::try_acquire(&lock);
        acquired
            .expect("failed to lock the data directory")
            .is_some()
    })
    .await;
    assert!(exited, "the killed server is still running");
}
