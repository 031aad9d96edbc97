//! The seed: an initialized, empty data directory that is cached and copied for each new server,
//! because `mysqld --initialize-insecure` takes several seconds.

use std::io;
use std::path::{Path, PathBuf};

use crate::child::{path_option, short_lived_command};
use crate::files::lock::FileLock;
use crate::files::replace::{ignore_not_found, with_suffix};
use crate::install::installation::MysqlInstallation;

/// An error in creating or copying a seed data directory.
#[derive(Debug, thiserror::Error)]
pub enum TemplateDatadirError {
    #[error("mysqld --initialize-insecure failed: {0}")]
    Initialize(String),
    #[error("{} already exists", .0.display())]
    Exists(PathBuf),
    #[error("failed to {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

/// A template data directory, created by `mysqld --initialize-insecure` once per MySQL version.
///
/// Its `gtid_executed` is empty and `root` has no password. It has no `auto.cnf`, so every copy
/// generates its own `server_uuid`.
#[derive(Clone, Debug)]
pub struct TemplateDatadir {
    dir: PathBuf,
}

/// Returns the cached seed data directory for the installation's MySQL version, and creates it
/// first if necessary.
pub async fn prepare_seed(
    installation: &MysqlInstallation,
    cache: &Path,
) -> Result<TemplateDatadir, TemplateDatadirError> {
    prepare_seed_with(installation, cache, &[]).await
}

/// Like [`prepare_seed`], for a server with options that are fixed at initialization, such as
/// `innodb_page_size`. Such a server cannot start on a seed that was created with other values.
pub async fn prepare_seed_with(
    installation: &MysqlInstallation,
    cache: &Path,
    fixed_options: &[String],
) -> Result<TemplateDatadir, TemplateDatadirError> {
    let name = match fixed_options {
        [] => format!("seed-{}", installation.version),
        _ => format!(
            "seed-{}-{:08x}",
            installation.version,
            crc32fast::hash(fixed_options.join(" ").as_bytes())
        ),
    };
    let dir = cache.join(&name);
    if dir.is_dir() {
        return Ok(TemplateDatadir { dir });
    }
    let _lock = FileLock::acquire(&cache.join("seed.lock"))
        .await
        .map_err(io_error("lock", cache))?;
    if dir.is_dir() {
        return Ok(TemplateDatadir { dir });
    }
    let partial = cache.join(format!("{name}.partial"));
    remove_dir(&partial)?;
    initialize(installation, fixed_options, &partial).await?;
    let auto_cnf = partial.join("auto.cnf");
    ignore_not_found(std::fs::remove_file(&auto_cnf)).map_err(io_error("remove", &auto_cnf))?;
    std::fs::rename(&partial, &dir).map_err(io_error("move the new seed to", &dir))?;
    Ok(TemplateDatadir { dir })
}

async fn initialize(
    installation: &MysqlInstallation,
    fixed_options: &[String],
    dir: &Path,
) -> Result<(), TemplateDatadirError> {
    let mut command = short_lived_command(&installation.mysqld);
    command
        .arg("--no-defaults")
        .args(&installation.options)
        .args(fixed_options)
        .arg("--initialize-insecure")
        // mysqld would delete the temporary tables of other servers in a shared directory.
        .envs(dir.parent().map(|cache| ("TMPDIR", cache)))
        // Keep the transactions that create the system tables out of the binlog.
        .args([
            "--skip-log-bin",
            "--secure-file-priv=NULL",
            "--loose-innodb-redo-log-capacity=8M",
        ])
        .arg(path_option("datadir", dir));
    if rustix::process::geteuid().is_root() {
        command.arg("--user=root");
    }
    let output = command.output().await;
    let output = output.map_err(io_error("run mysqld to initialize", dir))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = text.lines().collect();
    let last_lines = &lines[lines.len().saturating_sub(20)..];
    Err(TemplateDatadirError::Initialize(last_lines.join("\n")))
}

impl TemplateDatadir {
    /// Refers to a seed data directory that the caller has already prepared.
    #[must_use]
    pub fn from_dir(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// Copies the seed to `datadir`, which must not exist. The directory appears complete and
    /// synced, or not at all.
    pub fn copy_to(&self, datadir: &Path) -> Result<(), TemplateDatadirError> {
        self.copy_with(datadir, None)
    }

    /// Like [`Self::copy_to`], with an additional file that is given by its name and contents.
    pub(crate) fn copy_with(
        &self,
        datadir: &Path,
        extra_file: Option<(&str, String)>,
    ) -> Result<(), TemplateDatadirError> {
        if datadir.exists() {
            return Err(TemplateDatadirError::Exists(datadir.to_owned()));
        }
        let partial = with_suffix(datadir, ".partial");
        remove_dir(&partial)?;
        copy_dir(&self.dir, &partial)?;
        if let Some((name, text)) = extra_file {
            let file = partial.join(name);
            std::fs::write(&file, text).map_err(io_error("write", &file))?;
            sync(&file)?;
            sync(&partial)?;
        }
        std::fs::rename(&partial, datadir)
            .map_err(io_error("move the new data directory to", datadir))?;
        datadir.parent().map_or(Ok(()), sync)
    }
}

fn copy_dir(from: &Path, to: &Path) -> Result<(), TemplateDatadirError> {
    std::fs::create_dir_all(to).map_err(io_error("create", to))?;
    for entry in std::fs::read_dir(from).map_err(io_error("read", from))? {
        let entry = entry.map_err(io_error("read", from))?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let kind = entry.file_type().map_err(io_error("read", &source))?;
        if kind.is_dir() {
            copy_dir(&source, &target)?;
        } else if kind.is_file() {
            std::fs::copy(&source, &target).map_err(io_error("copy to", &target))?;
            sync(&target)?;
        }
    }
    // Keep the restrictive permissions that mysqld gave the directory.
    std::fs::metadata(from)
        .and_then(|from| std::fs::set_permissions(to, from.permissions()))
        .map_err(io_error("set the permissions of", to))?;
    sync(to)
}

fn sync(path: &Path) -> Result<(), TemplateDatadirError> {
    std::fs::File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(io_error("sync", path))
}

fn remove_dir(dir: &Path) -> Result<(), TemplateDatadirError> {
    ignore_not_found(std::fs::remove_dir_all(dir)).map_err(io_error("remove", dir))?;
    Ok(())
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TemplateDatadirError {
    let path = path.to_owned();
    move |source| TemplateDatadirError::Io {
        action,
        path,
        source,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn copy_preserves_directory_permissions() {
        let home = tempfile::tempdir().unwrap();
        let (from, to) = (home.path().join("seed"), home.path().join("mysql"));
        std::fs::create_dir_all(from.join("sys")).unwrap();
        let restricted = std::fs::Permissions::from_mode(0o750);
        for dir in [from.join("sys"), from.clone()] {
            std::fs::set_permissions(dir, restricted.clone()).unwrap();
        }
        TemplateDatadir::from_dir(from).copy_to(&to).unwrap();
        for dir in [to.join("sys"), to] {
            let mode = dir.metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o750, "{}", dir.display());
        }
    }
}
