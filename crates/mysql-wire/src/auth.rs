//! Password hashing for the `caching_sha2_password` and `mysql_native_password` authentication
//! plugins.

use bytes::Bytes;
use mysql_common::auth::plugins::caching_sha2_password::scramble_sha256;
use mysql_common::auth::plugins::mysql_native_password::scramble_native;
use quorate_types::Secret;
use sha1::{Digest, Sha1};
use zeroize::Zeroizing;

use crate::handshake::{CACHING_SHA2, NATIVE_PASSWORD, Scramble};

/// A supported MySQL authentication plugin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuthPlugin {
    CachingSha2,
    Native,
}

impl AuthPlugin {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        match name {
            CACHING_SHA2 => Some(Self::CachingSha2),
            NATIVE_PASSWORD => Some(Self::Native),
            _ => None,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::CachingSha2 => CACHING_SHA2,
            Self::Native => NATIVE_PASSWORD,
        }
    }

    /// Returns the password hash that a client sends for `scramble`. It is empty for an empty
    /// password.
    pub(crate) fn response(self, scramble: &Scramble, password: &Secret) -> Bytes {
        let password = password.expose().as_bytes();
        let response = match self {
            Self::CachingSha2 => scramble_sha256(scramble, password).map(|hash| hash.to_vec()),
            Self::Native => scramble_native(scramble, password).map(|hash| hash.to_vec()),
        };
        response.unwrap_or_default().into()
    }
}

/// The secret with which a session logs in to a server again.
#[derive(Clone)]
pub enum Credential {
    Password(Secret),
    /// The SHA-1 digest of the password, which is all that `mysql_native_password` needs.
    NativeDigest(Zeroizing<[u8; 20]>),
}

impl Credential {
    /// Recovers the digest from a client's `mysql_native_password` response, as the server does to check it.
    /// `stored_hash` is the account's `authentication_string` in hex. Returns `None` unless the response is valid for it.
    #[must_use]
    pub fn from_native_response(
        scramble: &Scramble,
        response: &[u8],
        stored_hash: &str,
    ) -> Option<Self> {
        let stored = String::from_utf8(hex::decode(stored_hash).ok()?).ok()?;
        let double_digest = hex::decode(stored.strip_prefix('*')?).ok()?;
        let digest = Zeroizing::new(mask(response.try_into().ok()?, scramble, &double_digest));
        (Sha1::digest(*digest)[..] == double_digest[..]).then_some(Self::NativeDigest(digest))
    }

    /// Returns the response for `plugin`. It is empty if the credential does not suit that plugin.
    pub(crate) fn response(&self, plugin: AuthPlugin, scramble: &Scramble) -> Bytes {
        match (self, plugin) {
            (Self::Password(password), _) => plugin.response(scramble, password),
            (Self::NativeDigest(digest), AuthPlugin::Native) => {
                Bytes::copy_from_slice(&mask(digest, scramble, &Sha1::digest(**digest)))
            }
            (Self::NativeDigest(_), AuthPlugin::CachingSha2) => Bytes::new(),
        }
    }
}

/// Turns the digest of a password into the response for `scramble`, or the reverse.
fn mask(bytes: &[u8; 20], scramble: &Scramble, double_digest: &[u8]) -> [u8; 20] {
    let key = Sha1::digest([scramble, double_digest].concat());
    std::array::from_fn(|at| bytes[at] ^ key[at])
}

/// Returns whether `response` is the `caching_sha2_password` hash of the password and the scramble.
/// The comparison takes the same time regardless of where the hashes differ.
#[must_use]
pub fn verify_auth_response(scramble: &Scramble, password: &Secret, response: &[u8]) -> bool {
    let expected = AuthPlugin::CachingSha2.response(scramble, password);
    if expected.is_empty() {
        return response.is_empty() || response == [0];
    }
    expected.len() == response.len()
        && expected
            .iter()
            .zip(response)
            .fold(0, |differ, (a, b)| differ | (a ^ b))
            == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn native_digest_answers_any_scramble_like_the_password() {
        /// The stored hash of the password `password`.
        const STORED: &str =
            "2A32343730433043303644454534324644313631384242393930303541444341324543394431453139";
        let response = |scramble, password: &str| {
            AuthPlugin::Native.response(&[scramble; 20], &Secret::new(password.into()))
        };
        let recover =
            |response: &[u8], stored| Credential::from_native_response(&[1; 20], response, stored);
        let digest = recover(&response(1, "password"), STORED).unwrap();
        assert_eq!(
            digest.response(AuthPlugin::Native, &[2; 20]),
            response(2, "password")
        );
        assert!(recover(&response(1, "other"), STORED).is_none());
        assert!(recover(&response(2, "password"), STORED).is_none());
        assert!(recover(&[0; 32], STORED).is_none() && recover(&[0; 20], "2Aé").is_none());
    }

    #[test]
    fn accepts_only_correct_password_and_scramble() {
        let (scramble, secret) = ([9; 20], Secret::new("p4ss word".into()));
        let response = AuthPlugin::CachingSha2.response(&scramble, &secret);
        assert!(verify_auth_response(&scramble, &secret, &response));
        assert!(!verify_auth_response(&[8; 20], &secret, &response));
        assert!(!verify_auth_response(
            &scramble,
            &Secret::new("other".into()),
            &response
        ));
        assert!(!verify_auth_response(&scramble, &secret, &response[..31]));
        assert!(!verify_auth_response(&scramble, &secret, b""));
        assert!(verify_auth_response(&scramble, &Secret::default(), b""));
        assert!(!verify_auth_response(
            &scramble,
            &Secret::default(),
            &response
        ));
    }
}
