//! Checks whether mysqld accepts client connections, by logging in with an unprivileged account as
//! a client would.
//!
//! This detects every cause of refusal, such as `offline_mode`, too many connections, or a failing
//! `init_connect`.

use std::time::Duration;

use quorate_mysqld::FEED_USER;
use quorate_net::Net;
use quorate_types::{Secret, chain};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::server::door::Door;
use crate::server::logins::{Logins, ServerError};
use crate::server::own_accounts::REFUSED;

/// How long a failed probe is cached.
const CLOSED_FOR: Duration = Duration::from_millis(500);

/// Probes whether mysqld accepts logins from clients.
pub(crate) struct Entrance<N> {
    pub(crate) door: Door<N>,
    logins: Logins,
    password: Secret,
    /// The start time and result of the last probe. The lock is held during a probe, so that all
    /// waiting callers share the next one.
    last: Mutex<Option<(Instant, Result<(), String>)>>,
}

impl<N: Net> Entrance<N> {
    pub(crate) fn new(door: Door<N>, logins: Logins, password: Secret) -> Self {
        Self {
            door,
            logins,
            password,
            last: Mutex::default(),
        }
    }

    /// Checks that mysqld accepts clients. The error says why it does not. A success comes from a
    /// probe that began after the call, while a failure may be cached.
    pub(crate) async fn is_open(&self) -> Result<(), String> {
        let called = Instant::now();
        let mut last = self.last.lock().await;
        if let Some((tried, found)) = &*last {
            let holds_for = match found {
                Ok(()) => Duration::ZERO,
                Err(_) => CLOSED_FOR,
            };
            if *tried + holds_for >= called {
                return found.clone();
            }
        }
        let tried = Instant::now();
        let found = self.enter().await;
        *last = Some((tried, found.clone()));
        found
    }

    async fn enter(&self) -> Result<(), String> {
        let entered = async {
            let session = self.logins.session(&self.door, FEED_USER, &self.password);
            Ok::<_, ServerError>(session.await?.probe().await?)
        };
        match entered.await {
            // These errors concern only the probe's own account, not other clients.
            Err(ServerError::Control(error))
                if error
                    .server_code()
                    .is_some_and(|code| REFUSED.contains(&code)) =>
            {
                Ok(())
            }
            entered => entered.map_err(|error| chain(&error)),
        }
    }
}
