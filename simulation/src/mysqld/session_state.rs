//! The accounts of a simulated mysqld, and the state of a client session.

use quorate_types::{Gtid, Secret};

use super::engine::Change;

/// The account that ordinary workload clients log in as.
pub(crate) const APP_USER: &str = "app";
pub(crate) const APP_PASSWORD: &str = "app";
/// The account for clients that rely on session migration. It has no password, so that any proxy
/// can log in as it. With a password, the client would first have to send it over TLS.
pub(crate) const MIGRATING_USER: &str = "kept";

/// Returns the password of one of the sidecar's internal accounts.
pub(crate) fn password_of(user: &str) -> Secret {
    Secret::new(format!("of {user}"))
}

/// The state of one client session on a simulated mysqld.
pub(crate) struct SimulatedSession {
    pub(crate) id: u64,
    pub(crate) user: String,
    /// Whether the client has registered as a semi-sync replica.
    pub(crate) semi_sync: bool,
    /// The session's `lock_wait_timeout`, in seconds.
    pub(crate) lock_wait_timeout: u64,
    /// The changes made since `BEGIN`, or `None` outside a transaction.
    pub(crate) open_transaction: Option<Vec<Change>>,
    /// Whether OK packets report the GTIDs of the session's commits (`session_track_gtids`).
    pub(crate) tracks_gtids: bool,
    /// The GTID that the last statement committed, if any.
    pub(crate) committed: Option<Gtid>,
    /// The value of the table `app.computed` in the session's consistent snapshot.
    pub(crate) snapshot: Option<u64>,
}

impl SimulatedSession {
    /// Builds the payload of an OK packet for the last statement.
    pub(crate) fn ok_payload(&mut self) -> Vec<u8> {
        const IN_TRANSACTION: u8 = 1;
        const AUTOCOMMIT: u8 = 2;
        const STATE_CHANGED: u8 = 1 << 6;
        let is_open = if self.open_transaction.is_some() {
            IN_TRANSACTION
        } else {
            0
        };
        let mut payload = vec![0, 0, 0, AUTOCOMMIT | is_open, 0, 0, 0];
        let gtid = self.committed.take().filter(|_| self.tracks_gtids);
        if let Some(gtid) = gtid {
            const GTIDS: u8 = 3;
            let text = gtid.to_string();
            let len = text.len() as u8;
            payload[4] = STATE_CHANGED;
            // Empty info string, length of all state changes, then this change's type, length,
            // encoding and GTID length.
            payload.extend([0, len + 4, GTIDS, len + 2, 0, len]);
            payload.extend(text.as_bytes());
        }
        payload
    }
}
