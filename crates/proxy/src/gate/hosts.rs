//! Connects to mysqld so that the host part of accounts applies to the client's address (protocol
//! 6, A48).
//!
//! The gate connects from the client's own address if it can, and mysqld then decides by itself.
//! Otherwise it connects from a *substitute address*. If some account distinguishes that address
//! from the client's, the login guard refuses the user names concerned.

mod accounts;
mod login_guard;

use std::io::{ErrorKind, Result};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_net::{BindAddress, BoxIo, Endpoint};
use tokio::time::{sleep, timeout};

use super::dependencies::GateDependencies;
use super::protocol::{GateHandshakeRequest, LOOPBACK, RequestedSessionKind};
use crate::standalone::LOOPBACK_SUBSTITUTE;
use accounts::{AccountCache, AccountHosts, Substitution};
use login_guard::LoginGuard;

/// Timeout for a connection from another machine's address. It completes at once or, if the routing
/// rule is missing, never.
const TRANSPARENT_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the accounts are listed while there are unguarded sessions with a substitute address.
const ACCOUNT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the gate's connections to mysqld.
pub(super) struct MysqldConnector {
    parts: Arc<GateDependencies>,
    accounts: Arc<AccountCache>,
    /// Whether a failure to connect from another machine's address was logged since that last worked.
    has_warned: AtomicBool,
}

impl MysqldConnector {
    pub(super) fn new(parts: Arc<GateDependencies>) -> Self {
        Self {
            accounts: Arc::new(AccountCache::new(parts.hosts.accounts.clone())),
            has_warned: AtomicBool::new(false),
            parts,
        }
    }

    /// Connects to mysqld for the client of a request. Also returns the substitution if the
    /// connection has a substitute address and no login guard. The caller must then close the
    /// session when [`Self::wait_until_unsafe`] returns.
    pub(super) async fn connect(
        &self,
        hello: &GateHandshakeRequest,
    ) -> Result<(BoxIo, Option<Substitution>)> {
        let parts = &self.parts;
        // A clone has no client: the recipient logs in to Quorate's own account for 127.0.0.1.
        let is_enforced = (parts.hosts.is_enforced || hello.enforces_hosts)
            && hello.purpose != RequestedSessionKind::Clone;
        if !is_enforced || hello.client == Some(LOOPBACK) {
            return Ok((parts.net.open_stream(&parts.server).await?, None));
        }
        if let Some(client) = hello.client
            && let Some(server) = self.connect_as(client).await
        {
            return Ok((server, None));
        }
        let accounts = self.accounts.recent().await?;
        let substitution = self.choose_substitute(&accounts, hello.client);
        let source = BindAddress::Local(substitution.source);
        let server = self.connect_from(source).await?;
        if accounts.is_equivalent(substitution) {
            return Ok((server, Some(substitution)));
        }
        let guard = LoginGuard {
            substitution,
            accounts: self.accounts.clone(),
            sessions: parts.server_sessions.clone(),
            node: parts.node,
        };
        Ok((guard.attach(server), None))
    }

    /// Connects from the client's own address, or returns `None` if that is not possible.
    async fn connect_as(&self, client: IpAddr) -> Option<BoxIo> {
        // With `ip_nonlocal_bind`, a connection from another machine's IPv6 address would hang
        // instead of failing.
        let may_be_local = client.is_ipv4() || self.parts.net.own_addresses().contains(&client);
        if may_be_local && let Ok(server) = self.connect_from(BindAddress::Local(client)).await {
            return Some(server);
        }
        if !self.parts.hosts.is_transparent {
            return None;
        }
        let transparent = self.connect_from(BindAddress::Transparent(client));
        let connected = timeout(TRANSPARENT_TIMEOUT, transparent).await;
        match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(server) => {
                self.has_warned.store(false, Ordering::Relaxed);
                Some(server)
            }
            Err(error) => {
                let kind = error.kind();
                if matches!(kind, ErrorKind::PermissionDenied | ErrorKind::TimedOut)
                    && !self.has_warned.swap(true, Ordering::Relaxed)
                {
                    tracing::warn!(
                        %client,
                        %error,
                        "failed to connect to mysqld from a client's address; check the node's \
                         CAP_NET_RAW capability and the routing rule"
                    );
                }
                None
            }
        }
    }

    async fn connect_from(&self, source: BindAddress) -> Result<BoxIo> {
        let server = self.server_for(source.ip());
        let server = server.ok_or(ErrorKind::AddrNotAvailable)?;
        self.parts.net.open_stream_from(source, server).await
    }

    /// Returns the address of mysqld that has the same IP version as `source`.
    fn server_for(&self, source: IpAddr) -> Option<&Endpoint> {
        match source {
            IpAddr::V4(_) => Some(&self.parts.server),
            IpAddr::V6(_) => self.parts.hosts.server_ipv6.as_ref(),
        }
    }

    /// Chooses the address of this machine from which the client can use most of its accounts.
    fn choose_substitute(&self, accounts: &AccountHosts, client: Option<IpAddr>) -> Substitution {
        let from = |source| Substitution { client, source };
        let preferred = from(LOOPBACK_SUBSTITUTE);
        if accounts.is_equivalent(preferred) {
            return preferred;
        }
        let is_usable = |source: &IpAddr| {
            let is_link_local = matches!(source, IpAddr::V6(v6) if v6.is_unicast_link_local());
            !source.is_loopback() && !is_link_local && self.server_for(*source).is_some()
        };
        let own = self.parts.net.own_addresses().into_iter().filter(is_usable);
        let candidates = std::iter::once(preferred).chain(own.map(from));
        let best = candidates.min_by_key(|candidate| accounts.cost(*candidate));
        best.unwrap_or(preferred)
    }

    /// Waits until the accounts have changed so that an unguarded session could reach a wrong one
    /// with `COM_CHANGE_USER`. Never returns for `None`.
    pub(super) async fn wait_until_unsafe(&self, unguarded: Option<Substitution>) {
        let Some(substitution) = unguarded else {
            return std::future::pending().await;
        };
        let mut accounts = self.accounts.subscribe();
        // The cache owns the sender, so the wait cannot fail.
        let _ = accounts.wait_for(|now| !now.is_safe(substitution)).await;
        tracing::info!(
            client = ?substitution.client,
            source = %substitution.source,
            "closing session: an account now distinguishes the client from its substitute address"
        );
    }

    /// Lists the accounts on behalf of all unguarded sessions, until the future is dropped.
    pub(super) async fn poll_accounts(&self) {
        loop {
            sleep(ACCOUNT_POLL_INTERVAL).await;
            if self.accounts.has_subscribers()
                && let Err(error) = self.accounts.current().await
            {
                tracing::debug!(%error, "failed to list the accounts");
            }
        }
    }
}

#[cfg(test)]
mod tests;
