//! Starts an online schema change: decides whether the table must be copied at all, and creates the
//! shadow table.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_mysqld::{AlterError, FoundTable, OwnSchema, Session, TableCopy, TableName, Trial};
use quorate_net::Net;
use quorate_types::{Alteration, LogIndex};
use tokio::time::{Instant, sleep};

use super::change::{Change, Copied, Ending, Failure, Place};
use super::finish::stopped_after;
use super::worker::Worker;
use super::{LOCK_WAIT, LOOK};

/// How many times a metadata-only `ALTER TABLE` is attempted while other transactions hold the
/// table.
const TRIES: u32 = 20;
/// The timeout for each wait before the first row is copied: for prepared XA transactions to commit
/// or roll back, and for mysqld to execute the accepted transactions.
const DECIDED_MAX: Duration = Duration::from_secs(10);

/// The result of trying to start an online schema change.
pub(super) enum Begun {
    /// The shadow table was created, and the copy can begin.
    Runs(Box<Change>),
    /// The table was altered directly, without a shadow table.
    AtOnce,
    /// Only a plain `ALTER TABLE` can make the change. The message gives the reason and the cost.
    Unsuitable(String),
}

impl<N: Net> Worker<N> {
    /// Starts a schema change. An empty `ticket` means an admin request, which is executed directly
    /// if it needs no copy.
    ///
    /// A request with a ticket comes from the proxy, which has already established that the change
    /// needs a copy. If a plain `ALTER TABLE` is required, the client's own session runs it.
    pub(super) async fn begin(
        &self,
        alteration: &Alteration,
        ticket: &str,
        earlier: Vec<(String, Ending)>,
    ) -> Result<Begun, Failure> {
        let mut session = self.copying_session().await?;
        let found = FoundTable::find(&mut session, &TableName::of(alteration)).await?;
        let table = &found.name;
        let is_operator_s = ticket.is_empty();
        if is_operator_s && self.needs_no_copy(&mut session, &found, alteration).await? {
            return Ok(Begun::AtOnce);
        }
        let started_ms = self.context.clock.wall_ms();
        let begun = Change {
            id: started_ms,
            ticket: ticket.to_owned(),
            cluster: self.context.cluster.0,
            schema: table.schema.clone(),
            table: table.table.clone(),
            change: alteration.change.clone(),
            settings: alteration.settings.clone(),
            started_s: started_ms / 1000,
            followed: Place::default(),
            made: false,
            copied: Copied::None,
            rows: 0,
            rows_in_all: found.rows,
            paused: false,
            ended: None,
            earlier,
        };
        self.holds.store(0, Ordering::Relaxed);
        match self.make_new_table(&mut session, begun).await? {
            Ok((begun, _)) => Ok(Begun::Runs(Box::new(begun))),
            Err(AlterError::Server(error)) => Err(error.into()),
            Err(_) if is_operator_s && found.is_small() => {
                found.change_plainly(&mut session, alteration).await?;
                Ok(Begun::AtOnce)
            }
            Err(why) => Ok(Begun::Unsuitable(format!(
                "{table} cannot be altered online: {why}. A plain ALTER TABLE would write about {} \
                 MiB on each server, and no replica could take over until it has finished",
                found.bytes >> 20
            ))),
        }
    }

    /// Alters the table directly if that changes only metadata. Returns whether it did.
    async fn needs_no_copy(
        &self,
        session: &mut Session,
        found: &FoundTable,
        alteration: &Alteration,
    ) -> Result<bool, Failure> {
        if Trial::names_algorithm(alteration) {
            return Ok(false);
        }
        Ok(self
            .change_at_once(session, found, (alteration, "INSTANT"))
            .await?
            || Trial::touches_no_row(&mut self.session().await?, alteration).await?
                && self
                    .change_at_once(session, found, (alteration, "INPLACE"))
                    .await?)
    }

    /// Runs the `ALTER TABLE` with the given `ALGORITHM`, and returns false if the server does not
    /// support that. An attempt is killed after [`LOCK_WAIT`] and retried, so that other statements
    /// are blocked only briefly.
    async fn change_at_once(
        &self,
        session: &mut Session,
        found: &FoundTable,
        (alteration, algorithm): (&Alteration, &str),
    ) -> Result<bool, Failure> {
        let mut other = self.session().await?;
        for tries in 0..TRIES {
            let id = session.id();
            let changes = pin!(found.change_by(session, alteration, algorithm));
            match stopped_after(LOCK_WAIT, (&mut other, id), changes).await? {
                Err(error) if error.server_code() == Some(ServerError::INTERRUPTED) => {
                    sleep(LOCK_WAIT * (tries + 1)).await;
                }
                done => return Ok(done?),
            }
        }
        let why = format!(
            "failed to lock {}: a transaction held it during every attempt; commit or roll back \
             that transaction first",
            found.name
        );
        Err(Failure::given_up(why))
    }

    /// Creates the shadow table and resets the progress, replacing any earlier shadow table. The
    /// inner error means that the table could not be created.
    pub(super) async fn make_new_table(
        &self,
        session: &mut Session,
        mut change: Change,
    ) -> Result<Result<(Change, TableCopy), AlterError>, Failure> {
        (change.made, change.copied, change.rows) = (false, Copied::None, 0);
        change.followed = Place {
            next: self.executed(session).await?.next().0,
            ..Place::default()
        };
        decided(session).await?;
        change.followed.known_from = self.executed(session).await?.next().0;
        let alteration = change.alteration();
        let made = TableCopy::begin(session, &alteration, change.started_s, &change.note()).await;
        let copy = match made {
            Ok(copy) => copy,
            Err(error) => return Ok(Err(error)),
        };
        change.made = true;
        OwnSchema::write_note(session, &change.note())
            .await
            .map_err(Failure::unclear)?;
        session
            .run("commit the start of the online schema change", "COMMIT")
            .await
            .map_err(Failure::unclear)?;
        Ok(Ok((change, copy)))
    }

    /// Returns the index of the last applied log entry, after waiting until mysqld has executed all
    /// transactions up to it.
    async fn executed(&self, session: &mut Session) -> Result<LogIndex, Failure> {
        let state = self.context.applied_state();
        match session
            .executes(&state.accepted, DECIDED_MAX.as_secs_f64())
            .await?
        {
            true => Ok(state.index()),
            false => Err(Failure::Interrupted(
                "timed out waiting for mysqld to execute the accepted transactions".to_owned(),
            )),
        }
    }
}

/// Waits until all XA transactions that are currently prepared have been committed or rolled back.
async fn decided(session: &mut Session) -> Result<(), Failure> {
    let what = "list prepared XA transactions";
    let first = session.run(what, "XA RECOVER").await?.rows;
    let until = Instant::now() + DECIDED_MAX;
    loop {
        let now = session.run(what, "XA RECOVER").await?.rows;
        if !now.iter().any(|row| first.contains(row)) {
            return Ok(());
        }
        if Instant::now() > until {
            let why = "a prepared XA transaction blocks the online schema change; commit it or \
                 roll it back first";
            return Err(Failure::given_up(why));
        }
        sleep(LOOK).await;
    }
}
