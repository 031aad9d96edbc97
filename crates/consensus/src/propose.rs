//! Delivers the result of a Raft proposal to its proposer: applied, refused or unknown (protocol
//! 3.5).

use openraft::alias;
use quorate_types::{LogIndex, ProposalOutcome};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::activity::ProposedBytesGuard;
use crate::metrics::ConsensusMetrics;
use crate::types::{OpenraftTypeConfig, ProposalResponder};

type WriteResult = openraft::raft::ClientWriteResult<OpenraftTypeConfig>;

/// Creates the openraft responder for one proposal, and the channel on which its outcome arrives.
pub(crate) fn new_responder(
    metrics: &ConsensusMetrics,
    size: ProposedBytesGuard,
) -> (
    alias::WriteResponderOf<OpenraftTypeConfig>,
    oneshot::Receiver<ProposalOutcome>,
) {
    let (sender, receiver) = oneshot::channel();
    let start = Instant::now();
    let on_applied = metrics.clone();
    let complete = move |result: WriteResult| {
        drop(size);
        let outcome = to_proposal_outcome(result);
        if matches!(outcome, ProposalOutcome::Applied { .. }) {
            on_applied.on_applied(start.elapsed());
        }
        // Ignore a proposer that has stopped waiting: it has already ended its epoch.
        let _ = sender.send(outcome);
    };
    let responder = ProposalResponder {
        complete: Box::new(complete),
        metrics: metrics.clone(),
        start,
    };
    (responder, receiver)
}

fn to_proposal_outcome(result: WriteResult) -> ProposalOutcome {
    use openraft::errors::ClientWriteError as Error;
    match result {
        Ok(response) => match response.data.0 {
            Some(outcome) => ProposalOutcome::Applied {
                index: LogIndex(response.log_id.index),
                outcome,
            },
            None => ProposalOutcome::Unknown,
        },
        // openraft returns this error only before appending (no leader, a different leader, or no
        // lease), so the entry is certainly not in any log.
        Err(Error::ForwardToLeader(_)) => ProposalOutcome::Refused,
        Err(
            Error::LogEntryDiscarded(_)
            | Error::ChangeMembershipError(_)
            | Error::PreconditionFailed(_),
        ) => ProposalOutcome::Unknown,
    }
}
