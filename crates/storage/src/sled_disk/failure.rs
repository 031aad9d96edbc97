//! Conversion of sled errors, sled panics and I/O errors to this crate's error type.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use super::frame::Damage;
use crate::Error;

/// The texts by which the operating system and the standard library report a full disk.
const NO_ROOM: [&str; 2] = ["No space left on device", "StorageFull"];

/// An internal error of the sled store. [`Failure::at`] adds context and converts it to the public
/// [`Error`].
#[derive(Debug)]
pub(super) enum Failure {
    Damage(&'static str),
    Sled(sled::Error),
    Io(io::Error),
    /// Another process has the store open.
    InUse,
    /// sled panicked with this message.
    Panic(String),
}

impl From<sled::Error> for Failure {
    fn from(error: sled::Error) -> Self {
        Self::Sled(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Damage> for Failure {
    fn from(damage: Damage) -> Self {
        Self::Damage(damage.0)
    }
}

impl Failure {
    /// Returns whether the cause is a full disk. sled may report that as an I/O error, inside one
    /// of its own errors, or in a panic message.
    pub(super) fn is_for_want_of_room(&self) -> bool {
        let text = match self {
            Self::Damage(_) | Self::InUse => return false,
            Self::Io(error) | Self::Sled(sled::Error::Io(error)) => {
                if error.kind() == io::ErrorKind::StorageFull {
                    return true;
                }
                error.to_string()
            }
            Self::Sled(error) => error.to_string(),
            Self::Panic(what) => what.clone(),
        };
        NO_ROOM.iter().any(|no_room| text.contains(no_room))
    }

    pub(super) fn at(self, action: &'static str, dir: &Path) -> Error {
        let dir = dir.to_path_buf();
        if self.is_for_want_of_room() {
            return Error::Full { dir };
        }
        let source = match self {
            Self::Damage(what) => {
                let what = what.to_owned();
                return Error::Corrupt { dir, what };
            }
            Self::Sled(error @ sled::Error::Corruption { .. }) => {
                let what = error.to_string();
                return Error::Corrupt { dir, what };
            }
            Self::InUse => return Error::InUse { dir },
            // sled has no error variant for a failure to lock its file.
            Self::Sled(sled::Error::Io(error))
                if error.to_string().contains("could not acquire lock") =>
            {
                return Error::InUse { dir };
            }
            Self::Io(error) | Self::Sled(sled::Error::Io(error)) => error,
            Self::Sled(error) => io::Error::other(error),
            Self::Panic(what) => io::Error::other(format!("sled panicked: {what}")),
        };
        Error::Io {
            action,
            dir,
            source,
        }
    }
}

/// Runs an operation and converts a panic to an error, because sled panics on corruption or a full
/// disk. Any inconsistent state that the panic leaves is harmless, because every error is fatal to
/// the node.
pub(super) fn guarded<T>(step: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    catch_unwind(AssertUnwindSafe(step)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(Failure::Panic(text.unwrap_or("no panic message").to_owned()))
    })
}
