//! Password hashing for the `caching_sha2_password` and `mysql_native_password` authentication
//! plugins.

use bytes::Bytes;
use mysql_common::auth::plugins::caching_sha2_password::scramble_sha256;
use mysql_common::auth::plugins::mysql_native_password::scramble_native;
use quorate_types::Secret;

use crate::handshake::{CACHING_SHA2, NATIVE, Scramble};

/// A supported MySQL authentication plugin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plugin {
    CachingSha2,
    Native,
}

impl Plugin {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        match name {
            CACHING_SHA2 => Some(Self::CachingSha2),
            NATIVE => Some(Self::Native),
            _ => None,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::CachingSha2 => CACHING_SHA2,
            Self::Native => NATIVE,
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
pub fn verify(scramble: &Scramble, password: &Secret, response: &[u8]) -> bool {
    let expected = Plugin::CachingSha2.response(scramble, password);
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
    fn only_the_password_itself_is_verified() {
        let (scramble, secret) = ([9; 20], Secret::new("p4ss word".into()));
        let response = Plugin::CachingSha2.response(&scramble, &secret);
        assert!(verify(&scramble, &secret, &response));
        assert!(!verify(&[8; 20], &secret, &response));
        assert!(!verify(&scramble, &Secret::new("other".into()), &response));
        assert!(!verify(&scramble, &secret, &response[..31]));
        assert!(!verify(&scramble, &secret, b""));
        assert!(verify(&scramble, &Secret::default(), b""));
        assert!(!verify(&scramble, &Secret::default(), &response));
    }
}
