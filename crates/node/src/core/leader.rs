//! The duties of the Raft leader: membership changes, clone permits, log retention, planned
//! switchovers, and recovery when every server needs a clone.
//!
//! Each decision is committed to the Raft log, so that the next leader can finish an operation that
//! was interrupted.

pub(crate) mod accept_errant;
pub(crate) mod clone_permits;
pub(crate) mod membership;
pub(crate) mod retention;
pub(crate) mod switchover;
