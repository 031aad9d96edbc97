//! Checks a client's responses against the Raft log. It knows MySQL's rules for transactions and the manual's rules
//! for errors, and nothing of the proxy's state.

use super::client::Response;
use super::cluster::{Loss, Transaction};
use super::script::{Command, Pace, Script};
use crate::Cancellation;

#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) command: Command,
    pub(super) response: Response,
    /// Whether the response began with something else than its last packet.
    pub(super) is_partial: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KillResult {
    /// A server accepted the `KILL`, which was sent while the client was waiting for its statement.
    Accepted,
    /// The `KILL` was refused, or found no statement.
    Missed,
    /// The server was lost before anyone could know.
    Unknown,
}

/// Everything that the clients of a run have seen.
#[derive(Debug, Default)]
pub(super) struct Observation {
    pub(super) login_error: Option<String>,
    pub(super) exchanges: Vec<Exchange>,
    pub(super) kill: Option<KillResult>,
}

#[derive(Debug, thiserror::Error)]
#[error("command {position}: {rule}")]
pub(super) struct Violation {
    position: usize,
    rule: &'static str,
}

pub(super) fn closes_session(response: &Response) -> bool {
    matches!(
        response,
        Response::Closed
            | Response::Error {
                code: 2006 | 2013,
                ..
            }
    )
}

/// The session as its client knows it.
#[derive(Default)]
struct Session {
    is_manual: bool,
    has_begun: bool,
    /// Whether the client has had a result or an error in its transaction.
    has_results: bool,
    /// Whether the client has had error 1213 in a transaction that it has yet to end.
    is_rolled_back: bool,
    /// Whether the last statement was a `COMMIT` that failed.
    has_failed_commit: bool,
    keys: Vec<u8>,
    savepoint: Option<usize>,
    /// The transactions that the log must have, in order.
    committed: Vec<Vec<u8>>,
    /// A further transaction that the log may have.
    in_doubt: Option<Vec<u8>>,
}

type Verdict = Result<(), &'static str>;

fn require(holds: bool, rule: &'static str) -> Verdict {
    holds.then_some(()).ok_or(rule)
}

impl Session {
    fn is_open(&self) -> bool {
        self.is_manual || self.has_begun
    }

    /// Returns whether a command is a read outside any transaction.
    fn is_read(&self, command: Command) -> bool {
        matches!(command, Command::Select | Command::Prepare)
            && !self.is_open()
            && !self.has_failed_commit
    }

    /// Returns the keys that a command commits if it succeeds.
    fn commits(&self, command: Command, position: usize) -> Vec<u8> {
        match command {
            Command::Begin | Command::Commit => self.keys.clone(),
            _ if self.is_open() => Vec::new(),
            _ => Vec::from_iter(command.key(position)),
        }
    }

    fn end_transaction(&mut self) {
        (self.has_begun, self.has_results, self.is_rolled_back) = (false, false, false);
        (self.keys, self.savepoint) = (Vec::new(), None);
    }

    fn on_success(&mut self, command: Command, position: usize, response: &Response) -> Verdict {
        use Command::{Begin, Commit, Ping, Reset, Rollback, RollbackToSavepoint};
        let is_control = matches!(
            command,
            Begin | Rollback | Reset | Ping | RollbackToSavepoint | Command::Savepoint
        );
        require(
            is_control || !self.is_rolled_back,
            "a statement ran after its transaction was rolled back",
        )?;
        require(
            command != Commit || !self.has_failed_commit,
            "a repeated COMMIT succeeded",
        )?;
        let visible = self.committed.concat().len() + self.keys.len();
        let committed = self.commits(command, position);
        self.committed
            .extend((!committed.is_empty()).then_some(committed));
        self.has_failed_commit &=
            matches!(command, Ping | RollbackToSavepoint | Command::Savepoint);
        self.has_results |= self.is_open() && !matches!(command, Ping | Command::Prepare);
        match command {
            Begin | Commit | Rollback | Reset => {
                // A `BEGIN` within a transaction may inherit its options.
                let is_nested = command == Begin && (self.has_begun || self.has_results);
                self.end_transaction();
                (self.has_begun, self.has_results) = (command == Begin, is_nested);
                self.is_manual &= command != Reset;
            }
            Command::AutocommitOff => self.is_manual = true,
            Command::Savepoint => self.savepoint = self.is_open().then_some(self.keys.len()),
            RollbackToSavepoint => self.keys.truncate(self.savepoint.unwrap_or(usize::MAX)),
            _ if self.is_open() => self.keys.extend(command.key(position)),
            _ => {}
        }
        let is_true = match (command, response) {
            (Command::Select, _) => *response == Response::Count(visible),
            (Command::Prepare, _) => *response == Response::Prepared,
            (Command::Duplicate, _) => false,
            (
                _,
                Response::Ok {
                    rows,
                    in_transaction,
                },
            ) => {
                // A driver may skip its `COMMIT` without the flag, or believe that a later one commits something.
                let may_be_either = self.is_manual && self.keys.is_empty();
                usize::from(*rows) == command.key(position).iter().len()
                    && (may_be_either || *in_transaction == self.is_open())
            }
            _ => false,
        };
        require(is_true, "the response is not that of a plain server")
    }

    fn on_rolled_back(&mut self, command: Command, is_bystander: bool, text: &str) -> Verdict {
        use Command::{AutocommitOff, Begin, Commit, Ping, Rollback};
        require(
            !matches!(command, Ping | Rollback),
            "the command cannot fail",
        )?;
        let is_retryable = matches!(
            command,
            Command::Insert
                | Command::Execute
                | Command::Select
                | Command::Prepare
                | AutocommitOff
                | Begin
        );
        let is_first = !(self.has_results || self.has_begun && command == Begin);
        require(
            !(is_bystander && is_retryable && is_first),
            "a statement was not retried",
        )?;
        let is_open = self.is_open() || matches!(command, Begin | AutocommitOff);
        require(
            !(is_open || command == Commit) || !text.contains("Lost connection"),
            "a framework would resend a statement without its transaction",
        )?;
        self.end_transaction();
        self.has_failed_commit = command == Commit;
        if is_open && command != Commit {
            (self.has_begun, self.has_results, self.is_rolled_back) = (true, true, true);
        }
        Ok(())
    }

    fn on_closed(&mut self, command: Command, position: usize, response: &Response) {
        let keys = Some(self.commits(command, position)).filter(|keys| !keys.is_empty());
        match response {
            Response::Error { text, .. } if text.starts_with("#08S01") => {}
            Response::Error { text, .. } if text.contains("was committed") => {
                self.committed.extend(keys)
            }
            _ => self.in_doubt = keys,
        }
    }
}

/// The circumstances of a run that decide which errors are allowed.
struct Run<'a> {
    script: &'a Script,
    losses: &'a [Loss],
    kill: Option<KillResult>,
}

impl Run<'_> {
    /// Returns whether the only loss is one that no statement can have caused.
    fn spares_bystanders(&self) -> bool {
        matches!(self.losses, [Loss::Switchover | Loss::Kill | Loss::Silence])
    }

    /// Returns whether the manual gives a reason to close the session at this command.
    fn may_close(&self, session: &Session, exchange: &Exchange, commits: bool) -> bool {
        let is_killed = self
            .script
            .cancel
            .is_some_and(|cancel| cancel.kind == Cancellation::Connection);
        let is_late = session.is_rolled_back
            && (self.script.pace == Pace::Slow || exchange.command == Command::Ping);
        let is_lost_read = session.is_read(exchange.command) && !self.spares_bystanders();
        // The server keeps such a savepoint without reporting a transaction.
        let is_pinned = session.is_manual && session.savepoint.is_some();
        // The response to an implicit commit is not in the log, and the next server is needed to rebuild any other.
        let loses_response =
            commits && (exchange.command == Command::Begin || self.losses.len() > 1);
        is_killed && self.kill.is_some_and(|kill| kill != KillResult::Missed)
            || !self.losses.is_empty()
                && (exchange.is_partial || is_late || is_lost_read || is_pinned || loses_response)
    }

    fn check(&self, session: &mut Session, position: usize, exchange: &Exchange) -> Verdict {
        let Exchange {
            command, response, ..
        } = exchange;
        let kill = self.kill.filter(|_| *command == Command::SlowInsert);
        if closes_session(response) {
            let commits = !session.commits(*command, position).is_empty();
            require(
                self.may_close(session, exchange, commits),
                "the session was closed without a reason",
            )?;
            let is_resent = matches!(
                response,
                Response::Closed | Response::Error { code: 2006, .. }
            );
            require(
                !is_resent
                    || session.keys.is_empty()
                        && !session.has_begun
                        && !(commits && *response == Response::Closed),
                "a framework would resend a write, or a statement without its transaction",
            )?;
            if kill != Some(KillResult::Accepted) {
                session.on_closed(*command, position, response);
            }
            return Ok(());
        }
        match response {
            Response::Error { code: 1213, .. }
                if session.is_read(*command) && self.losses.len() == 1 =>
            {
                Err("WordPress would take the error for an empty result")
            }
            Response::Error { code: 1317, .. } => {
                session.has_results |= session.is_open();
                require(
                    kill.is_some_and(|kill| kill != KillResult::Missed),
                    "the statement was not cancelled",
                )
            }
            _ if kill == Some(KillResult::Accepted) => Err("the cancellation was lost"),
            Response::Error { code: 1213, text } => {
                require(!self.losses.is_empty(), "no server was lost")?;
                let is_bystander = self.spares_bystanders() && kill.is_none();
                session.on_rolled_back(*command, is_bystander, text)
            }
            Response::Error { code, .. } => {
                let is_true = match (command, code) {
                    (Command::Duplicate, 1062) => true,
                    (Command::RollbackToSavepoint, 1305) => session.savepoint.is_none(),
                    _ => false,
                };
                session.has_failed_commit &= *command != Command::Duplicate;
                session.has_results |= session.is_open();
                require(
                    is_true && !session.is_rolled_back,
                    "a plain server has no such error",
                )
            }
            _ => session.on_success(*command, position, response),
        }
    }
}

/// Checks a run in which the servers were lost in these ways.
pub(super) fn check(
    script: &Script,
    losses: &[Loss],
    observed: &Observation,
    log: &[Transaction],
) -> Result<(), Violation> {
    let at = |position| move |rule| Violation { position, rule };
    require(observed.login_error.is_none(), "the login failed").map_err(at(0))?;
    let (kill, mut session) = (observed.kill, Session::default());
    let run = Run {
        script,
        losses,
        kill,
    };
    for (position, exchange) in observed.exchanges.iter().enumerate() {
        run.check(&mut session, position, exchange)
            .map_err(at(position))?;
    }
    let mut logged: Vec<_> = log.iter().map(|one| one.keys.clone()).collect();
    if logged.len() > session.committed.len() {
        logged.pop_if(|last| Some(&*last) == session.in_doubt.as_ref());
    }
    let rule = "the log does not have exactly the transactions that the responses confirm";
    require(logged == session.committed, rule).map_err(at(observed.exchanges.len()))
}
