//! A password as MySQL keeps it (`caching_sha2_password`). A statement with it is judged by no password
//! policy, and whoever reads it in a log has no password.

use std::io::{self, Read};

use sha1::Sha1;
use sha2::{Digest, Sha256};

use crate::session::control::hex;

const SALT_BYTES: usize = 20;
/// Thousands of rounds: the least that every version takes.
const THOUSANDS: u32 = 5;
/// It is that of crypt(3).
const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Gives the literal for `IDENTIFIED WITH caching_sha2_password AS`.
pub(crate) fn literal(password: &str) -> io::Result<String> {
    let mut salt = [0; SALT_BYTES];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut salt)?;
    // Text, since the server ends a salt at a zero and a `$`.
    let salt = salt.map(|byte| ALPHABET[usize::from(byte % 64)]);
    let hash = hash(password.as_bytes(), salt, THOUSANDS);
    Ok(format!("0x{}", hex(&hash)))
}

/// Whether the server made this of the password. `made` is in hex.
pub(crate) fn is_of(password: &str, made: &str) -> bool {
    let byte = |i| {
        made.get(i..i + 2)
            .and_then(|hex| u8::from_str_radix(hex, 16).ok())
    };
    let made: Option<Vec<u8>> = (0..made.len()).step_by(2).map(byte).collect();
    // `$A$`, thousands of rounds in three digits, `$`, the salt.
    let hash_as = |made: &[u8]| {
        let thousands = u32::from_str_radix(str::from_utf8(made.get(3..6)?).ok()?, 16).ok()?;
        let salt = made.get(7..7 + SALT_BYTES)?.try_into().ok()?;
        Some(hash(password.as_bytes(), salt, thousands))
    };
    made.is_some_and(|made| hash_as(&made) == Some(made))
}

/// Checks a password of `mysql_native_password`, whose text is a star and the hash of a hash.
pub(crate) fn is_native_of(password: &str, made: &str) -> bool {
    let once = <Sha1 as sha1::Digest>::digest(password);
    let twice = <Sha1 as sha1::Digest>::digest(once);
    made == hex(format!("*{}", hex(&twice)).as_bytes())
}

fn hash(password: &[u8], salt: [u8; SALT_BYTES], thousands: u32) -> Vec<u8> {
    let mut text = format!("$A${thousands:03X}$").into_bytes();
    text.extend(salt);
    text.extend(encode(crypt(password, &salt, thousands * 1000)));
    text
}

fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize().into()
}

/// The first `length` bytes of the digest, repeated.
fn stretched(digest: [u8; 32], length: usize) -> Vec<u8> {
    digest.into_iter().cycle().take(length).collect()
}

/// SHA-crypt with SHA-256, as its specification numbers the steps. MySQL's salt is longer.
fn crypt(password: &[u8], salt: &[u8], rounds: u32) -> [u8; 32] {
    let length = password.len();
    let b = sha256(&[password, salt, password]);
    let mut first = [password, salt, &stretched(b, length)].concat();
    let mut bits = length;
    while bits > 0 {
        first.extend_from_slice(if bits & 1 == 1 { &b } else { password });
        bits >>= 1;
    }
    let a = sha256(&[&first]);
    let p = stretched(sha256(&[&password.repeat(length)]), length);
    let s = stretched(sha256(&[&salt.repeat(16 + usize::from(a[0]))]), salt.len());
    (0..rounds).fold(a, |before, round| {
        let odd = round % 2 == 1;
        sha256(&[
            if odd { &p } else { &before },
            if round % 3 == 0 { &[] } else { &s },
            if round % 7 == 0 { &[] } else { &p },
            if odd { &before } else { &p },
        ])
    })
}

/// Six bits a letter, the lowest first, of bytes in the order of the specification.
fn encode(digest: [u8; 32]) -> Vec<u8> {
    let mut text = Vec::with_capacity(43);
    let mut put = |bytes: [u8; 3], letters: u32| {
        let [high, middle, low] = bytes.map(u32::from);
        let value = high << 16 | middle << 8 | low;
        text.extend((0..letters).map(|n| ALPHABET[(value >> (6 * n) & 63) as usize]));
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

    /// MySQL 9.7.4 made them, with its 10,000 rounds.
    #[test]
    fn it_is_what_the_server_makes_of_the_same_password_and_salt() {
        for (password, made) in [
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
            assert!(is_of(password, made));
            assert!(!is_of("X", made));
            assert!(!is_of(password, &made[..made.len() - 1]) && !is_of(password, "é"));
        }
    }

    #[test]
    fn a_literal_is_hex_and_never_the_same() {
        let (one, other) = (literal("secret").unwrap(), literal("secret").unwrap());
        assert_ne!(one, other);
        assert_eq!(one.len(), 2 + 2 * (7 + SALT_BYTES + 43));
        assert!(one.starts_with("0x2441243030352"), "{one}");
    }
}
