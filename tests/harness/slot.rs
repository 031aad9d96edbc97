//! Lets cargo-nextest run two clusters at a time, each in a slot with its own lock and ports.

use std::io;
use std::path::Path;

use quorate_mysqld::{FileLock, machine_lock};

/// The value of `test-threads` in `.config/nextest.toml`.
pub(crate) const SLOTS: u16 = 2;

/// Returns the slot of this process. Without nextest, it is always the first.
pub(crate) fn current_slot() -> u16 {
    let slot = std::env::var("NEXTEST_TEST_GLOBAL_SLOT").ok();
    slot.and_then(|slot| slot.parse().ok()).unwrap_or(0) % SLOTS
}

/// Returns whether nextest may run another test beside this one.
pub(crate) fn shares_the_machine() -> bool {
    std::env::var("NEXTEST_TEST_GROUP").is_ok_and(|group| group != "alone")
}

/// Waits until no other cluster uses this slot or the directory `dir`. The first slot is shared with benchmarks and
/// all other tests.
pub(crate) async fn lock_slot_and_dir(dir: &Path) -> io::Result<Vec<FileLock>> {
    let slot = match current_slot() {
        0 => machine_lock().await?,
        slot => {
            let user = rustix::process::getuid().as_raw();
            let name = format!("quorate-real-servers-{user}-{slot}.lock");
            FileLock::acquire(&std::env::temp_dir().join(name)).await?
        }
    };
    let dir = FileLock::acquire(&dir.with_extension("lock")).await?;
    Ok(vec![dir, slot])
}
