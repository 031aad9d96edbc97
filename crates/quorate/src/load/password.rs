//! Hides a password in the `mysql` client options from the process list.
//!
//! MySQL's own tools overwrite their arguments. `quorate load` instead re-executes itself without
//! the password, and passes it through a pipe as an option file that other users cannot open.

use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::os::fd::{AsRawFd, IntoRawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;
use rustix::pipe::{PipeFlags, pipe_with};

/// Returns the password from a `-pSECRET` or `--password=SECRET` option.
fn extract_password(option: &OsStr) -> Option<&[u8]> {
    let option = option.as_bytes();
    let value = option
        .strip_prefix(b"--password=")
        .or_else(|| option.strip_prefix(b"-p"));
    value.filter(|value| !value.is_empty())
}

/// Returns the contents of a MySQL option file that sets the client's password.
fn option_file(password: &[u8]) -> Vec<u8> {
    let mut contents = b"[client]\npassword=\"".to_vec();
    for byte in password {
        if matches!(byte, b'\\' | b'"') {
            contents.push(b'\\');
        }
        contents.push(*byte);
    }
    contents.extend(b"\"\n");
    contents
}

/// Re-executes this binary without the password if the client options contain one. In that case it
/// returns only on error.
pub(super) fn hide_from_process_list(client: &[OsString]) -> anyhow::Result<()> {
    let Some(secret) = client.iter().find_map(|option| extract_password(option)) else {
        return Ok(());
    };
    // A `--defaults-*` option must come first and may appear only once, so we cannot add ours.
    let has_file = client
        .iter()
        .any(|option| option.as_bytes().starts_with(b"--defaults-"));
    if has_file {
        return Ok(());
    }
    // Without `O_CLOEXEC`, the pipe stays open across `exec`.
    let (reader, writer) =
        pipe_with(PipeFlags::empty()).context("failed to create a pipe for the password")?;
    std::fs::File::from(writer)
        .write_all(&option_file(secret))
        .context("failed to write the password to a pipe")?;
    let file = format!("--defaults-extra-file=/dev/fd/{}", reader.as_raw_fd());
    let _ = reader.into_raw_fd();
    let own_args = std::env::args_os().skip(1);
    let before = own_args.take_while(|arg| arg != "--");
    let rest = client
        .iter()
        .filter(|option| extract_password(option).is_none());
    let binary = std::env::current_exe().context("failed to locate the quorate binary")?;
    let error = Command::new(binary)
        .args(before)
        .args(["--".into(), OsString::from_vec(file.into_bytes())])
        .args(rest)
        .exec();
    Err(error).context("failed to re-execute quorate to hide the password")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_password_and_escapes_option_file() {
        for (option, found) in [
            ("-psecret", Some(&b"secret"[..])),
            ("--password=s e", Some(b"s e")),
            ("-p", None),
            ("-P", None),
            ("--port=7010", None),
            ("--protocol=tcp", None),
        ] {
            assert_eq!(extract_password(OsStr::new(option)), found, "{option}");
        }
        assert_eq!(
            option_file(br#"a"\b"#),
            br#"[client]
password="a\"\\b"
"#
        );
    }
}
