//! The proxy's RSA key for logins without TLS.
//!
//! A client without TLS encrypts its password with a public key that it requests from the server.
//! The proxy responds with its own key, and so learns the password just as mysqld would.

use std::io::{Error, ErrorKind, Result};
use std::sync::Arc;

use quorate_mysql_wire::{PasswordKey, Scramble};
use quorate_types::Secret;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;

/// The payload with which a client requests the server's public key during full authentication.
pub(crate) const KEY_WANTED: [u8; 1] = [2];

/// An RSA key pair that is generated when a client first requests it, and is never written to disk.
#[derive(Default)]
pub(crate) struct LoginKey(OnceCell<Option<Arc<PasswordKey>>>);

impl LoginKey {
    pub(crate) async fn get(&self) -> Result<&Arc<PasswordKey>> {
        let draw = || PasswordKey::draw().map(Arc::new);
        let drawn = async { spawn_blocking(draw).await.ok().flatten() };
        let drawn = self.0.get_or_init(|| drawn).await.as_ref();
        drawn.ok_or_else(|| Error::other("failed to generate an RSA key for password exchange"))
    }

    /// Decrypts a password that a client encrypted with this key.
    pub(crate) async fn open(&self, encrypted: Vec<u8>, scramble: &Scramble) -> Result<Secret> {
        let (key, scramble) = (self.get().await?.clone(), *scramble);
        let read = spawn_blocking(move || key.decrypt(&encrypted, &scramble));
        let password = read.await.ok().flatten();
        password.ok_or_else(|| Error::new(ErrorKind::InvalidData, "failed to decrypt the client's password"))
    }
}
