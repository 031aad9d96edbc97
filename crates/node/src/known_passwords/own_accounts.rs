//! What this node's own server asks of clients.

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

/// An account that is being changed keeps all questions waiting.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Gives the account that the own server has for a user.
pub(crate) type OwnAccounts =
    Arc<dyn Fn(String) -> BoxFuture<'static, Result<ClientAccount, String>> + Send + Sync>;

pub(crate) fn own_accounts<N: Net, H: Host>(server: &Arc<Server<N, H>>) -> OwnAccounts {
    let server = server.clone();
    // Of whoever asks: others ask different questions, and none may wait for these.
    let kept = Arc::new(Mutex::new(None));
    Arc::new(move |user| {
        let (server, kept) = (server.clone(), kept.clone());
        async move {
            let mut kept = kept.lock().await;
            let asked = timeout(ANSWER_MAX, ask(&server, &mut kept, &user)).await;
            let asked = asked.map_err(|_| "mysqld does not tell about accounts")?;
            asked.map_err(|error| chain(&error))
        }
        .boxed()
    })
}

/// A session whose answer nobody awaited is not used again.
async fn ask<N: Net, H: Host>(
    server: &Server<N, H>,
    kept: &mut Option<Session>,
    user: &str,
) -> Result<ClientAccount, ServerError> {
    // A promotion ends all sessions.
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
