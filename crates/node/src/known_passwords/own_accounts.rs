//! Looks up the authentication data of client accounts on the local mysqld.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::{ClientAccount, Host, Session};
use quorate_net::Net;
use quorate_types::chain;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::server::Server;
use crate::server::logins::ServerError;

/// Timeout for an account lookup. A running account change blocks all lookups.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Callback that returns the local mysqld's account for a user name.
pub(crate) type OwnAccounts =
    Arc<dyn Fn(String) -> BoxFuture<'static, Result<ClientAccount, String>> + Send + Sync>;

pub(crate) fn own_accounts<N: Net, H: Host>(server: &Arc<Server<N, H>>) -> OwnAccounts {
    let server = server.clone();
    // Lookups have a dedicated session, locked by the current caller, so that they never block the
    // node's other queries.
    let kept = Arc::new(Mutex::new(None));
    Arc::new(move |user| {
        let (server, kept) = (server.clone(), kept.clone());
        async move {
            let mut kept = kept.lock().await;
            let asked = timeout(ANSWER_MAX, ask(&server, &mut kept, &user)).await;
            let asked = asked.map_err(|_| "timed out while looking up the account in mysqld")?;
            asked.map_err(|error| chain(&error))
        }
        .boxed()
    })
}

/// Looks up the account of `user`, reusing the session in `kept` if possible. The session is taken
/// out during the query, so it is discarded if the future is cancelled.
async fn ask<N: Net, H: Host>(
    server: &Server<N, H>,
    kept: &mut Option<Session>,
    user: &str,
) -> Result<ClientAccount, ServerError> {
    // Fall back to a new session on error, because a promotion kills all sessions.
    if let Some(mut session) = kept.take()
        && let Ok(account) = session.client_account(user).await
    {
        *kept = Some(session);
        return Ok(account);
    }
    let mut session = server.session().await?;
    let account = session.client_account(user).await?;
    *kept = Some(session);
    Ok(account)
}
