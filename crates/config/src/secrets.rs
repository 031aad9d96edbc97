//! Generates, saves and loads the secrets file, which holds the passwords of Quorate's own MySQL
//! accounts.

use std::fs::OpenOptions;
use std::io::{Error as IoError, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use quorate_mysqld::InternalAccountPasswords;
use quorate_types::Secret;
use serde::Deserialize;
use toml::Spanned;

/// The passwords of Quorate's own MySQL accounts. They must be the same on every node, because
/// accounts are replicated like any other data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secrets {
    /// Password of the account `quorate`, with which the node controls mysqld.
    pub control: Secret,
    /// Password of the account `quorate_capture`, which reads the primary's binlog and sends
    /// semi-sync ACKs.
    pub capture: Secret,
    /// Password of the account `quorate_feed`, with which replicas log in to the feed.
    pub feed: Secret,
    /// Password of the account `quorate_clone`, with which another node's mysqld clones this one.
    pub clone: Secret,
}

impl From<&Secrets> for InternalAccountPasswords {
    fn from(secrets: &Secrets) -> Self {
        Self {
            control: secrets.control.clone(),
            capture: secrets.capture.clone(),
            clone: secrets.clone.clone(),
            feed: secrets.feed.clone(),
        }
    }
}

/// An error from generating, loading or saving the secrets file.
#[derive(Debug, thiserror::Error)]
pub enum SecretsError {
    #[error("failed to open secrets file {}", file.display())]
    Open { file: PathBuf, source: IoError },
    #[error(
        "secrets file {} has mode {mode:04o}, so other users can access it: run `chmod 600 {}`",
        file.display(), file.display()
    )]
    ReadableByOthers { file: PathBuf, mode: u32 },
    // Omit the parser's message, which would quote the line and so reveal a password.
    #[error(
        "invalid secrets file {}{}: expected the keys `control`, `capture`, `feed` and \
         `clone`, each with a string of 1 to 32 characters",
        file.display(),
        line.map(|line| format!(", line {line}")).unwrap_or_default()
    )]
    Invalid {
        file: PathBuf,
        /// `None` if a key is missing.
        line: Option<usize>,
    },
    #[error("failed to write secrets file {}", file.display())]
    Write { file: PathBuf, source: IoError },
    #[error("failed to read random bytes from /dev/urandom")]
    Random { source: IoError },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawSecrets {
    control: Spanned<String>,
    capture: Spanned<String>,
    feed: Spanned<String>,
    clone: Spanned<String>,
}

/// Number of random bytes in a generated password (128 bits). In hex they take 32 characters, which
/// is MySQL's limit for a replication password.
const RANDOM_BYTES: usize = 16;
/// Maximum password length. MySQL truncates longer passwords when it logs in to a replication
/// source.
const PASSWORD_LEN_MAX: usize = 32;

impl Secrets {
    /// Generates new passwords with the operating system's random number generator.
    pub fn generate() -> Result<Self, SecretsError> {
        Ok(Self {
            control: random_password()?,
            capture: random_password()?,
            feed: random_password()?,
            clone: random_password()?,
        })
    }

    /// Writes the passwords to a new file with mode 0600. Fails if the file exists, because
    /// accounts may already use the passwords in it.
    pub fn save(&self, file: &Path) -> Result<(), SecretsError> {
        let write = || -> Result<(), IoError> {
            let mut out = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(file)?;
            let text = format!(
                "# Passwords of Quorate's own accounts. Use the same file, mode 0600, on every node.\n\
                 control = \"{}\"\ncapture = \"{}\"\nfeed = \"{}\"\nclone = \"{}\"\n",
                self.control.expose(),
                self.capture.expose(),
                self.feed.expose(),
                self.clone.expose()
            );
            out.write_all(text.as_bytes())?;
            out.sync_all()
        };
        write().map_err(|source| SecretsError::Write {
            file: file.to_owned(),
            source,
        })
    }

    /// Reads the secrets file. Fails if anyone but its owner has permissions on it.
    pub fn load(file: &Path) -> Result<Self, SecretsError> {
        let open_error = |source| SecretsError::Open {
            file: file.to_owned(),
            source,
        };
        let mut input = std::fs::File::open(file).map_err(open_error)?;
        // Check the mode of the open file, not of the path, so that the file cannot be swapped in
        // between.
        let mode = input.metadata().map_err(open_error)?.mode() & 0o7777;
        if mode & 0o077 != 0 {
            return Err(SecretsError::ReadableByOthers {
                file: file.to_owned(),
                mode,
            });
        }
        let mut text = String::new();
        input.read_to_string(&mut text).map_err(open_error)?;
        let invalid = |offset: Option<usize>| SecretsError::Invalid {
            file: file.to_owned(),
            line: offset.map(|offset| super::problem::line_column(&text, offset).0),
        };
        let raw: RawSecrets = toml::from_str(&text).map_err(|error| {
            // The parser attributes a missing key to the start of the file.
            let is_missing_key = error.message().starts_with("missing field");
            let span = error.span().filter(|_| !is_missing_key);
            invalid(span.map(|span| span.start))
        })?;
        for password in [&raw.control, &raw.capture, &raw.feed, &raw.clone] {
            if !(1..=PASSWORD_LEN_MAX).contains(&password.get_ref().len()) {
                return Err(invalid(Some(password.span().start)));
            }
        }
        Ok(Self {
            control: Secret::new(raw.control.into_inner()),
            capture: Secret::new(raw.capture.into_inner()),
            feed: Secret::new(raw.feed.into_inner()),
            clone: Secret::new(raw.clone.into_inner()),
        })
    }
}

fn random_password() -> Result<Secret, SecretsError> {
    let mut bytes = [0; RANDOM_BYTES];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut random| random.read_exact(&mut bytes))
        .map_err(|source| SecretsError::Random { source })?;
    // Hex needs no quoting in TOML, SQL or a shell.
    Ok(Secret::new(hex::encode(bytes)))
}
