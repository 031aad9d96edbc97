//! Refuses the DDL that would give the replicas another definition than the primary.

use super::binlog_guard::{holds, reject};
use super::error::Interrupt;
use super::relay::SessionRelay;
use super::state::definitions::requirement;
use crate::packets::frames::HEADER_BYTES;

/// Asks the server whether `command` would be logged exactly. If not, responds with an error and returns `false`.
pub(super) async fn check(relay: &mut SessionRelay<'_>, command: &[u8]) -> Result<bool, Interrupt> {
    let (payload, session) = (&command[HEADER_BYTES..], relay.state());
    match requirement(payload, &session.analyze(payload), session) {
        Some((condition, cause)) if !holds(relay, &condition).await? => {
            let text = format!(
                "Quorate: this statement is refused, because the replicas would differ. {cause}"
            );
            reject(relay, command, &text).await.map(|()| false)
        }
        _ => Ok(true),
    }
}
