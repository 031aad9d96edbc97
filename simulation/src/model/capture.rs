//! Model of capture: proposes one transaction at a time, and handles the outcomes as `RaftTransactionProposer` in
//! `quorate-replication` does.

use super::cluster::{ClusterModel, Steps};
use super::list::PackedTransactionIdList;
use super::log::{self, ModelLogEntryPayload, PackedEpoch};
use super::world::{DELAYED, MUST_RETRY, ModelState, PendingProposal, REFUSED};
use super::{Action, DisabledRule};

/// Raft's immediate handling of a proposal.
#[derive(Clone, Copy)]
enum RaftProposalResponse {
    Appended,
    Refused,
    Delayed,
}

/// The outcome of a proposal, as capture sees it.
enum ProposalOutcome {
    Accepted,
    /// The proposal was refused, or was appended and rejected as out of order. It can be proposed
    /// again.
    Retryable {
        refused: bool,
    },
    /// The proposal was rejected for another reason, or its outcome is unknown. Capture must stop.
    Fatal,
}

impl<const N: usize> ClusterModel<N> {
    /// Adds the possible steps of a node's capture: disconnect, propose, or receive an outcome.
    pub(super) fn add_capture_steps(
        &mut self,
        world: &ModelState<N>,
        node: usize,
        steps: &mut Steps<N>,
    ) {
        let node_state = world.nodes[node];
        let capture = node_state.capture;
        let Some(epoch) = capture.active_epoch() else {
            return;
        };
        let lost = Action::LoseCapture { node };
        self.add_fault(
            world,
            lost,
            steps,
            |left| &mut left.captures,
            |_, world| {
                world.nodes[node].capture.end();
            },
        );
        if let Some(txn) = self.next_txn(world, node)
            && !capture.is_retrying()
        {
            let leads = log::leader(node_state.leader_term, node) == epoch.leader();
            let action = Action::Propose { node, txn };
            let handling = if leads {
                RaftProposalResponse::Appended
            } else {
                RaftProposalResponse::Refused
            };
            self.add_step(world, action, steps, |cluster, world| {
                cluster.propose(world, node, txn, handling);
            });
            if leads {
                let action = Action::Refuse { node, txn };
                self.add_fault(
                    world,
                    action,
                    steps,
                    |left| &mut left.refusals,
                    |cluster, world| {
                        cluster.propose(world, node, txn, RaftProposalResponse::Refused)
                    },
                );
                if node_state.delayed.is_none() {
                    let action = Action::Delay { node, txn };
                    self.add_fault(
                        world,
                        action,
                        steps,
                        |left| &mut left.delays,
                        |cluster, world| {
                            cluster.propose(world, node, txn, RaftProposalResponse::Delayed)
                        },
                    );
                }
            }
        }
        if let Some(oldest) = capture.oldest_open() {
            let outcome =
                self.proposal_outcome(world, node, epoch, capture.entries[usize::from(oldest)]);
            if let Some(outcome) = outcome {
                self.add_step(world, Action::ReceiveOutcome { node }, steps, |_, world| {
                    handle_outcome(world, node, oldest, &outcome);
                });
            }
            // After the node loses leadership, the channel that delivers outcomes may close.
            if log::leader(node_state.leader_term, node) != epoch.leader() {
                self.add_step(world, Action::LoseOutcome { node }, steps, |_, world| {
                    world.nodes[node].capture.end();
                });
            }
        }
    }

    /// Returns the next transaction to propose: a retry after a refusal, or else the next unread
    /// one in the binlog.
    fn next_txn(&self, world: &ModelState<N>, node: usize) -> Option<u8> {
        let node_state = world.nodes[node];
        let retry = node_state.capture.read.get(node_state.capture.proposed);
        let mut unread = node_state.server.tail.iter();
        retry.or_else(|| unread.find(|txn| !node_state.capture.read.contains(*txn)))
    }

    fn propose(
        &mut self,
        world: &mut ModelState<N>,
        node: usize,
        txn: u8,
        handling: RaftProposalResponse,
    ) {
        let node_state = &mut world.nodes[node];
        let Some(epoch) = node_state.capture.epoch else {
            return;
        };
        let slot = usize::from(node_state.capture.proposed);
        if node_state.capture.read.len() == node_state.capture.proposed {
            node_state.capture.read = node_state.capture.read.with(txn);
        }
        node_state.capture.proposed += 1;
        let proposal = PendingProposal {
            epoch,
            number: node_state.capture.proposed,
            txn,
        };
        let entry = match handling {
            RaftProposalResponse::Appended => self.append_transaction(world, node, proposal),
            RaftProposalResponse::Refused => REFUSED,
            RaftProposalResponse::Delayed => {
                node_state.delayed = Some(proposal);
                DELAYED
            }
        };
        world.nodes[node].capture.entries[slot] = entry;
        if self.omits(DisabledRule::AckAfterAcceptance) {
            acknowledge(world, node, txn);
        }
    }

    fn append_transaction(
        &mut self,
        world: &mut ModelState<N>,
        node: usize,
        proposal: PendingProposal,
    ) -> u32 {
        let payload = ModelLogEntryPayload::Transaction {
            epoch: proposal.epoch,
            number: proposal.number,
            gtid: world.gtids[usize::from(proposal.txn)],
            txn: proposal.txn,
        };
        let node_state = &mut world.nodes[node];
        node_state.log = self
            .log
            .append(node_state.log, proposal.epoch.leader(), payload);
        node_state.log
    }

    /// Adds the step in which a delayed proposal reaches Raft. It is appended only if the node
    /// still leads in the same term.
    pub(super) fn add_delayed_step(
        &mut self,
        world: &ModelState<N>,
        node: usize,
        steps: &mut Steps<N>,
    ) {
        let node_state = world.nodes[node];
        let Some(proposal) = node_state.delayed else {
            return;
        };
        self.add_step(
            world,
            Action::DeliverDelayed { node },
            steps,
            |cluster, world| {
                let mut entry = REFUSED;
                if log::leader(node_state.leader_term, node) == proposal.epoch.leader() {
                    entry = cluster.append_transaction(world, node, proposal);
                }
                let node_state = &mut world.nodes[node];
                node_state.delayed = None;
                let slot = &mut node_state.capture.entries[usize::from(proposal.number) - 1];
                if node_state.capture.epoch == Some(proposal.epoch) && *slot == DELAYED {
                    *slot = entry;
                }
            },
        );
    }

    /// Returns the outcome of the proposal at log entry `entry`, or `None` while it is undecided.
    fn proposal_outcome(
        &self,
        world: &ModelState<N>,
        node: usize,
        epoch: PackedEpoch,
        entry: u32,
    ) -> Option<ProposalOutcome> {
        if entry == REFUSED {
            return Some(ProposalOutcome::Retryable { refused: true });
        }
        if entry == DELAYED {
            return None;
        }
        let node_state = world.nodes[node];
        let log_entry = self.log.get(entry);
        if node_state.applied < log_entry.index() {
            return None;
        }
        if self.log.at(world.committed, log_entry.index()) != entry {
            // Another entry was committed at this index, which capture treats as an unknown
            // outcome.
            return Some(ProposalOutcome::Fatal);
        }
        debug_assert_eq!(
            log_entry.id.leader,
            epoch.leader(),
            "capture proposes only to the leader of its epoch"
        );
        Some(if log::is_accepted(log_entry.outcome) {
            ProposalOutcome::Accepted
        } else if log::is_out_of_order(log_entry.outcome) {
            ProposalOutcome::Retryable { refused: false }
        } else {
            ProposalOutcome::Fatal
        })
    }
}

/// Handles the outcome of the oldest open proposal: acknowledges it, prepares a retry, or stops
/// capture.
fn handle_outcome<const N: usize>(
    world: &mut ModelState<N>,
    node: usize,
    oldest: u8,
    outcome: &ProposalOutcome,
) {
    let capture = &mut world.nodes[node].capture;
    let is_retrying = capture.is_retrying();
    match outcome {
        ProposalOutcome::Accepted if !is_retrying => {
            let txn = capture.read.get(oldest);
            capture.entries[usize::from(oldest)] = 0;
            capture.accepted += 1;
            if let Some(txn) = txn {
                acknowledge(world, node, txn);
            }
        }
        ProposalOutcome::Retryable { refused } if is_retrying || *refused => {
            capture.entries[usize::from(oldest)] = MUST_RETRY;
            if capture.oldest_open().is_none() {
                // Every proposal after the refused one has failed too, so propose them all again in
                // order.
                capture.entries[usize::from(capture.accepted)..].fill(0);
                capture.proposed = capture.accepted;
            }
        }
        ProposalOutcome::Accepted | ProposalOutcome::Retryable { .. } | ProposalOutcome::Fatal => {
            capture.end()
        }
    }
}

/// Acknowledges the binlog up to transaction `txn`. That transaction and all earlier ones commit,
/// and their clients get an OK.
fn acknowledge<const N: usize>(world: &mut ModelState<N>, node: usize, txn: u8) {
    let server = &mut world.nodes[node].server;
    let Some(position) = server.tail.iter().position(|other| other == txn) else {
        return;
    };
    let count = position as u8 + 1;
    let remaining = server.tail.skip(count);
    let released: PackedTransactionIdList = server.tail.filter(|other| !remaining.contains(other));
    server.engine = server.engine.concat(released);
    server.tail = remaining;
    world.acknowledged |= released.to_bit_set();
}
