//! The proxy's RSA key for logins without TLS.
//!
//! A client without TLS encrypts its password with a public key that it requests from the server.
//! The proxy responds with its own key, and so learns the password just as mysqld would.

use std::io::{Error, ErrorKind, Result};
use std::sync::Arc;

use quorate_mysql_wire::{RsaPasswordKey, Scramble};
use quorate_types::Secret;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;

/// The payload with which a client requests the server's public key during full authentication.
pub(crate) const PUBLIC_KEY_REQUEST: [u8; 1] = [2];

/// An RSA key pair that is generated when a client first requests it, and is never written to disk.
#[derive(Default)]
pub(crate) struct LoginRsaKey(OnceCell<Option<Arc<RsaPasswordKey>>>);

impl LoginRsaKey {
    pub(crate) async fn get(&self) -> Result<&Arc<RsaPasswordKey>> {
        let generate = || RsaPasswordKey::generate().map(Arc::new);
        let generated = async { spawn_blocking(generate).await.ok().flatten() };
        let generated = self.0.get_or_init(|| generated).await.as_ref();
        generated.ok_or_else(|| Error::other("failed to generate an RSA key for password exchange"))
    }

    /// Decrypts a password that a client encrypted with this key.
    pub(crate) async fn decrypt(&self, encrypted: Vec<u8>, scramble: &Scramble) -> Result<Secret> {
        let (key, scramble) = (self.get().await?.clone(), *scramble);
        let task = spawn_blocking(move || key.decrypt(&encrypted, &scramble));
        let password = task.await.ok().flatten();
        password.ok_or_else(|| {
            Error::new(
                ErrorKind::InvalidData,
                "failed to decrypt the client's password",
            )
        })
    }
}
