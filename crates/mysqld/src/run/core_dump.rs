//! Keeps the passwords of clients out of the core dumps of nodes and proxies.
//!
//! The filter of core(5) also holds for dumps that are piped to a collector. `PR_SET_DUMPABLE` would do the same, but
//! hides the process's entries in `/proc` from its own user, and `quorate drill` needs them.

const FILTER_FILE: &str = "/proc/self/coredump_filter";

/// Excludes all memory from core dumps of this process and of its children.
pub fn exclude_memory_from_core_dumps() {
    // A kernel without this file writes no core dumps.
    let _ = std::fs::write(FILTER_FILE, "0");
}

/// Restores the kernel's default, so that mysqld's `core-file` option works as usual.
pub(super) fn include_memory_in_core_dumps() {
    let _ = std::fs::write(FILTER_FILE, "0x33");
}
