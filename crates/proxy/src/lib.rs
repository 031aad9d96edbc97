//! The ports for applications (read-write, read-only), and the gate: the only way from a proxy to a
//! node's mysqld.
//!
//! # Invariants
//! - Nothing here needs a password of its own. Those of clients whose sessions are to go on at another server are
//!   kept in a pipe.
//! - Behind the login bytes pass untouched, with two exceptions. The sessions of readers on a primary are looked into,
//!   so that they write nothing. Clients that track no changes get the OK packets that they asked for, although the
//!   server tells the port more. A session that goes on at another server is a new one for that server's gate.
//! - A client's TLS ends at the port if that has a certificate; then all between port and mysqld is in
//!   TLS again.
//! - Nobody logs in for a client before the server was asked whether it takes the password ([`Accounts`]).
//! - The gate asks [`RoleWatch::may_serve`] for every chunk after it was received from the client
//!   and before it is written to mysqld (protocol 4.3, A17, A19).
//! - A session that is no longer counted by [`GateHandle::closed`] writes nothing to its client any
//!   more (A2).
//! - A client is told why its connection ends wherever its protocol's state allows.
//! - A proxy never connects to another node's mysqld, a gate never forwards to another gate.

mod accept;
mod contract;
mod fresh;
mod gate;
mod locked;
mod login;
mod metrics;
mod packets;
mod port;
mod pump;
mod session;
mod sql;
mod way;

pub use crate::way::proxy::{Proxy, ProxyHandle, ProxyParts, ProxySettings};
pub use contract::{
    Accounts, AlterAnswer, AlterStep, Connect, NoLogin, Outcomes, RoleWatch, ServerSessions,
    TableChanges, Writing,
};
pub use fresh::{FreshReads, Freshness, FreshnessError};
pub use gate::throttle::Throttle;
pub use gate::{Gate, GateHandle, GateParts, IsMember, MayClone};
pub use login::Reception;
pub use login::proxy_header::{Network, NetworkError};
pub use metrics::Metrics;
pub use sql::programs::Programs;
pub use sql::split::names::{LocalNames, View};
pub use way::clone_way::CloneWay;
pub use way::dial::GateDialer;

#[cfg(test)]
mod testing;
