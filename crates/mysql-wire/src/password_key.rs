//! RSA encryption and decryption of passwords, which `caching_sha2_password` uses for logins
//! without TLS.

use quorate_types::Secret;
use rand::rngs::SysRng;
use rsa::pkcs8::{DecodePublicKey, EncodePublicKey, LineEnding};
use rsa::{PrivateKey, PublicKey};
use sha1::Sha1;
use zeroize::Zeroizing;

use crate::handshake::Scramble;

/// RSA key size in bits, the same as for the keys that mysqld generates.
const BITS: usize = 2048;

/// A server's RSA key pair, which decrypts passwords encrypted by [`encrypt_password`].
pub struct PasswordKey {
    private: PrivateKey,
    public: String,
}

impl PasswordKey {
    /// Generates a new key pair, which is slow. Returns `None` if the system's random number
    /// generator fails.
    #[must_use]
    pub fn draw() -> Option<Self> {
        let private = PrivateKey::new(&mut SysRng, BITS).ok()?;
        let public = private.to_public_key().to_public_key_pem(LineEnding::LF);
        Some(Self {
            private,
            public: public.ok()?,
        })
    }

    /// Returns the public key in PEM format, as it is sent to clients.
    #[must_use]
    pub fn public(&self) -> &str {
        &self.public
    }

    /// Decrypts a password that a client encrypted with the public key, which takes milliseconds.
    /// Returns `None` if the data is invalid.
    #[must_use]
    pub fn decrypt(&self, encrypted: &[u8], scramble: &Scramble) -> Option<Secret> {
        let mut text = Zeroizing::new(self.private.oaep_decrypt::<Sha1>(encrypted).ok()?);
        hide(&mut text, scramble);
        let password = text.strip_suffix(&[0])?;
        Some(Secret::new(str::from_utf8(password).ok()?.to_owned()))
    }
}

/// Encrypts a password with the server's PEM public key. Returns `None` if the key is invalid or
/// too small for the password.
#[must_use]
pub fn encrypt_password(password: &Secret, scramble: &Scramble, key: &[u8]) -> Option<Vec<u8>> {
    let key = str::from_utf8(key).ok()?.trim_end_matches('\0');
    let key = PublicKey::from_public_key_pem(key).ok()?;
    let password = password.expose().as_bytes();
    let mut text = Zeroizing::new([password, &[0]].concat());
    hide(&mut text, scramble);
    key.oaep_encrypt::<Sha1>(&text).ok()
}

/// XORs `text` with the repeated scramble. Applying this twice restores the text.
fn hide(text: &mut [u8], scramble: &Scramble) {
    for (byte, mask) in text.iter_mut().zip(scramble.iter().cycle()) {
        *byte ^= mask;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A 2048-bit public key generated for these tests.
    const KEY: &str = include_str!("password_key/test-key.pem");
    const SCRAMBLE: Scramble = [7; 20];
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

    #[test]
    fn a_password_is_read_by_the_key_that_it_was_encrypted_with() {
        let key = PasswordKey::draw().unwrap();
        let password = Secret::new("long enough to need more than a scramble".to_owned());
        // mysqld sends its public key with a trailing NUL.
        let shown = format!("{}\0", key.public());
        let encrypted = encrypt_password(&password, &SCRAMBLE, shown.as_bytes()).unwrap();
        let read = key.decrypt(&encrypted, &SCRAMBLE).unwrap();
        assert_eq!(read.expose(), password.expose());
        assert!(key.decrypt(&encrypted[1..], &SCRAMBLE).is_none());
        assert!(key.decrypt(&[], &SCRAMBLE).is_none());
    }

    #[test]
    fn a_password_is_encrypted_for_a_real_key_only() {
        let encrypt = |password: String, key: &[u8]| {
            let encrypted = encrypt_password(&Secret::new(password), &SCRAMBLE, key);
            encrypted.map(|bytes| bytes.len())
        };
        assert_eq!(encrypt("secret".to_owned(), KEY.as_bytes()), Some(256));
        assert_eq!(encrypt("secret".to_owned(), b"no key"), None);
        assert_eq!(encrypt("x".repeat(300), KEY.as_bytes()), None);
    }

    proptest! {
        #[test]
        fn a_mutated_key_never_panics(
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        ) {
            let mut key = KEY.as_bytes().to_vec();
            let begin = KEY.find('\n').unwrap() + 1;
            for (at, byte) in changes {
                // Mutate the start of the key, which holds the DER lengths, not only the modulus.
                key[begin + at.index(64)] = DIGITS[usize::from(byte) % DIGITS.len()];
            }
            let _ = encrypt_password(&Secret::new("secret".to_owned()), &SCRAMBLE, &key);
        }
    }
}
