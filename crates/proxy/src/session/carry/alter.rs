//! An `ALTER TABLE` of a large table: the primary's node makes it in small steps, and the client waits for its end
//! (decision 9). The session's own server says whether the client may do it, and what the statement means.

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

/// What the session executes meanwhile: people see it among the processes, and `KILL QUERY` ends it.
const SLEEP: &str = "SELECT /*+ MAX_EXECUTION_TIME(60000) */ /* waits until Quorate has changed a table */ \
                     CAST(SLEEP(0.25) AS BINARY) LIMIT 1";
const AFTER_ERROR: Duration = Duration::from_millis(250);
/// The server cannot make a change at once, or not once more.
const NOT_INSTANT: [u16; 3] = [1845, 1846, 4092];
const NO_TABLE: &str = "`quorate_alter_none`.`none`";
/// The client may not change that one, or there is none.
const NOT_THERE: [u16; 4] = [1044, 1049, 1142, 1146];
const PARSE_ERROR: u16 = 1064;
const NOT_LOCKED: u16 = 1100;

/// What comes of one statement.
enum Made {
    /// It goes to the server as it is.
    Plain,
    /// An OK or an error, without a header.
    Answer(Vec<u8>),
    /// With its server. If a change was ordered by then, the session has it.
    Lost,
}

impl<'p> Carried<'p> {
    /// Has a command with such a statement executed in one way or the other. `own` is the command as this server
    /// understands it.
    pub(super) async fn alter(&mut self, command: &[u8], own: &[u8]) -> Result<Passed, Over> {
        if !std::mem::take(&mut self.is_again) {
            // Our questions would take what the server has to tell since its last error.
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
        // The server takes an empty one between others for a mistake.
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
                // Without a change the log tells what became of the command, as of any other.
                self.is_again = self.change.is_some();
                self.waiting = self.is_again.then(|| command.to_vec());
                Ok(Passed::Lost)
            }
        }
    }

    fn changes(&self) -> &'p dyn TableChanges {
        let changes = self.proxy.parts.table_changes.as_deref();
        changes.expect("only then statements are looked at")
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
        // Most tables are small, and their statements wait for nothing.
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
            // The change that it waits for needs the locks of its transaction. This commits it as the statement would.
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
        // The server checks privileges and definition before it says that it cannot do it at once.
        if let Some(made) = self
            .try_statement(&statement.instant(&name), &NOT_INSTANT)
            .await?
        {
            return Ok(made);
        }
        change.is_allowed();
        self.await_end(change).await
    }

    /// Has the server execute a form of the client's statement. None if it fails with one of these errors.
    async fn try_statement(&mut self, sql: &str, goes_on: &[u16]) -> Result<Option<Made>, Over> {
        let query = self.followed.state.query(sql);
        let Some(answer) = self.unless_lost(async |io| say(io, &query).await).await? else {
            return Ok(Some(Made::Lost));
        };
        Ok(match error_code(&answer) {
            Some(PARSE_ERROR) => Some(Made::Plain),
            Some(code) if goes_on.contains(&code) => {
                // Like every definition it has committed the open transaction, which an error does not tell.
                self.followed.state.lose_transaction();
                self.followed.state.miss();
                None
            }
            _ => Some(Made::Answer(answer)),
        })
    }

    async fn ask_own(&mut self, sql: &str) -> IoResult<Result<Row, Vec<u8>>> {
        let state = &mut self.followed.state;
        state.lose_found_rows();
        ask_row(&mut self.server.io, &state.query(sql), state.capabilities()).await
    }

    /// What the statement means in this session. None if the node would not read it as the server does.
    async fn meaning(
        &mut self,
        statement: &AlterStatement<'_>,
        text: &[u8],
    ) -> IoResult<Option<Alteration>> {
        let names = self.changes().settings();
        let settings = names
            .iter()
            .map(|name| format!(", CAST(@@SESSION.{name} AS BINARY)"));
        // As bytes they are not converted for the client.
        let sql = format!(
            "SELECT CAST(DATABASE() AS BINARY), CAST(@@character_set_client AS BINARY){} LIMIT 1",
            settings.collect::<String>()
        );
        let row = self.ask_own(&sql).await?.unwrap_or_default();
        let mut values = row.into_iter().map(|value| String::from_utf8(value?).ok());
        let (database, charset) = (values.next().flatten(), values.next().flatten());
        let is_utf8 = charset.is_some_and(|name| name.starts_with("utf8"));
        // Our questions have the name of the default database in them.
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

    /// Whether the name means the table that other sessions see, and this one keeps nobody from it: it is no temporary
    /// table, and `LOCK TABLES` is not in force. An error is the statement's answer.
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
        // Nobody has locked it under this name. Who may not read a table cannot lock it.
        let under_another_name = format!("SELECT 1 FROM {name} AS quorate_asks LIMIT 0");
        Ok(match self.ask_own(&under_another_name).await? {
            Err(error) if ends_it(&error) => Err(error),
            Err(error) => Ok(error_code(&error) != Some(NOT_LOCKED)),
            Ok(_) => Ok(true),
        })
    }

    /// Waits until the change has ended.
    async fn await_end(&mut self, mut change: Box<Change>) -> Result<Made, Over> {
        let made = match self.wait_for(&mut change).await? {
            Some(AlterAnswer::Plain) => return Ok(Made::Plain),
            Some(AlterAnswer::Failed(error)) => return Ok(Made::Answer(error.to_payload())),
            // That has the session's flags.
            Some(AlterAnswer::Changed) => say(&mut self.server.io, &[COM_PING]).await.ok(),
            Some(_) => return Err(Over::Told("primary_changed", change.in_words(None))),
            None => None,
        };
        self.change = made.is_none().then_some(change);
        Ok(made.map_or(Made::Lost, Made::Answer))
    }

    /// Has the change go on to its next answer that is for the client. None if the server is lost meanwhile.
    async fn wait_for(&mut self, change: &mut Change) -> Result<Option<AlterAnswer>, Over> {
        let (changes, state) = (self.changes(), &self.followed.state);
        let (question, capabilities) = (state.query(SLEEP), state.capabilities());
        let (is_killed, is_over) = (AtomicBool::new(change.is_stopped), AtomicBool::new(false));
        // A switchover need not wait for it.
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
                        // The account may have used up its queries.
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

    /// Talks to the server for as long as it serves and the client is there. None if the server is lost.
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

    /// A session that ends with its server takes its change with it, as it does any statement: its locks are gone. One
    /// whose client left does not, as with MySQL.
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
