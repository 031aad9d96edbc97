//! Warms the replicas' `caching_sha2_password` caches.
//!
//! A server accepts fast authentication for an account only after it has seen the password once
//! since it started. Clients without TLS may not send the password, so the proxy logs in to each
//! replica with the cached passwords before clients need that server.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_mysql_wire::{ConnectOptions, Connection};
use quorate_types::{NodeId, Secret, chain};
use tokio::time::{sleep, timeout};

use crate::gate::protocol::Purpose;
use crate::packets::frames::STEP_MAX;
use crate::way::proxy::Proxy;

/// Delay before retrying accounts that could not be warmed. A lagging replica accepts a changed
/// password only later.
const AGAIN: Duration = Duration::from_secs(10);
/// Delay after a change, so that one round of logins covers several changes.
const SETTLES: Duration = Duration::from_secs(1);
const GATE_WAIT: Duration = Duration::from_secs(1);

impl Proxy {
    /// Logs in once to every healthy replica with each cached account. Repeats when a replica
    /// returns or a new password is cached.
    pub(crate) async fn keep_warm(&self) {
        if !self.parts.reception.keeps_sessions {
            return std::future::pending().await;
        }
        let mut route = self.route.subscribe();
        let mut learned = self.carrier.passwords.learned();
        let mut warm = BTreeSet::new();
        let mut is_complete = true;
        loop {
            let changed = tokio::select! {
                changed = route.changed() => changed,
                () = sleep(AGAIN), if !is_complete => Ok(()),
                changed = learned.changed() => {
                    warm.clear();
                    changed
                }
            };
            if changed.is_err() {
                return std::future::pending().await;
            }
            sleep(SETTLES).await;
            learned.mark_unchanged();
            let fit = route.borrow_and_update().fit.clone();
            // The mysqld of an unhealthy replica may restart, which empties its cache.
            warm.retain(|(node, _)| fit.contains(node));
            is_complete = true;
            for (user, password) in self.carrier.passwords.all() {
                for node in &fit {
                    let one = (*node, user.clone());
                    if warm.contains(&one) {
                        continue;
                    }
                    match self.log_in_once(*node, &user, &password).await {
                        true => _ = warm.insert(one),
                        false => is_complete = false,
                    }
                }
            }
        }
    }

    /// Logs in to the node's mysqld and disconnects. Returns false if the attempt should be retried
    /// later.
    async fn log_in_once(&self, node: NodeId, user: &str, password: &Secret) -> bool {
        if let Err(no) = self.parts.accounts.lets_in(node, user, password).await {
            tracing::debug!(%node, user, reason = ?no, "skipping authentication cache warm-up: password not verified for this replica");
            return false;
        }
        let Ok((gate, _)) = self.open_gate(node, Purpose::ReadOnly, GATE_WAIT).await else {
            return false;
        };
        let options = ConnectOptions {
            user: user.to_owned(),
            password: password.clone(),
            tls: self.towards_server(),
            ..ConnectOptions::default()
        };
        match timeout(STEP_MAX, Connection::connect(gate, &options)).await {
            Ok(Ok(session)) => drop(session.close().await),
            Ok(Err(error)) => {
                let why = chain(&error);
                tracing::debug!(%node, user, error = %why, "authentication cache warm-up login failed on replica");
            }
            Err(_) => {}
        }
        true
    }
}
