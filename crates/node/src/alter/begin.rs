//! The beginning of a change: whether it needs a copy at all, and the new table.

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

/// How often a change that the server makes at once is tried while others hold the table.
const TRIES: u32 = 20;
/// XA transactions that were prepared before the first row was copied must be decided.
const DECIDED_MAX: Duration = Duration::from_secs(10);

/// What came of a beginning.
pub(super) enum Begun {
    Runs(Box<Change>),
    AtOnce,
    /// Only a plain `ALTER TABLE` can do it: why, and its cost.
    Unsuitable(String),
}

impl<N: Net> Worker<N> {
    /// A client with a ticket has found out already that the server does not make the change at once. Whatever is
    /// done plainly for it, its own session does.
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
                "{table} cannot be changed while it is in use: {why}. A plain ALTER TABLE would write about {} MiB on \
                 each server, and until the replicas have done so, none can take over",
                found.bytes >> 20
            ))),
        }
    }

    /// Makes the change if the server touches no row for it.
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

    /// Nobody waits behind it for longer than a moment.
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
            "a transaction has held {} all the time: end it first",
            found.name
        );
        Err(Failure::given_up(why))
    }

    /// It also makes it in the place of one that is of no use any more.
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
            .run("begin to copy", "COMMIT")
            .await
            .map_err(Failure::unclear)?;
        Ok(Ok((change, copy)))
    }

    /// The last entry of the log, once the server has everything up to there.
    async fn executed(&self, session: &mut Session) -> Result<LogIndex, Failure> {
        let state = self.context.applied_state();
        match session
            .executes(&state.accepted, DECIDED_MAX.as_secs_f64())
            .await?
        {
            true => Ok(state.index()),
            false => Err(Failure::Interrupted(
                "the server is behind its log".to_owned(),
            )),
        }
    }
}

/// Returns when the XA transactions that are prepared now are no more.
async fn decided(session: &mut Session) -> Result<(), Failure> {
    let what = "look for prepared XA transactions";
    let first = session.run(what, "XA RECOVER").await?.rows;
    let until = Instant::now() + DECIDED_MAX;
    loop {
        let now = session.run(what, "XA RECOVER").await?.rows;
        if !now.iter().any(|row| first.contains(row)) {
            return Ok(());
        }
        if Instant::now() > until {
            let why = "an XA transaction is prepared: commit it or roll it back first";
            return Err(Failure::given_up(why));
        }
        sleep(LOOK).await;
    }
}
