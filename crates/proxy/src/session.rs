//! Client sessions that survive a failover or switchover by migrating to another server.
//!
//! An application port hands a connection to this module when it can read the session's packets.
//! `state` tracks what a session has set up on its server, such as settings and prepared
//! statements. `migration` runs the session, and recreates that state on the next server when the
//! current one is lost.

pub(crate) mod migration;
pub(crate) mod state;
