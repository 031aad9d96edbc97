//! Computes table checksums to store with a backup, so that a test restore can verify the restored
//! data.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use quorate_mysqld::{ControlError, Host, Session, TableName};
use quorate_net::Net;
use quorate_role::Phase;
use quorate_types::{GtidSet, chain};
use quorate_wire::v1::{CopyEnd, TableRows};
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::server::Server;

/// Number of attempts to open a snapshot while no transaction commits. On a replica, each attempt
/// blocks the applier for at most one second.
const TRIES: u32 = 5;
const BEFORE_NEXT_TRY: Duration = Duration::from_millis(200);
/// How long to wait after opening a snapshot on a primary, where a commit becomes visible shortly
/// before it appears in `gtid_executed`.
const SETTLE: Duration = Duration::from_millis(50);
/// Interval between checks whether a running checksum query blocks another session.
const LOOK: Duration = Duration::from_millis(200);
/// Timeout for one attempt to open a snapshot, which normally takes very little time.
const STEP_MAX: Duration = Duration::from_secs(5);

/// A consistent snapshot of all tables at a known GTID set, opened just after the backup was taken.
pub(super) struct Proof {
    session: Session,
    watching: Session,
    /// The tables to checksum, smallest first.
    tables: Vec<TableName>,
    executed: GtidSet,
}

impl Proof {
    /// Opens the snapshot. Returns `None` if every attempt overlaps with a commit or fails; the
    /// backup is also valid without checksums.
    pub(super) async fn begin<N: Net, H: Host>(
        context: &Context,
        server: &Server<N, H>,
    ) -> Option<Self> {
        let mut held = BTreeSet::new();
        for _ in 0..TRIES {
            match timeout(STEP_MAX, look(context, server, &mut held)).await {
                Ok(Ok(Some(proof))) => return Some(proof),
                Ok(Ok(None)) => {}
                Ok(Err(error)) => tracing::debug!(error = %chain(&error), "snapshot failed"),
                Err(_) => break,
            }
            sleep(BEFORE_NEXT_TRY).await;
        }
        tracing::info!("backup will have no table checksums: no consistent snapshot available");
        None
    }

    /// Returns the connection id of the session that reads the tables.
    pub(super) fn id(&self) -> u64 {
        self.session.id()
    }

    /// Computes the checksum of each table in turn and adds it to `end`. If the future is dropped,
    /// `end` keeps the checksums computed so far.
    pub(super) async fn read(mut self, end: &mut CopyEnd) {
        end.executed_gtid_set = self.executed.to_wire().into();
        for table in &self.tables {
            let rows = checksum(&mut self.session, &mut self.watching, table).await;
            match rows {
                Ok(rows) => end.tables.push(TableRows {
                    schema: table.schema.clone(),
                    table: table.table.clone(),
                    rows,
                }),
                // Skip the table: it was altered after the snapshot, or the query was killed
                // because it blocked another session.
                Err(error) if error.session_is_usable() => {}
                Err(_) => return,
            }
        }
    }
}

/// Tries once to open a snapshot. Returns `None` if a transaction committed meanwhile. Tables in
/// `held` are skipped; tables that other transactions keep locked are added to it.
async fn look<N: Net, H: Host>(
    context: &Context,
    server: &Server<N, H>,
    held: &mut BTreeSet<TableName>,
) -> Result<Option<Proof>, ControlError> {
    let session = || async {
        let session = server.session().await;
        session.map_err(|_| ControlError::Answer {
            what: "open a session for table checksums",
        })
    };
    let (mut session, mut watching, mut locking) =
        (session().await?, session().await?, session().await?);
    let mut tables = watching.tables_by_size().await?;
    tables.retain(|table| !held.contains(table));
    if tables.is_empty() {
        return Ok(None);
    }
    // Lock the tables only on a replica, where that blocks just the applier. On a primary it would
    // block clients.
    let locks = context.phase() == Phase::Replica;
    if locks {
        let before = watching.held_tables().await?;
        match locking.lock_tables(&tables).await {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(error) => {
                let still = watching.held_tables().await?;
                held.extend(before.intersection(&still).map(|(table, _)| table.clone()));
                return Err(error);
            }
        }
    }
    let before = watching.gtid_executed().await?;
    let longest = context.config.verify.table_max;
    session.begin_snapshot(longest).await?;
    if !locks {
        sleep(SETTLE).await;
    }
    let executed = watching.gtid_executed().await?;
    locking.unlock_table().await?;
    Ok((before == executed).then_some(Proof {
        session,
        watching,
        tables,
        executed,
    }))
}

/// Computes the checksum of one table. Kills the query if any session is waiting for a table lock.
async fn checksum(
    session: &mut Session,
    watching: &mut Session,
    table: &TableName,
) -> Result<String, ControlError> {
    let id = session.id();
    let mut reading = pin!(session.checksum_in_turn(table));
    loop {
        tokio::select! {
            biased;
            read = &mut reading => return read,
            () = sleep(LOOK) => {}
        }
        if watching.somebody_waits_for_a_table().await? {
            watching.stop_statement(id).await?;
        }
    }
}
