//! Looks up the authentication data of client accounts on the local mysqld.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{AdminSession, ClientAccount, ClientHost};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::core::server::ServerHandle;
use crate::core::server::connector::ServerAccessError;

/// Timeout for an account lookup. A running account change blocks all lookups.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// An error in looking up an account on the local mysqld.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LocalAccountLookupError {
    #[error("timed out while looking up the account in mysqld")]
    Timeout,
    #[error(transparent)]
    Server(ServerAccessError),
}

/// Looks up accounts on the local mysqld.
#[derive(Clone)]
pub(crate) struct LocalAccountLookup {
    server: Arc<dyn ServerHandle>,
    /// A dedicated session, locked by the current caller, so that lookups never block the node's
    /// other queries.
    session: Arc<Mutex<Option<AdminSession>>>,
}

impl LocalAccountLookup {
    pub(crate) fn new(server: Arc<dyn ServerHandle>) -> Self {
        let session = Arc::default();
        Self { server, session }
    }

    pub(super) async fn find(
        &self,
        user: &str,
        host: ClientHost,
    ) -> Result<ClientAccount, LocalAccountLookupError> {
        let mut cached_session = self.session.lock().await;
        let query = query_account(&*self.server, &mut cached_session, user, host);
        let result = timeout(LOOKUP_TIMEOUT, query).await;
        let result = result.map_err(|_| LocalAccountLookupError::Timeout)?;
        result.map_err(LocalAccountLookupError::Server)
    }
}

/// Looks up the account of `user`, reusing the session in `cached_session` if possible. The session is taken
/// out during the query, so it is discarded if the future is cancelled.
async fn query_account(
    server: &dyn ServerHandle,
    cached_session: &mut Option<AdminSession>,
    user: &str,
    host: ClientHost,
) -> Result<ClientAccount, ServerAccessError> {
    // Fall back to a new session on error, because a promotion kills all sessions.
    if let Some(mut session) = cached_session.take()
        && let Ok(account) = session.client_account(user, host).await
    {
        *cached_session = Some(session);
        return Ok(account);
    }
    let mut session = server.open_session().await?;
    let account = session.client_account(user, host).await?;
    *cached_session = Some(session);
    Ok(account)
}
