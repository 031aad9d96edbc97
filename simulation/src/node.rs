//! Configures and runs the production node on a simulated host.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use quorate_config::{Config, Secrets};
use quorate_consensus::LogWriterExecutionMode;
use quorate_mysqld::{CAPTURE_USER, CLONE_USER, CONTROL_USER, FEED_USER};
use quorate_node::{CaptureOptions, Node, NodeDependencies, NodeFailure, NodeRuntimes};
use quorate_types::{NodeId, error_chain};

use crate::mysqld::binlog::VERSION;
use crate::mysqld::{SimulatedHost, password_of};
use crate::network::{SERVER_PORT, address};
use crate::random::Random;
use crate::world::SharedSimulationState;

pub(crate) const READ_WRITE_PORT: u16 = 7001;
pub(crate) const READ_ONLY_PORT: u16 = 7002;
const FEED_PORT: u16 = 7003;
pub(crate) const GRPC_PORT: u16 = 7004;
const HTTP_PORT: u16 = 7005;
pub(crate) const GATE_PORT: u16 = 7006;
pub(crate) const PROXIES_PORT: u16 = 7009;
/// Gives the standalone proxy's machine its address.
pub(crate) const PROXY_MACHINE: NodeId = NodeId(200);
/// Unix time in milliseconds at which the simulated wall clock starts: 2026-01-01.
const WALL_CLOCK_START_MS: u64 = 1_767_225_600_000;

pub(crate) type Error = Box<dyn std::error::Error>;

fn scaled_timing(factor: u64) -> String {
    format!(
        "election_min_ms = {}\nelection_max_ms = {}\nquorum_loss_probe_ms = {}",
        150 * factor,
        300 * factor,
        600 * factor
    )
}

/// `timing` has the lines of the `[timing]` section.
pub(crate) fn config_text(node: NodeId, nodes: &[NodeId], timing: &str) -> String {
    let mut text = format!("node = {node}\ndir = \"n{node}\"\nsecrets = \"secrets\"\n[listen]\n");
    // The feed may listen only on this machine, so it needs a loopback address.
    for (name, port) in [
        ("read_write", READ_WRITE_PORT),
        ("read_only", READ_ONLY_PORT),
        ("feed", FEED_PORT),
        ("grpc", GRPC_PORT),
        ("http", HTTP_PORT),
        ("gate", GATE_PORT),
    ] {
        let _ = writeln!(text, "{name} = \"{}\"", address(node, port));
    }
    let _ = writeln!(
        text,
        "[mysqld]\nport = {SERVER_PORT}\nreplica_parallel_workers = 16"
    );
    let _ = writeln!(text, "[timing]\n{timing}");
    for peer in nodes.iter().filter(|peer| **peer != node) {
        let (grpc, gate) = (address(*peer, GRPC_PORT), address(*peer, GATE_PORT));
        let _ = writeln!(text, "[peers.{peer}]\ngrpc = \"{grpc}\"\ngate = \"{gate}\"");
    }
    text
}

/// Writes a certificate, and returns the config section that enables session migration, which
/// requires one. The simulated clients do not use TLS, because its randomness cannot be seeded.
pub(crate) fn enable_session_migration(dir: &Path) -> Result<&'static str, Error> {
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    std::fs::write(dir.join("ports.pem"), certified.cert.pem())?;
    std::fs::write(
        dir.join("ports-key.pem"),
        certified.signing_key.serialize_pem(),
    )?;
    Ok("[applications]\ncert = \"ports.pem\"\nkey = \"ports-key.pem\"\n")
}

fn secrets() -> Secrets {
    Secrets {
        control: password_of(CONTROL_USER),
        capture: password_of(CAPTURE_USER),
        feed: password_of(FEED_USER),
        clone: password_of(CLONE_USER),
    }
}

/// Runs a node's sidecar until its turmoil host is crashed. After the sidecar fails or shuts down,
/// the host stays idle.
pub(crate) async fn run_sidecar(world: SharedSimulationState, node: NodeId) -> Result<(), Error> {
    let exit_reason = match start(&world, node).await {
        Ok(mut running) => {
            world.with(|state| state.probes.insert(node, running.probe()));
            world.trace(&format!("n{node} started"));
            tokio::select! {
                biased;
                () = wait_for_stop_request(&world, node) => {
                    running.stop().await;
                    "stopped".to_owned()
                }
                failure = running.failed() => match failure {
                    stale if stale.is_stale_raft_dir() => {
                        world.with(|state| state.stale_nodes.insert(node));
                        stale.to_string()
                    }
                    NodeFailure::Consensus(fatal) => format!("failed: {fatal}"),
                    panicked @ NodeFailure::Panicked(_) => return Err(panicked.into()),
                },
            }
        }
        Err(error) => format!("failed to start: {}", error_chain(&*error)),
    };
    world.trace(&format!("n{node} {exit_reason}"));
    world.with(|state| {
        state.probes.remove(&node);
        state.stopping.remove(&node);
        state.exited.insert(node, exit_reason);
    });
    std::future::pending().await
}

async fn wait_for_stop_request(world: &SharedSimulationState, node: NodeId) {
    while !world.with(|state| state.stopping.contains(&node)) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn parse_config(world: &SharedSimulationState, node: NodeId, dir: &Path) -> Result<Config, Error> {
    let (setup, has_proxy) = world.with(|state| (state.setup.clone(), state.has_proxy));
    let mut text = config_text(node, &world.nodes(), &scaled_timing(setup.timing_factor));
    if setup.migrates_sessions {
        text += enable_session_migration(dir)?;
    }
    let mut config = Config::parse(&text, dir).map_err(|errors| format!("{errors:?}"))?;
    config.listen.proxies =
        has_proxy.then(|| quorate_net::Endpoint::Tcp(address(node, PROXIES_PORT)));
    Ok(config)
}

async fn start(world: &SharedSimulationState, node: NodeId) -> Result<Node, Error> {
    let setup = world.with(|state| state.setup.clone());
    let (retention, entry_bytes_max) = (setup.retention(), setup.entry_bytes_max);
    let (dir, machine, disk, net, starts, seed) = world.with(|state| {
        let starts = state.starts.entry(node).or_default();
        *starts += 1;
        let disk = state.disks.get_mut(&node).expect("every node has a disk");
        *disk = disk.reopen();
        (
            state.temp_dir.clone(),
            state.machines[&node].clone(),
            disk.clone(),
            state.nets[&node].clone(),
            *starts,
            state.setup.seed,
        )
    });
    let mut config = parse_config(world, node, &dir)?;
    // Bypass config validation, because a short run needs smaller limits than a config file may
    // set.
    config.retention = retention;
    config.witness = world.with(|state| state.witnesses.contains(&node));
    config.timing = world
        .with(|state| state.timing.clone())
        .unwrap_or(config.timing);
    // A deployment moves the primary itself, so that it measures only its faults.
    let is_deployment = world.with(|state| state.timing.is_some());
    config.placement.return_after = Duration::from_secs(u64::from(!is_deployment));
    // A repair writes its request to keep the previous data into the real directory.
    std::fs::create_dir_all(config.mysql_dir())?;
    let settings = quorate_mysqld::MysqldSettings::new(
        node.0 as u32,
        SERVER_PORT,
        config.mysqld.socket.clone(),
    );
    let wall_clock =
        || WALL_CLOCK_START_MS + turmoil::sim_elapsed().unwrap_or_default().as_millis() as u64;
    let parts = NodeDependencies {
        net,
        host: SimulatedHost::new(&machine),
        open_log: Box::new(move || Ok(disk)),
        exec: LogWriterExecutionMode::Task,
        runtimes: NodeRuntimes::current(),
        seed: Random::new(seed ^ node.0 << 32 ^ starts).next_u64(),
        settings,
        server_version: if config.witness { "" } else { VERSION }.to_owned(),
        wall_clock: std::sync::Arc::new(wall_clock),
        disk_probe: None,
        downloaded_mysql: None,
        history: None,
        host_name: String::new(),
        sessions_max: usize::MAX,
        capture: CaptureOptions {
            entry_bytes_max,
            // Limit the bytes in flight, so that a fragmented transaction stays incomplete for a
            // while.
            in_flight_bytes_max: 2 * entry_bytes_max,
            ..CaptureOptions::default()
        },
    };
    config.auto_bootstrap = world.with(|state| state.auto_bootstrap);
    let bootstrap = node.0 == 1 && starts == 1 && !config.auto_bootstrap;
    Ok(Node::start(config, secrets(), parts, bootstrap).await?)
}
