//! Checks whether mysqld accepts client connections, by logging in with an unprivileged account as
//! a client would.
//!
//! This detects every cause of refusal, such as `offline_mode`, too many connections, or a failing
//! `init_connect`.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::FEED_USER;
use quorate_net::Net;
use quorate_types::Secret;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::core::server::connector::{ServerAccessError, ServerConnector};

/// How long a failed probe is cached.
const FAILURE_CACHE_TIME: Duration = Duration::from_millis(500);

/// The result of a probe. The error is shared, because several callers get the same result.
type ProbeResult = Result<(), Arc<ServerAccessError>>;

/// Probes whether mysqld accepts logins from clients.
pub(crate) struct LoginProbe<N> {
    net: N,
    connector: ServerConnector,
    password: Secret,
    /// The start time and result of the last probe. The lock is held during a probe, so that all
    /// waiting callers share the next one.
    last: Mutex<Option<(Instant, ProbeResult)>>,
}

impl<N: Net> LoginProbe<N> {
    pub(crate) fn new(net: N, connector: ServerConnector, password: Secret) -> Self {
        Self {
            net,
            connector,
            password,
            last: Mutex::default(),
        }
    }

    /// Checks that mysqld accepts clients. The error says why it does not. A success comes from a
    /// probe that began after the call, while a failure may be cached.
    pub(crate) async fn check(&self) -> ProbeResult {
        let called_at = Instant::now();
        let mut last = self.last.lock().await;
        if let Some((probed_at, result)) = &*last {
            let valid_for = match result {
                Ok(()) => Duration::ZERO,
                Err(_) => FAILURE_CACHE_TIME,
            };
            if *probed_at + valid_for >= called_at {
                return result.clone();
            }
        }
        let probed_at = Instant::now();
        let result = self.try_login().await;
        *last = Some((probed_at, result.clone()));
        result
    }

    async fn try_login(&self) -> ProbeResult {
        let login = async {
            let session = self
                .connector
                .open_session(&self.net, FEED_USER, &self.password);
            Ok::<_, ServerAccessError>(session.await?.probe().await?)
        };
        match login.await {
            // These errors concern only the probe's own account, not other clients.
            Err(ServerAccessError::Control(error)) if error.is_login_refused() => Ok(()),
            login => login.map_err(Arc::new),
        }
    }
}
