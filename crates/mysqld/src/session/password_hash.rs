//! Computes and verifies MySQL password hashes (`caching_sha2_password`). A statement that sets a
//! hash is exempt from password policies, and does not reveal the password if it is logged.

use std::io::{self, Read};
use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::pbkdf2;
use sha1::Sha1;
use sha2::{Digest, Sha256};

use crate::session::admin::hex;

const SALT_BYTES: usize = 20;
/// The number of hash rounds, in thousands. This is the minimum that every MySQL version accepts.
const ROUNDS_THOUSANDS: u32 = 5;
/// The base64 alphabet of crypt(3).
const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The values of MySQL 9.7's `caching_sha2_password_storage_format`. Older versions have only the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashFormat {
    Crypt5,
    Pbkdf2,
}

impl HashFormat {
    pub(crate) const VARIABLE: &str = "caching_sha2_password_storage_format";
    pub(crate) const PBKDF2_NAME: &str = "PBKDF2_SHA512";

    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Self::Crypt5 => "$A$",
            Self::Pbkdf2 => "$B$",
        }
    }

    fn of_hash(hash: &[u8]) -> Option<Self> {
        let mut formats = [Self::Crypt5, Self::Pbkdf2].into_iter();
        formats.find(|format| hash.starts_with(format.prefix().as_bytes()))
    }
}

/// Hashes `password` with a random salt, and returns the hex literal for
/// `IDENTIFIED WITH caching_sha2_password AS`.
pub(crate) fn hash_literal(password: &str, format: HashFormat) -> io::Result<String> {
    let mut salt = [0; SALT_BYTES];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut salt)?;
    // Use printable characters only, because the server ends a salt at a NUL byte or a `$`.
    let salt = salt.map(|byte| ALPHABET[usize::from(byte % 64)]);
    let hash = hash(format, password.as_bytes(), salt, ROUNDS_THOUSANDS);
    Ok(format!("0x{}", hex(&hash)))
}

/// Returns whether `stored_hash`, a hex-encoded `caching_sha2_password` hash, matches `password`.
pub(crate) fn verify_sha2(password: &str, stored_hash: &str) -> bool {
    let stored_hash = hex::decode(stored_hash).ok();
    // The hash starts with its format, the thousands of rounds as three hex digits, `$`, and the salt.
    let rehash = |stored_hash: &[u8]| {
        // Another plugin's hash could be misread as millions of rounds.
        let format = HashFormat::of_hash(stored_hash)?;
        let thousands =
            u32::from_str_radix(str::from_utf8(stored_hash.get(3..6)?).ok()?, 16).ok()?;
        let salt = stored_hash.get(7..7 + SALT_BYTES)?.try_into().ok()?;
        Some(hash(format, password.as_bytes(), salt, thousands))
    };
    stored_hash.is_some_and(|stored_hash| rehash(&stored_hash) == Some(stored_hash))
}

/// Returns whether `stored_hash`, a hex-encoded `mysql_native_password` hash, matches `password`. Such a
/// hash is `*` followed by the double SHA-1 in hex.
pub(crate) fn verify_native(password: &str, stored_hash: &str) -> bool {
    let once = <Sha1 as sha1::Digest>::digest(password);
    let twice = <Sha1 as sha1::Digest>::digest(once);
    stored_hash == hex(format!("*{}", hex(&twice)).as_bytes())
}

fn hash(format: HashFormat, password: &[u8], salt: [u8; SALT_BYTES], thousands: u32) -> Vec<u8> {
    let mut text = format!("{}{thousands:03X}$", format.prefix()).into_bytes();
    text.extend(salt);
    match format {
        HashFormat::Crypt5 => text.extend(encode(crypt(password, &salt, thousands * 1000))),
        HashFormat::Pbkdf2 => {
            let (mut digest, rounds) = ([0; 64], NonZeroU32::new(thousands * 1000));
            let rounds = rounds.unwrap_or(NonZeroU32::MIN);
            pbkdf2::derive(
                pbkdf2::PBKDF2_HMAC_SHA512,
                rounds,
                &salt,
                password,
                &mut digest,
            );
            text.extend(STANDARD.encode(digest).bytes());
        }
    }
    text
}

fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize().into()
}

/// Repeats `digest` to a length of `length` bytes.
fn repeat_digest(digest: [u8; 32], length: usize) -> Vec<u8> {
    digest.into_iter().cycle().take(length).collect()
}

/// Computes SHA-crypt with SHA-256. Variable names follow the specification, but MySQL uses a
/// longer salt.
fn crypt(password: &[u8], salt: &[u8], rounds: u32) -> [u8; 32] {
    let length = password.len();
    let b = sha256(&[password, salt, password]);
    let mut first = [password, salt, &repeat_digest(b, length)].concat();
    let mut bits = length;
    while bits > 0 {
        first.extend_from_slice(if bits & 1 == 1 { &b } else { password });
        bits >>= 1;
    }
    let a = sha256(&[&first]);
    let p = repeat_digest(sha256(&[&password.repeat(length)]), length);
    let s = repeat_digest(sha256(&[&salt.repeat(16 + usize::from(a[0]))]), salt.len());
    (0..rounds).fold(a, |previous, round| {
        let odd = round % 2 == 1;
        sha256(&[
            if odd { &p } else { &previous },
            if round % 3 == 0 { &[] } else { &s },
            if round % 7 == 0 { &[] } else { &p },
            if odd { &previous } else { &p },
        ])
    })
}

/// Encodes the digest in the base64 variant of SHA-crypt: least significant bits first, with the
/// bytes permuted as specified.
fn encode(digest: [u8; 32]) -> Vec<u8> {
    let mut text = Vec::with_capacity(43);
    let mut put = |bytes: [u8; 3], char_count: u32| {
        let [high, middle, low] = bytes.map(u32::from);
        let value = high << 16 | middle << 8 | low;
        text.extend((0..char_count).map(|n| ALPHABET[(value >> (6 * n) & 63) as usize]));
    };
    let (mut x, mut y, mut z) = (0, 10, 20);
    for _ in 0..10 {
        put([digest[x], digest[y], digest[z]], 4);
        (x, y, z) = (z + 1, x + 1, y + 1);
    }
    put([0, digest[31], digest[30]], 3);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes were generated by MySQL 9.7.4, which uses 10,000 rounds.
    #[test]
    fn verifies_hashes_generated_by_mysql() {
        for (password, stored_hash) in [
            (
                "a'b secret of more than 32 characters, in full",
                "24412430304124667C311A1F77436C1A0F04380E1F4E572E3059436E34364733577550743752\
                 4B6857696E6C6A3577414E784A6B5641654C74797543744C6A7563746A6C7836",
            ),
            (
                "x",
                "244124303041240E063B0C5B6809287868704A1666444E180C1A5469347158716B502F4A5772\
                 7A592F78642F2F34494F5A6377572E6767787835545330672F337241334C5442",
            ),
        ] {
            assert!(verify_sha2(password, stored_hash));
            assert!(!verify_sha2("X", stored_hash));
            assert!(
                !verify_sha2(password, &stored_hash[..stored_hash.len() - 1])
                    && !verify_sha2(password, "é")
            );
        }
    }

    #[test]
    fn hash_literal_is_hex_with_random_salt() {
        let (one, other) = (
            hash_literal("secret", HashFormat::Crypt5).unwrap(),
            hash_literal("secret", HashFormat::Crypt5).unwrap(),
        );
        assert_ne!(one, other);
        assert_eq!(one.len(), 2 + 2 * (7 + SALT_BYTES + 43));
        assert!(one.starts_with("0x2441243030352"), "{one}");
    }
}
