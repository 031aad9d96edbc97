//! Reads passwords from files and pipes.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_types::Secret;

/// Name of the file with the password for `quorate drill`. `quorate init` writes it next to each
/// node's config file.
pub const DRILL_PASSWORD_FILE: &str = "drill.password";
/// Maximum number of bytes read for a password, in case a large input is piped in by mistake.
const MAX_PASSWORD_BYTES: u64 = 4096;

/// Reads a password from the first line of a file or pipe. Fails if anyone but the owner has access
/// to the file.
pub fn read_password_file(file: &Path) -> anyhow::Result<Secret> {
    let name = file.display();
    let opened = std::fs::File::open(file)
        .with_context(|| format!("failed to open password file {name}"))?;
    let mode = opened.metadata()?.mode();
    ensure!(
        mode & 0o077 == 0,
        "password file {name} is accessible to other users: run `chmod 600 {name}`"
    );
    read_password_line(BufReader::new(opened), &name.to_string())
}

/// Reads a password from the first line of `input`. `source` names the input in error messages.
pub fn read_password_line(input: impl BufRead, source: &str) -> anyhow::Result<Secret> {
    let mut line = String::new();
    let read = input.take(MAX_PASSWORD_BYTES).read_line(&mut line);
    read.with_context(|| format!("failed to read a password from {source}"))?;
    let password = line.trim_end_matches(['\n', '\r']);
    ensure!(
        !password.is_empty(),
        "no password found in the first line of {source}"
    );
    Ok(Secret::new(password.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn reads_first_line_of_private_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        std::fs::write(&file, "it's \\ 'x'  \nmore\n").unwrap();
        let mode = |mode| std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
        mode(0o640);
        let error = read_password_file(&file).unwrap_err().to_string();
        assert!(error.contains("chmod 600"), "{error}");
        mode(0o600);
        assert_eq!(read_password_file(&file).unwrap().expose(), "it's \\ 'x'  ");
        for empty in ["", "\n"] {
            assert!(read_password_line(empty.as_bytes(), "it").is_err());
        }
        let missing = read_password_file(&dir.path().join("none")).unwrap_err();
        assert!(missing.to_string().contains("none"), "{missing}");
    }
}
