//! The facts about an account that a standalone proxy may learn. None of them confirms a guess of a password.

use quorate_mysql_wire::CACHING_SHA2;
use quorate_mysqld::ClientAccount;
use quorate_types::Secret;
use quorate_wire::v1::ProxyAccountReply;
use ring::{digest, hmac};

/// The longest password that mysqld accepts. The time for hashing grows with the square of the length.
const PASSWORD_BYTES_MAX: usize = 256;

/// Describes an account so that a proxy can recognize it, but cannot test a guess of its password.
pub(super) fn without_hashes(account: ClientAccount) -> ProxyAccountReply {
    let conceal = |hash: &String| {
        let salted = if account.plugin == CACHING_SHA2 {
            hash.as_bytes()
        } else {
            &[]
        };
        hex::encode(digest::digest(&digest::SHA256, salted).as_ref())
    };
    ProxyAccountReply {
        password_digests: account.password_hashes.iter().map(conceal).collect(),
        name: account.name,
        password_set_at: account.password_set_at,
        tls_requirement: account.tls_requirement,
        obstacle: account.denial_reason.unwrap_or_default(),
        locks_after_failures: account.locks_after_failures,
    }
}

/// Returns the digest of that one of an account's two hashes which `password` matches.
///
/// A wrong password gets one of the two as well, always the same one, and after the same work.
pub(super) fn identify_password(account: ClientAccount, password: &Secret) -> Option<String> {
    let hashes = <[String; 2]>::try_from(account.password_hashes.clone()).ok();
    let hashes = hashes.filter(|_| {
        account.plugin == CACHING_SHA2 && password.expose().len() <= PASSWORD_BYTES_MAX
    })?;
    let key = hmac::Key::new(hmac::HMAC_SHA256, hashes.concat().as_bytes());
    let decoy = hmac::sign(&key, password.expose().as_bytes()).as_ref()[0] % 2;
    let matches = hashes.map(|hash| {
        let single = ClientAccount {
            password_hashes: vec![hash],
            ..account.clone()
        };
        single.matches_password(password)
    });
    let position = matches
        .iter()
        .position(|is_match| *is_match)
        .unwrap_or(decoy.into());
    Some(
        without_hashes(account)
            .password_digests
            .swap_remove(position),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_salted_hashes_affect_their_digests() {
        for (plugin, is_salted) in [(CACHING_SHA2, true), ("mysql_native_password", false)] {
            let password_hashes = vec!["AA".to_owned(), "BB".to_owned()];
            let digests = without_hashes(ClientAccount {
                plugin: plugin.to_owned(),
                password_hashes,
                ..ClientAccount::default()
            })
            .password_digests;
            assert_eq!(
                (digests[0] != digests[1], digests[0].len()),
                (is_salted, 64)
            );
        }
    }

    #[test]
    fn wrong_passwords_are_spread_over_both_digests() {
        let account = ClientAccount {
            plugin: CACHING_SHA2.to_owned(),
            password_hashes: vec!["AA".to_owned(), "BB".to_owned()],
            ..ClientAccount::default()
        };
        let identify =
            |guess: u32| identify_password(account.clone(), &Secret::new(guess.to_string()));
        for digest in without_hashes(account.clone()).password_digests {
            let count = (0..100)
                .filter(|guess| identify(*guess).as_ref() == Some(&digest))
                .count();
            assert!((30..70).contains(&count), "{count}");
        }
    }
}
