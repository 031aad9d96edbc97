//! A pure state machine that decides the role of this node's mysqld: when to promote, demote,
//! repair, clone or stop it, and when to transfer Raft leadership.
//!
//! The machine performs no I/O, reads no clock and spawns no tasks. [`ReplicationRoleStateMachine::step`] takes the
//! current time and one input, and returns effects. The driver in the `node` crate carries out the
//! effects and feeds their results back as inputs, and the simulation's model checker runs the same
//! machine. The machine does not track the leader lease: the gate checks it for every chunk of
//! client data.
//!
//! # Invariants
//! - The gate is open only in the phases `Primary` and `Draining`, only for the log's current
//!   epoch, and only while this node is still leader in the term in which it started that epoch. It
//!   never reopens in a term in which a leadership transfer has begun (A18).
//! - At most one job and one `SetPrimary` proposal are in progress at a time.
//! - However an epoch ends, the server is demoted, or killed and repaired, before it becomes a
//!   replica or a primary again. This also holds if this node remains the Raft leader (A1).
//! - `SetPrimary{self}` is proposed only for a healthy replica, and only after an entry from the
//!   same leader has ended the previous epoch.
//! - There is deliberately no shortcut that promotes a former primary again without a demotion or a
//!   repair in between.

mod input;
mod machine;
mod phase;

pub use input::{
    CloneRequiredReason, FailoverCandidate, FailoverTimeouts, LastAppliedPrimary,
    MysqldHealthEvent, MysqldJob, MysqldJobId, MysqldJobResult, ProposalResult, RoleEffect,
    RoleInput, Tick,
};
pub use machine::ReplicationRoleStateMachine;
pub use phase::MysqldLifecycleState;

#[cfg(test)]
mod tests;
