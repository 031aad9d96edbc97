//! A script: the sequence of commands that one test session sends.

use std::fmt;

/// Placeholder in SQL text for the session's slot number. It gives concurrent sessions separate
/// schemas and lock names.
pub(crate) const PLACE: char = '~';

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Null,
    Integer(i64),
    Text(String),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => write!(f, "NULL"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Text(text) => write!(f, "'{text}'"),
        }
    }
}

/// One command of a script. Prepared statements are identified by a script-local number instead of
/// the server's id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Query(String),
    Use(String),
    Ping,
    Reset,
    /// `COM_CHANGE_USER` with a user name and a default database. The user must have no password.
    ChangeUser(String, String),
    Prepare(u8, String),
    Execute(u8, Vec<Value>),
    ResetStatement(u8),
    Close(u8),
}

impl Step {
    /// Returns this step with the slot placeholder replaced by `slot`.
    pub(crate) fn at(&self, place: usize) -> Self {
        let put = |text: &String| text.replace(PLACE, &place.to_string());
        match self {
            Self::Query(text) => Self::Query(put(text)),
            Self::Use(database) => Self::Use(put(database)),
            Self::ChangeUser(user, database) => Self::ChangeUser(user.clone(), put(database)),
            Self::Prepare(name, text) => Self::Prepare(*name, put(text)),
            other => other.clone(),
        }
    }

    /// Returns whether this step reads the diagnostics or row counts of the previous command.
    pub(crate) fn looks_back(&self) -> bool {
        const WORDS: [&str; 6] = [
            "WARNINGS",
            "ERRORS",
            "DIAGNOSTICS",
            "_count",
            "ROW_COUNT",
            "FOUND_ROWS",
        ];
        self.to_string()
            .split_once(' ')
            .is_some_and(|(_, text)| WORDS.iter().any(|word| text.contains(word)))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Query(text) => write!(f, "query: {text}"),
            Self::Use(database) => write!(f, "COM_INIT_DB: {database}"),
            Self::Ping => write!(f, "COM_PING"),
            Self::Reset => write!(f, "COM_RESET_CONNECTION"),
            Self::ChangeUser(user, database) => write!(f, "COM_CHANGE_USER: {user}, {database}"),
            Self::Prepare(name, text) => write!(f, "COM_STMT_PREPARE {name}: {text}"),
            Self::Execute(name, values) => {
                let values: Vec<_> = values.iter().map(ToString::to_string).collect();
                write!(f, "COM_STMT_EXECUTE {name}: {}", values.join(", "))
            }
            Self::ResetStatement(name) => write!(f, "COM_STMT_RESET {name}"),
            Self::Close(name) => write!(f, "COM_STMT_CLOSE {name}"),
        }
    }
}

/// The connection options and commands of one test session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Script {
    /// Additional MySQL capability flags that the client sets.
    pub(crate) abilities: u32,
    /// Whether the session connects to the read/write split port instead of the read-write port.
    pub(crate) is_split: bool,
    pub(crate) steps: Vec<Step>,
    /// Whether the session keeps sending commands during a primary change, instead of waiting for
    /// it to finish.
    pub(crate) is_restless: bool,
    /// Indexes of the steps before which the primary changes, in ascending order.
    pub(crate) changes: Vec<usize>,
}

impl Script {
    /// Returns a copy without the `count` steps that start at `from`, with the primary changes
    /// moved accordingly.
    pub(crate) fn without(&self, from: usize, count: usize) -> Self {
        let mut less = self.clone();
        less.steps.drain(from..from + count);
        for change in &mut less.changes {
            *change -= (*change).saturating_sub(from).min(count);
        }
        less
    }
}

impl Script {
    /// Returns a signature that is equal for scripts that differ only in their numbers.
    pub(crate) fn kind(&self) -> String {
        let steps = self.steps.iter().map(ToString::to_string);
        let words = steps.map(|step| step.chars().filter(|c| !c.is_ascii_digit()).collect());
        words.collect::<Vec<String>>().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_stays_before_its_step() {
        let script = Script {
            steps: vec![Step::Ping; 5],
            changes: vec![1, 3],
            ..Script::default()
        };
        assert_eq!(script.without(0, 1).changes, [0, 2]);
        assert_eq!(script.without(2, 2).changes, [1, 2]);
        assert_eq!(script.without(4, 1).changes, [1, 3]);
    }
}
