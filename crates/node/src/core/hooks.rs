//! The points at which the safety core calls features. `wiring.rs` chooses the implementations.

use std::sync::Arc;

use quorate_mysqld::{AdminSession, AdminSessionError, RetainDatadirError};
use quorate_types::{Command, Epoch, LogIndex, LogReadError, NodeId, TransactionSettings};

/// The hooks of the jobs.
pub(crate) struct JobHooks {
    pub(crate) proposals: Box<dyn ProposalHook>,
    pub(crate) divergence: Box<dyn DivergenceTracker>,
}

/// Work that must be complete before clients write to a new primary, or to one that has followed a source.
#[tonic::async_trait]
pub(crate) trait BeforeWrites: Send + Sync {
    /// Runs while `read_only` is on and commits wait for the Raft log. It may commit, must leave `read_only` on, and
    /// must be repeatable after an error or a cancellation.
    async fn run(&self, session: &mut AdminSession) -> Result<(), AdminSessionError>;
}

/// Creates the observer of an epoch's proposals.
pub(crate) trait ProposalHook: Send + Sync {
    /// Called during the promotion, before any client can write.
    fn observer_for(&self, epoch: Epoch) -> Arc<dyn ProposalObserver>;
}

/// Sees the primary's transactions before they are proposed. It can delay a proposal, but not change its events or
/// drop it.
#[tonic::async_trait]
pub(crate) trait ProposalObserver: Send + Sync {
    /// Returns the settings to store beside the events.
    async fn before_proposal(&self, command: &Command) -> TransactionSettings;
}

/// The ways in which a server that replays the log could get different results than the other servers did.
#[derive(Debug, Default)]
pub(crate) struct NondeterministicReplayRisks {
    /// Whether the server would compute row values itself, which may then differ.
    pub(crate) computes_rows: bool,
    /// A global setting whose value was different when one of the statements was originally executed.
    pub(crate) changed_setting: Option<String>,
}

/// Tracks the rows that this node's server may compute differently from the others.
#[tonic::async_trait]
pub(crate) trait DivergenceTracker: Send + Sync {
    /// Called before the server replicates the log from `next`.
    async fn before_catching_up(
        &self,
        next: LogIndex,
    ) -> Result<NondeterministicReplayRisks, LogReadError>;

    /// Called before each attempt to clone the server, for any reason. An error ends the attempt.
    async fn before_clone(&self) -> Result<(), RetainDatadirError>;

    /// Called after a clone of `donor` has replaced the server's data.
    async fn on_cloned(&self, donor: NodeId);
}
