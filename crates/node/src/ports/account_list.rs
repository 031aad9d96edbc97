//! Lists the user names and hosts of mysqld's accounts for the gate.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::AdminSession;
use quorate_proxy::AccountLister;
use quorate_proxy::AccountsVersion;
use quorate_types::error_chain;
use tokio::sync::Mutex;

use crate::core::server::ServerHandle;
use crate::core::server::connector::{ServerAccessError, with_timeout};
use crate::core::server::variables::ServerVariables;
use crate::core::shared_state::account_changes::AccountChanges;

/// Timeout for listing the accounts. A running account change blocks the query.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists the accounts of the local mysqld.
pub(crate) struct MysqldAccountLister {
    server: Arc<dyn ServerHandle>,
    changes: Arc<AccountChanges>,
    variables: ServerVariables,
    /// A dedicated session, so that a blocked query never delays the closing of the gate.
    session: Mutex<Option<AdminSession>>,
}

impl MysqldAccountLister {
    pub(crate) fn new(
        server: Arc<dyn ServerHandle>,
        changes: Arc<AccountChanges>,
        variables: ServerVariables,
    ) -> Self {
        Self {
            server,
            changes,
            variables,
            session: Mutex::default(),
        }
    }

    /// The session is taken out during the query, so it is discarded if the future is cancelled.
    async fn query(&self) -> Result<Vec<(String, String)>, ServerAccessError> {
        let mut cached = self.session.lock().await;
        // Fall back to a new session on error, because a promotion kills all sessions.
        if let Some(mut session) = cached.take()
            && let Ok(accounts) = session.account_hosts().await
        {
            *cached = Some(session);
            return Ok(accounts);
        }
        let mut session = self.server.open_session().await?;
        let accounts = session.account_hosts().await?;
        *cached = Some(session);
        Ok(accounts)
    }
}

impl AccountLister for MysqldAccountLister {
    fn version(&self) -> Option<AccountsVersion> {
        self.changes.version()
    }

    fn list_accounts(&self) -> BoxFuture<'_, io::Result<Vec<(String, String)>>> {
        async move {
            if self.variables.get("skip_name_resolve").as_deref() == Some("OFF") {
                return Err(io::Error::other(
                    "host restrictions require skip_name_resolve=ON; restart the node",
                ));
            }
            let accounts = with_timeout("listing the accounts", LIST_TIMEOUT, self.query()).await;
            accounts.map_err(|error| io::Error::other(error_chain(&error)))
        }
        .boxed()
    }
}
