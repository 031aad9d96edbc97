//! The proposer task of capture: proposes transactions to Raft in binlog order and acknowledges the
//! accepted ones to the primary.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_mysql_wire::AckWriter;
use quorate_types::{Epoch, Outcome, ProposalFate, Rejection, Rule};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::assemble::Captured;
use super::batch::{Batching, Proposal};
use super::deliveries::{Ack, Deliveries};
use super::{CaptureEnd, CaptureOptions, chain};
use crate::ack_delay::AckDelay;
use crate::contract::Propose;
use crate::metrics::CaptureMetrics;
use crate::reached::reached;

/// Delay before retrying a proposal that Raft refused because the leader had no lease.
const REFUSED_WAIT: Duration = Duration::from_millis(10);
/// Maximum number of captured transactions to receive in one wakeup. Each wakeup takes all
/// available transactions up to this limit, so entries are large when the log is slow and small
/// when it is fast.
const TAKEN_MAX: usize = 1024;

/// Proposes captured transactions to Raft in order, and sends semi-sync ACKs for the accepted ones.
pub(super) struct Proposer<P> {
    propose: P,
    acks: AckWriter,
    ack_delay: AckDelay,
    /// An ACK that flow control is delaying, and the time at which to send it.
    held: Option<(Ack, Instant)>,
    batching: Batching,
    in_flight_bytes_max: usize,
    /// Submitted proposals whose outcome is not known yet, oldest first.
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// Proposals to submit, in order: refused ones that must be retried, and new ones.
    waiting: VecDeque<Proposal>,
    /// The sequence number of the last accepted transaction.
    accepted: u64,
    deliveries: Deliveries,
    metrics: Arc<CaptureMetrics>,
}

type InFlight = (Proposal, oneshot::Receiver<ProposalFate>);

impl<P: Propose> Proposer<P> {
    pub(super) fn new(
        epoch: Epoch,
        propose: P,
        acks: AckWriter,
        options: CaptureOptions,
        ack_delay: AckDelay,
        metrics: Arc<CaptureMetrics>,
    ) -> Self {
        Self {
            propose,
            acks,
            ack_delay,
            held: None,
            batching: Batching::new(epoch, options.first_number, options.entry_bytes_max),
            in_flight_bytes_max: options.in_flight_bytes_max,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            waiting: VecDeque::new(),
            accepted: options.first_number - 1,
            deliveries: Deliveries::new(options.first_number),
            metrics,
        }
    }

    /// Runs until capture must stop, and returns the reason. Returns `None` if the reader task
    /// stopped, because that task reports its own reason.
    pub(super) async fn run(
        mut self,
        mut delivered: mpsc::Receiver<Captured>,
        mut released: watch::Receiver<bool>,
    ) -> Option<CaptureEnd> {
        released.wait_for(|released| *released).await.ok()?;
        let mut arrived = Vec::new();
        loop {
            self.submit().await;
            let room = self.waiting.is_empty();
            let held_until = self.held.as_ref().map(|(_, until)| *until);
            let done = tokio::select! {
                biased;
                () = reached(held_until) => match self.held.take() {
                    Some((ack, _)) => self.write_ack(ack).await,
                    None => Ok(()),
                },
                fate = first_fate(&mut self.in_flight) => self.on_fate(fate).await,
                count = delivered.recv_many(&mut arrived, TAKEN_MAX), if room => match count {
                    0 => return None,
                    _ => self.on_delivered(arrived.drain(..)).await,
                },
            };
            if let Err(end) = done {
                return Some(end);
            }
        }
    }

    async fn on_delivered(
        &mut self,
        delivered: impl Iterator<Item = Captured>,
    ) -> Result<(), CaptureEnd> {
        let mut proposals = Vec::new();
        for captured in delivered {
            self.deliveries.note(&captured);
            self.batching.add(captured, &mut proposals);
        }
        self.waiting.extend(proposals);
        self.send_due_ack().await
    }

    /// Submits queued proposals until the limit on in-flight bytes is reached.
    async fn submit(&mut self) {
        while let Some(next) = self.waiting.front() {
            if !self.in_flight.is_empty()
                && self.in_flight_bytes + next.bytes > self.in_flight_bytes_max
            {
                return;
            }
            let Some(proposal) = self.waiting.pop_front() else {
                return;
            };
            let fate = self.propose.propose(proposal.command.clone()).await;
            self.metrics
                .proposed
                .observe(proposal.captured_at.elapsed().as_secs_f64());
            if !Rule::AckAfterAcceptance.holds() {
                self.accepted = proposal.last_number;
                // A write error is ignored here, and recurs when the next ACK is sent.
                let _ = self.send_due_ack().await;
            }
            self.in_flight_bytes += proposal.bytes;
            self.in_flight.push_back((proposal, fate));
        }
    }

    async fn on_fate(&mut self, fate: ProposalFate) -> Result<(), CaptureEnd> {
        let mut accepted = self.settle(fate, false)?;
        // Cover all outcomes that are already available with a single ACK.
        while accepted && let Some(fate) = self.ready_fate() {
            accepted = self.settle(fate, false)?;
        }
        self.send_due_ack().await?;
        if accepted {
            return Ok(());
        }
        self.go_back().await
    }

    /// Requeues all in-flight proposals in their original order after the oldest one was refused.
    /// None of the later ones can be accepted, but only their outcomes prove that, so this waits
    /// for them first.
    async fn go_back(&mut self) -> Result<(), CaptureEnd> {
        let mut again: Vec<Proposal> = Vec::new();
        again.extend(self.take_first());
        while !self.in_flight.is_empty() {
            let fate = first_fate(&mut self.in_flight).await;
            if self.settle(fate, true)? {
                return Err(CaptureEnd::EpochOver(
                    "a proposal was accepted although an earlier one was refused".to_owned(),
                ));
            }
            again.extend(self.take_first());
        }
        for proposal in again.into_iter().rev() {
            self.waiting.push_front(proposal);
        }
        self.metrics.refused.inc();
        tokio::time::sleep(REFUSED_WAIT).await;
        Ok(())
    }

    fn take_first(&mut self) -> Option<Proposal> {
        let (proposal, _) = self.in_flight.pop_front()?;
        self.in_flight_bytes -= proposal.bytes;
        Some(proposal)
    }

    /// Handles the outcome of the oldest in-flight proposal. Returns true if it was accepted and
    /// removed from the queue. Returns false if it certainly had no effect: it was refused, or it
    /// was rejected as out of order after an earlier refusal (`behind_refused`).
    fn settle(&mut self, fate: ProposalFate, behind_refused: bool) -> Result<bool, CaptureEnd> {
        let over = |why: &str| Err(CaptureEnd::EpochOver(why.to_owned()));
        let (accepted, rejected) = match fate {
            ProposalFate::Refused => return Ok(false),
            ProposalFate::Unknown => return over("the outcome of a proposal is unknown"),
            ProposalFate::Applied {
                outcome: Outcome::Transactions { accepted, rejected },
                ..
            } => (accepted, rejected),
            ProposalFate::Applied { .. } => {
                return over("a transaction proposal returned an unexpected kind of outcome");
            }
        };
        match rejected {
            None => {}
            Some(Rejection::Collision { gtid }) => return Err(CaptureEnd::Collision(gtid)),
            Some(Rejection::WrongEpoch) => return over("the Raft log has moved to another epoch"),
            // Retry only if nothing of the proposal was accepted. Otherwise that part would be
            // proposed twice.
            Some(Rejection::OutOfOrder { .. } | Rejection::BrokenFragment)
                if behind_refused && accepted == 0 =>
            {
                return Ok(false);
            }
            Some(rejection) => return over(&format!("a proposal was rejected: {rejection:?}")),
        }
        if let Some(proposal) = self.take_first() {
            self.metrics
                .accepted
                .observe(proposal.captured_at.elapsed().as_secs_f64());
            self.accepted = proposal.last_number;
        }
        Ok(true)
    }

    /// Returns the outcome of the oldest in-flight proposal if it is already available.
    fn ready_fate(&mut self) -> Option<ProposalFate> {
        first_fate(&mut self.in_flight).now_or_never()
    }

    /// Sends the ACK for all accepted transactions, or delays it if flow control requires that. A
    /// delayed ACK absorbs the ones that become due in the meantime, so the primary receives only
    /// the latest position.
    async fn send_due_ack(&mut self) -> Result<(), CaptureEnd> {
        let Some(mut ack) = self.deliveries.due(self.accepted) else {
            return Ok(());
        };
        let delay = self.ack_delay.get();
        let until = match self.held.take() {
            Some((held, until)) => {
                ack.captured_at = held.captured_at;
                until
            }
            None if delay.is_zero() => return self.write_ack(ack).await,
            None => Instant::now() + delay,
        };
        self.held = Some((ack, until));
        Ok(())
    }

    async fn write_ack(&mut self, ack: Ack) -> Result<(), CaptureEnd> {
        let sent = self.acks.ack(&ack.position).await;
        self.metrics
            .acknowledged
            .observe(ack.captured_at.elapsed().as_secs_f64());
        sent.map_err(|error| CaptureEnd::Dump(chain(&error)))
    }
}

/// Waits for the outcome of the oldest in-flight proposal, or forever if there is none. Cancel
/// safe, because the proposal stays in the queue.
async fn first_fate(in_flight: &mut VecDeque<InFlight>) -> ProposalFate {
    match in_flight.front_mut() {
        Some((_, fate)) => fate.await.unwrap_or(ProposalFate::Unknown),
        None => std::future::pending().await,
    }
}
