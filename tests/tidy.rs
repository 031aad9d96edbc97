//! The rules of the house that a machine can check. Each rule reports everything that breaks it.

#[path = "tidy/configuration.rs"]
mod configuration;
#[path = "tidy/crates.rs"]
mod crates;
#[path = "tidy/files.rs"]
mod files;
#[path = "tidy/messages.rs"]
mod messages;
#[path = "tidy/monitoring.rs"]
mod monitoring;
#[path = "tidy/rooms.rs"]
mod rooms;

use std::path::{Path, PathBuf};

/// The top folder of the repository.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the package is one folder below the top")
        .to_owned()
}

/// Fails with every finding, one per line.
fn nothing(findings: &[String]) {
    assert!(
        findings.is_empty(),
        "{} findings:\n{}",
        findings.len(),
        findings.join("\n")
    );
}
