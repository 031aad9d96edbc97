//! Binaries of the released versions, from which the upgrade tests start.

use std::path::Path;
use std::process::Command;

use quorate_mysqld::{FileLock, default_cache};

use crate::options::ClusterOptions;

/// The environment variable that names a directory of prebuilt `quorate-<commit>` binaries.
const PREBUILT_DIR_VARIABLE: &str = "QUORATE_RELEASED_DIR";

/// A released version of Quorate. Each release adds a constant here, and tests that upgrade from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    pub commit: &'static str,
    /// The version number that the binary reports. Several releases may share one.
    pub version: &'static str,
}

impl Release {
    /// The first release.
    pub const DCB3C58: Self = Self::new("dcb3c58", "0.1.0");
    /// Added backups and the binlog archive.
    pub const FB90F36: Self = Self::new("fb90f36", "0.2.0");
    /// Added online schema change and `quorate follow`.
    pub const F3DB468A: Self = Self::new("f3db468a", "0.2.0");
    /// Added online schema change with foreign keys, and the container image.
    pub const FB3F357D: Self = Self::new("fb3f357d", "0.2.0");
    /// Added apply level 5 and the copy of backups in an object store.
    pub const V0_3_0: Self = Self::new("45675700", "0.3.0");
    /// Added `quorate.synced-gtids`, `quorate history`, `proxy.toml` and `members.txt`.
    pub const V0_4_0: Self = Self::new("874ebe05", "0.4.0");
    /// Added `quorate install`, `quorate init --from` and `admit_without_migration`.
    pub const V0_5_0: Self = Self::new("11c505ce", "0.5.0");

    /// Returns the options for a cluster that this release bootstraps. The first ones have no session migration.
    #[must_use]
    pub fn cluster_options(self) -> ClusterOptions {
        ClusterOptions {
            port_certificate: self.version >= "0.3.0",
            ..ClusterOptions::default()
        }
    }

    const fn new(commit: &'static str, version: &'static str) -> Self {
        Self { commit, version }
    }
}

/// Returns the path of a release's binary.
///
/// A binary that is not in `QUORATE_RELEASED_DIR` is built once from git history and kept in the cache directory.
///
/// # Panics
/// If the build fails.
pub async fn released_binary(release: Release) -> String {
    let name = format!("quorate-{}", release.commit);
    let prebuilt = std::env::var_os(PREBUILT_DIR_VARIABLE).map(|dir| Path::new(&dir).join(&name));
    // Some commands run in another working directory, so the path must be absolute.
    if let Some(binary) = prebuilt.and_then(|path| path.canonicalize().ok()) {
        return binary.display().to_string();
    }
    let cache = default_cache().join("released");
    std::fs::create_dir_all(&cache).expect("create the cache directory");
    let binary = cache.join(&name);
    let _lock = FileLock::acquire(&cache.join("lock"))
        .await
        .expect("lock the cache directory");
    if !binary.exists() {
        println!("building {name} from git history, which takes several minutes");
        if let Err(error) = build(release.commit, &cache.join("build"), &binary) {
            panic!(
                "failed to build {name}: {error}\nFetch the full history (`git fetch --unshallow`), or set \
                 {PREBUILT_DIR_VARIABLE} to a directory that contains {name}"
            );
        }
    }
    binary.display().to_string()
}

/// Returns whether [`released_binary`] has returned this path.
pub(crate) fn is_released(binary: &str) -> bool {
    let commit = binary.rsplit_once("/quorate-").map(|(_, commit)| commit);
    commit.is_some_and(|commit| commit.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

fn build(commit: &str, build_dir: &Path, binary: &Path) -> Result<(), String> {
    // Remove the leftovers of an interrupted build.
    let _ = std::fs::remove_dir_all(build_dir);
    let source = build_dir.join("source");
    std::fs::create_dir_all(&source).map_err(|error| error.to_string())?;
    let archive = build_dir.join("source.tar");
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    run(Command::new("git")
        .arg("-C")
        .arg(repository)
        .args(["archive", "--output"])
        .arg(&archive)
        .arg(commit))?;
    run(Command::new("tar")
        .arg("-xf")
        .arg(&archive)
        .arg("-C")
        .arg(&source))?;
    let target = build_dir.join("target");
    // The dev profile is optimised enough, and builds in a third of the time of the release
    // profile.
    run(Command::new("cargo")
        .args(["build", "--locked", "--package", "quorate", "--target-dir"])
        .arg(&target)
        .current_dir(&source)
        .env_remove("CARGO_TARGET_DIR"))?;
    std::fs::rename(target.join("debug/quorate"), binary).map_err(|error| error.to_string())?;
    std::fs::remove_dir_all(build_dir).map_err(|error| error.to_string())
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command
        .output()
        .map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last_lines: Vec<&str> = stderr.lines().rev().take(10).collect();
    let last_lines: Vec<&str> = last_lines.into_iter().rev().collect();
    Err(format!("{command:?}:\n{}", last_lines.join("\n")))
}
