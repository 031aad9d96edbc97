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
const KEY_BITS: usize = 2048;

/// A server's RSA key pair, which decrypts passwords encrypted by [`encrypt_password`].
pub struct RsaPasswordKey {
    private: PrivateKey,
    public_pem: String,
}

impl RsaPasswordKey {
    /// Generates a new key pair, which is slow. Returns `None` if the system's random number
    /// generator fails.
    #[must_use]
    pub fn generate() -> Option<Self> {
        let private = PrivateKey::new(&mut SysRng, KEY_BITS).ok()?;
        let public_pem = private.to_public_key().to_public_key_pem(LineEnding::LF);
        Some(Self {
            private,
            public_pem: public_pem.ok()?,
        })
    }

    /// Returns the public key in PEM format, as it is sent to clients.
    #[must_use]
    pub fn public_pem(&self) -> &str {
        &self.public_pem
    }

    /// Decrypts a password that a client encrypted with the public key, which takes milliseconds.
    /// Returns `None` if the data is invalid.
    #[must_use]
    pub fn decrypt(&self, encrypted: &[u8], scramble: &Scramble) -> Option<Secret> {
        let mut text = Zeroizing::new(self.private.oaep_decrypt::<Sha1>(encrypted).ok()?);
        xor_with_scramble(&mut text, scramble);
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
    xor_with_scramble(&mut text, scramble);
    key.oaep_encrypt::<Sha1>(&text).ok()
}

/// XORs `text` with the repeated scramble. Applying this twice restores the text.
fn xor_with_scramble(text: &mut [u8], scramble: &Scramble) {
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
    const BASE64_ALPHABET: &[u8] =
        b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

    #[test]
    fn password_encryption_round_trips() {
        let key = RsaPasswordKey::generate().unwrap();
        let password = Secret::new("long enough to need more than a scramble".to_owned());
        // mysqld sends its public key with a trailing NUL.
        let pem = format!("{}\0", key.public_pem());
        let encrypted = encrypt_password(&password, &SCRAMBLE, pem.as_bytes()).unwrap();
        let decrypted = key.decrypt(&encrypted, &SCRAMBLE).unwrap();
        assert_eq!(decrypted.expose(), password.expose());
        assert!(key.decrypt(&encrypted[1..], &SCRAMBLE).is_none());
        assert!(key.decrypt(&[], &SCRAMBLE).is_none());
    }

    #[test]
    fn rejects_invalid_key_and_oversized_password() {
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
        fn mutated_key_never_panics(
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        ) {
            let mut key = KEY.as_bytes().to_vec();
            let begin = KEY.find('\n').unwrap() + 1;
            for (at, byte) in changes {
                // Mutate the start of the key, which holds the DER lengths, not only the modulus.
                key[begin + at.index(64)] = BASE64_ALPHABET[usize::from(byte) % BASE64_ALPHABET.len()];
            }
            let _ = encrypt_password(&Secret::new("secret".to_owned()), &SCRAMBLE, &key);
        }
    }
}
