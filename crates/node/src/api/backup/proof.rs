//! Checksums of the tables that a copy has, by which a restore proves itself.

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

/// How often a moment without writes is looked for. On a replica each try holds the applier up for a second at most.
const TRIES: u32 = 5;
const BEFORE_NEXT_TRY: Duration = Duration::from_millis(200);
/// Commits of a primary are seen a little before they are in `gtid_executed`.
const SETTLE: Duration = Duration::from_millis(50);
/// So much time passes between two looks whether a checksum is in somebody's way.
const LOOK: Duration = Duration::from_millis(200);
/// This bounds what takes a moment unless something is wrong.
const STEP_MAX: Duration = Duration::from_secs(5);

/// A snapshot of all tables, of a moment just after the copy was made.
pub(super) struct Proof {
    session: Session,
    watching: Session,
    /// The smallest comes first.
    tables: Vec<TableName>,
    executed: GtidSet,
}

impl Proof {
    /// None if the server is never still, or refuses: a copy is good without.
    pub(super) async fn begin<N: Net, H: Host>(
        context: &Context,
        server: &Server<N, H>,
    ) -> Option<Self> {
        let mut held = BTreeSet::new();
        for _ in 0..TRIES {
            match timeout(STEP_MAX, look(context, server, &mut held)).await {
                Ok(Ok(Some(proof))) => return Some(proof),
                Ok(Ok(None)) => {}
                Ok(Err(error)) => tracing::debug!("no snapshot of all tables: {}", chain(&error)),
                Err(_) => break,
            }
            sleep(BEFORE_NEXT_TRY).await;
        }
        tracing::info!("the backup gets no checksums of tables: the server is never still");
        None
    }

    /// Gives the id of the session that reads the tables.
    pub(super) fn id(&self) -> u64 {
        self.session.id()
    }

    /// Reads one table after the other, until it is dropped.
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
                // It was changed since, or something waits for it.
                Err(error) if error.session_is_usable() => {}
                Err(_) => return,
            }
        }
    }
}

/// A snapshot, if nothing is committed around it. `held` are tables that somebody does not let go of.
async fn look<N: Net, H: Host>(
    context: &Context,
    server: &Server<N, H>,
    held: &mut BTreeSet<TableName>,
) -> Result<Option<Proof>, ControlError> {
    let session = || async {
        let session = server.session().await;
        session.map_err(|_| ControlError::Answer {
            what: "log in for checksums",
        })
    };
    let (mut session, mut watching, mut locking) =
        (session().await?, session().await?, session().await?);
    let mut tables = watching.tables_by_size().await?;
    tables.retain(|table| !held.contains(table));
    if tables.is_empty() {
        return Ok(None);
    }
    // Nobody but the applier waits for a lock there. On a primary clients would.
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

/// Ends early if something waits for a table.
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
