//! Runs a client's `ALTER TABLE` on a large table as an online schema change (decision 9).
//!
//! The primary's node performs the change while the client waits for its result. The session's own
//! backend connection is used to check the client's privileges, and to read the settings that
//! determine the meaning of the statement.

mod change;
mod several;

use std::io::Result as IoResult;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_mysql_wire::ServerError;
use quorate_types::Alteration;
use tokio::time::{sleep, timeout};

pub(super) use self::change::Change;
use super::{Carried, Over, Passed, ended};
use crate::packets::answer::error_code;
use crate::packets::ask::{Row, ask_row, say};
use crate::packets::frames::{HEADER_BYTES, packet, write};
use crate::packets::protocol::{COM_PING, COM_QUERY};
use crate::pump::Watch;
use crate::session::state::statement_id;
use crate::sql::alter::AlterStatement;
use crate::sql::reading::statements;
use crate::{AlterAnswer, TableChanges};

/// Query that the session runs repeatedly while it waits for the schema change. It makes the wait
/// visible in the process list, and lets `KILL QUERY` cancel the change.
const SLEEP: &str = "SELECT /*+ MAX_EXECUTION_TIME(60000) */ /* waits until Quorate has changed a table */ \
                     CAST(SLEEP(0.25) AS BINARY) LIMIT 1";
/// Delay before the wait query is sent again after an error.
const AFTER_ERROR: Duration = Duration::from_millis(250);
/// Errors with which the server rejects `ALGORITHM=INSTANT`: the change does not support it, or the
/// table has reached its limit of instant changes.
const NOT_INSTANT: [u16; 3] = [1845, 1846, 4092];
/// Name of a table that does not exist. DDL on it fails, but commits the open transaction first.
const NO_TABLE: &str = "`quorate_alter_none`.`none`";
/// Errors that report that a table does not exist, or that the client may not alter it.
const NOT_THERE: [u16; 4] = [1044, 1049, 1142, 1146];
const PARSE_ERROR: u16 = 1064;
const NOT_LOCKED: u16 = 1100;

/// The result of trying to run one statement as an online schema change.
enum Made {
    /// No online schema change is used: the statement must be sent to the server unchanged.
    Plain,
    /// The payload of the OK or error packet for the client.
    Answer(Vec<u8>),
    /// The backend connection was lost. If the change had already been requested, it is stored in
    /// the session.
    Lost,
}

impl<'p> Carried<'p> {
    /// Executes a command that contains `ALTER TABLE` or `CREATE INDEX`, either as an online schema
    /// change or directly on the server. `translated` is the command with the statement id that the
    /// current server uses.
    pub(super) async fn alter(&mut self, command: &[u8], own: &[u8]) -> Result<Passed, Over> {
        if !std::mem::take(&mut self.is_again) {
            // Refresh the state first: otherwise our own queries would consume the state changes
            // that the server has not reported since its last error.
            if self.followed.state.is_unsure() && self.make_sure().await.is_err() {
                self.waiting = Some(command.to_vec());
                return Ok(Passed::Lost);
            }
            self.followed.passed_to_server(command);
        }
        let (payload, state) = (&command[HEADER_BYTES..], &self.followed.state);
        let is_query = payload.first() == Some(&COM_QUERY);
        let is_known = is_query || statement_id(payload).is_some_and(|id| state.means_the_same(id));
        let text = state
            .text(payload)
            .filter(|_| is_known)
            .unwrap_or_default()
            .to_vec();
        let mut parts = statements(&text, state.escapes());
        // The server rejects an empty statement between two others as a syntax error, so such a
        // command is sent unchanged.
        if !text.starts_with(&parts.join(&b';')) {
            parts.clear();
        }
        let made = match (self.change.take(), parts.as_slice()) {
            (Some(change), _) => self.await_end(change).await?,
            (None, [one]) => self.alter_one(one).await?,
            (None, [_, ..]) if is_query => match self.alter_among(&parts).await? {
                Some(passed) => return Ok(passed),
                None => Made::Plain,
            },
            (None, _) => Made::Plain,
        };
        match made {
            Made::Plain if write(&mut self.server.io, own).await.is_ok() => Ok(Passed::On),
            Made::Answer(answer) => {
                self.tell(&packet(1, &answer)).await?;
                self.followed.state.miss();
                Ok(Passed::On)
            }
            Made::Plain | Made::Lost => {
                // If no change is pending, the Raft log determines the outcome, as for any other
                // command.
                self.is_again = self.change.is_some();
                self.waiting = self.is_again.then(|| command.to_vec());
                Ok(Passed::Lost)
            }
        }
    }

    fn changes(&self) -> &'p dyn TableChanges {
        let changes = self.proxy.parts.table_changes.as_deref();
        changes.expect("ALTER statements are intercepted only if online schema changes are enabled")
    }

    async fn alter_one(&mut self, text: &[u8]) -> Result<Made, Over> {
        let Some(statement) = AlterStatement::parse(text, self.followed.state.escapes()) else {
            return Ok(Made::Plain);
        };
        let alteration = match self.meaning(&statement, text).await {
            Ok(Some(alteration)) => alteration,
            Ok(None) => return Ok(Made::Plain),
            Err(_) => return Ok(Made::Lost),
        };
        let name = [&alteration.schema, &alteration.table]
            .map(|name| format!("`{}`", name.replace('`', "``")));
        let name = name.join(".");
        let mut change = Box::new(Change::new(self.changes(), alteration));
        // Most tables are small. Check that first, so that their statements are not delayed.
        let first = change.look(self.changes()).await;
        if first == Some(AlterAnswer::Plain) {
            return Ok(Made::Plain);
        }
        match self.is_open_to_others(&name).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => return Ok(Made::Plain),
            Ok(Err(error)) => return Ok(Made::Answer(error)),
            Err(_) => return Ok(Made::Lost),
        }
        if first != Some(AlterAnswer::NextStep) {
            // An earlier change must finish first, and may need locks that this session's
            // transaction holds. DDL on a missing table commits the transaction, as the client's
            // statement would.
            if let Some(made) = self
                .try_statement(&statement.instant(NO_TABLE), &NOT_THERE)
                .await?
            {
                return Ok(made);
            }
            match self.wait_for(&mut change).await? {
                Some(AlterAnswer::NextStep) => {}
                Some(AlterAnswer::Failed(error)) => return Ok(Made::Answer(error.to_payload())),
                Some(_) => return Ok(Made::Plain),
                None => return Ok(Made::Lost),
            }
        }
        // The server checks the privileges and the table definition before it rejects
        // `ALGORITHM=INSTANT`.
        if let Some(made) = self
            .try_statement(&statement.instant(&name), &NOT_INSTANT)
            .await?
        {
            return Ok(made);
        }
        change.is_allowed();
        self.await_end(change).await
    }

    /// Executes a variant of the client's statement. Returns `None` if it fails with one of
    /// `expected_errors`, in which case the online schema change can proceed.
    async fn try_statement(&mut self, sql: &str, goes_on: &[u16]) -> Result<Option<Made>, Over> {
        let query = self.followed.state.query(sql);
        let Some(answer) = self.unless_lost(async |io| say(io, &query).await).await? else {
            return Ok(Some(Made::Lost));
        };
        Ok(match error_code(&answer) {
            Some(PARSE_ERROR) => Some(Made::Plain),
            Some(code) if goes_on.contains(&code) => {
                // Like all DDL, the statement committed the open transaction, but an error packet
                // does not report that.
                self.followed.state.lose_transaction();
                self.followed.state.miss();
                None
            }
            _ => Some(Made::Answer(answer)),
        })
    }

    /// Runs one of the proxy's own queries in the session. Returns a row or the payload of the
    /// error packet.
    async fn ask_own(&mut self, sql: &str) -> IoResult<Result<Row, Vec<u8>>> {
        let state = &mut self.followed.state;
        state.lose_found_rows();
        ask_row(&mut self.server.io, &state.query(sql), state.capabilities()).await
    }

    /// Resolves the statement against the session's default database and settings. Returns `None`
    /// if the node might interpret it differently from the server.
    async fn meaning(
        &mut self,
        statement: &AlterStatement<'_>,
        text: &[u8],
    ) -> IoResult<Option<Alteration>> {
        let names = self.changes().settings();
        let settings = names
            .iter()
            .map(|name| format!(", CAST(@@SESSION.{name} AS BINARY)"));
        // Cast the values to binary, so that they are not converted to the client's character set.
        let sql = format!(
            "SELECT CAST(DATABASE() AS BINARY), CAST(@@character_set_client AS BINARY){} LIMIT 1",
            settings.collect::<String>()
        );
        let row = self.ask_own(&sql).await?.unwrap_or_default();
        let mut values = row.into_iter().map(|value| String::from_utf8(value?).ok());
        let (database, charset) = (values.next().flatten(), values.next().flatten());
        let is_utf8 = charset.is_some_and(|name| name.starts_with("utf8"));
        // The schema name must be ASCII or UTF-8 too, even if it is the default database, because
        // it appears in our own queries.
        let schema = statement.schema.clone().or(database);
        let schema = schema.filter(|schema| is_utf8 || schema.is_ascii() && text.is_ascii());
        let settings = names
            .iter()
            .map(|name| Some(((*name).to_owned(), values.next()??)));
        Ok(schema
            .zip(settings.collect())
            .map(|(schema, settings)| Alteration {
                schema,
                table: statement.table.clone(),
                change: statement.change(),
                settings,
            }))
    }

    /// Returns whether other sessions can access the table that `name` refers to: it is not a
    /// temporary table, and this session has no `LOCK TABLES` in effect. The inner error is an
    /// error packet to return to the client.
    async fn is_open_to_others(&mut self, name: &str) -> IoResult<Result<bool, Vec<u8>>> {
        let ends_it = |error: &[u8]| {
            let stops = [ServerError::INTERRUPTED, ServerError::LOCK_WAIT_TIMEOUT];
            error_code(error).is_some_and(|code| stops.contains(&code))
        };
        match self.ask_own(&format!("SHOW CREATE TABLE {name}")).await? {
            Ok(row) if matches!(row.get(1), Some(Some(text)) if text.starts_with(b"CREATE TABLE ")) =>
                {}
            Err(error) if ends_it(&error) => return Ok(Err(error)),
            _ => return Ok(Ok(false)),
        }
        // Under `LOCK TABLES`, reading through an alias that was not locked fails with error 1100.
        // Other errors are ignored: an account that may not read the table cannot lock it either.
        let under_another_name = format!("SELECT 1 FROM {name} AS quorate_asks LIMIT 0");
        Ok(match self.ask_own(&under_another_name).await? {
            Err(error) if ends_it(&error) => Err(error),
            Err(error) => Ok(error_code(&error) != Some(NOT_LOCKED)),
            Ok(_) => Ok(true),
        })
    }

    /// Waits until the schema change has finished, and returns the response for the client.
    async fn await_end(&mut self, mut change: Box<Change>) -> Result<Made, Over> {
        let made = match self.wait_for(&mut change).await? {
            Some(AlterAnswer::Plain) => return Ok(Made::Plain),
            Some(AlterAnswer::Failed(error)) => return Ok(Made::Answer(error.to_payload())),
            // The OK packet of a ping has the session's status flags, so it can serve as the
            // response.
            Some(AlterAnswer::Changed) => say(&mut self.server.io, &[COM_PING]).await.ok(),
            Some(_) => return Err(Over::Told("primary_changed", change.in_words(None))),
            None => None,
        };
        self.change = made.is_none().then_some(change);
        Ok(made.map_or(Made::Lost, Made::Answer))
    }

    /// Drives the schema change until there is a result for the client, running the wait query in
    /// the meantime. Returns `None` if the backend connection is lost.
    async fn wait_for(&mut self, change: &mut Change) -> Result<Option<AlterAnswer>, Over> {
        let (changes, state) = (self.changes(), &self.followed.state);
        let (question, capabilities) = (state.query(SLEEP), state.capabilities());
        let (is_killed, is_over) = (AtomicBool::new(change.is_stopped), AtomicBool::new(false));
        // Mark the session idle, because a switchover need not wait for the change.
        if let Some((_, activity)) = &mut self.followed.holding {
            activity.set(false);
        }
        let waited = self.unless_lost(async |io| {
            let goes_on = async {
                let answer = change.go_on(changes, &is_killed).await;
                is_over.store(true, Ordering::Relaxed);
                Ok(answer)
            };
            let sleeps = async {
                while !is_over.load(Ordering::Relaxed) {
                    let was_killed = match ask_row(io, &question, capabilities).await? {
                        Ok(row) => row == [Some(b"1".to_vec())],
                        Err(error) if error_code(&error) == Some(ServerError::INTERRUPTED) => true,
                        // The account may have exceeded its query limit.
                        Err(_) => {
                            sleep(AFTER_ERROR).await;
                            false
                        }
                    };
                    is_killed.fetch_or(was_killed, Ordering::Relaxed);
                }
                IoResult::Ok(())
            };
            Ok(tokio::try_join!(goes_on, sleeps)?.0)
        });
        let waited = waited.await;
        change.is_stopped = is_killed.into_inner();
        self.followed.note_activity();
        waited
    }

    /// Runs `exchange` on the backend connection. Returns `None` if that connection is lost first,
    /// and an error if the client disconnects.
    async fn unless_lost<T>(
        &mut self,
        talk: impl AsyncFnOnce(&mut quorate_net::BoxIo) -> IoResult<T>,
    ) -> Result<Option<T>, Over> {
        tokio::select! {
            biased;
            () = self.proxy.served_no_more(self.server.served_by) => Ok(None),
            done = talk(&mut self.server.io) => Ok(done.ok()),
            () = ended(&mut self.up, &mut self.client) => Err(Over::Quietly("client")),
        }
    }

    /// Cancels the pending schema change of a session that is being closed, and adds its outcome to
    /// the error for the client.
    ///
    /// A session that is closed with its server loses its locks, so its change is cancelled like
    /// any running statement. If the client disconnected instead, the change continues, as in
    /// MySQL.
    pub(super) async fn give_change_up(&mut self, over: Over) -> Over {
        let Some(mut change) = self.change.take() else {
            return over;
        };
        // The outcome of the change replaces the advice to check an unanswered commit.
        let (reason, cause) = match over {
            Over::Told(reason, cause) | Over::NotMigrated { reason, cause, .. } => (reason, cause),
            Over::Quietly(reason) => return Over::Quietly(reason),
        };
        let stops = AtomicBool::new(true);
        let stopped = change.go_on(self.changes(), &stops);
        let answer = timeout(self.proxy.parts.settings.wait_max, stopped).await;
        Over::Told(
            reason,
            format!("{} {cause}", change.in_words(answer.ok().as_ref())),
        )
    }
}
