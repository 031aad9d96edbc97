//! Password hashing for the `caching_sha2_password` and `mysql_native_password` authentication
//! plugins.

use bytes::Bytes;
use mysql_common::auth::plugins::caching_sha2_password::scramble_sha256;
use mysql_common::auth::plugins::mysql_native_password::scramble_native;
use quorate_types::Secret;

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
