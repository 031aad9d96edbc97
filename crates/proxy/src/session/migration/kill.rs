//! Translates the connection id in a `KILL` statement.
//!
//! The proxy gives each client a connection id that stays the same across migrations. The server
//! knows the session under a different id, which the proxy looks up by a connection attribute.

use std::io::Result;

use super::{ClientSession, SESSION_ID_ATTRIBUTE};
use crate::backend::migration_state::FIRST_PROXY_SESSION_ID;
use crate::packets::frames::packet;
use crate::packets::internal_query::query_value;
use crate::sql::analysis::StatementInfo;
use crate::sql::kill::KillStatement;

impl StatementInfo {
    /// Returns the `KILL` statement if its target is a connection id that a proxy assigned.
    pub(super) fn kill_by_proxy_id(&self) -> Option<KillStatement> {
        self.kill.filter(|kill| kill.id >= FIRST_PROXY_SESSION_ID)
    }
}

impl KillStatement {
    /// Returns the query that looks up the server's connection id of the target session.
    pub(super) fn lookup_sql(self) -> String {
        format!(
            "SELECT PROCESSLIST_ID FROM performance_schema.session_account_connect_attrs \
             WHERE ATTR_NAME = '{SESSION_ID_ATTRIBUTE}' AND ATTR_VALUE = '{}'",
            self.id
        )
    }

    /// Returns the `KILL` statement for the server's connection id `server_id`.
    pub(super) fn to_sql(self, server_id: u64) -> String {
        let scope = match self.only_query {
            true => "QUERY",
            false => "CONNECTION",
        };
        format!("KILL {scope} {server_id}")
    }
}

impl ClientSession<'_> {
    /// Rewrites a `KILL` command to use the server's connection id. Returns the command unchanged
    /// if the account has no such session.
    pub(super) async fn translate_kill(
        &mut self,
        command: &[u8],
        kill: KillStatement,
    ) -> Result<Option<Vec<u8>>> {
        let lookup = self.tracker.state.query_payload(&kill.lookup_sql());
        let capabilities = self.tracker.state.capabilities();
        self.tracker.state.invalidate_found_rows();
        let Some(server_id) = query_value(&mut self.server.io, &lookup, capabilities).await? else {
            return Ok(Some(command.to_vec()));
        };
        let kill = self.tracker.state.query_payload(&kill.to_sql(server_id));
        Ok(Some(packet(0, &kill)))
    }
}
