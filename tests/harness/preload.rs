//! Builds the `LD_PRELOAD` libraries that inject disk faults.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Compiles a C source file into an `LD_PRELOAD` library that intercepts a process's disk I/O.
/// Returns the path of the library in `dir`.
///
/// # Errors
/// If there is no C compiler or the compilation fails.
pub fn build_preload(source: &Path, dir: &Path) -> io::Result<PathBuf> {
    let library = dir.join("preload.so");
    let status = Command::new("cc")
        .args(["-shared", "-fPIC", "-O1", "-o"])
        .args([&library, source])
        .arg("-ldl")
        .status()
        .map_err(|error| io::Error::new(error.kind(), format!("failed to run cc: {error}")))?;
    match status.success() {
        true => Ok(library),
        false => Err(io::Error::other(format!(
            "failed to compile {source:?} with cc"
        ))),
    }
}
