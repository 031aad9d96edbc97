//! Writes and Raft proposals that a scenario issues itself, in addition to the background workload.

use std::time::Duration;

use quorate_types::{Command, NodeId};

use super::{Cluster, Violation};
use crate::history::{Reply, Request};
use crate::mysqld::Change;
use crate::node::READ_WRITE_PORT;
use crate::workload::{ask, open, open_socket};

/// Client id under which a scenario's requests appear in the history.
const CLIENT: u64 = 1 << 20;
/// Time to wait for the response to one write attempt.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Initial delay between write attempts. The delay doubles, because each attempt leaves a turmoil
/// host behind, and every simulation step polls all hosts.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Number of rows that the simulated startup script inserts. The next two constants limit and pace
/// its attempts.
const SCRIPT_ROWS: u64 = 3;
const SCRIPT_TRIES: u64 = 3000;
const SCRIPT_PAUSE: Duration = Duration::from_millis(1);

/// Allocates row keys for a scenario's writes, from a range that the workload does not use.
pub(super) struct Keys {
    last: u64,
}

impl Keys {
    pub(super) const fn new() -> Self {
        Self { last: CLIENT << 32 }
    }

    /// Reserves `count` consecutive keys, and returns the first.
    fn take(&mut self, count: u64) -> u64 {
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
    pub fn write(&mut self, through: NodeId, longest: Duration) -> Result<u64, Violation> {
        let written = self.try_to_write(through, longest)?;
        written.ok_or_else(|| {
            Violation(format!(
                "no write through node {through} was acknowledged within {longest:?}"
            ))
        })
    }

    /// Works like [`Cluster::write`], but returns `None` on a timeout.
    pub(super) fn try_to_write(
        &mut self,
        through: NodeId,
        longest: Duration,
    ) -> Result<Option<u64>, Violation> {
        let begun = self.elapsed();
        let mut pause = PAUSE_MIN;
        loop {
            let key = self.keys.take(1);
            let request = Request::Write(Change::Insert { key, value: key });
            self.ask_once(through, key, request);
            self.comes_to_be(ANSWER_MAX.min(longest), |cluster| {
                cluster.reply(key).is_some()
            })?;
            if self.reply(key) == Some(Reply::Done) {
                return Ok(Some(key));
            }
            if self.elapsed() >= begun + longest {
                return Ok(None);
            }
            self.run_for(pause)?;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Starts a transaction that inserts `rows` rows through a node's read-write port, without
    /// waiting for the result.
    pub fn load(&mut self, through: NodeId, rows: u64) {
        let key = self.keys.take(rows);
        self.ask_once(through, key, Request::Load { key, rows });
    }

    /// Simulates a startup script that inserts rows as `root` over the Unix socket of a node's
    /// mysqld, as soon as the socket accepts connections. The script retries in the background
    /// until three inserts have succeeded.
    pub fn write_at_the_socket(&mut self, node: NodeId) {
        let first = self.keys.take(SCRIPT_TRIES);
        let world = self.world.clone();
        let host = format!("script{}", first & 0xffff_ffff);
        self.spawn_near(node, &host, async move {
            let mut done = 0;
            for key in first..first + SCRIPT_TRIES {
                if let Some(mut connection) = open_socket(node).await {
                    let request = Request::Write(Change::Insert { key, value: key });
                    let reply = ask(&world, CLIENT, &mut connection, request).await;
                    done += u64::from(reply == Reply::Done);
                }
                if done == SCRIPT_ROWS {
                    return;
                }
                tokio::time::sleep(SCRIPT_PAUSE).await;
            }
        });
    }

    /// Sends one request over a new connection, in the background.
    fn ask_once(&mut self, through: NodeId, key: u64, request: Request) {
        let world = self.world.clone();
        let host = format!("once{}", key & 0xffff_ffff);
        self.spawn_near(through, &host, async move {
            match open(through, READ_WRITE_PORT).await {
                Some(mut connection) => {
                    ask(&world, CLIENT, &mut connection, request).await;
                }
                None => world.with(|state| {
                    let now = turmoil::sim_elapsed().unwrap_or_default();
                    let number = state.history.begin(CLIENT, request, now);
                    state.history.end(number, now, Reply::Refused);
                }),
            }
        });
    }

    /// Returns the outcome of the insert of `key`, or `None` while it is in progress.
    fn reply(&self, key: u64) -> Option<Reply> {
        self.world.with(|state| {
            let operations = state.history.operations.iter().rev();
            let mut of_key = operations.filter(|operation| {
                matches!(operation.request, Request::Write(Change::Insert { key: k, .. }) if k == key)
            });
            of_key.next()?.ended.map(|(_, reply)| reply)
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
            let fate = probe.propose(command).await;
            world.trace(&format!("injected proposal on n{node}: {fate:?}"));
        });
    }
}
