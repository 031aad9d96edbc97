//! Regenerates the Rust code for the protobuf files. Run `cargo run -p quorate-wire --example
//! generate` after changing `proto/`. The generated code is checked in, so that a normal build
//! needs no protobuf compiler.

use std::error::Error;
use std::path::Path;

pub(crate) const GENERATED: &str = "src/generated/quorate.v1.rs";

/// Generates the Rust code for the current protobuf files. Only a Rust toolchain is needed, because
/// protox is a Rust implementation of `protoc`.
pub(crate) fn generate(package: &Path) -> Result<String, Box<dyn Error>> {
    let root = package.join("../../proto");
    let files = [
        "log",
        "raft",
        "reported_state",
        "service_health",
        "admin",
        "backup",
        "catalog",
        "outcome",
        "passwords",
        "proxies",
        "reads",
        "statements",
    ]
    .map(|name| root.join(format!("quorate/v1/{name}.proto")));
    let out = tempfile::tempdir()?;
    // Map `bytes` fields to `Bytes`, so that decoding a received buffer does not copy binlog
    // events.
    tonic_prost_build::configure()
        .bytes(".")
        .out_dir(&out)
        .compile_fds(protox::compile(files, [root])?)?;
    Ok(std::fs::read_to_string(out.path().join("quorate.v1.rs"))?)
}

#[allow(
    dead_code,
    reason = "a test includes this file and uses everything except `main`"
)]
fn main() -> Result<(), Box<dyn Error>> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    Ok(std::fs::write(package.join(GENERATED), generate(package)?)?)
}
