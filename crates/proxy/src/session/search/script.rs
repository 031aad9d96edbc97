//! What the client of a searched session sends, and when.

use std::time::Duration;

use super::cluster::FAILOVER_TIME;
use crate::Cancellation;
use crate::packets::protocol::{
    COM_PING, COM_QUERY, COM_RESET_CONNECTION, COM_STMT_EXECUTE, COM_STMT_PREPARE,
};

/// The statement that the client prepares before its script, and that [`Command::Execute`] runs.
pub(super) const PREPARED_INSERT: &str = "INSERT INTO t VALUES (?)";
/// The table's row from the start.
pub(super) const DUPLICATE_KEY: u8 = 98;
/// An insert of this key runs for seconds, unless it is cancelled.
pub(super) const SLOW_KEY: u8 = 99;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Begin,
    Commit,
    Rollback,
    AutocommitOff,
    Insert,
    /// Executes [`PREPARED_INSERT`].
    Execute,
    /// An insert that fails with error 1062.
    Duplicate,
    SlowInsert,
    /// Counts the rows that the session sees.
    Select,
    Prepare,
    Savepoint,
    RollbackToSavepoint,
    Ping,
    Reset,
}

impl Command {
    /// The commands that the search combines freely.
    pub(super) const FREE: [Self; 12] = [
        Self::Begin,
        Self::Commit,
        Self::Rollback,
        Self::Insert,
        Self::Execute,
        Self::Duplicate,
        Self::Select,
        Self::Prepare,
        Self::Savepoint,
        Self::RollbackToSavepoint,
        Self::Ping,
        Self::Reset,
    ];

    /// Returns the key that the command at this position of a script inserts.
    pub(super) fn key(self, position: usize) -> Option<u8> {
        match self {
            Self::Insert | Self::Execute => Some(position as u8),
            Self::SlowInsert => Some(SLOW_KEY),
            _ => None,
        }
    }

    pub(super) fn payload(self, position: usize) -> Vec<u8> {
        let key = self.key(position).unwrap_or(DUPLICATE_KEY);
        let text = match self {
            Self::Begin => "BEGIN",
            Self::Commit => "COMMIT",
            Self::Rollback => "ROLLBACK",
            Self::AutocommitOff => "SET autocommit=0",
            Self::Insert | Self::Duplicate | Self::SlowInsert => {
                &format!("INSERT INTO t VALUES ({key})")
            }
            Self::Select => "SELECT COUNT(*) FROM t",
            Self::Savepoint => "SAVEPOINT s",
            Self::RollbackToSavepoint => "ROLLBACK TO SAVEPOINT s",
            // Statement 1 without a cursor, once, with one parameter of the type `TINYINT`.
            Self::Execute => {
                return vec![COM_STMT_EXECUTE, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1, 1, 0, key];
            }
            Self::Prepare => return [&[COM_STMT_PREPARE], PREPARED_INSERT.as_bytes()].concat(),
            Self::Ping => return vec![COM_PING],
            Self::Reset => return vec![COM_RESET_CONNECTION],
        };
        [&[COM_QUERY], text.as_bytes()].concat()
    }
}

/// When the client sends its next command. It does so whatever the last response was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// Soon after the last response, and so during a migration.
    Prompt,
    /// After an idle session has migrated, and after the time in which a lost transaction has to be ended.
    Slow,
    /// Without waiting for any response.
    Pipelined,
    /// Like `Prompt`, with the header of each packet before its payload.
    Fragmented,
}

impl Pace {
    pub(super) const ALL: [Self; 4] = [Self::Prompt, Self::Slow, Self::Pipelined, Self::Fragmented];

    pub(super) fn think_time(self) -> Duration {
        match self {
            Self::Slow => Duration::from_secs(3),
            _ => Duration::from_millis(10),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Login {
    /// Without a password, and before the first fault.
    Unfaulted,
    /// The servers have the password in their caches.
    Fast,
    /// The servers ask for the password, which is encrypted with their public key.
    Full,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Killer {
    SameProxy,
    /// A session of the same proxy, whose `KILL` the servers refuse.
    Unprivileged,
    /// A session on the server's own socket, which no proxy sees.
    Socket,
}

/// A `KILL` of the script's [`Command::SlowInsert`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cancel {
    pub(super) killer: Killer,
    pub(super) kind: Cancellation,
    /// The time since the client sent the insert.
    pub(super) delay: Duration,
}

impl Cancel {
    /// If the server is lost at the insert, the `KILL` is sent before, as and after the next one becomes the primary.
    pub(super) const DELAYS: [Duration; 3] = [
        Duration::from_millis(20),
        FAILOVER_TIME,
        Duration::from_millis(900),
    ];
}

#[derive(Clone, Debug)]
pub(super) struct Script {
    pub(super) commands: Vec<Command>,
    /// The number of commands before the first fault.
    pub(super) unfaulted: usize,
    pub(super) pace: Pace,
    pub(super) login: Login,
    /// Whether the client knows neither session tracking nor results without EOF packets.
    pub(super) is_classic: bool,
    pub(super) cancel: Option<Cancel>,
}

impl Script {
    pub(super) fn new(commands: Vec<Command>) -> Self {
        Self {
            commands,
            unfaulted: 0,
            pace: Pace::Prompt,
            login: Login::Unfaulted,
            is_classic: false,
            cancel: None,
        }
    }

    /// Returns the commands with their positions, and a last ping that shows whether the session has sent a packet too many.
    pub(super) fn steps(&self) -> impl Iterator<Item = (usize, Command)> {
        self.commands
            .iter()
            .copied()
            .chain([Command::Ping])
            .enumerate()
    }

    /// Returns `false` if the script executes its prepared statement after a reset has closed it.
    pub(super) fn is_valid(&self) -> bool {
        let mut after_reset = self
            .commands
            .iter()
            .skip_while(|one| **one != Command::Reset);
        !after_reset.any(|one| *one == Command::Execute)
    }
}
