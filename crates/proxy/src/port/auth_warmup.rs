//! Warms the replicas' `caching_sha2_password` caches.
//!
//! A server accepts fast authentication for an account only after it has seen the password once
//! since it started. Clients without TLS may not send the password, so the proxy logs in to each
//! replica with the cached passwords before clients need that server. It logs in from 127.0.0.1, so
//! accounts for other hosts are warmed only by their first client, for which the proxy supplies the
//! cached password.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_mysql_wire::{ConnectError, ConnectOptions, Connection};
use quorate_types::{NodeId, Secret, error_chain};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::backend::proxy::Proxy;
use crate::gate::protocol::{LOOPBACK, RequestedSessionKind};
use crate::packets::frames::LOGIN_STEP_TIMEOUT;

/// Delay before retrying accounts that could not be warmed. A lagging replica accepts a changed
/// password only later.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The number of attempts for one password. Some never succeed, such as those of accounts for other hosts.
const MAX_ATTEMPTS: u32 = 6;
/// Delay after a change, so that one round of logins covers several changes.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(1);
const GATE_WAIT: Duration = Duration::from_secs(1);

/// The progress of the warm-up of one replica. Passwords are identified by their numbers in the cache.
#[derive(Default)]
struct ReplicaWarmup {
    last_tried: u64,
    /// The passwords to retry, with the number of their failed attempts.
    failed: BTreeMap<u64, u32>,
}

impl Proxy {
    /// Logs in once to every healthy replica with each cached password, and again when a replica returns.
    pub(crate) async fn warm_auth_caches(&self) {
        // A standalone proxy cannot check whether a password is still valid.
        if !self.parts.frontend.keeps_sessions || self.is_standalone() {
            return std::future::pending().await;
        }
        let mut route = self.route.subscribe();
        let mut inserts = self.migration.passwords.subscribe_inserts();
        let (mut replicas, mut retry_at) =
            (BTreeMap::<NodeId, ReplicaWarmup>::new(), Instant::now());
        loop {
            let has_failures = replicas.values().any(|warmup| !warmup.failed.is_empty());
            let changed = tokio::select! {
                biased;
                changed = route.changed() => changed,
                changed = inserts.changed() => changed,
                () = sleep_until(retry_at), if has_failures => Ok(()),
            };
            if changed.is_err() {
                return std::future::pending().await;
            }
            sleep(DEBOUNCE_DELAY).await;
            inserts.mark_unchanged();
            let healthy = route.borrow_and_update().healthy_replicas.clone();
            // The mysqld of an unhealthy replica may restart, which empties its cache.
            replicas.retain(|node, _| healthy.contains(node));
            let must_retry = Instant::now() >= retry_at;
            for node in healthy {
                self.warm_replica(node, replicas.entry(node).or_default(), must_retry)
                    .await;
            }
            if must_retry {
                retry_at = Instant::now() + RETRY_INTERVAL;
            }
        }
    }

    async fn warm_replica(&self, node: NodeId, warmup: &mut ReplicaWarmup, must_retry: bool) {
        let passwords = &self.migration.passwords;
        let failed = must_retry.then(|| std::mem::take(&mut warmup.failed));
        for (number, attempts) in failed.into_iter().flatten() {
            if let Some(known) = passwords
                .after(number - 1, 1)
                .pop()
                .filter(|known| known.number == number)
                && !self.log_in_once(node, &known.user, &known.password).await
                && attempts + 1 < MAX_ATTEMPTS
            {
                warmup.failed.insert(number, attempts + 1);
            }
        }
        while let Some(known) = passwords.after(warmup.last_tried, 1).pop() {
            warmup.last_tried = known.number;
            if !self.log_in_once(node, &known.user, &known.password).await {
                warmup.failed.insert(known.number, 1);
            }
        }
    }

    /// Logs in to the node's mysqld and disconnects. Returns false if the attempt should be retried
    /// later, which applies to every failure but those that [`may_lock_account`] names.
    async fn log_in_once(&self, node: NodeId, user: &str, password: &Secret) -> bool {
        let (accounts, client) = (&self.parts.accounts, Some(LOOPBACK));
        if let Err(rejection) = accounts.verify_login(node, client, user, password).await {
            tracing::debug!(
                %node,
                user,
                reason = ?rejection,
                "skipping authentication cache warm-up: password not verified for this replica"
            );
            return false;
        }
        let Ok((gate, _)) = self
            .connect_to_gate(node, client, RequestedSessionKind::ReadOnly, GATE_WAIT)
            .await
        else {
            return false;
        };
        let options = ConnectOptions {
            user: user.to_owned(),
            password: password.clone(),
            tls: self.parts.frontend.backend_tls(),
            ..ConnectOptions::default()
        };
        match timeout(LOGIN_STEP_TIMEOUT, Connection::connect(gate, &options)).await {
            Ok(Ok(session)) => {
                drop(session.close().await);
                true
            }
            Ok(Err(error)) => {
                let cause = error_chain(&error);
                tracing::debug!(
                    %node,
                    user,
                    error = %cause,
                    "authentication cache warm-up login failed on replica"
                );
                may_lock_account(&error)
            }
            Err(_) => false,
        }
    }
}

/// Returns whether a login would fail in the same way again, and count towards the account's
/// `FAILED_LOGIN_ATTEMPTS` each time. mysqld also counts a login that its client abandons.
fn may_lock_account(error: &ConnectError) -> bool {
    match error {
        ConnectError::Server(_) => !error.is_retryable(),
        ConnectError::UnsupportedPlugin(_)
        | ConnectError::InvalidPublicKey
        | ConnectError::UnexpectedPacket => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::proxy::ProxySettings;
    use crate::testing::{TestCluster, VALID_PASSWORD};

    #[test]
    fn login_that_is_always_abandoned_is_not_retried() {
        let plugin = ConnectError::UnsupportedPlugin("sha256_password".to_owned());
        assert!(may_lock_account(&plugin));
        assert!(may_lock_account(&ConnectError::InvalidPublicKey));
    }

    #[tokio::test]
    async fn failed_login_is_retried() {
        let cluster = TestCluster::start(2, ProxySettings::default()).await;
        cluster.make_replica(2, 0, 0);
        let password = Secret::new(VALID_PASSWORD.to_owned());
        // The gate admits the connection, but the test server's greeting is invalid.
        let proxy = &cluster.node(1).proxy;
        assert!(!proxy.log_in_once(NodeId(2), "web", &password).await);
    }
}
