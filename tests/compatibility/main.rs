//! Checks that no released interface has disappeared. See `README.md` in this directory.

mod command_line;
mod config;
mod containers;
mod generated_files;
mod json;
mod protobuf;

/// The `quorate` binary under test.
const BINARY: &str = env!("CARGO_BIN_EXE_quorate-under-test");
