//! The seed: an initialized, empty data directory that is cached and copied for each new server,
//! because `mysqld --initialize-insecure` takes several seconds.

use std::io;
use std::path::{Path, PathBuf};

use crate::child::{path_option, short_lived};
use crate::files::lock::FileLock;
use crate::files::replace::{unless_gone, with_suffix};
use crate::install::installation::Installation;

/// An error in creating or copying a seed data directory.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    #[error("mysqld --initialize-insecure failed: {0}")]
    Initialize(String),
    #[error("{} already exists", .0.display())]
    Exists(PathBuf),
    #[error("failed to {what} {}", path.display())]
    Files {
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

/// A template data directory, created by `mysqld --initialize-insecure` once per MySQL version.
///
/// Its `gtid_executed` is empty and `root` has no password. It has no `auto.cnf`, so every copy
/// generates its own `server_uuid`.
#[derive(Clone, Debug)]
pub struct Seed {
    folder: PathBuf,
}

/// Returns the cached seed data directory for the installation's MySQL version, and creates it
/// first if necessary.
pub async fn prepare_seed(installation: &Installation, cache: &Path) -> Result<Seed, SeedError> {
    prepare_seed_with(installation, cache, &[]).await
}

/// Like [`prepare_seed`], for a server with options that are fixed at initialization, such as
/// `innodb_page_size`. Such a server cannot start on a seed that was created with other values.
pub async fn prepare_seed_with(
    installation: &Installation,
    cache: &Path,
    fixed: &[String],
) -> Result<Seed, SeedError> {
    let name = match fixed {
        [] => format!("seed-{}", installation.version),
        _ => format!(
            "seed-{}-{:08x}",
            installation.version,
            crc32fast::hash(fixed.join(" ").as_bytes())
        ),
    };
    let folder = cache.join(&name);
    if folder.is_dir() {
        return Ok(Seed { folder });
    }
    let _lock = FileLock::acquire(&cache.join("seed.lock"))
        .await
        .map_err(at("lock", cache))?;
    if folder.is_dir() {
        return Ok(Seed { folder });
    }
    let partial = cache.join(format!("{name}.partial"));
    remove(&partial)?;
    initialize(installation, fixed, &partial).await?;
    let uuid = partial.join("auto.cnf");
    unless_gone(std::fs::remove_file(&uuid)).map_err(at("remove", &uuid))?;
    std::fs::rename(&partial, &folder).map_err(at("move the new seed to", &folder))?;
    Ok(Seed { folder })
}

async fn initialize(
    installation: &Installation,
    fixed: &[String],
    folder: &Path,
) -> Result<(), SeedError> {
    let mut command = short_lived(&installation.mysqld);
    command
        .arg("--no-defaults")
        .args(&installation.options)
        .args(fixed)
        .arg("--initialize-insecure")
        // Keep the transactions that create the system tables out of the binlog.
        .args([
            "--skip-log-bin",
            "--secure-file-priv=NULL",
            "--loose-innodb-redo-log-capacity=8M",
        ])
        .arg(path_option("datadir", folder));
    if rustix::process::geteuid().is_root() {
        command.arg("--user=root");
    }
    let output = command.output().await;
    let output = output.map_err(at("run mysqld to initialize", folder))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = text.lines().collect();
    let last = &lines[lines.len().saturating_sub(20)..];
    Err(SeedError::Initialize(last.join("\n")))
}

impl Seed {
    /// Refers to a seed data directory that the caller has already prepared.
    #[must_use]
    pub fn at(folder: PathBuf) -> Self {
        Self { folder }
    }

    /// Copies the seed to `data_folder`, which must not exist. The directory appears complete and
    /// synced, or not at all.
    pub fn plant(&self, data_folder: &Path) -> Result<(), SeedError> {
        if data_folder.exists() {
            return Err(SeedError::Exists(data_folder.to_owned()));
        }
        let partial = with_suffix(data_folder, ".partial");
        remove(&partial)?;
        copy_folder(&self.folder, &partial)?;
        std::fs::rename(&partial, data_folder).map_err(at("move the new data directory to", data_folder))?;
        data_folder.parent().map_or(Ok(()), sync)
    }
}

fn copy_folder(from: &Path, to: &Path) -> Result<(), SeedError> {
    std::fs::create_dir_all(to).map_err(at("create", to))?;
    for entry in std::fs::read_dir(from).map_err(at("read", from))? {
        let entry = entry.map_err(at("read", from))?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let kind = entry.file_type().map_err(at("read", &source))?;
        if kind.is_dir() {
            copy_folder(&source, &target)?;
        } else if kind.is_file() {
            std::fs::copy(&source, &target).map_err(at("copy to", &target))?;
            sync(&target)?;
        }
    }
    // Keep the restrictive permissions that mysqld gave the directory.
    std::fs::metadata(from)
        .and_then(|from| std::fs::set_permissions(to, from.permissions()))
        .map_err(at("set the permissions of", to))?;
    sync(to)
}

fn sync(path: &Path) -> Result<(), SeedError> {
    std::fs::File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(at("sync", path))
}

fn remove(folder: &Path) -> Result<(), SeedError> {
    unless_gone(std::fs::remove_dir_all(folder)).map_err(at("remove", folder))?;
    Ok(())
}

fn at(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SeedError {
    let path = path.to_owned();
    move |source| SeedError::Files { what, path, source }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_copy_is_as_closed_as_the_seed() {
        let home = tempfile::tempdir().unwrap();
        let (from, to) = (home.path().join("seed"), home.path().join("mysql"));
        std::fs::create_dir_all(from.join("sys")).unwrap();
        let closed = std::fs::Permissions::from_mode(0o750);
        for folder in [from.join("sys"), from.clone()] {
            std::fs::set_permissions(folder, closed.clone()).unwrap();
        }
        Seed::at(from).plant(&to).unwrap();
        for folder in [to.join("sys"), to] {
            let mode = folder.metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o750, "{}", folder.display());
        }
    }
}
