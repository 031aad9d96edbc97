//! Statements for a cutover, in which writes move between an external source and the cluster or
//! server that follows it (protocol 4.13).

use quorate_types::GtidSet;

use crate::session::accounts::CONTROL_USER;
use crate::session::admin::{AdminSession, AdminSessionError, parse_gtid_set};

/// The timeout for `super_read_only=ON`, in seconds. Clients that want to write are blocked while
/// it waits.
const LOCK_WAIT_S: u32 = 2;

impl AdminSession {
    /// Like [`AdminSession::set_read_only`], but persists the setting across restarts. Meant for a
    /// standalone server that no node manages.
    pub async fn persist_read_only(&mut self) -> Result<(), AdminSessionError> {
        self.set_read_only(LOCK_WAIT_S).await?;
        let action = "persist super_read_only=ON";
        self.execute(action, "SET PERSIST super_read_only=ON").await
    }

    /// Undoes [`AdminSession::persist_read_only`], and makes the server writable.
    #[expect(clippy::disallowed_methods, reason = "the server belongs to no node")]
    pub async fn persist_writable(&mut self) -> Result<(), AdminSessionError> {
        let action = "reset the persisted super_read_only setting";
        self.run(action, "RESET PERSIST IF EXISTS super_read_only")
            .await?;
        self.set_writable().await
    }

    /// Returns whether a Quorate node has a session with this server, as far as this account can
    /// see in the process list.
    pub async fn is_managed_by_node(&mut self) -> Result<bool, AdminSessionError> {
        let own_id = self.id();
        let mut sessions = self.process_list().await?.into_iter();
        Ok(sessions.any(|session| session.user == CONTROL_USER && session.id != own_id))
    }

    /// Returns whether any XA transaction is prepared. `super_read_only` does not prevent
    /// `XA COMMIT`.
    pub async fn has_prepared_xa(&mut self) -> Result<bool, AdminSessionError> {
        let listed = self
            .run("list the prepared XA transactions", "XA RECOVER")
            .await?;
        Ok(!listed.rows.is_empty())
    }

    /// Lists the global privileges of this session's account, including those of its active roles.
    pub async fn global_privileges(&mut self) -> Result<Vec<String>, AdminSessionError> {
        let grants = self
            .run("read the privileges of the current account", "SHOW GRANTS")
            .await?;
        let mut privileges = Vec::new();
        for grant in grants.rows.iter().filter_map(|row| row.text(0)) {
            let global = grant
                .strip_prefix("GRANT ")
                .and_then(|rest| rest.split_once(" ON *.* TO "));
            let names = global.into_iter().flat_map(|(names, _)| names.split(','));
            privileges.extend(names.map(|name| name.trim().to_owned()));
        }
        Ok(privileges)
    }

    /// Returns `gtid_purged`: the executed transactions that are in none of the server's binlog
    /// files.
    pub async fn gtid_purged(&mut self) -> Result<GtidSet, AdminSessionError> {
        parse_gtid_set(
            "read gtid_purged",
            self.global_variable("gtid_purged").await?,
        )
    }
}
