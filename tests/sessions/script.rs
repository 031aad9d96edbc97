//! A script: the sequence of commands that one test session sends.

use std::fmt;

/// Placeholder in SQL text for the session's slot number. It gives concurrent sessions separate
/// schemas and lock names.
pub(crate) const SLOT_PLACEHOLDER: char = '~';
/// Placeholder in SQL text for [`LONG_TEXT_BYTES`] letters, which keeps saved scripts readable.
const LONG_TEXT_PLACEHOLDER: &str = "<long>";
const LONG_TEXT_BYTES: usize = 77_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ParameterValue {
    Null,
    Integer(i64),
    Text(String),
}

impl fmt::Display for ParameterValue {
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
pub(crate) enum ScriptStep {
    Query(String),
    Use(String),
    Ping,
    Reset,
    /// `COM_CHANGE_USER` with a user name and a default database. The user must have no password.
    ChangeUser(String, String),
    Prepare(u8, String),
    Execute(u8, Vec<ParameterValue>),
    ResetStatement(u8),
    Close(u8),
}

impl ScriptStep {
    /// Returns this step with its placeholders replaced, for the session in `slot`.
    pub(crate) fn for_slot(&self, slot: usize) -> Self {
        let substitute = |text: &String| {
            let text = text.replace(SLOT_PLACEHOLDER, &slot.to_string());
            text.replace(LONG_TEXT_PLACEHOLDER, &"x".repeat(LONG_TEXT_BYTES))
        };
        match self {
            Self::Query(text) => Self::Query(substitute(text)),
            Self::Use(database) => Self::Use(substitute(database)),
            Self::ChangeUser(user, database) => {
                Self::ChangeUser(user.clone(), substitute(database))
            }
            Self::Prepare(name, text) => Self::Prepare(*name, substitute(text)),
            other => other.clone(),
        }
    }

    /// Returns whether this step reads the diagnostics or row counts of the previous command.
    pub(crate) fn reads_diagnostics(&self) -> bool {
        const KEYWORDS: [&str; 6] = [
            "WARNINGS",
            "ERRORS",
            "DIAGNOSTICS",
            "_count",
            "ROW_COUNT",
            "FOUND_ROWS",
        ];
        self.to_string()
            .split_once(' ')
            .is_some_and(|(_, text)| KEYWORDS.iter().any(|keyword| text.contains(keyword)))
    }
}

impl fmt::Display for ScriptStep {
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
    pub(crate) capabilities: u32,
    /// Whether the session connects to the read/write split port instead of the read-write port.
    pub(crate) uses_split_port: bool,
    pub(crate) steps: Vec<ScriptStep>,
    /// Whether the session keeps sending commands during a primary change, instead of waiting for
    /// it to finish.
    pub(crate) runs_during_change: bool,
    /// Indexes of the steps before which the primary changes, in ascending order.
    pub(crate) primary_changes: Vec<usize>,
}

impl Script {
    /// Returns a copy without the `count` steps that start at `from`, with the primary changes
    /// moved accordingly.
    pub(crate) fn without_steps(&self, from: usize, count: usize) -> Self {
        let mut shorter = self.clone();
        shorter.steps.drain(from..from + count);
        for change in &mut shorter.primary_changes {
            *change -= (*change).saturating_sub(from).min(count);
        }
        shorter
    }
}

impl Script {
    /// Returns a signature that is equal for scripts that differ only in their numbers.
    pub(crate) fn signature(&self) -> String {
        let steps = self.steps.iter().map(ToString::to_string);
        let texts = steps.map(|step| step.chars().filter(|c| !c.is_ascii_digit()).collect());
        texts.collect::<Vec<String>>().join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_steps_shifts_primary_changes() {
        let script = Script {
            steps: vec![ScriptStep::Ping; 5],
            primary_changes: vec![1, 3],
            ..Script::default()
        };
        assert_eq!(script.without_steps(0, 1).primary_changes, [0, 2]);
        assert_eq!(script.without_steps(2, 2).primary_changes, [1, 2]);
        assert_eq!(script.without_steps(4, 1).primary_changes, [1, 3]);
    }
}
