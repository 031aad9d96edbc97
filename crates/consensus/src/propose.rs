//! Delivers the result of a Raft proposal to its proposer: applied, refused or unknown (protocol
//! 3.5).

use openraft::alias;
use quorate_types::{LogIndex, ProposalFate};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::metrics::Metrics;
use crate::types::{Answer, TypeConfig};

type WriteResult = openraft::raft::ClientWriteResult<TypeConfig>;

/// Creates the openraft responder for one proposal, and the channel on which its outcome arrives.
pub(crate) fn answer(
    metrics: &Metrics,
) -> (
    alias::WriteResponderOf<TypeConfig>,
    oneshot::Receiver<ProposalFate>,
) {
    let (sender, receiver) = oneshot::channel();
    let start = Instant::now();
    let on_applied = metrics.clone();
    let complete = move |result: WriteResult| {
        let fate = fate(result);
        if matches!(fate, ProposalFate::Applied { .. }) {
            on_applied.on_applied(start.elapsed());
        }
        // Ignore a proposer that has stopped waiting: it has already ended its epoch.
        let _ = sender.send(fate);
    };
    let answer = Answer {
        complete: Box::new(complete),
        metrics: metrics.clone(),
        start,
    };
    (answer, receiver)
}

fn fate(result: WriteResult) -> ProposalFate {
    use openraft::errors::ClientWriteError as Error;
    match result {
        Ok(response) => match response.data.0 {
            Some(outcome) => ProposalFate::Applied {
                index: LogIndex(response.log_id.index),
                outcome,
            },
            None => ProposalFate::Unknown,
        },
        // openraft returns this error only before appending (no leader, a different leader, or no
        // lease), so the entry is certainly not in any log.
        Err(Error::ForwardToLeader(_)) => ProposalFate::Refused,
        Err(
            Error::LogEntryDiscarded(_)
            | Error::ChangeMembershipError(_)
            | Error::PreconditionFailed(_),
        ) => ProposalFate::Unknown,
    }
}
