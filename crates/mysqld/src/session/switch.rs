//! What a server is asked and told when writes move to it or away from it.

use quorate_types::GtidSet;

use crate::session::accounts::CONTROL_USER;
use crate::session::control::{ControlError, Session, gtid_set};

/// Clients that want to write wait behind `super_read_only=ON` for so long.
const LOCK_WAIT_S: u32 = 2;

impl Session {
    /// Does [`Session::set_read_only`] on a server that no node looks after, so that a restart does not end it.
    pub async fn stay_read_only(&mut self) -> Result<(), ControlError> {
        self.set_read_only(LOCK_WAIT_S).await?;
        let what = "keep super_read_only on after a restart";
        self.execute(what, "SET PERSIST super_read_only=ON").await
    }

    /// Takes that back.
    pub async fn stay_writable(&mut self) -> Result<(), ControlError> {
        let what = "keep super_read_only off after a restart";
        self.run(what, "RESET PERSIST IF EXISTS super_read_only")
            .await?;
        self.set_writable().await
    }

    /// Whether the node of a cluster has a session with the server, as far as this account sees.
    pub async fn has_a_node(&mut self) -> Result<bool, ControlError> {
        let own = self.id();
        let mut sessions = self.sessions().await?.into_iter();
        Ok(sessions.any(|one| one.user == CONTROL_USER && one.id != own))
    }

    /// Whether an XA transaction is prepared. `XA COMMIT` passes `super_read_only`.
    pub async fn has_prepared(&mut self) -> Result<bool, ControlError> {
        let listed = self.run("list prepared transactions", "XA RECOVER").await?;
        Ok(!listed.rows.is_empty())
    }

    /// Lists the privileges of this account on everything, also by its active roles.
    pub async fn global_privileges(&mut self) -> Result<Vec<String>, ControlError> {
        let grants = self.run("read the own privileges", "SHOW GRANTS").await?;
        let mut all = Vec::new();
        for grant in grants.rows.iter().filter_map(|row| row.text(0)) {
            let global = grant
                .strip_prefix("GRANT ")
                .and_then(|rest| rest.split_once(" ON *.* TO "));
            let names = global.into_iter().flat_map(|(names, _)| names.split(','));
            all.extend(names.map(|name| name.trim().to_owned()));
        }
        Ok(all)
    }

    /// Transactions that the server executed, and that are in none of its binlog files.
    pub async fn gtid_purged(&mut self) -> Result<GtidSet, ControlError> {
        gtid_set("read gtid_purged", self.variable("gtid_purged").await?)
    }
}
