//! The proposer task of capture: proposes transactions to Raft in binlog order and acknowledges the
//! accepted ones to the primary.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_mysql_wire::SemiSyncAckWriter;
use quorate_types::{ApplyOutcome, Epoch, ProposalOutcome, RejectReason, Rule};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::assemble::CapturedTransaction;
use super::batch::{ProposalBatcher, TransactionBatchProposal};
use super::pending_acks::{PendingAcks, SemiSyncAck};
use super::{CaptureOptions, CaptureStopReason, error_chain};
use crate::ack_delay::SemiSyncAckDelay;
use crate::contract::Propose;
use crate::deadline::sleep_until_deadline;
use crate::metrics::CaptureMetrics;

/// Delay before retrying a proposal that Raft refused because the leader had no lease.
const REFUSED_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Maximum number of captured transactions to receive in one wakeup. Each wakeup takes all
/// available transactions up to this limit, so entries are large when the log is slow and small
/// when it is fast.
const RECEIVE_BATCH_MAX: usize = 1024;

/// Proposes captured transactions to Raft in order, and sends semi-sync ACKs for the accepted ones.
pub(super) struct RaftTransactionProposer<P> {
    propose: P,
    acks: SemiSyncAckWriter,
    ack_delay: SemiSyncAckDelay,
    /// An ACK that flow control is delaying, and the time at which to send it.
    delayed_ack: Option<(SemiSyncAck, Instant)>,
    batcher: ProposalBatcher,
    in_flight_bytes_max: usize,
    /// Submitted proposals whose outcome is not known yet, oldest first.
    in_flight: VecDeque<InFlightProposal>,
    in_flight_bytes: usize,
    /// Proposals to submit, in order: refused ones that must be retried, and new ones.
    queued: VecDeque<TransactionBatchProposal>,
    /// The sequence number of the last accepted transaction.
    last_accepted: u64,
    pending_acks: PendingAcks,
    metrics: Arc<CaptureMetrics>,
}

type InFlightProposal = (TransactionBatchProposal, oneshot::Receiver<ProposalOutcome>);

impl<P: Propose> RaftTransactionProposer<P> {
    pub(super) fn new(
        epoch: Epoch,
        propose: P,
        acks: SemiSyncAckWriter,
        options: CaptureOptions,
        ack_delay: SemiSyncAckDelay,
        metrics: Arc<CaptureMetrics>,
    ) -> Self {
        Self {
            propose,
            acks,
            ack_delay,
            delayed_ack: None,
            batcher: ProposalBatcher::new(epoch, options.first_number, options.entry_bytes_max),
            in_flight_bytes_max: options.in_flight_bytes_max,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            queued: VecDeque::new(),
            last_accepted: options.first_number - 1,
            pending_acks: PendingAcks::new(options.first_number),
            metrics,
        }
    }

    /// Runs until capture must stop, and returns the reason. Returns `None` if the reader task
    /// stopped, because that task reports its own reason.
    pub(super) async fn run(
        mut self,
        mut captured_rx: mpsc::Receiver<CapturedTransaction>,
        mut released: watch::Receiver<bool>,
    ) -> Option<CaptureStopReason> {
        released.wait_for(|released| *released).await.ok()?;
        let mut arrived = Vec::new();
        loop {
            self.submit().await;
            let can_receive = self.queued.is_empty();
            let ack_deadline = self.delayed_ack.as_ref().map(|(_, until)| *until);
            let result = tokio::select! {
                biased;
                () = sleep_until_deadline(ack_deadline) => match self.delayed_ack.take() {
                    Some((ack, _)) => self.write_ack(ack).await,
                    None => Ok(()),
                },
                outcome = oldest_outcome(&mut self.in_flight) => self.on_outcome(outcome).await,
                count = captured_rx.recv_many(&mut arrived, RECEIVE_BATCH_MAX), if can_receive => match count {
                    0 => return None,
                    _ => self.on_captured(arrived.drain(..)).await,
                },
            };
            if let Err(reason) = result {
                return Some(reason);
            }
        }
    }

    async fn on_captured(
        &mut self,
        transactions: impl Iterator<Item = CapturedTransaction>,
    ) -> Result<(), CaptureStopReason> {
        let mut proposals = Vec::new();
        for captured in transactions {
            self.pending_acks.record(&captured);
            self.batcher.add(captured, &mut proposals);
        }
        self.queued.extend(proposals);
        self.send_due_ack().await
    }

    /// Submits queued proposals until the limit on in-flight bytes is reached.
    async fn submit(&mut self) {
        while let Some(next) = self.queued.front() {
            if !self.in_flight.is_empty()
                && self.in_flight_bytes + next.bytes > self.in_flight_bytes_max
            {
                return;
            }
            let Some(proposal) = self.queued.pop_front() else {
                return;
            };
            let outcome = self.propose.propose(proposal.command.clone()).await;
            self.metrics
                .proposed
                .observe(proposal.captured_at.elapsed().as_secs_f64());
            if !Rule::AckAfterAcceptance.holds() {
                self.last_accepted = proposal.last_number;
                // A write error is ignored here, and recurs when the next ACK is sent.
                let _ = self.send_due_ack().await;
            }
            self.in_flight_bytes += proposal.bytes;
            self.in_flight.push_back((proposal, outcome));
        }
    }

    async fn on_outcome(&mut self, outcome: ProposalOutcome) -> Result<(), CaptureStopReason> {
        let mut accepted = self.resolve_oldest(outcome, false)?;
        // Cover all outcomes that are already available with a single ACK.
        while accepted && let Some(outcome) = self.ready_outcome() {
            accepted = self.resolve_oldest(outcome, false)?;
        }
        self.send_due_ack().await?;
        if accepted {
            return Ok(());
        }
        self.requeue_in_flight().await
    }

    /// Requeues all in-flight proposals in their original order after the oldest one was refused.
    /// None of the later ones can be accepted, but only their outcomes prove that, so this waits
    /// for them first.
    async fn requeue_in_flight(&mut self) -> Result<(), CaptureStopReason> {
        let mut retries: Vec<TransactionBatchProposal> = Vec::new();
        retries.extend(self.pop_oldest());
        while !self.in_flight.is_empty() {
            let outcome = oldest_outcome(&mut self.in_flight).await;
            if self.resolve_oldest(outcome, true)? {
                return Err(CaptureStopReason::EpochEnded(
                    "a proposal was accepted although an earlier one was refused".to_owned(),
                ));
            }
            retries.extend(self.pop_oldest());
        }
        for proposal in retries.into_iter().rev() {
            self.queued.push_front(proposal);
        }
        self.metrics.refused.inc();
        tokio::time::sleep(REFUSED_RETRY_DELAY).await;
        Ok(())
    }

    fn pop_oldest(&mut self) -> Option<TransactionBatchProposal> {
        let (proposal, _) = self.in_flight.pop_front()?;
        self.in_flight_bytes -= proposal.bytes;
        Some(proposal)
    }

    /// Handles the outcome of the oldest in-flight proposal. Returns true if it was accepted and
    /// removed from the queue. Returns false if it certainly had no effect: it was refused, or it
    /// was rejected as out of order after an earlier refusal (`after_refusal`).
    fn resolve_oldest(
        &mut self,
        outcome: ProposalOutcome,
        after_refusal: bool,
    ) -> Result<bool, CaptureStopReason> {
        let epoch_ended = |reason: &str| Err(CaptureStopReason::EpochEnded(reason.to_owned()));
        let (accepted, rejected) = match outcome {
            ProposalOutcome::Refused => return Ok(false),
            ProposalOutcome::Unknown => return epoch_ended("the outcome of a proposal is unknown"),
            ProposalOutcome::Applied {
                outcome: ApplyOutcome::Transactions { accepted, rejected },
                ..
            } => (accepted, rejected),
            ProposalOutcome::Applied { .. } => {
                return epoch_ended(
                    "a transaction proposal returned an unexpected kind of outcome",
                );
            }
        };
        match rejected {
            None => {}
            Some(RejectReason::Collision { gtid }) => {
                return Err(CaptureStopReason::GtidCollision(gtid));
            }
            Some(RejectReason::WrongEpoch) => {
                return epoch_ended("the Raft log has moved to another epoch");
            }
            // Retry only if nothing of the proposal was accepted. Otherwise that part would be
            // proposed twice.
            Some(RejectReason::OutOfOrder { .. } | RejectReason::InvalidFragment)
                if after_refusal && accepted == 0 =>
            {
                return Ok(false);
            }
            Some(rejection) => {
                return epoch_ended(&format!("a proposal was rejected: {rejection:?}"));
            }
        }
        if let Some(proposal) = self.pop_oldest() {
            self.metrics
                .accepted
                .observe(proposal.captured_at.elapsed().as_secs_f64());
            self.last_accepted = proposal.last_number;
        }
        Ok(true)
    }

    /// Returns the outcome of the oldest in-flight proposal if it is already available.
    fn ready_outcome(&mut self) -> Option<ProposalOutcome> {
        oldest_outcome(&mut self.in_flight).now_or_never()
    }

    /// Sends the ACK for all accepted transactions, or delays it if flow control requires that. A
    /// delayed ACK absorbs the ones that become due in the meantime, so the primary receives only
    /// the latest position.
    async fn send_due_ack(&mut self) -> Result<(), CaptureStopReason> {
        let Some(mut ack) = self.pending_acks.take_due(self.last_accepted) else {
            return Ok(());
        };
        let delay = self.ack_delay.for_next_ack();
        let until = match self.delayed_ack.take() {
            Some((previous, until)) => {
                ack.captured_at = previous.captured_at;
                until
            }
            None if delay.is_zero() => return self.write_ack(ack).await,
            None => Instant::now() + delay,
        };
        self.delayed_ack = Some((ack, until));
        Ok(())
    }

    async fn write_ack(&mut self, ack: SemiSyncAck) -> Result<(), CaptureStopReason> {
        let sent = self.acks.ack(&ack.position).await;
        self.metrics
            .acknowledged
            .observe(ack.captured_at.elapsed().as_secs_f64());
        sent.map_err(|error| CaptureStopReason::DumpEnded(error_chain(&error)))
    }
}

/// Waits for the outcome of the oldest in-flight proposal, or forever if there is none. Cancel
/// safe, because the proposal stays in the queue.
async fn oldest_outcome(in_flight: &mut VecDeque<InFlightProposal>) -> ProposalOutcome {
    match in_flight.front_mut() {
        Some((_, outcome)) => outcome.await.unwrap_or(ProposalOutcome::Unknown),
        None => std::future::pending().await,
    }
}
