//! A client without TLS encrypts its password with a public key that it asks the server for. The port shows it one of
//! its own: so it learns the password as mysqld does.

use std::io::{Error, ErrorKind, Result};
use std::sync::Arc;

use quorate_mysql_wire::{PasswordKey, Scramble};
use quorate_types::Secret;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;

/// A client's answer when the password is wanted: it asks for the key.
pub(crate) const KEY_WANTED: [u8; 1] = [2];

/// Drawn when a client asks for it first, and never stored.
#[derive(Default)]
pub(crate) struct LoginKey(OnceCell<Option<Arc<PasswordKey>>>);

impl LoginKey {
    pub(crate) async fn get(&self) -> Result<&Arc<PasswordKey>> {
        let draw = || PasswordKey::draw().map(Arc::new);
        let drawn = async { spawn_blocking(draw).await.ok().flatten() };
        let drawn = self.0.get_or_init(|| drawn).await.as_ref();
        drawn.ok_or_else(|| Error::other("no key for logins could be drawn"))
    }

    /// The password that a client encrypted with it.
    pub(crate) async fn open(&self, encrypted: Vec<u8>, scramble: &Scramble) -> Result<Secret> {
        let (key, scramble) = (self.get().await?.clone(), *scramble);
        let read = spawn_blocking(move || key.decrypt(&encrypted, &scramble));
        let password = read.await.ok().flatten();
        password.ok_or_else(|| Error::new(ErrorKind::InvalidData, "a password that cannot be read"))
    }
}
