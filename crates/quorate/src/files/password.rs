//! Reads passwords from files and pipes.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_types::Secret;

/// Name of the file with the password for `quorate drill`. `quorate init` writes it next to each
/// node's config file.
pub(crate) const PASSWORD_FILE: &str = "drill.password";
/// Maximum number of bytes read for a password, in case a large input is piped in by mistake.
const PASSWORD_BYTES_MAX: u64 = 4096;

/// Reads a password from the first line of a file or pipe. Fails if anyone but the owner has access
/// to the file.
pub(crate) fn password(file: &Path) -> anyhow::Result<Secret> {
    let name = file.display();
    let opened = std::fs::File::open(file).with_context(|| format!("failed to open password file {name}"))?;
    let mode = opened.metadata()?.mode();
    ensure!(
        mode & 0o077 == 0,
        "password file {name} is accessible to other users: run `chmod 600 {name}`"
    );
    first_line(BufReader::new(opened), &name.to_string())
}

/// Reads a password from the first line of `input`. `from` names the input in error messages.
pub(crate) fn first_line(input: impl BufRead, from: &str) -> anyhow::Result<Secret> {
    let mut line = String::new();
    let read = input.take(PASSWORD_BYTES_MAX).read_line(&mut line);
    read.with_context(|| format!("failed to read a password from {from}"))?;
    let password = line.trim_end_matches(['\n', '\r']);
    ensure!(
        !password.is_empty(),
        "no password found in the first line of {from}"
    );
    Ok(Secret::new(password.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_password_is_a_line_that_nobody_else_reads() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("password");
        std::fs::write(&file, "it's \\ 'x'  \nmore\n").unwrap();
        let mode = |mode| std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
        mode(0o640);
        let refused = password(&file).unwrap_err().to_string();
        assert!(refused.contains("chmod 600"), "{refused}");
        mode(0o600);
        assert_eq!(password(&file).unwrap().expose(), "it's \\ 'x'  ");
        for nothing in ["", "\n"] {
            assert!(first_line(nothing.as_bytes(), "it").is_err());
        }
        let missing = password(&folder.path().join("none")).unwrap_err();
        assert!(missing.to_string().contains("none"), "{missing}");
    }
}
