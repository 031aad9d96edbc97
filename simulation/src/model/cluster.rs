//! The model's transition function: generates every step that a component or a fault can take from
//! a given state.

use quorate_role::{MysqldJob, MysqldLifecycleState, RoleEffect};
use quorate_types::LeaderId;

use super::log::{self, ModelLogEntryPayload, PackedEpoch, PackedGtid, RaftLogPrefixTree};
use super::roles::{ModelStateMachineInput, StateTransitionCache};
use super::search::StateTransition;
use super::world::{
    Faults, JobStep, ModelBinlogReaderState, ModelMysqldState, ModelNodeState, ModelState,
    NO_ENTRY, REFUSED, TXNS_MAX,
};
use super::{Action, DisabledRule};

/// The model of an `N`-node cluster, with the interned logs and role states that all of its states
/// refer to.
pub(super) struct ClusterModel<const N: usize> {
    pub(super) log: RaftLogPrefixTree,
    pub(super) roles: StateTransitionCache,
    pub(super) omission: Option<DisabledRule>,
    faults: Faults,
}

pub(super) type Steps<const N: usize> = Vec<StateTransition<ModelState<N>>>;

impl<const N: usize> ClusterModel<N> {
    pub(super) fn new(faults: Faults, omission: Option<DisabledRule>) -> Self {
        Self {
            log: RaftLogPrefixTree::new(omission),
            roles: StateTransitionCache::new(),
            omission,
            faults,
        }
    }

    pub(super) fn omits(&self, omission: DisabledRule) -> bool {
        self.omission == Some(omission)
    }

    /// Returns the initial state: all nodes run healthy, empty replicas, and the first node has
    /// just been elected.
    pub(super) fn initial_state(&mut self) -> ModelState<N> {
        let mut world = ModelState {
            committed: NO_ENTRY,
            term: 1,
            leader: 0,
            next_txn: 0,
            gtids: [PackedGtid::default(); TXNS_MAX],
            acknowledged: 0,
            discarded: 0,
            errant: 0,
            needless_clone: false,
            budget: self.faults,
            nodes: [ModelNodeState::default(); N],
        };
        for node in 0..N {
            self.start(&mut world, node);
            world.nodes[node].job_step = JobStep::None;
            world.nodes[node].server = ModelMysqldState {
                running: true,
                replicating: true,
                ..ModelMysqldState::default()
            };
            self.send_input(&mut world, node, ModelStateMachineInput::JobDone);
        }
        self.elect_first(&mut world);
        world
    }

    pub(super) fn all_steps(&mut self, world: &ModelState<N>, steps: &mut Steps<N>) {
        for node in 0..N {
            self.add_write_steps(world, node, steps);
            self.add_raft_steps(world, node, steps);
            if world.nodes[node].running {
                self.add_crash_steps(world, node, steps);
                self.add_event_steps(world, node, steps);
                self.add_capture_steps(world, node, steps);
                self.add_delayed_step(world, node, steps);
                self.add_feed_step(world, node, steps);
                self.add_job_steps(world, node, steps);
            } else {
                self.add_step(world, Action::Start { node }, steps, |cluster, world| {
                    cluster.start(world, node);
                });
            }
        }
    }

    /// Adds a normal step, which the liveness check may rely on.
    pub(super) fn add_step(
        &mut self,
        world: &ModelState<N>,
        action: Action,
        steps: &mut Steps<N>,
        change: impl FnOnce(&mut Self, &mut ModelState<N>),
    ) {
        let mut state = *world;
        change(self, &mut state);
        steps.push(StateTransition {
            action,
            fault: false,
            state,
        });
    }

    /// Adds a step that consumes one unit of the fault budget selected by `count`. Adds nothing if
    /// that budget is exhausted.
    pub(super) fn add_fault(
        &mut self,
        world: &ModelState<N>,
        action: Action,
        steps: &mut Steps<N>,
        count: fn(&mut Faults) -> &mut u8,
        change: impl FnOnce(&mut Self, &mut ModelState<N>),
    ) {
        let mut state = *world;
        let remaining = count(&mut state.budget);
        if *remaining == 0 {
            return;
        }
        *remaining -= 1;
        change(self, &mut state);
        steps.push(StateTransition {
            action,
            fault: true,
            state,
        });
    }

    /// Adds writes by clients, and errant writes by an operator.
    fn add_write_steps(&mut self, world: &ModelState<N>, node: usize, steps: &mut Steps<N>) {
        let server = world.nodes[node].server;
        if !server.running {
            return;
        }
        // A request that passed the gate while it was open can execute at any later time.
        if server.writable {
            let action = Action::Write { node };
            self.add_fault(
                world,
                action,
                steps,
                |remaining| &mut remaining.writes,
                |_, world| {
                    write(world, node, node);
                },
            );
            let action = Action::WriteForeignGtid { node };
            self.add_fault(
                world,
                action,
                steps,
                |remaining| &mut remaining.named,
                |_, world| write(world, node, (node + 1) % N),
            );
        } else if !server.semi_sync {
            let action = Action::WriteErrant { node };
            self.add_fault(
                world,
                action,
                steps,
                |remaining| &mut remaining.errant,
                |_, world| {
                    let txn = new_transaction(world, node, node);
                    world.errant |= 1 << txn;
                    let server = &mut world.nodes[node].server;
                    server.engine = server.engine.with(txn);
                },
            );
        }
    }

    fn add_crash_steps(&mut self, world: &ModelState<N>, node: usize, steps: &mut Steps<N>) {
        let runs = world.nodes[node].server.running;
        let count: fn(&mut Faults) -> &mut u8 = |remaining| &mut remaining.crashes;
        self.add_fault(
            world,
            Action::CrashSidecar { node },
            steps,
            count,
            |cluster, world| {
                cluster.crash_sidecar(world, node);
            },
        );
        if !runs {
            return;
        }
        self.add_fault(
            world,
            Action::CrashServer { node },
            steps,
            count,
            |_, world| {
                crash_server(&mut world.nodes[node]);
            },
        );
        self.add_fault(
            world,
            Action::CrashBoth { node },
            steps,
            count,
            |cluster, world| {
                crash_server(&mut world.nodes[node]);
                cluster.crash_sidecar(world, node);
            },
        );
    }

    fn crash_sidecar(&mut self, world: &mut ModelState<N>, node: usize) {
        let old = world.nodes[node];
        world.nodes[node] = ModelNodeState {
            log: old.log,
            server: old.server,
            ..ModelNodeState::default()
        };
        self.drop_conflicting_log(world, node);
    }

    fn start(&mut self, world: &mut ModelState<N>, node: usize) {
        world.nodes[node].running = true;
        world.nodes[node].role_state = self.roles.initial(node);
        self.send_input(world, node, ModelStateMachineInput::Tick);
    }

    /// Adds the steps in which a node's role state machine receives a pending event.
    fn add_event_steps(&mut self, world: &ModelState<N>, node: usize, steps: &mut Steps<N>) {
        let node_state = world.nodes[node];
        let action = Action::Tick { node };
        let mut ticked = *world;
        self.send_input(&mut ticked, node, ModelStateMachineInput::Tick);
        if ticked != *world {
            self.add_step(world, action, steps, |_, world| *world = ticked);
        }
        let replica = *self.roles.phase(node_state.role_state) == MysqldLifecycleState::Replica;
        if node_state.set_primary == REFUSED && replica {
            self.add_step(world, action, steps, |cluster, world| {
                world.nodes[node].set_primary = NO_ENTRY;
                let leader = log::leader(node_state.leader_term, node);
                cluster.send_input(world, node, ModelStateMachineInput::Refused(leader));
            });
        }
        if node_state.exited {
            self.add_step(
                world,
                Action::NoticeExit { node },
                steps,
                |cluster, world| {
                    world.nodes[node].exited = false;
                    cluster.send_input(world, node, ModelStateMachineInput::Exited);
                },
            );
        }
        if let Some(epoch) = node_state.capture.epoch
            && node_state.capture.ended
            && !self.omits(DisabledRule::EpochEndsWithCapture)
        {
            self.add_step(
                world,
                Action::NoticeCaptureEnd { node },
                steps,
                |cluster, world| {
                    world.nodes[node].capture = ModelBinlogReaderState::default();
                    cluster.send_input(
                        world,
                        node,
                        ModelStateMachineInput::CaptureStopped(epoch.epoch()),
                    );
                },
            );
        }
        let accepted = self.log.get(world.committed).gtids;
        let errant = world.gtids_of(node_state.server.engine) & !accepted != 0;
        if errant
            && replica
            && node_state.server.running
            && !self.omits(DisabledRule::ErrantIsCloned)
        {
            self.add_step(
                world,
                Action::NoticeErrant { node },
                steps,
                |cluster, world| {
                    cluster.send_input(world, node, ModelStateMachineInput::Errant);
                },
            );
        }
        if node_state.leader_term == world.term {
            self.add_transfer_steps(world, node, steps);
        }
    }

    /// Adds the steps that can trigger a leadership transfer: a report of healthy peers, or a
    /// switchover request.
    fn add_transfer_steps(&mut self, world: &ModelState<N>, node: usize, steps: &mut Steps<N>) {
        let accepted = self.log.get(world.committed).accepted;
        let (mut healthy, mut caught_up) = (0_u8, 0_u8);
        for (peer, other) in world.nodes.iter().enumerate() {
            let replica = *self.roles.phase(other.role_state) == MysqldLifecycleState::Replica;
            if peer != node && other.running && other.server.running && replica {
                healthy |= 1 << peer;
                caught_up |= u8::from(other.server.engine == accepted) << peer;
            }
        }
        if healthy == 0 {
            return;
        }
        let count: fn(&mut Faults) -> &mut u8 = |remaining| &mut remaining.orders;
        self.add_fault(
            world,
            Action::ReportPeers { node },
            steps,
            count,
            |cluster, world| {
                cluster.send_input(
                    world,
                    node,
                    ModelStateMachineInput::Peers(healthy, caught_up),
                );
            },
        );
        for to in (0..N).filter(|peer| healthy >> peer & 1 == 1) {
            let action = Action::Switchover { node, to };
            self.add_fault(world, action, steps, count, |cluster, world| {
                cluster.send_input(
                    world,
                    node,
                    ModelStateMachineInput::Peers(healthy, caught_up),
                );
                cluster.send_input(world, node, ModelStateMachineInput::Switchover(to as u8));
            });
        }
    }

    /// Adds the step in which a replica applies its next missing accepted transaction. The feed
    /// skips GTIDs that the replica already has.
    fn add_feed_step(&mut self, world: &ModelState<N>, node: usize, steps: &mut Steps<N>) {
        let node_state = world.nodes[node];
        if !node_state.server.running
            || !node_state.server.replicating
            || node_state.server.semi_sync
        {
            return;
        }
        let executed = world.gtids_of(node_state.server.engine);
        let applied = self
            .log
            .get(self.log.at(world.committed, node_state.applied));
        let mut accepted_txns = applied.accepted.iter();
        let next =
            accepted_txns.find(|txn_id| executed & world.gtids[usize::from(*txn_id)].bit() == 0);
        if let Some(txn) = next {
            self.add_step(world, Action::Feed { node, txn }, steps, |_, world| {
                let server = &mut world.nodes[node].server;
                server.engine = server.engine.with(txn);
            });
        }
    }

    /// Passes an input to a node's role state machine, and applies the resulting effects.
    pub(super) fn send_input(
        &mut self,
        world: &mut ModelState<N>,
        node: usize,
        input: ModelStateMachineInput,
    ) {
        let (machine, effects) = self.roles.step(world.nodes[node].role_state, input);
        world.nodes[node].role_state = machine;
        for effect in effects.iter() {
            self.apply_effect(world, node, effect);
        }
    }

    fn apply_effect(&mut self, world: &mut ModelState<N>, node: usize, effect: &RoleEffect) {
        let node_state = &mut world.nodes[node];
        match *effect {
            RoleEffect::OpenGate { epoch } => node_state.gate = Some(PackedEpoch::new(epoch)),
            RoleEffect::CloseGate => node_state.gate = None,
            RoleEffect::Start { job, .. } => {
                node_state.job_step = match job {
                    MysqldJob::Repair { adopt } => JobStep::Kill { adopt },
                    MysqldJob::Promote { epoch } => JobStep::CatchUp {
                        epoch: PackedEpoch::new(epoch),
                    },
                    MysqldJob::Drain { .. } => JobStep::Drain,
                    MysqldJob::EndWrites { .. } => JobStep::EndWrites,
                    MysqldJob::Demote { .. } => JobStep::Demote,
                    MysqldJob::Clone => JobStep::Clone,
                    MysqldJob::Salvage { .. }
                    | MysqldJob::LimitWrites { .. }
                    | MysqldJob::ForceRecovery
                    | MysqldJob::StopServer { .. } => {
                        unreachable!("the model never triggers this job: {job:?}")
                    }
                }
            }
            RoleEffect::Abort { .. } => node_state.job_step = JobStep::None,
            RoleEffect::Propose {
                leader,
                node: primary,
            } => self.propose_primary(world, node, leader, primary.is_some()),
            RoleEffect::Transfer { .. } => node_state.transferring = true,
            RoleEffect::Heartbeats(on) => node_state.heartbeats_off = !on,
            RoleEffect::PauseConnections { .. }
            | RoleEffect::ResumeConnections { .. }
            | RoleEffect::Report(_) => {}
            RoleEffect::Stopped => unreachable!("the model never shuts a node down"),
        }
    }

    fn propose_primary(
        &mut self,
        world: &mut ModelState<N>,
        node: usize,
        leader: LeaderId,
        mut starts_epoch: bool,
    ) {
        let node_state = &mut world.nodes[node];
        assert_eq!(
            leader,
            log::leader(node_state.leader_term, node),
            "the role state machine must propose for the current leader"
        );
        let newest = self.log.get(node_state.log).applied().set_primary;
        let first = newest.is_none_or(|id| id.leader != leader);
        if first && self.omits(DisabledRule::NewLeaderEndsTheEpoch) {
            if *self.roles.phase(node_state.role_state) != MysqldLifecycleState::Replica {
                // The proposal is retried once the node has a healthy replica and can start its own
                // epoch.
                node_state.set_primary = REFUSED;
                return;
            }
            starts_epoch = true;
        }
        node_state.log = self.log.append(
            node_state.log,
            leader,
            ModelLogEntryPayload::SetPrimary { starts_epoch },
        );
        node_state.set_primary = node_state.log;
    }

    /// Kills a mysqld on behalf of its sidecar, which therefore gets no exit event.
    pub(super) fn kill(&self, world: &mut ModelState<N>, node: usize) {
        let node_state = &mut world.nodes[node];
        if node_state.server.running && self.omits(DisabledRule::KillNotTerminate) {
            world.acknowledged |= node_state.server.tail.to_bit_set();
            node_state.server.engine = node_state.server.engine.concat(node_state.server.tail);
            node_state.server.tail = Default::default();
        }
        stop_server(node_state);
        node_state.exited = false;
        node_state.capture = ModelBinlogReaderState::default();
    }
}

/// Commits a client's transaction on `node`, with a GTID from the server UUID of node `owner`.
fn write<const N: usize>(world: &mut ModelState<N>, node: usize, owner: usize) {
    let txn = new_transaction(world, node, owner);
    let server = &mut world.nodes[node].server;
    if server.semi_sync {
        server.tail = server.tail.with(txn);
    } else {
        server.engine = server.engine.with(txn);
        world.acknowledged |= 1 << txn;
    }
}

/// Allocates a new transaction, with the lowest GTID of `owner` that is unused on this server. A
/// discarded transaction may have had the same GTID.
fn new_transaction<const N: usize>(world: &mut ModelState<N>, node: usize, owner: usize) -> u8 {
    let txn = world.next_txn;
    world.next_txn += 1;
    let server = world.nodes[node].server;
    let used = world.gtids_of(server.engine) | world.gtids_of(server.tail);
    let free = (1..).find(|number| used & PackedGtid::new(owner, *number).bit() == 0);
    world.gtids[usize::from(txn)] = PackedGtid::new(owner, free.unwrap_or_default());
    txn
}

fn stop_server(node: &mut ModelNodeState) {
    node.server = ModelMysqldState {
        engine: node.server.engine,
        tail: node.server.tail,
        marker: node.server.marker,
        ..ModelMysqldState::default()
    };
}

fn crash_server(node: &mut ModelNodeState) {
    stop_server(node);
    node.exited = node.running;
    node.capture.end();
}
