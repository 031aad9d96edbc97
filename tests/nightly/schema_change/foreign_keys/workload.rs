//! Clients that write to the tables of a case while one of them is altered.
//!
//! One client commits legal transactions, which must never get a foreign key error. Each of the others repeats one
//! violation of a foreign key, which must always get its error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate_tests::{SqlClient, SqlError, eventually};
use tokio::task::JoinHandle;

use super::tables::{Probe, RESERVED_ROWS, ROWS, TwinTables};
use super::{TIMEOUT, is_transient};

/// The pause between the rounds of a client, which limits its CPU use.
const PAUSE: Duration = Duration::from_millis(25);

/// SQL templates that are legal in any round. `$old` is the id of rows that were inserted long ago, and that no other
/// round uses.
pub(super) type Writes = &'static [&'static str];

pub(super) const DELETE_BOTTOM_UP: Writes = &[
    "DELETE FROM $c WHERE id = $old",
    "DELETE FROM $t WHERE id = $old",
    "DELETE FROM $p WHERE id = $old",
];
/// Deletes a parent to which, at that time, only an outdated row of the shadow table can refer.
pub(super) const REPLACE_PARENT: Writes = &[
    "UPDATE $t SET p_id = 5, n = n + 1 WHERE id = $old",
    "DELETE FROM $p WHERE id = $old",
];

/// Starts every round.
const INSERT_TOP_DOWN: Writes = &[
    "INSERT INTO $root (id) VALUES ($new)",
    "INSERT INTO $p (id, root_id) VALUES ($new, $new)",
    "INSERT INTO $t (id, p_id, n) VALUES ($new, $new, $new)",
    "INSERT INTO $c (id, t_id) VALUES ($new, $new)",
];

/// A background task, and the number of its rounds that ended as expected.
struct Client {
    task: JoinHandle<()>,
    rounds: Arc<AtomicU64>,
}

pub(super) struct Workload {
    clients: Vec<Client>,
    is_stopped: Arc<AtomicBool>,
}

impl Workload {
    /// Starts the clients on `port`. The rounds of the legal client take turns with the elements of `writes`.
    pub(super) async fn start(
        port: u16,
        tables: &TwinTables,
        writes: &'static [Writes],
        probes: &[Probe],
    ) -> Self {
        let mut workload = Self {
            clients: Vec::new(),
            is_stopped: Arc::default(),
        };
        let twins = tables.clone();
        workload.spawn(port, None, move |round| {
            legal_transaction(&twins, writes, round)
        });
        for (template, code) in probes {
            let statement = tables.online.expand(template);
            workload.spawn(port, Some(*code), move |_| vec![statement.clone()]);
        }
        workload.wait_for_rounds(1).await;
        workload
    }

    fn spawn(
        &mut self,
        port: u16,
        expected_error: Option<u16>,
        statements_of_round: impl Fn(u64) -> Vec<String> + Send + 'static,
    ) {
        let rounds = Arc::new(AtomicU64::new(0));
        let (counter, is_stopped) = (rounds.clone(), self.is_stopped.clone());
        let task = tokio::spawn(async move {
            let (mut session, mut round) = (None, 0);
            while !is_stopped.load(Ordering::Relaxed) {
                let statements = statements_of_round(round);
                let result = run_round(port, &mut session, &statements).await;
                if !result.as_ref().is_err_and(is_transient) {
                    let is_expected = match &result {
                        Err(SqlError::Server { code, .. }) => expected_error == Some(*code),
                        _ => expected_error.is_none(),
                    };
                    assert!(is_expected, "{statements:?}: {result:?}");
                    counter.fetch_add(1, Ordering::Relaxed);
                }
                round += 1;
                tokio::time::sleep(PAUSE).await;
            }
        });
        self.clients.push(Client { task, rounds });
    }

    /// Waits until every client has completed `count` further rounds.
    pub(super) async fn wait_for_rounds(&self, count: u64) {
        let rounds = |client: &Client| client.rounds.load(Ordering::Relaxed);
        let before: Vec<u64> = self.clients.iter().map(rounds).collect();
        for (client, before) in self.clients.iter().zip(before) {
            let has_progressed = eventually(TIMEOUT, async || {
                assert!(!client.task.is_finished(), "a client got a wrong result");
                rounds(client) >= before + count
            });
            assert!(has_progressed.await, "a client makes no progress");
        }
    }

    pub(super) async fn finish(self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.task.await.expect("a client got a wrong result");
        }
    }
}

/// Returns a transaction that changes both sets of tables alike, so that they stay equal whether it commits or not.
fn legal_transaction(tables: &TwinTables, writes: &[Writes], round: u64) -> Vec<String> {
    let old = (RESERVED_ROWS + 1 + round).to_string();
    let new = (ROWS + 1 + round).to_string();
    let chosen = writes[round as usize % writes.len()];
    let mut statements = vec!["BEGIN".to_owned()];
    for set in [&tables.online, &tables.plain] {
        for template in INSERT_TOP_DOWN.iter().chain(chosen) {
            statements.push(set.expand(&template.replace("$old", &old).replace("$new", &new)));
        }
    }
    statements.push("COMMIT".to_owned());
    statements
}

/// Runs statements until one fails, connecting first if necessary. After a transient error it closes the session, which
/// rolls back its transaction.
async fn run_round(
    port: u16,
    session: &mut Option<SqlClient>,
    statements: &[String],
) -> Result<(), SqlError> {
    let mut sql = match session.take() {
        Some(sql) => sql,
        None => SqlClient::connect(port).await?,
    };
    let mut result = Ok(());
    for statement in statements {
        result = sql.run_within(statement, TIMEOUT).await;
        if result.is_err() {
            break;
        }
    }
    if !result.as_ref().is_err_and(is_transient) {
        *session = Some(sql);
    }
    result
}
