//! Inspects what the threads of a replication applier are doing, and kills the sessions that block them.

use crate::session::accounts::CLONE_USER;
use crate::session::admin::{AdminSession, AdminSessionError};
use crate::session::process_list::ProcessListEntry;

/// The user of the receiver, coordinator and worker threads in the process list.
const REPLICATION_USER: &str = "system user";
/// States of the receiver and the coordinator, which keep connecting and moving events while the workers are stuck.
const RELAY_STATES: [&str; 8] = [
    "connecting to",
    "reconnecting after",
    "checking source version",
    "registering replica",
    "requesting binlog dump",
    "queueing source event",
    "flushing relay",
    "reading event from the relay log",
];
/// Thread states that indicate a wait for I/O, which a restart would not shorten.
const IO_WAIT_STATES: [&str; 2] = ["waiting for handler commit", "waiting for disk space"];
/// The states of threads that have run out of work. Any other wait state is more informative about
/// a stall.
const NO_WORK_STATES: [&str; 2] = ["waiting for source", "waiting for an event"];

/// The query for sessions that hold a metadata lock or row lock for which another thread is
/// waiting.
const BLOCKERS_SQL: &str = "SELECT PROCESSLIST_ID FROM performance_schema.threads WHERE THREAD_ID IN (\
    SELECT held.OWNER_THREAD_ID FROM performance_schema.metadata_locks held \
    JOIN performance_schema.metadata_locks wanted ON held.OBJECT_TYPE = wanted.OBJECT_TYPE \
    AND held.OBJECT_SCHEMA <=> wanted.OBJECT_SCHEMA AND held.OBJECT_NAME <=> wanted.OBJECT_NAME \
    WHERE held.LOCK_STATUS = 'GRANTED' AND wanted.LOCK_STATUS = 'PENDING' \
    UNION SELECT BLOCKING_THREAD_ID FROM performance_schema.data_lock_waits)";

/// A sample of the applier's threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplierThreadSample {
    pub state: ApplierState,
    /// The rows modified by the applier's open transactions and by those that crash recovery is rolling back. A change
    /// between two samples is progress, whatever the threads were doing at those instants.
    pub rows_modified: u64,
}

/// The combined state of all threads of the replication applier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplierState {
    /// A thread is executing something, or there is no evidence to the contrary.
    Working,
    /// No thread is working, and one waits for a lock. Holds the state of that thread.
    Blocked(String),
    /// All threads wait for events or for each other. Holds the state of one of them.
    Idle(String),
}

/// A row of `information_schema.innodb_trx`.
#[derive(Clone, Copy, Debug)]
struct InnodbTransaction {
    /// The connection id, or zero for a recovered or prepared XA transaction that has no session.
    session: u64,
    waits_for_lock: bool,
    rows_modified: u64,
}

impl AdminSession {
    /// Samples the applier's threads.
    pub async fn applier_activity(&mut self) -> Result<ApplierThreadSample, AdminSessionError> {
        let sessions = self.process_list().await?;
        if !sessions.iter().any(is_replication_thread) {
            return Ok(classify(&sessions, &[]));
        }
        let sql = "SELECT trx_mysql_thread_id, trx_state, trx_rows_modified FROM information_schema.innodb_trx";
        let transactions = self.collect_rows("list InnoDB's transactions", sql, |row| {
            Some(InnodbTransaction {
                session: row.text(0)?.parse().ok()?,
                waits_for_lock: row.text(1)? == "LOCK WAIT",
                rows_modified: row.text(2)?.parse().ok()?,
            })
        });
        let transactions: Vec<_> = transactions.await?;
        Ok(classify(&sessions, &transactions))
    }

    /// Describes the oldest client that holds a contended lock, with its last statement. That has no values, because
    /// monitoring tools can read the status.
    pub async fn describe_applier_blocker(&mut self) -> Result<Option<String>, AdminSessionError> {
        let sql = format!(
            "SELECT PROCESSLIST_ID, PROCESSLIST_USER, LEFT(DIGEST_TEXT, 200) FROM performance_schema.threads \
             LEFT JOIN performance_schema.events_statements_current USING (THREAD_ID) \
             WHERE PROCESSLIST_ID IN ({BLOCKERS_SQL}) AND NAME = 'thread/sql/one_connection' \
             ORDER BY PROCESSLIST_TIME DESC LIMIT 1"
        );
        let blockers = self.collect_rows("find the session that blocks the applier", &sql, |row| {
            let [id, user, statement] = row.texts();
            Some(format!("connection {id} of {user}: {statement}").replace(char::is_control, " "))
        });
        let mut blockers: Vec<String> = blockers.await?;
        Ok(blockers.pop())
    }

    /// Kills the sessions that hold contended locks, or all client sessions if the Performance Schema names none.
    /// Returns their number.
    pub async fn kill_applier_blockers(&mut self) -> Result<usize, AdminSessionError> {
        let action = "find the sessions that block the applier";
        let ids = self.collect_rows(action, BLOCKERS_SQL, |row| row.text(0)?.parse::<u64>().ok());
        let ids: Vec<u64> = ids.await?;
        let (own_id, mut blockers) = (self.id(), self.process_list().await?);
        blockers.retain(|session| {
            ids.contains(&session.id) && session.id != own_id && !is_replication_thread(session)
        });
        if blockers.is_empty() {
            return self.kill_client_sessions().await;
        }
        for blocker in &blockers {
            let action = "kill a session that blocks the applier";
            self.kill_session(action, blocker.id).await?;
        }
        Ok(blockers.len())
    }
}

fn is_replication_thread(session: &ProcessListEntry) -> bool {
    session.user == REPLICATION_USER
}

fn classify(
    sessions: &[ProcessListEntry],
    transactions: &[InnodbTransaction],
) -> ApplierThreadSample {
    let threads: Vec<_> = sessions
        .iter()
        .filter(|session| is_replication_thread(session))
        .collect();
    let is_applier_trx =
        |session| session == 0 || threads.iter().any(|thread| thread.id == session);
    let counted = transactions
        .iter()
        .filter(|trx| is_applier_trx(trx.session));
    let rows_modified = counted.fold(0, |sum: u64, trx| sum.wrapping_add(trx.rows_modified));
    // A clone pauses some transactions on its donor, but finishes without intervention.
    let is_donor = |session: &ProcessListEntry| {
        session.user == CLONE_USER || session.statement.starts_with("CLONE ")
    };
    let states = threads
        .iter()
        .map(|thread| thread_state(thread, transactions));
    let state = states.max_by_key(|state| match state {
        ApplierState::Working => 3,
        ApplierState::Blocked(_) => 2,
        ApplierState::Idle(state) => u8::from(!starts_with_any(state, &NO_WORK_STATES)),
    });
    ApplierThreadSample {
        state: state
            .filter(|_| !sessions.iter().any(is_donor))
            .unwrap_or(ApplierState::Working),
        rows_modified,
    }
}

fn thread_state(thread: &ProcessListEntry, transactions: &[InnodbTransaction]) -> ApplierState {
    // The process list shows a wait for a row lock as ordinary work.
    let mut thread_trxs = transactions.iter().filter(|trx| trx.session == thread.id);
    if thread_trxs.any(|trx| trx.waits_for_lock) {
        return ApplierState::Blocked("Waiting for row lock".to_owned());
    }
    let state = thread.state.to_ascii_lowercase();
    let waits = state.contains("waiting") && !starts_with_any(&state, &IO_WAIT_STATES);
    if waits && (state.ends_with(" lock") || state.ends_with("table flush")) {
        ApplierState::Blocked(thread.state.clone())
    } else if waits || starts_with_any(&state, &RELAY_STATES) {
        ApplierState::Idle(thread.state.clone())
    } else {
        ApplierState::Working
    }
}

fn starts_with_any(state: &str, prefixes: &[&str]) -> bool {
    let state = state.to_ascii_lowercase();
    prefixes.iter().any(|prefix| state.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    const METADATA_LOCK: &str = "Waiting for table metadata lock";
    const COMMIT_ORDER: &str = "Waiting for preceding transaction to commit";
    const NO_EVENT: &str = "Waiting for an event from Coordinator";
    const APPLYING: &str = "Applying batch of row changes (update)";

    /// Returns replication threads with ids from 1, and a busy client.
    fn sessions(states: &[&str]) -> Vec<ProcessListEntry> {
        let threads = states.iter().map(|state| (REPLICATION_USER, *state));
        let all = (1..).zip(threads.chain([("app", "executing")]));
        all.map(|(id, (user, state))| ProcessListEntry {
            id,
            user: user.to_owned(),
            command: "Query".to_owned(),
            state: state.to_owned(),
            statement: String::new(),
        })
        .collect()
    }

    #[test]
    fn one_working_thread_outweighs_all_waits() {
        let blocked = |state: &str| ApplierState::Blocked(state.to_owned());
        let idle = |state: &str| ApplierState::Idle(state.to_owned());
        let receiving = "Queueing source event to the relay log";
        let global_lock = "Waiting for global read lock";
        let reconnecting = "Reconnecting after a failed source event read";
        let stopping = "Waiting for workers to exit";
        let cases: [(&[&str], _); 8] = [
            (&[], ApplierState::Working),
            (&["altering table", METADATA_LOCK], ApplierState::Working),
            (&["waiting for handler commit"], ApplierState::Working),
            (&[METADATA_LOCK, COMMIT_ORDER], blocked(METADATA_LOCK)),
            (&[global_lock, receiving], blocked(global_lock)),
            (&[COMMIT_ORDER, NO_EVENT], idle(COMMIT_ORDER)),
            (&[reconnecting, stopping, COMMIT_ORDER], idle(COMMIT_ORDER)),
            (&[NO_EVENT], idle(NO_EVENT)),
        ];
        for (states, expected) in cases {
            assert_eq!(
                classify(&sessions(states), &[]).state,
                expected,
                "{states:?}"
            );
        }
    }

    #[test]
    fn row_lock_waits_and_recovered_transactions_are_read_from_innodb() {
        let trx = |session, waits_for_lock, rows_modified| InnodbTransaction {
            session,
            waits_for_lock,
            rows_modified,
        };
        let sessions = sessions(&[APPLYING]);
        let scanning = classify(&sessions, &[trx(1, false, 5), trx(2, true, 100)]);
        assert_eq!(
            (scanning.state, scanning.rows_modified),
            (ApplierState::Working, 5)
        );
        let waiting = classify(&sessions, &[trx(1, true, 5), trx(0, false, 20)]);
        assert!(matches!(waiting.state, ApplierState::Blocked(_)));
        assert_eq!(waiting.rows_modified, 25);
    }

    #[test]
    fn clone_donor_is_never_stalled() {
        let mut sessions = sessions(&["Waiting for backup lock"]);
        sessions[1].user = CLONE_USER.to_owned();
        assert_eq!(classify(&sessions, &[]).state, ApplierState::Working);
    }
}
