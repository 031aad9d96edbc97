//! Model of the node's jobs (repair, promotion, demotion and clone), split into the same steps as
//! in `jobs/` of `quorate-node`. Any other step can be interleaved between two job steps, and an
//! aborted job stops between them.

use super::cluster::{ClusterModel, Steps};
use super::list::PackedTransactionIdList;
use super::log;
use super::log::PackedEpoch;
use super::roles::ModelStateMachineInput;
use super::world::{JobStep, ModelBinlogReaderState, ModelMysqldState, ModelState};
use super::{Action, DisabledRule};

/// The result of attempting one step of a job.
enum JobStepResult {
    /// The step cannot run yet.
    Blocked,
    /// The job continues with this step.
    Continue(JobStep),
    /// The job has finished, and the role state machine gets this input.
    Finished(ModelStateMachineInput),
}

impl<const N: usize> ClusterModel<N> {
    /// Adds the next step of a node's running job, if that step can run.
    pub(super) fn add_job_steps(
        &mut self,
        world: &ModelState<N>,
        node: usize,
        steps: &mut Steps<N>,
    ) {
        let step = world.nodes[node].job_step;
        let mut next_world = *world;
        let next = match step {
            JobStep::None => return,
            JobStep::Kill { adopt } => self.adopt_or_kill(&mut next_world, node, adopt),
            JobStep::DiscardTail { barrier } => self.discard_tail(&mut next_world, node, barrier),
            JobStep::StartReplication { barrier } => {
                self.validate_and_follow(&mut next_world, node, barrier)
            }
            JobStep::CatchUp { epoch } => self.catch_up(&mut next_world, node, epoch),
            JobStep::EnableWrites { epoch } => self.enable_writes(&mut next_world, node, epoch),
            JobStep::EndWrites => self.end_writes(&mut next_world, node),
            JobStep::Demote => self.demote(&mut next_world, node),
            JobStep::Clone => self.clone_server(&mut next_world, node),
            JobStep::Drain | JobStep::Report => {
                JobStepResult::Finished(ModelStateMachineInput::JobDone)
            }
        };
        let action = Action::RunJobStep { node, step };
        self.add_progress_step(&next_world, node, action, next, steps);
        // Stopping writes can time out while commits are waiting.
        if step == JobStep::EndWrites && !world.nodes[node].server.tail.is_empty() {
            let action = Action::EndWritesTimeout { node };
            self.add_progress_step(
                world,
                node,
                action,
                JobStepResult::Finished(ModelStateMachineInput::JobFailed),
                steps,
            );
        }
    }

    fn add_progress_step(
        &mut self,
        world: &ModelState<N>,
        node: usize,
        action: Action,
        next: JobStepResult,
        steps: &mut Steps<N>,
    ) {
        match next {
            JobStepResult::Blocked => {}
            JobStepResult::Continue(step) => self.add_step(world, action, steps, |_, world| {
                world.nodes[node].job_step = step;
            }),
            JobStepResult::Finished(input) => {
                self.add_step(world, action, steps, |cluster, world| {
                    world.nodes[node].job_step = JobStep::None;
                    cluster.send_input(world, node, input);
                })
            }
        }
    }

    /// Returns the GTIDs that a node has applied as accepted, as a bit set.
    fn accepted(&self, world: &ModelState<N>, node: usize) -> u32 {
        self.applied_entry(world, node).gtids
    }

    fn applied_entry(&self, world: &ModelState<N>, node: usize) -> &log::RaftLogPrefixTreeEntry {
        let entry = self.log.at(world.committed, world.nodes[node].applied);
        self.log.get(entry)
    }

    /// Returns the lowest read index that a barrier requested now can return.
    fn barrier(&self, world: &ModelState<N>) -> u8 {
        if self.omits(DisabledRule::RepairAsksForAReadIndex) {
            return 0;
        }
        self.log.get(world.committed).index()
    }

    fn adopt_or_kill(&self, world: &mut ModelState<N>, node: usize, adopt: bool) -> JobStepResult {
        let barrier = self.barrier(world);
        let server = world.nodes[node].server;
        let safe = !server.writable && !server.semi_sync;
        if adopt && server.running && (safe || self.omits(DisabledRule::AdoptOnlyReplicas)) {
            return JobStepResult::Continue(JobStep::StartReplication { barrier });
        }
        self.kill(world, node);
        JobStepResult::Continue(JobStep::DiscardTail { barrier })
    }

    /// Repair step: discards the unaccepted tail of the binlog, and starts mysqld.
    fn discard_tail(&self, world: &mut ModelState<N>, node: usize, barrier: u8) -> JobStepResult {
        let node_state = world.nodes[node];
        let log_entry = self.applied_entry(world, node);
        let epoch_ended = log_entry.applied().set_primary
            > node_state.server.marker.map(|epoch| epoch.epoch().0)
            || node_state.server.marker.is_none();
        let must_wait = !self.omits(DisabledRule::RepairWaitsForTheEpochsEnd);
        if node_state.applied < barrier || (must_wait && !epoch_ended) {
            return JobStepResult::Blocked;
        }
        let mut kept = PackedTransactionIdList::default();
        let mut rejected = 0;
        for txn in node_state.server.tail.iter() {
            let gtid = world.gtids[usize::from(txn)];
            let accepted = log_entry.accepted.contains(txn)
                || (self.omits(DisabledRule::ChecksumsAreCompared)
                    && log_entry.gtids & gtid.bit() != 0);
            if self.omits(DisabledRule::Cut) || (accepted && rejected == 0) {
                kept = kept.with(txn);
            } else if accepted || log_entry.gtids & gtid.bit() != 0 {
                return JobStepResult::Finished(ModelStateMachineInput::MustClone);
            } else {
                rejected |= 1 << txn;
            }
        }
        world.discarded |= rejected;
        // Crash recovery commits the prepared transactions that remain in the binlog.
        world.nodes[node].server = ModelMysqldState {
            running: true,
            engine: node_state.server.engine.concat(kept),
            marker: node_state.server.marker,
            ..ModelMysqldState::default()
        };
        let barrier = self.barrier(world);
        JobStepResult::Continue(JobStep::StartReplication { barrier })
    }

    /// Repair step: starts replication, or demands a clone if the server has errant transactions.
    fn validate_and_follow(
        &self,
        world: &mut ModelState<N>,
        node: usize,
        barrier: u8,
    ) -> JobStepResult {
        let node_state = world.nodes[node];
        if !node_state.server.running {
            return JobStepResult::Finished(ModelStateMachineInput::JobFailed);
        }
        if node_state.applied < barrier {
            return JobStepResult::Blocked;
        }
        let unaccepted = world.gtids_of(node_state.server.engine) & !self.accepted(world, node);
        if unaccepted != 0 && !self.omits(DisabledRule::ErrantIsCloned) {
            let accepted = self.log.get(world.committed).gtids;
            world.needless_clone |= unaccepted & !accepted == 0;
            return JobStepResult::Finished(ModelStateMachineInput::MustClone);
        }
        world.nodes[node].server.replicating = true;
        JobStepResult::Finished(ModelStateMachineInput::JobDone)
    }

    /// Returns whether the node still leads the term of `epoch`, and has not applied the end of
    /// that epoch.
    fn is_current_epoch(&self, world: &ModelState<N>, node: usize, epoch: PackedEpoch) -> bool {
        let node_state = world.nodes[node];
        let current = self.applied_entry(world, node).applied().epoch;
        log::leader(node_state.leader_term, node) == epoch.leader()
            && current.is_some_and(|(current, _)| current == epoch.epoch())
    }

    fn catch_up(
        &self,
        world: &mut ModelState<N>,
        node: usize,
        epoch: PackedEpoch,
    ) -> JobStepResult {
        let node_state = world.nodes[node];
        if !node_state.server.running || !self.is_current_epoch(world, node, epoch) {
            return JobStepResult::Finished(ModelStateMachineInput::JobFailed);
        }
        let missing = self.accepted(world, node) & !world.gtids_of(node_state.server.engine);
        if missing != 0 && !self.omits(DisabledRule::CatchUpBeforePromotion) {
            return JobStepResult::Blocked;
        }
        world.nodes[node].server.replicating = false;
        world.nodes[node].server.semi_sync = !self.omits(DisabledRule::CommitsWait);
        JobStepResult::Continue(JobStep::EnableWrites { epoch })
    }

    fn enable_writes(
        &self,
        world: &mut ModelState<N>,
        node: usize,
        epoch: PackedEpoch,
    ) -> JobStepResult {
        let server = world.nodes[node].server;
        let equal = world.gtids_of(server.engine) == self.accepted(world, node)
            || self.omits(DisabledRule::EqualBeforePromotion)
            || self.omits(DisabledRule::CatchUpBeforePromotion);
        if !server.running || !equal || !self.is_current_epoch(world, node, epoch) {
            return JobStepResult::Finished(ModelStateMachineInput::JobFailed);
        }
        let node_state = &mut world.nodes[node];
        if !self.omits(DisabledRule::MarkerBeforeWrites) {
            node_state.server.marker = Some(epoch);
        }
        node_state.server.writable = true;
        node_state.capture = ModelBinlogReaderState::new(epoch);
        JobStepResult::Continue(JobStep::Report)
    }

    fn end_writes(&self, world: &mut ModelState<N>, node: usize) -> JobStepResult {
        let node_state = &mut world.nodes[node];
        if !node_state.server.running {
            return JobStepResult::Finished(ModelStateMachineInput::JobFailed);
        }
        if !self.omits(DisabledRule::WritesEndBeforeTheEpoch) {
            if !node_state.server.tail.is_empty() {
                return JobStepResult::Blocked;
            }
            node_state.server.writable = false;
        }
        JobStepResult::Finished(ModelStateMachineInput::JobDone)
    }

    fn demote(&self, world: &mut ModelState<N>, node: usize) -> JobStepResult {
        let accepted = self.accepted(world, node);
        let executed = world.gtids_of(world.nodes[node].server.engine);
        let node_state = &mut world.nodes[node];
        if !node_state.server.running || executed & !accepted != 0 {
            return JobStepResult::Finished(ModelStateMachineInput::JobFailed);
        }
        if !self.omits(DisabledRule::ReplicasDoNotWait) {
            // Switching semi-sync off releases all waiting commits.
            node_state.server.semi_sync = false;
            node_state.server.engine = node_state.server.engine.concat(node_state.server.tail);
            world.acknowledged |= node_state.server.tail.to_bit_set();
            node_state.server.tail = PackedTransactionIdList::default();
        }
        let executed = world.gtids_of(world.nodes[node].server.engine);
        if executed & !accepted != 0 {
            return JobStepResult::Finished(ModelStateMachineInput::JobFailed);
        }
        let node_state = &mut world.nodes[node];
        node_state.server.replicating = true;
        node_state.capture = ModelBinlogReaderState::default();
        JobStepResult::Finished(ModelStateMachineInput::JobDone)
    }

    /// Replaces a node's data with a copy from a running server that has only accepted
    /// transactions.
    fn clone_server(&self, world: &mut ModelState<N>, node: usize) -> JobStepResult {
        let accepted = self.log.get(world.committed).gtids;
        let donor = (0..N).find(|other| {
            let donor = &world.nodes[*other];
            let errant = world.gtids_of(donor.server.engine) & !accepted;
            *other != node && donor.running && donor.server.running && errant == 0
        });
        let Some(donor) = donor else {
            return JobStepResult::Blocked;
        };
        self.kill(world, node);
        world.nodes[node].server = ModelMysqldState {
            engine: world.nodes[donor].server.engine,
            ..ModelMysqldState::default()
        };
        JobStepResult::Finished(ModelStateMachineInput::JobDone)
    }
}
