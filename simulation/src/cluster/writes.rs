//! Writes and Raft proposals that a scenario issues itself, in addition to the background workload.

use std::time::Duration;

use quorate_types::{Command, NodeId};

use super::{Cluster, Violation};
use crate::history::{Reply, Request};
use crate::mysqld::Change;
use crate::node::READ_WRITE_PORT;
use crate::workload::{execute, execute_within, migrating, open, open_socket};

/// Client id under which a scenario's requests appear in the history.
const SCENARIO_CLIENT_ID: u64 = 1 << 20;
/// Time to wait for the response to one write attempt.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Initial delay between write attempts. The delay doubles, because each attempt leaves a turmoil
/// host behind, and every simulation step polls all hosts.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// Number of rows that the simulated startup script inserts. The next two constants limit and pace
/// its attempts.
const SCRIPT_ROWS: u64 = 3;
const SCRIPT_ATTEMPTS_MAX: u64 = 3000;
const SCRIPT_RETRY_DELAY: Duration = Duration::from_millis(1);

/// The pause of a steady writer, which limits the precision of a measured outage.
const WRITER_PAUSE: Duration = Duration::from_millis(20);
const WRITER_KEYS: u64 = 1 << 24;

/// Allocates row keys for a scenario's writes, from a range that the workload does not use.
pub(super) struct RowKeyAllocator {
    last: u64,
}

impl RowKeyAllocator {
    pub(super) const fn new() -> Self {
        Self {
            last: SCENARIO_CLIENT_ID << 32,
        }
    }

    /// Reserves `count` consecutive keys, and returns the first.
    fn reserve(&mut self, count: u64) -> u64 {
        let first = self.last + 1;
        self.last += count;
        first
    }
}

impl Cluster {
    /// Inserts a row through a node's read-write port, waits for the acknowledgement, and returns
    /// the row's key. A failed attempt is retried with a new key.
    ///
    /// # Errors
    /// Fails if no write is acknowledged within `timeout`, or if an invariant is violated.
    pub fn write(&mut self, through: NodeId, timeout: Duration) -> Result<u64, Violation> {
        let written = self.try_to_write(through, timeout)?;
        written.ok_or_else(|| {
            Violation(format!(
                "no write through node {through} was acknowledged within {timeout:?}"
            ))
        })
    }

    /// Works like [`Cluster::write`], but returns `None` on a timeout.
    pub(super) fn try_to_write(
        &mut self,
        through: NodeId,
        timeout: Duration,
    ) -> Result<Option<u64>, Violation> {
        let started_at = self.elapsed();
        let mut delay = RETRY_DELAY_MIN;
        loop {
            let key = self.keys.reserve(1);
            let request = Request::Write(Change::Insert { key, value: key });
            self.spawn_request(through, key, request);
            self.step_until(RESPONSE_TIMEOUT.min(timeout), |cluster| {
                cluster.insert_outcome(key).is_some()
            })?;
            if self.insert_outcome(key) == Some(Reply::Done) {
                return Ok(Some(key));
            }
            if self.elapsed() >= started_at + timeout {
                return Ok(None);
            }
            self.run_for(delay)?;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }

    /// Starts a transaction that inserts `rows` rows through a node's read-write port, without
    /// waiting for the result.
    pub fn load(&mut self, through: NodeId, rows: u64) {
        let key = self.keys.reserve(rows);
        self.spawn_request(through, key, Request::Load { key, rows });
    }

    /// Starts an insert whose client waits for the response without a timeout. Returns its key.
    pub(crate) fn insert_without_timeout(&mut self, through: NodeId) -> u64 {
        let (key, world) = (self.keys.reserve(1), self.world.clone());
        let request = Request::Write(Change::Insert { key, value: key });
        self.spawn_near(through, &format!("once{}", key & 0xffff_ffff), async move {
            if let Some(mut connection) = open(through, READ_WRITE_PORT).await {
                execute_within(
                    &world,
                    SCENARIO_CLIENT_ID,
                    &mut connection,
                    request,
                    Duration::MAX,
                )
                .await;
            }
        });
        key
    }

    /// Starts a read that never finishes, in a session that can migrate. The trace shows how it ends.
    pub(crate) fn start_endless_read(&mut self, through: NodeId) {
        let world = self.world.clone();
        self.spawn_near(through, "endless", async move {
            if let Some(mut connection) = migrating::open(through).await {
                let result = connection.query("SELECT SLEEP(3600)").await;
                world.trace(&format!("the endless read has ended: {:?}", result.err()));
            }
        });
    }

    /// Simulates a startup script that inserts rows as `root` over the Unix socket of a node's
    /// mysqld, as soon as the socket accepts connections. The script retries in the background
    /// until three inserts have succeeded.
    pub fn write_at_the_socket(&mut self, node: NodeId) {
        let first = self.keys.reserve(SCRIPT_ATTEMPTS_MAX);
        let world = self.world.clone();
        let host = format!("script{}", first & 0xffff_ffff);
        self.spawn_near(node, &host, async move {
            let mut done = 0;
            for key in first..first + SCRIPT_ATTEMPTS_MAX {
                if let Some(mut connection) = open_socket(node).await {
                    let request = Request::Write(Change::Insert { key, value: key });
                    let reply = execute(&world, SCENARIO_CLIENT_ID, &mut connection, request).await;
                    done += u64::from(reply == Reply::Done);
                }
                if done == SCRIPT_ROWS {
                    return;
                }
                tokio::time::sleep(SCRIPT_RETRY_DELAY).await;
            }
        });
    }

    /// Starts a client that inserts rows through one node for as long as the workload runs. The workload's own clients
    /// can all be stuck on a faulty node.
    pub(crate) fn start_steady_writer(&mut self, through: NodeId) {
        let (mut key, world) = (self.keys.reserve(WRITER_KEYS), self.world.clone());
        self.spawn_near(through, &format!("writer{through}"), async move {
            let mut connection = None;
            while world.with(|state| state.workload_enabled) {
                if let Some(session) = &mut connection {
                    key += 1;
                    let request = Request::Write(Change::Insert { key, value: key });
                    if execute(&world, SCENARIO_CLIENT_ID + through.0, session, request).await
                        != Reply::Done
                    {
                        connection = None;
                    }
                } else {
                    connection = open(through, READ_WRITE_PORT).await;
                }
                tokio::time::sleep(WRITER_PAUSE).await;
            }
        });
    }

    /// Returns when each acknowledged write began and ended, in the order of the acknowledgements.
    pub(crate) fn acknowledged_writes(&self) -> Vec<std::ops::Range<Duration>> {
        let mut writes: Vec<_> = self.world.with(|state| {
            let operations = state.history.operations.iter();
            operations
                .filter_map(|operation| match operation.ended {
                    Some((ended, Reply::Done)) => Some(operation.begun..ended),
                    _ => None,
                })
                .collect()
        });
        writes.sort_by_key(|write| write.end);
        writes
    }

    /// Sends one request over a new connection, in the background.
    fn spawn_request(&mut self, through: NodeId, key: u64, request: Request) {
        let world = self.world.clone();
        let host = format!("once{}", key & 0xffff_ffff);
        self.spawn_near(through, &host, async move {
            match open(through, READ_WRITE_PORT).await {
                Some(mut connection) => {
                    execute(&world, SCENARIO_CLIENT_ID, &mut connection, request).await;
                }
                None => world.with(|state| {
                    let now = turmoil::sim_elapsed().unwrap_or_default();
                    let index = state.history.begin(SCENARIO_CLIENT_ID, request, now);
                    state.history.end(index, now, Reply::Refused);
                }),
            }
        });
    }

    /// Returns the outcome of the insert of `key`, or `None` while it is in progress.
    pub(crate) fn insert_outcome(&self, key: u64) -> Option<Reply> {
        self.world.with(|state| {
            let operations = state.history.operations.iter().rev();
            let mut inserts = operations.filter(|operation| {
                matches!(operation.request, Request::Write(Change::Insert { key: k, .. }) if k == key)
            });
            inserts.next()?.ended.map(|(_, reply)| reply)
        })
    }

    /// Proposes a command directly to a node's Raft, bypassing capture and the checks that normally
    /// precede a proposal.
    pub(crate) fn propose(&mut self, node: NodeId, command: Command) {
        let Some(probe) = self.probe(node) else {
            return;
        };
        let world = self.world.clone();
        let host = format!("injector{}", world.with(|state| state.trace.len()));
        self.spawn_near(node, &host, async move {
            let outcome = probe.propose(command).await;
            world.trace(&format!("injected proposal on n{node}: {outcome:?}"));
        });
    }
}
