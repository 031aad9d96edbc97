//! Refuses the DDL that would give the replicas another definition than the primary.

use super::binlog_guard::{holds, reject};
use super::error::Interrupt;
use super::relay::SessionRelay;
use super::state::definitions::requirement;
use crate::packets::error_packet;
use crate::packets::frames::HEADER_BYTES;
use crate::sql::row_order;

/// Asks the server whether `command` would be logged exactly. If not, responds with an error and returns `false`.
pub(super) async fn check(relay: &mut SessionRelay<'_>, command: &[u8]) -> Result<bool, Interrupt> {
    let (payload, session) = (&command[HEADER_BYTES..], relay.state());
    match requirement(payload, &session.analyze(payload), session) {
        Some((condition, cause)) if !holds(relay, &condition).await? => {
            reject(relay, command, &message(cause))
                .await
                .map(|()| false)
        }
        _ => Ok(true),
    }
}

/// Returns the payload of an error if `statement` must not run as a plain `ALTER TABLE`. `reason` is why it is not a copy.
pub(super) async fn check_plain_alter(
    relay: &mut SessionRelay<'_>,
    statement: &[u8],
    reason: &str,
) -> Result<Option<Vec<u8>>, Interrupt> {
    let session = relay.state();
    let required = row_order::requirement(
        statement,
        session.dialect(),
        session.status.backslash_escapes(),
    );
    Ok(match required {
        Some((condition, cause)) if !holds(relay, &condition).await? => {
            let text = message(&format!(
                "{cause}. It did not run as a copy, because {reason}"
            ));
            Some(error_packet::missing_privilege(1, &text).split_off(HEADER_BYTES))
        }
        _ => None,
    })
}

fn message(cause: &str) -> String {
    format!("Quorate: this statement is refused, because the replicas would differ. {cause}")
}
