//! Looks up the authentication data of client accounts on the local mysqld.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, ClientAccount, ClientHost, UserAccounts};
use quorate_proxy::AccountsVersion;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::core::server::ServerHandle;
use crate::core::server::connector::ServerAccessError;
use crate::core::shared_state::account_changes::AccountChanges;

/// Timeout for an account lookup. A running account change blocks all lookups.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of results that are kept for the callers that were waiting during their queries.
const RECENT_RESULTS_MAX: usize = 256;

/// Whether a lookup first waits for an account change that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LookupTiming {
    /// The proxy is about to log in, so the result must include such a change.
    BeforeLogin,
    /// The client's login has already waited for the changes that concern it.
    AfterLogin,
}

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
    changes: Arc<AccountChanges>,
    /// Locked during a query.
    state: Arc<Mutex<LookupState>>,
}

#[derive(Default)]
struct LookupState {
    /// A dedicated session, so that lookups never block the node's other queries.
    session: Option<AdminSession>,
    /// The last result for each user name, and when its query began.
    recent: BTreeMap<(String, LookupTiming), (Instant, Option<AccountsVersion>, UserAccounts)>,
}

impl LocalAccountLookup {
    pub(crate) fn new(server: Arc<dyn ServerHandle>, changes: Arc<AccountChanges>) -> Self {
        let state = Arc::default();
        Self {
            server,
            changes,
            state,
        }
    }

    /// Returns the account with all logged changes before the call. Concurrent callers with the same user
    /// name share a query that began after their calls, whatever their client's address and node.
    pub(crate) async fn find(
        &self,
        user: &str,
        host: ClientHost,
        timing: LookupTiming,
    ) -> Result<ClientAccount, LocalAccountLookupError> {
        let (called_at, key) = (Instant::now(), (user.to_owned(), timing));
        let mut state = self.state.lock().await;
        // An outdated result after a login grants nothing: the session then fails to log in to any other server.
        let version = self
            .changes
            .version()
            .filter(|_| timing == LookupTiming::AfterLogin);
        if let Some((started_at, earlier, accounts)) = state.recent.get(&key)
            && (*started_at > called_at || AccountsVersion::is_unchanged(*earlier, version))
        {
            return Ok(accounts.for_client(host));
        }
        let started_at = Instant::now();
        let query = query_with_retry(&*self.server, &mut state.session, user, timing);
        let result = timeout(LOOKUP_TIMEOUT, query).await;
        let result = result.map_err(|_| LocalAccountLookupError::Timeout)?;
        let accounts = result.map_err(LocalAccountLookupError::Server)?;
        let account = accounts.for_client(host);
        if state.recent.len() >= RECENT_RESULTS_MAX {
            state.recent.clear();
        }
        state.recent.insert(key, (started_at, version, accounts));
        Ok(account)
    }
}

/// Reads the accounts of `user`, reusing the session in `cached_session` if possible. The session is taken
/// out during the query, so it is discarded if the future is cancelled.
async fn query_with_retry(
    server: &dyn ServerHandle,
    cached_session: &mut Option<AdminSession>,
    user: &str,
    timing: LookupTiming,
) -> Result<UserAccounts, ServerAccessError> {
    // Fall back to a new session on error, because a promotion kills all sessions.
    if let Some(mut session) = cached_session.take()
        && let Ok(accounts) = query(&mut session, user, timing).await
    {
        *cached_session = Some(session);
        return Ok(accounts);
    }
    let mut session = server.open_session().await?;
    let accounts = query(&mut session, user, timing).await?;
    *cached_session = Some(session);
    Ok(accounts)
}

async fn query(
    session: &mut AdminSession,
    user: &str,
    timing: LookupTiming,
) -> Result<UserAccounts, AdminSessionError> {
    if timing == LookupTiming::BeforeLogin {
        session.wait_for_account_changes().await?;
    }
    session.user_accounts(user).await
}
