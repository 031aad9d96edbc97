//! Translates the connection id in a `KILL` statement.
//!
//! The proxy gives each client a connection id that stays the same across migrations. The server
//! knows the session under a different id, which the proxy looks up by a connection attribute.

use std::io::Result;

use super::{Carried, SESSION};
use crate::packets::ask::ask;
use crate::packets::frames::packet;
use crate::sql::kill::Kill;
use crate::sql::reading::Reading;
use crate::way::carrier::IDS_OF_PORTS;

impl Reading {
    /// Returns the `KILL` statement if its target is a connection id that a proxy assigned.
    pub(super) fn kill_at_port(&self) -> Option<Kill> {
        self.kill.filter(|kill| kill.id >= IDS_OF_PORTS)
    }
}

impl Kill {
    /// Returns the query that looks up the server's connection id of the target session.
    pub(super) fn question(self) -> String {
        format!(
            "SELECT PROCESSLIST_ID FROM performance_schema.session_account_connect_attrs \
             WHERE ATTR_NAME = '{SESSION}' AND ATTR_VALUE = '{}'",
            self.id
        )
    }

    /// Returns the `KILL` statement for the server's connection id `server_id`.
    pub(super) fn order(self, found: u64) -> String {
        let what = match self.only_query {
            true => "QUERY",
            false => "CONNECTION",
        };
        format!("KILL {what} {found}")
    }
}

impl Carried<'_> {
    /// Rewrites a `KILL` command to use the server's connection id. Returns the command unchanged
    /// if the account has no such session.
    pub(super) async fn translate(
        &mut self,
        command: &[u8],
        kill: Kill,
    ) -> Result<Option<Vec<u8>>> {
        let question = self.followed.state.query(&kill.question());
        let capabilities = self.followed.state.capabilities();
        self.followed.state.lose_found_rows();
        let Some(found) = ask(&mut self.server.io, &question, capabilities).await? else {
            return Ok(Some(command.to_vec()));
        };
        let kill = self.followed.state.query(&kill.order(found));
        Ok(Some(packet(0, &kill)))
    }
}
