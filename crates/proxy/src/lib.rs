//! The MySQL proxy that applications connect to, and the gate that guards each node's mysqld.
//!
//! Every node runs a [`Proxy`] with a read-write port, a read-only port and, optionally, a
//! read/write split port. For each client the proxy picks a backend (the primary or a replica) and
//! connects to that node's [`Gate`]. The gate is the only path from a proxy to a mysqld. It admits
//! cluster members only, and on the primary it forwards requests only while the node holds the
//! lease. The crate reaches the rest of the node through traits such as [`RoleWatch`], which the
//! `node` crate implements.
//!
//! A *standalone* proxy runs the same sessions outside the cluster. A gate admits it through
//! [`GateHandle::serve_standalone`], and trusts nothing that it claims.
//!
//! # Invariants
//! - The crate needs no MySQL credentials of its own. Client passwords, which session migration
//!   needs, are kept in a pipe so that they are never swapped out.
//! - After the login, bytes are forwarded unchanged, with two exceptions. Read-only sessions on the
//!   primary are inspected so that they cannot write. Clients that did not request session tracking
//!   get plain OK packets, although the proxy requested tracking from the server. To the gate of
//!   its new server, a migrated session is a new session.
//! - If the proxy has a certificate, it terminates the client's TLS and opens a second TLS
//!   connection to mysqld.
//! - The proxy never logs in on behalf of a client without first checking that the server would
//!   accept the password ([`AccountVerifier`]).
//! - The gate calls [`RoleWatch::may_serve`] for every chunk, after receiving it from the client
//!   and before writing it to mysqld (protocol 4.3, A17, A19).
//! - A session that [`GateHandle::closed`] no longer waits for writes nothing more to its client
//!   (A2).
//! - A client receives an error that explains why its connection is closed, whenever the protocol
//!   state allows it.
//! - If host restrictions are enforced, a client logs in only to the account that mysqld matches for
//!   the client's own address (A48).
//! - A proxy never connects directly to another node's mysqld, and a gate never forwards to another
//!   gate.

mod accept;
mod account_snapshot;
mod alter_steps;
mod backend;
mod cached_watch;
mod cancellation;
mod client_process;
mod fresh;
mod gate;
mod interruptions;
mod login;
mod metrics;
mod node_stream;
mod packets;
mod port;
mod pump;
mod rare_event;
mod session;
mod session_directory;
mod shared_requests;
mod sql;
mod standalone;
mod traits;

pub use crate::backend::proxy::{Proxy, ProxyDependencies, ProxyHandle, ProxySettings};
pub use account_snapshot::{AccountSnapshot, AccountsVersion};
pub use backend::clone_tunnel::{CloneTunnel, CloneTunnelError};
pub use backend::dial::GateAddressResolver;
pub use backend::drain::{DrainStage, PortDrain};
pub use backend::migration_state::assigns_session_id;
pub use cancellation::{Cancellation, CancelledCommand};
pub use client_process::ClientProcess;
pub use fresh::FreshReadSource;
pub use fresh::error::FreshReadError;
pub use gate::dependencies::{
    AccountLister, GateDependencies, GateHostSettings, LastPeerContact, PeerContacts,
    PeerPermissions,
};
pub use gate::throttle::WriteThrottle;
pub use gate::{Gate, GateHandle};
pub use interruptions::{decode_cancelled, encode_cancelled};
pub use login::FrontendConfig;
pub use login::passwords::KnownPassword;
pub use login::proxy_header::skip_proxy_header;
pub use metrics::ProxyMetrics;
pub use packets::disconnect::{reject_connection, unknown_outcome_error};
pub use session_directory::SessionConnection;
pub use shared_requests::SharedRequests;
pub use sql::setting_readers::SettingReaders;
pub use sql::split::local_views::{ServerDependentViewNames, ViewDefinition};
pub use sql::stored_programs::StoredPrograms;
pub use standalone::{
    PROXY_SILENCE_TIMEOUT, ProxyPortService, STANDALONE, address_of_proxy, is_proxy_instance,
    proxy_instance,
};
pub use traits::{
    AccountVerifier, AlterTicketIssuer, CancelledStatements, ClusterWatch, CommitOutcomes,
    CommitTicket, CommitTicketIssuer, ConnectionClass, ConnectionPermit, Interruptions,
    LoggedCommit, LoginCheckError, MysqldNotAcceptingClientsError, MysqldSessionControl,
    OnlineAlterStep, OnlineAlterStepResult, OnlineSchemaChanges, RoleWatch, SessionOrigin,
    StreamConnector, TicketedConnection,
};

#[cfg(test)]
mod fuzz_tests;
#[cfg(test)]
mod testing;
