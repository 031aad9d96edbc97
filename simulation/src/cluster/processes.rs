//! The two processes of a node, its sidecar and its server: how they end, stand still and start.

use quorate_storage::MemoryDisk;
use quorate_types::{Gtid, NodeId};

use super::Cluster;
use crate::mysqld::{Change, IRREVERSIBLE, UNREPLAYABLE};
use crate::network::sidecar_host;

/// The key of what statements alter: no client writes it otherwise.
const ALTERED: u64 = 1 << 40;

impl Cluster {
    /// Kills a node's sidecar; its server runs on.
    pub fn kill_sidecar(&mut self, node: NodeId) {
        self.note(&format!("FAULT kill the sidecar of n{node}"));
        self.end_sidecar(node);
    }

    pub(super) fn end_sidecar(&mut self, node: NodeId) {
        self.sim.crash(sidecar_host(node));
        self.world.with(|state| {
            state.probes.remove(&node);
            state.stopping.remove(&node);
            state.ended.insert(node, "killed".to_owned());
        });
    }

    /// Asks a node to stop in good order, as SIGTERM does.
    pub fn stop_sidecar(&mut self, node: NodeId) {
        self.note(&format!("FAULT stop the sidecar of n{node}"));
        self.world.with(|state| state.stopping.insert(node));
    }

    /// Starts a sidecar that ended.
    pub fn start_sidecar(&mut self, node: NodeId) {
        if self.is_ended(node) {
            self.note(&format!("HEAL start the sidecar of n{node}"));
            self.world.with(|state| state.ended.remove(&node));
            self.sim.crash(sidecar_host(node));
            self.sim.bounce(sidecar_host(node));
        }
    }

    /// Starts sidecars again whose Raft folder is an old copy, as they do by themselves: with a new one.
    pub(super) fn begin_anew(&mut self) {
        for node in self
            .world
            .with(|state| std::mem::take(&mut state.begin_anew))
        {
            // It may have got other disks since.
            if self.is_ended(node) {
                self.end_sidecar(node);
                self.world.with(|state| {
                    let disk = state.disks.get_mut(&node).expect("every node has a disk");
                    disk.put_back(&MemoryDisk::new());
                });
                self.start_sidecar(node);
            }
        }
    }

    /// Whether a node's sidecar ended, however that came.
    #[must_use]
    pub fn is_ended(&self, node: NodeId) -> bool {
        self.world.with(|state| state.ended.contains_key(&node))
    }

    /// Kills a node's server.
    pub fn kill_server(&mut self, node: NodeId) {
        self.note(&format!("FAULT kill the server of n{node}"));
        if let Some(server) = self.machine(node).server() {
            server.kill();
        }
    }

    /// Stops a node's server as SIGSTOP does, or lets it go on.
    pub fn pause_server(&mut self, node: NodeId, paused: bool) {
        let what = if paused { "FAULT pause" } else { "HEAL resume" };
        self.note(&format!("{what} the server of n{node}"));
        if let Some(server) = self.machine(node).server() {
            server.pause(paused);
        }
    }

    /// Ends every session of a node's server, as `KILL` by hand does; capture's too.
    pub fn kill_sessions(&mut self, node: NodeId) {
        self.note(&format!("FAULT kill the sessions of n{node}'s server"));
        if let Some(server) = self.machine(node).server() {
            server.volatile(|state| {
                for session in state.sessions.values() {
                    session.killed.send_replace(true);
                }
            });
        }
    }

    /// Gives a node another mysqld: its server is killed, and the next one says this version.
    pub fn set_version(&mut self, node: NodeId, version: &'static str) {
        self.note(&format!("MySQL {version} on n{node}"));
        self.machine(node).with(|state| state.version = version);
        self.kill_server(node);
    }

    /// A reader on a node's server holds up what the next transaction with changes needs, or lets it go.
    pub fn hold_applier(&mut self, node: NodeId, held: bool) {
        self.note(&format!("FAULT a reader on n{node}: {held}"));
        self.machine(node).with(|state| state.is_held = held);
    }

    /// A client of a node's server says `OPTIMIZE TABLE`; nobody waits for it.
    pub fn optimize_table(&mut self, node: NodeId) {
        self.say(node, "OPTIMIZE TABLE", Vec::new());
    }

    /// A client of a node's server says `ALTER TABLE`; nobody waits for it.
    pub fn alter_table(&mut self, node: NodeId) {
        self.alter(node, "ALTER TABLE", ALTERED);
    }

    /// Starts a statement on a node's server that commits there, but that no applier can replay.
    pub fn run_unreplayable_statement(&mut self, node: NodeId) {
        self.alter(node, "a statement that no applier can replay", UNREPLAYABLE);
    }

    /// Starts a statement on a node's server that crash recovery cannot roll back.
    pub fn run_irreversible_statement(&mut self, node: NodeId) {
        self.alter(node, "a statement that cannot be rolled back", IRREVERSIBLE);
    }

    fn alter(&mut self, node: NodeId, statement: &str, key: u64) {
        let value = self.world.with(|state| state.trace.len()) as u64;
        self.say(node, statement, vec![Change::Alter { key, value }]);
    }

    fn say(&mut self, node: NodeId, statement: &str, changes: Vec<Change>) {
        self.note(&format!("a client of n{node} says {statement}"));
        let Some(server) = self.machine(node).server() else {
            return;
        };
        let number = self.world.with(|state| state.trace.len());
        self.spawn_near(node, &format!("client{number}"), async move {
            // Whatever came of it, the servers must be equal.
            let _ = server.commit(0, false, changes).await;
        });
    }

    /// Gives a node's server a transaction that nobody else has, as a person does by hand: from then
    /// on only a clone mends it.
    pub fn make_errant(&mut self, node: NodeId) {
        self.note(&format!("FAULT an errant transaction on n{node}"));
        let machine = self.machine(node);
        let folder = machine.data_folder();
        machine.with(|state| {
            let sequence = 1_000_000 + state.random.below(1_000_000);
            if let Some(folder) = state.folders.get_mut(&folder) {
                let source = folder.uuid.into();
                folder.engine.executed.insert(Gtid { source, sequence });
            }
        });
    }
}
