//! Faults of a node's two processes, the sidecar and mysqld, and statements that run directly on a
//! mysqld.

use quorate_storage::MemoryDisk;
use quorate_types::{Gtid, GtidSet, NodeId};

use super::Cluster;
use crate::mysqld::{Change, IRREVERSIBLE, MISCOMPUTED, UNREPLAYABLE};
use crate::network::sidecar_host;

/// Key of the register that `alter_table` changes. No workload client writes this key.
const ALTERED_KEY: u64 = 1 << 40;

impl Cluster {
    /// Kills a node's sidecar. Its mysqld keeps running.
    pub fn kill_sidecar(&mut self, node: NodeId) {
        self.record(&format!("FAULT kill the sidecar of n{node}"));
        self.end_sidecar(node);
    }

    pub(super) fn end_sidecar(&mut self, node: NodeId) {
        self.sim.crash(sidecar_host(node));
        self.world.with(|state| {
            state.probes.remove(&node);
            state.stopping.remove(&node);
            state.exited.insert(node, "killed".to_owned());
        });
    }

    /// Requests a graceful shutdown of a node's sidecar, as SIGTERM does.
    pub fn stop_sidecar(&mut self, node: NodeId) {
        self.record(&format!("FAULT stop the sidecar of n{node}"));
        self.world.with(|state| state.stopping.insert(node));
    }

    /// Restarts a node's sidecar if it has exited.
    pub fn start_sidecar(&mut self, node: NodeId) {
        if self.has_exited(node) {
            self.record(&format!("HEAL start the sidecar of n{node}"));
            self.world.with(|state| state.exited.remove(&node));
            self.sim.crash(sidecar_host(node));
            self.sim.bounce(sidecar_host(node));
        }
    }

    /// Restarts each sidecar that exited because its Raft directory was stale, with an empty Raft
    /// directory. A real node does this by itself.
    pub(super) fn restart_stale_nodes(&mut self) {
        for node in self
            .world
            .with(|state| std::mem::take(&mut state.stale_nodes))
        {
            // Skip a node that was restarted in the meantime: it may have different disks now.
            if self.has_exited(node) {
                self.end_sidecar(node);
                self.world.with(|state| {
                    let disk = state.disks.get_mut(&node).expect("every node has a disk");
                    disk.restore(&MemoryDisk::new());
                });
                self.start_sidecar(node);
            }
        }
    }

    /// Returns whether a node's sidecar has exited, for any reason.
    #[must_use]
    pub fn has_exited(&self, node: NodeId) -> bool {
        self.world.with(|state| state.exited.contains_key(&node))
    }

    /// Kills a node's mysqld, as SIGKILL does.
    pub fn kill_server(&mut self, node: NodeId) {
        self.record(&format!("FAULT kill the server of n{node}"));
        if let Some(server) = self.machine(node).server() {
            server.kill();
        }
    }

    /// Pauses or resumes a node's mysqld, as SIGSTOP and SIGCONT do.
    pub fn pause_server(&mut self, node: NodeId, paused: bool) {
        let action = if paused { "FAULT pause" } else { "HEAL resume" };
        self.record(&format!("{action} the server of n{node}"));
        if let Some(server) = self.machine(node).server() {
            server.pause(paused);
        }
    }

    /// Kills every session on a node's mysqld, including that of capture, as a manual `KILL` does.
    pub fn kill_sessions(&mut self, node: NodeId) {
        self.record(&format!("FAULT kill the sessions of n{node}'s server"));
        if let Some(server) = self.machine(node).server() {
            server.volatile(|state| {
                for session in state.sessions.values() {
                    session.killed.send_replace(true);
                }
            });
        }
    }

    /// Simulates a MySQL upgrade or downgrade: kills a node's mysqld, which reports `version` after
    /// its restart.
    pub fn set_version(&mut self, node: NodeId, version: &'static str) {
        self.record(&format!("install MySQL {version} on n{node}"));
        self.machine(node).with(|state| state.version = version);
        self.kill_server(node);
    }

    /// Blocks or unblocks the applier of a node's mysqld, as if a reader held a lock that the next
    /// data-changing transaction needs.
    pub fn hold_applier(&mut self, node: NodeId, blocked: bool) {
        self.record(&format!(
            "FAULT applier of n{node} blocked by a reader: {blocked}"
        ));
        self.machine(node)
            .with(|state| state.applier_blocked = blocked);
    }

    /// Starts `OPTIMIZE TABLE` on a node's mysqld, without waiting for the result.
    pub fn optimize_table(&mut self, node: NodeId) {
        self.execute_directly(node, "OPTIMIZE TABLE", Vec::new());
    }

    /// Starts `ALTER TABLE` on a node's mysqld, without waiting for the result.
    pub fn alter_table(&mut self, node: NodeId) {
        self.alter(node, "ALTER TABLE", ALTERED_KEY);
    }

    /// Starts a statement on a node's server that commits there, but that no applier can replay.
    pub fn run_unreplayable_statement(&mut self, node: NodeId) {
        self.alter(node, "a statement that no applier can replay", UNREPLAYABLE);
    }

    /// Starts a statement on a node's server that crash recovery cannot roll back.
    pub fn run_irreversible_statement(&mut self, node: NodeId) {
        self.alter(node, "a statement that cannot be rolled back", IRREVERSIBLE);
    }

    /// Starts a statement on a node's server for which every applier computes the same wrong value.
    pub(crate) fn run_miscomputed_statement(&mut self, node: NodeId) {
        self.alter(
            node,
            "a statement that appliers compute wrongly",
            MISCOMPUTED,
        );
    }

    fn alter(&mut self, node: NodeId, statement: &str, key: u64) {
        let value = self.world.with(|state| state.trace.len()) as u64;
        self.execute_directly(node, statement, vec![Change::Alter { key, value }]);
    }

    /// Commits `changes` directly on a node's mysqld, in the background. `statement` only describes
    /// them in the trace.
    fn execute_directly(&mut self, node: NodeId, statement: &str, changes: Vec<Change>) {
        self.record(&format!("a client of n{node} executes {statement}"));
        let Some(server) = self.machine(node).server() else {
            return;
        };
        let number = self.world.with(|state| state.trace.len());
        self.spawn_near(node, &format!("client{number}"), async move {
            // Ignore the result: the servers must converge whether or not the statement commits.
            let _ = server.commit(0, false, changes).await;
        });
    }

    /// Makes a replica forget its GTIDs and its binlog, as `RESET BINARY LOGS AND GTIDS` does.
    pub(crate) fn reset_gtids(&mut self, node: NodeId) {
        self.record(&format!("FAULT reset the GTIDs of n{node}"));
        let Some(server) = self.machine(node).server() else {
            return;
        };
        server.volatile(|state| state.no_op_gtids = GtidSet::new());
        let forgotten = server.with_datadir(|dir| {
            dir.binlogs.files.clear();
            dir.binlogs.begin_file(server.settings.server_id);
            std::mem::take(&mut dir.engine.executed)
        });
        self.machine(node)
            .with(|state| state.destroyed_gtids.union(&forgotten.unwrap_or_default()));
    }

    /// Adds an errant GTID to a node's mysqld, as if someone had written to it directly. Only a
    /// clone can repair the server afterwards.
    pub fn make_errant(&mut self, node: NodeId) {
        self.record(&format!("FAULT add an errant transaction on n{node}"));
        let machine = self.machine(node);
        let dir = machine.datadir();
        machine.with(|state| {
            let sequence = 1_000_000 + state.random.below(1_000_000);
            if let Some(dir) = state.datadirs.get_mut(&dir) {
                let source = dir.uuid.into();
                dir.engine.executed.insert(Gtid { source, sequence });
            }
        });
    }
}
