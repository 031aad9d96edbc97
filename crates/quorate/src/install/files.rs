//! Copies a generated directory into `/etc/quorate`, without replacing any file.

use std::fs::{self, DirBuilder};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

/// Every local user may connect to a proxy's socket, and each file has a mode of its own.
const DIR_MODE: u32 = 0o755;

/// The user and the group of the package's services.
#[derive(Clone, Copy)]
pub(super) struct ServiceUser {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl ServiceUser {
    pub(super) fn find() -> anyhow::Result<Self> {
        let id = |option| {
            let output = Command::new("id").args([option, "mysql"]).output().ok()?;
            str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
        };
        let (uid, gid) = id("-u")
            .zip(id("-g"))
            .context("there is no user mysql; install the package first")?;
        Ok(Self { uid, gid })
    }

    /// An existing directory keeps its owner and its mode.
    pub(super) fn create_dir(self, dir: &Path) -> anyhow::Result<()> {
        if dir.exists() {
            return Ok(());
        }
        let created = DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir);
        created
            .and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(DIR_MODE)))
            .and_then(|()| chown(dir, Some(self.uid), Some(self.gid)))
            .with_context(|| format!("failed to create {}", dir.display()))
    }
}

/// Installs the files of `from` beside `config`. Changes nothing if the result could mix the files of two machines or clusters.
pub(super) fn install(from: &Path, config: &Path, user: ServiceUser) -> anyhow::Result<()> {
    let to = config.parent().unwrap_or(config);
    let (mut missing, mut different) = (Vec::new(), Vec::<PathBuf>::new());
    for entry in from
        .read_dir()
        .with_context(|| format!("failed to read {}", from.display()))?
    {
        let (source, target) = entry.map(|it| (it.path(), to.join(it.file_name())))?;
        let bytes =
            fs::read(&source).with_context(|| format!("failed to read {}", source.display()))?;
        match fs::read(&target) {
            Ok(installed) => different.extend((installed != bytes).then_some(target)),
            Err(error) if error.kind() == ErrorKind::NotFound => missing.push((target, bytes)),
            Err(error) => {
                return Err(error).context(format!("failed to read {}", target.display()));
            }
        }
    }
    different.sort();
    let names: Vec<_> = different
        .iter()
        .map(|it| it.display().to_string())
        .collect();
    ensure!(
        different.is_empty() || different == [config] && missing.is_empty(),
        "nothing was changed, because these installed files differ from those in {}: {}. To replace them, move them away first",
        from.display(),
        names.join(", ")
    );
    if !different.is_empty() {
        println!(
            "Kept {}, which differs from the one in {}.",
            config.display(),
            from.display()
        );
    }
    user.create_dir(to)?;
    for (target, bytes) in &missing {
        // The file is private from its creation, and complete once it has its name.
        let write = || {
            let mut file = tempfile::NamedTempFile::new_in(to)?;
            fchown(&file, Some(user.uid), Some(user.gid))?;
            file.write_all(bytes)?;
            file.as_file().sync_all()?;
            file.persist_noclobber(target)?;
            fs::File::open(to)?.sync_all()
        };
        write().with_context(|| format!("failed to write {}", target.display()))?;
    }
    println!("Installed {} files in {}.", missing.len(), to.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeat_keeps_an_edited_config_and_refuses_other_differences() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let user = ServiceUser {
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
        };
        let config = to.path().join("node.toml");
        let generate = |name, text| fs::write(from.path().join(name), text).unwrap();
        let run = || install(from.path(), &config, user).map_err(|error| error.to_string());
        generate("node.toml", "node = 1");
        generate("ca.pem", "first");
        run().unwrap();
        assert_eq!(
            config.metadata().unwrap().permissions().mode() & 0o777,
            0o600
        );
        generate("node.toml", "node = 2");
        run().unwrap();
        generate("node-2.pem", "");
        assert!(run().unwrap_err().contains("node.toml"));
        generate("ca.pem", "second");
        assert!(run().unwrap_err().contains("ca.pem"));
        assert_eq!(fs::read_to_string(&config).unwrap(), "node = 1");
        assert_eq!(to.path().read_dir().unwrap().count(), 2);
    }
}
