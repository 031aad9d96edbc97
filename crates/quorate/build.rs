//! Adds the commit to the output of `quorate --version`.

use std::env;
use std::process::Command;

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

/// Returns the checked-out commit, and makes cargo run this script again when that changes.
fn checked_out_commit() -> Option<String> {
    // Unpacked sources may be inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let reflog = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    println!("cargo::rerun-if-changed={reflog}");
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=QUORATE_COMMIT");
    let given = env::var("QUORATE_COMMIT").ok();
    let commit = match given.filter(|commit| !commit.is_empty()) {
        Some(commit) => commit,
        // Otherwise each commit would rebuild the tests.
        None if env::var("PROFILE").is_ok_and(|name| name == "debug") => "debug build".to_owned(),
        None => checked_out_commit().unwrap_or_else(|| "unknown commit".to_owned()),
    };
    let version = env!("CARGO_PKG_VERSION");
    println!("cargo::rustc-env=QUORATE_VERSION_AND_COMMIT={version} ({commit})");
}
