//! Atomically replaces files that are in use, keeping each old version next to the new one so that
//! a mistake can be undone.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_mysqld::sync_dir;

/// A file to replace: its path, new contents and permission mode.
pub type FileReplacement = (PathBuf, String, u32);

/// Replaces each file with the given contents, as described for [`replace_files_with`].
pub fn replace_files(files: &[FileReplacement]) -> anyhow::Result<()> {
    let paths: Vec<PathBuf> = files.iter().map(|(path, ..)| path.clone()).collect();
    let mut texts = files.iter();
    replace_files_with(&paths, |temp| {
        let (_, text, mode) = texts
            .next()
            .context("no contents were given for a file to replace")?;
        let write = || -> io::Result<()> {
            let mut options = OpenOptions::new();
            let mut file = options
                .write(true)
                .create_new(true)
                .mode(*mode)
                .open(temp)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().with_context(|| format!("failed to write {}", temp.display()))
    })
}

/// Replaces the files at `paths`. First calls `write` for each of them, in order, with a temporary
/// path. Only when all are written is each one renamed into place atomically.
///
/// An existing file is kept as `NAME.1`, or under the next free number, and the new file inherits
/// its owner.
pub fn replace_files_with(
    paths: &[PathBuf],
    mut write: impl FnMut(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut replace_all = || -> anyhow::Result<()> {
        for path in paths {
            let temp = temp_path(path);
            // Remove the leftover of an attempt that was killed.
            let _ = std::fs::remove_file(&temp);
            write(&temp)?;
        }
        for path in paths {
            install(path).with_context(|| format!("failed to replace {}", path.display()))?;
        }
        Ok(())
    };
    let result = replace_all();
    for path in paths {
        // Remove temporary files left by a failure. Installed files no longer have this name.
        let _ = std::fs::remove_file(temp_path(path));
    }
    result
}

/// Renames the temporary file to `path`, after preserving the old file and its owner.
fn install(path: &Path) -> io::Result<()> {
    let temp = temp_path(path);
    if let Ok(old) = path.metadata() {
        if old.uid() != temp.metadata()?.uid() {
            chown(&temp, Some(old.uid()), Some(old.gid()))?;
        }
        keep_old_version(path)?;
    }
    std::fs::rename(&temp, path)?;
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    sync_dir(dir.unwrap_or(Path::new(".")))
}

/// Preserves the file by hard-linking it as `NAME.N`, with the first free number.
fn keep_old_version(path: &Path) -> io::Result<()> {
    let mut number = 1;
    loop {
        match std::fs::hard_link(path, with_suffix(path, &format!(".{number}"))) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            done => return done,
        }
    }
}

fn temp_path(path: &Path) -> PathBuf {
    with_suffix(path, ".unfinished")
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_old_versions_of_replaced_file() {
        let dir = tempfile::tempdir().unwrap();
        let path_of = |name: &str| dir.path().join(name);
        let read = |name: &str| std::fs::read_to_string(path_of(name)).unwrap();
        for text in ["first", "second", "third"] {
            replace_files(&[(path_of("key"), text.to_owned(), 0o600)]).unwrap();
        }
        assert_eq!(
            [read("key"), read("key.1"), read("key.2")],
            ["third", "first", "second"]
        );
        for name in ["key", "key.1", "key.2"] {
            assert_eq!(
                path_of(name).metadata().unwrap().mode() & 0o777,
                0o600,
                "{name}"
            );
        }

        // If one file cannot be written, none is replaced.
        let files =
            [path_of("key"), path_of("missing/key")].map(|path| (path, "fourth".to_owned(), 0o600));
        let error = replace_files(&files).unwrap_err();
        assert!(format!("{error:#}").contains("missing/key"), "{error:#}");
        assert_eq!(read("key"), "third");
        assert_eq!(dir.path().read_dir().unwrap().count(), 3);
    }
}
