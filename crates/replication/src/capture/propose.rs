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

/// How long to wait before a proposal that was refused (no lease) is made again.
const REFUSED_WAIT: Duration = Duration::from_millis(10);
/// Transactions that are taken at once at most. One wake-up takes all that it finds, so that a slow
/// log is given large entries and a fast one small ones.
const TAKEN_MAX: usize = 1024;

/// Proposes captured transactions in order and ACKs what was accepted.
pub(super) struct Proposer<P> {
    propose: P,
    acks: AckWriter,
    ack_delay: AckDelay,
    /// An ACK that is held back, and until when.
    held: Option<(Ack, Instant)>,
    batching: Batching,
    in_flight_bytes_max: usize,
    /// Made and not answered, oldest first.
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// Not made yet, or refused and to be made again, in order.
    waiting: VecDeque<Proposal>,
    /// The number of the last transaction that was accepted.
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

    /// Until the epoch is over for this capture; none if the reader ended (it says why itself).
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

    /// Makes the proposals that wait, as far as there is room in flight.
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
                // Whatever goes wrong shows when the next one is sent.
                let _ = self.send_due_ack().await;
            }
            self.in_flight_bytes += proposal.bytes;
            self.in_flight.push_back((proposal, fate));
        }
    }

    async fn on_fate(&mut self, fate: ProposalFate) -> Result<(), CaptureEnd> {
        let mut accepted = self.settle(fate, false)?;
        // All that is decided by now shares the ACK.
        while accepted && let Some(fate) = self.ready_fate() {
            accepted = self.settle(fate, false)?;
        }
        self.send_due_ack().await?;
        if accepted {
            return Ok(());
        }
        self.go_back().await
    }

    /// The oldest proposal was refused, so none behind it is accepted. Their fates are awaited, since
    /// only a fate says so, and then all are made again in their order.
    async fn go_back(&mut self) -> Result<(), CaptureEnd> {
        let mut again: Vec<Proposal> = Vec::new();
        again.extend(self.take_first());
        while !self.in_flight.is_empty() {
            let fate = first_fate(&mut self.in_flight).await;
            if self.settle(fate, true)? {
                return Err(CaptureEnd::EpochOver(
                    "a proposal was accepted ahead of an earlier one that was refused".to_owned(),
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

    /// Whether the oldest proposal was accepted, and so left the queue. If not, it certainly changed
    /// nothing: it was refused, or rejected for its order behind a refused one (`behind_refused`).
    fn settle(&mut self, fate: ProposalFate, behind_refused: bool) -> Result<bool, CaptureEnd> {
        let over = |why: &str| Err(CaptureEnd::EpochOver(why.to_owned()));
        let (accepted, rejected) = match fate {
            ProposalFate::Refused => return Ok(false),
            ProposalFate::Unknown => return over("the fate of a proposal is unknown"),
            ProposalFate::Applied {
                outcome: Outcome::Transactions { accepted, rejected },
                ..
            } => (accepted, rejected),
            ProposalFate::Applied { .. } => {
                return over("a proposal of transactions came back as something else");
            }
        };
        match rejected {
            None => {}
            Some(Rejection::Collision { gtid }) => return Err(CaptureEnd::Collision(gtid)),
            Some(Rejection::WrongEpoch) => return over("the log has gone on to another epoch"),
            // A part of it in the log would come a second time.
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

    /// The fate of the oldest proposal, if it is known by now.
    fn ready_fate(&mut self) -> Option<ProposalFate> {
        first_fate(&mut self.in_flight).now_or_never()
    }

    /// Writes the ACK for what is accepted and was delivered, or holds it back with what comes
    /// meanwhile: the primary is told of the last position only.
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

/// The fate of the oldest proposal; never if there is none. It stays in the queue: cancelling loses
/// nothing.
async fn first_fate(in_flight: &mut VecDeque<InFlight>) -> ProposalFate {
    match in_flight.front_mut() {
        Some((_, fate)) => fate.await.unwrap_or(ProposalFate::Unknown),
        None => std::future::pending().await,
    }
}
