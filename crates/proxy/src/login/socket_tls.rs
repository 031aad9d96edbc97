//! Lets a client on a Unix socket satisfy `require_secure_transport`, as it does on mysqld's own socket.
//!
//! mysqld sees a TCP connection, so the proxy uses TLS in the client's place. That must not satisfy an account's
//! `REQUIRE` clause, so each login on such a connection is followed by [`allows_account`].

use std::io::Result;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_net::BoxIo;
use tokio::time::timeout;

use crate::packets::error_packet;
use crate::packets::frames::{LOGIN_STEP_TIMEOUT, query};
use crate::packets::internal_query::query_row;
use crate::packets::protocol::CLIENT_QUERY_ATTRIBUTES;

/// MySQL's `ER_SECURE_TRANSPORT_REQUIRED`.
pub(crate) const SECURE_TRANSPORT_REQUIRED: u16 = 3159;

/// Returns whether the account of the session that has just logged in is known to accept clients without TLS.
/// Clears `is_needed` if the server no longer requires a secure transport.
pub(crate) async fn allows_account(
    server: &mut BoxIo,
    capabilities: u32,
    is_needed: &AtomicBool,
) -> Result<bool> {
    let mut run = async |sql: &str| {
        let command = query(sql, capabilities & CLIENT_QUERY_ATTRIBUTES != 0);
        timeout(
            LOGIN_STEP_TIMEOUT,
            query_row(server, &command, capabilities),
        )
        .await?
    };
    let definition = run("SHOW CREATE USER CURRENT_USER()").await?;
    // The usual, empty result leaves `FOUND_ROWS()` as it is after a login.
    let turned_off =
        run("SELECT 1 FROM DUAL WHERE @@GLOBAL.require_secure_transport = 0 LIMIT 1").await?;
    if turned_off.is_ok_and(|row| !row.is_empty()) {
        is_needed.store(false, Ordering::Relaxed);
    }
    // With `autocommit=0`, the first query has begun a transaction that locks `mysql.user`.
    let is_clean = run("COMMIT AND NO CHAIN NO RELEASE").await?.is_ok();
    Ok(is_clean && matches!(definition.as_deref(), Ok([Some(text)]) if requires_nothing(text)))
}

/// A name or a comment can contain the same words, so every occurrence must agree.
fn requires_nothing(definition: &[u8]) -> bool {
    let text = String::from_utf8_lossy(definition);
    let mut clauses = text
        .split(" REQUIRE ")
        .skip(1)
        .filter(|rest| !rest.starts_with("CURRENT"))
        .peekable();
    clauses.peek().is_some() && clauses.all(|rest| rest.starts_with("NONE"))
}

pub(crate) fn refusal(sequence: u8) -> Vec<u8> {
    error_packet::access_denied(
        sequence,
        "Access denied. Quorate: connect with TLS, because this account has a REQUIRE clause, or cannot run queries, \
         for example with an expired password",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_cannot_hide_a_requirement() {
        for (definition, expected) in [
            (
                "CREATE USER `a`@`%` REQUIRE NONE PASSWORD REQUIRE CURRENT DEFAULT",
                true,
            ),
            ("CREATE USER `a REQUIRE NONE `@`%` REQUIRE SSL", false),
            ("CREATE USER `a`@`%` REQUIRE CIPHER ' REQUIRE NONE '", false),
            ("", false),
        ] {
            assert_eq!(
                requires_nothing(definition.as_bytes()),
                expected,
                "{definition}"
            );
        }
    }
}
