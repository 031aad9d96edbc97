//! Creates the turmoil hosts: two per node (sidecar and mysqld), one for the workload clients, and
//! one for each one-off request.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::NodeId;

use super::links::{LATENCY_MAX, LOCAL_LATENCY, pairs, set_local_latency, set_node_latency};
use super::{Cluster, Setup};
use crate::disk::SimulatedDisk;
use crate::mysqld::Machine;
use crate::mysqld::startup::run_servers;
use crate::network::{Clock, MachineNet, server_host, sidecar_host};
use crate::node::run_sidecar;
use crate::random::Random;
use crate::workload::transfers::{TransferStyle, run_transfers};
use crate::workload::{CLIENTS_HOST, SimulatedClientKind, run_client, run_reader};
use crate::world::SharedSimulationState;

/// Builds the simulated network with all hosts that run for the entire simulation.
pub(super) fn start(
    setup: &Setup,
    tick: Duration,
    world: &SharedSimulationState,
    random: &mut Random,
) -> turmoil::Sim<'static> {
    let mut sim = turmoil::Builder::new()
        .rng_seed(random.next_u64())
        .enable_random_order()
        .simulation_duration(Duration::from_secs(1 << 30))
        .tick_duration(tick)
        .min_message_latency(LOCAL_LATENCY)
        .max_message_latency(LATENCY_MAX)
        .tcp_capacity(65_536)
        .build();
    let nodes: Vec<NodeId> = (1..=setup.nodes).map(NodeId).collect();
    for node in &nodes {
        add_node(&mut sim, world, *node, setup, random);
    }
    add_applications(&mut sim, world, setup, random);
    for node in &nodes {
        set_local_latency(&sim, &sidecar_host(*node), &server_host(*node));
        set_local_latency(&sim, &sidecar_host(*node), CLIENTS_HOST);
    }
    if !setup.distance.is_zero() {
        for (a, b) in pairs(&nodes) {
            set_node_latency(&sim, a, b, setup.distance);
        }
    }
    sim
}

/// Adds a node. Its mysqld and its sidecar get separate hosts, because either can crash without the
/// other.
fn add_node(
    sim: &mut turmoil::Sim<'static>,
    world: &SharedSimulationState,
    node: NodeId,
    setup: &Setup,
    random: &mut Random,
) {
    let (machine, starts) = Machine::new(node, random.next_u64());
    machine.break_rules(setup.broken);
    let drift = random.below(u64::from(2 * setup.drift_max + 1)) as i32 - setup.drift_max as i32;
    let clock = Clock {
        drift,
        stands_still: setup.clocks_stand_still,
    };
    let disk = SimulatedDisk::new(setup.disk, setup.seed << 8 ^ node.0);
    let net = MachineNet::new(node).with_clock(clock);
    world.with(|state| {
        state.machines.insert(node, machine);
        state.disks.insert(node, disk);
        state.nets.insert(node, net);
    });
    let starts = Arc::new(tokio::sync::Mutex::new(starts));
    sim.host(server_host(node), move || {
        let starts = starts.clone();
        async move {
            run_servers(starts).await;
            Ok(())
        }
    });
    let world = world.clone();
    sim.host(sidecar_host(node), move || run_sidecar(world.clone(), node));
}

fn add_applications(
    sim: &mut turmoil::Sim<'static>,
    world: &SharedSimulationState,
    setup: &Setup,
    random: &mut Random,
) {
    let (clients, migrates_sessions) = (setup.clients, setup.migrates_sessions);
    let (world, random) = (world.clone(), random.fork());
    sim.host(CLIENTS_HOST, move || {
        let (world, mut random) = (world.clone(), random.clone());
        async move {
            for client in 1..=clients {
                let (world, random) = (world.clone(), random.fork());
                let kind = match migrates_sessions && client % 2 == 0 {
                    true => SimulatedClientKind::Migrating,
                    false => SimulatedClientKind::Plain,
                };
                tokio::spawn(run_client(world, client, kind, random));
            }
            for style in TransferStyle::ALL
                .into_iter()
                .filter(|_| migrates_sessions && clients > 0)
            {
                tokio::spawn(run_transfers(world.clone(), style, random.fork()));
            }
            run_reader(world, random).await;
            Ok(())
        }
    });
}

impl Cluster {
    /// Runs `task` in the background, on a new host with a low-latency link to `node`.
    pub(super) fn spawn_near(
        &mut self,
        node: NodeId,
        host: &str,
        task: impl Future<Output = ()> + 'static,
    ) {
        self.sim.client(host, async move {
            task.await;
            Ok(())
        });
        set_local_latency(&self.sim, host, &sidecar_host(node));
    }
}
