//! Decides whether a script justifies the disconnect of its session.
//!
//! The port names a reason when it closes a session, except during a read. The reason must be one that
//! `docs/reference/proxy.md` lists, and the session must have sent a command that
//! can cause it. Otherwise a port that closed every session at a primary change would pass the test.

use crate::client::CLOSED_WITHOUT_ERROR;
use crate::response::Response;
use crate::script::ScriptStep;

/// The text that precedes the reason in the error for a session that could not migrate.
const REASON_PREFIX: &str = "migrated to another server (";
/// The same text in releases up to f3db468a, which `--program` can run. They word their reasons
/// differently, so any cause justifies such a disconnect.
const RELEASED_REASON_PREFIX: &str = "go on with it (";

/// Something that a session does, and that can prevent its migration.
enum Cause {
    /// A command contains one of these lowercase texts.
    Sent(&'static [&'static str]),
    /// Likewise, and that command has several statements.
    SentInBatch(&'static [&'static str]),
    /// A command that contains one of these texts has failed.
    Failed(&'static [&'static str]),
    /// The last command contains one of these texts.
    Sending(&'static [&'static str]),
    /// Likewise, and the command refers to the previous one, which a replica may have run.
    ReadingResults(&'static [&'static str]),
    /// The primary changed while a command was running.
    InFlight,
    /// Likewise, and the command is a read. It fails as on a plain server, without an error packet.
    ReadInFlight,
}
use Cause::{Failed, InFlight, ReadInFlight, ReadingResults, Sending, Sent, SentInBatch};

const USER_VARIABLES: &[&str] = &["@a", "@b", "@c", "@`a`", "@p", "@id"];
const PROGRAMS: &[&str] = &["create function", "create trigger", "create procedure"];
const LONG_TEXT: &str = "xxxxxxxx";
const ANY_COMMAND: &[&str] = &[""];

/// Each reason that the port gives, as a part of its text, and the cause that the reason requires.
const REASONS: &[(&str, Cause)] = &[
    (CLOSED_WITHOUT_ERROR, ReadInFlight),
    ("holds a GET_LOCK() lock", Sent(&["get_lock("])),
    ("holds table locks", Sent(&["lock tables"])),
    ("has a temporary table", Sent(&["create temporary"])),
    ("user variable", Sent(USER_VARIABLES)),
    (
        "SET TRANSACTION is in effect",
        Sent(&[
            "set transaction",
            "@@transaction_",
            "read only",
            "read write",
        ]),
    ),
    ("a savepoint may be set", Sent(&["savepoint", "call "])),
    ("used SQL_CALC_FOUND_ROWS", Sent(&["sql_calc_found_rows"])),
    ("used a HANDLER statement", Sent(&["handler "])),
    ("used an XA statement", Sent(&["xa "])),
    (
        "used PREPARE or EXECUTE in SQL",
        Sent(&["prepare p", "execute p"]),
    ),
    ("multi-statement command", Sent(&["; "])),
    // The later statements may have used a global value, which the port reads only afterwards.
    (
        "settings are unknown",
        SentInBatch(&["= default", "=default", "names default", "@@global."]),
    ),
    ("a stored procedure may have changed", Sent(&["call "])),
    ("a function or trigger", Sent(PROGRAMS)),
    // The port knows programs by name without their schema, and another session may have defined its
    // own `w`, or a trigger on its own `items`. It does not search a long statement for the names.
    (
        "a function or trigger may",
        Sent(&["items", ".w ", LONG_TEXT]),
    ),
    // A write sets each user variable that it reads to `NULL`, unless the variable exists.
    ("a function or trigger changed", Sent(USER_VARIABLES)),
    // The server switches to the database in which a statement was prepared, and the port does not
    // know the text of one that was closed.
    ("a function or trigger", Sent(&["com_stmt_execute"])),
    // One statement sets a system variable, and a user variable to a computed value.
    ("a SET statement cannot be replayed", Sent(USER_VARIABLES)),
    // The server reports the changes of a failed command with the next one.
    ("a function or trigger changed", Failed(ANY_COMMAND)),
    (
        "a SET statement cannot be replayed",
        Sent(&[
            "set timestamp",
            "insert_id =",
            "@@transaction_",
            "= get_lock(",
        ]),
    ),
    (
        "a statement that the proxy cannot parse",
        Sent(&["get diagnostics", "signal ", "this is no"]),
    ),
    ("a statement that the proxy cannot parse", Sent(PROGRAMS)),
    ("a failed statement", Failed(ANY_COMMAND)),
    ("the default database is unknown", Failed(&["use "])),
    ("a statement was too long", Sent(&[LONG_TEXT])),
    ("prepared a SET statement", Sent(&["com_stmt_prepare"])),
    ("changed to another user", Sent(&["com_change_user"])),
    (
        "COM_CHANGE_USER authenticates",
        Sending(&["com_change_user"]),
    ),
    (
        "a statement was prepared with a different",
        Sending(&["com_stmt_"]),
    ),
    ("a prepared statement", Sending(&["com_stmt_"])),
    (
        "the value of FOUND_ROWS()",
        ReadingResults(&["found_rows()", "com_stmt_execute"]),
    ),
    (
        "refers to an earlier statement",
        ReadingResults(DIAGNOSTICS),
    ),
    (
        "the value of LAST_INSERT_ID()",
        Sent(&["insert_id", "orders", "items"]),
    ),
    (
        "may depend on a connection id",
        Sent(&["connection_id()", "pseudo_thread_id"]),
    ),
    ("only partly transferred", InFlight),
    ("the response was lost", InFlight),
    ("the primary for this connection changed", InFlight),
];

const DIAGNOSTICS: &[&str] = &[
    "warnings",
    "errors",
    "diagnostics",
    "_count",
    "com_stmt_execute",
];

/// The explanation of a disconnect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Justification {
    /// The script's commands and primary changes.
    Script,
    /// The script's commands, if the primary also changed when the test did not ask for it.
    UnplannedFailover,
    None,
}

/// The disconnect of a session at the last of `steps`.
pub(crate) struct Disconnect<'a> {
    pub(crate) steps: &'a [ScriptStep],
    /// The responses to each of `steps`.
    pub(crate) responses: &'a [Vec<Response>],
    pub(crate) reason: &'a str,
    /// Whether the test had begun to change the primary by then.
    pub(crate) has_primary_changed: bool,
    /// Whether the session sends commands while the test changes the primary.
    pub(crate) may_be_in_flight: bool,
    pub(crate) uses_split_port: bool,
}

impl Disconnect<'_> {
    pub(crate) fn justification(&self) -> Justification {
        let is_released = self.reason.contains(RELEASED_REASON_PREFIX);
        let causes = REASONS.iter();
        let causes = causes.filter(|(text, _)| is_released || self.reason.contains(text));
        let mut justification = Justification::None;
        for (_, cause) in causes.filter(|(_, cause)| self.has_cause(cause)) {
            let is_due = match cause {
                InFlight | ReadInFlight => self.has_primary_changed && self.may_be_in_flight,
                ReadingResults(_) => self.has_primary_changed || self.uses_split_port,
                Sent(_) | SentInBatch(_) | Failed(_) | Sending(_) => self.has_primary_changed,
            };
            if is_due {
                return Justification::Script;
            }
            justification = Justification::UnplannedFailover;
        }
        justification
    }

    fn has_cause(&self, cause: &Cause) -> bool {
        match cause {
            Sent(texts) => self
                .lasting_commands()
                .any(|(step, _)| contains(step, texts)),
            SentInBatch(texts) => self
                .lasting_commands()
                .any(|(step, _)| contains(step, &["; "]) && contains(step, texts)),
            Failed(texts) => self.lasting_commands().any(|(step, responses)| {
                matches!(responses.last(), Some(Response::Error { .. })) && contains(step, texts)
            }),
            Sending(texts) | ReadingResults(texts) => {
                self.steps.last().is_some_and(|step| contains(step, texts))
            }
            InFlight => true,
            ReadInFlight => self.may_be_in_flight && self.steps.last().is_some_and(may_be_read),
        }
    }

    /// Returns the commands whose effects no reset has undone, with their responses.
    fn lasting_commands(&self) -> impl Iterator<Item = (&ScriptStep, &Vec<Response>)> {
        let commands = || self.steps.iter().zip(self.responses);
        let last_reset = commands().rposition(|(step, responses)| {
            *step == ScriptStep::Reset && matches!(responses[..], [Response::Ok { .. }])
        });
        let survives_reset = |step: &ScriptStep| {
            matches!(step, ScriptStep::ChangeUser(..))
                || contains(step, PROGRAMS)
                || contains(
                    step,
                    &["create view", "use ", "connection_id()", "pseudo_thread_id"],
                )
        };
        let lasting = commands().enumerate();
        lasting
            .filter(move |(index, (step, _))| Some(*index) > last_reset || survives_reset(step))
            .map(|(_, command)| command)
    }
}

fn may_be_read(step: &ScriptStep) -> bool {
    match step {
        ScriptStep::Query(text) => ["SELECT", "SHOW", "WITH", "TABLE", "EXPLAIN", "DESC"]
            .iter()
            .any(|word| text.to_uppercase().starts_with(word)),
        _ => matches!(step, ScriptStep::Execute { .. }),
    }
}

fn contains(step: &ScriptStep, texts: &[&str]) -> bool {
    let command = step.to_string().to_lowercase();
    texts.iter().any(|text| command.contains(text))
}

/// Returns whether a session may be closed for `reason` if a failover interrupts its only query.
pub(crate) fn is_justified_in_flight(query: &str, reason: &str) -> bool {
    let disconnect = Disconnect {
        steps: &[ScriptStep::Query(query.to_owned())],
        responses: &[Vec::new()],
        reason,
        has_primary_changed: true,
        may_be_in_flight: true,
        uses_split_port: false,
    };
    disconnect.justification() == Justification::Script
}

/// Returns the part of an error message that distinguishes the reasons for a disconnect.
pub(crate) fn short_reason(message: &str) -> &str {
    let prefixes = [REASON_PREFIX, RELEASED_REASON_PREFIX];
    let split = prefixes
        .iter()
        .find_map(|prefix| message.split_once(prefix));
    split.map_or(message, |(_, reason)| reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLDS_LOCK: &str = "migrated to another server (the session holds a GET_LOCK() lock).";
    const LOST: &str = "Quorate: the primary for this connection changed, lost its lease";

    /// Classifies a disconnect after `commands`, which all succeed. `reset` resets the connection.
    fn justify(commands: &[&str], reason: &str, has_primary_changed: bool) -> Justification {
        let to_step = |command: &&str| match *command {
            "reset" => ScriptStep::Reset,
            query => ScriptStep::Query(query.to_owned()),
        };
        let steps: Vec<_> = commands.iter().map(to_step).collect();
        let ok = Response::Ok {
            rows: 0,
            id: 0,
            status: 0,
            warnings: 0,
            info: String::new(),
        };
        let disconnect = Disconnect {
            responses: &vec![vec![ok]; steps.len()],
            steps: &steps,
            reason,
            has_primary_changed,
            may_be_in_flight: false,
            uses_split_port: false,
        };
        disconnect.justification()
    }

    #[test]
    fn reason_needs_its_cause_in_the_script() {
        let lock = "DO GET_LOCK('l', 0)";
        let cases: [(&[&str], &str, Justification); 6] = [
            (&[lock, "SELECT 1"], HOLDS_LOCK, Justification::Script),
            (&["SELECT 1"], HOLDS_LOCK, Justification::None),
            (&["HANDLER t OPEN"], HOLDS_LOCK, Justification::None),
            (
                &[lock, "reset", "SELECT 1"],
                HOLDS_LOCK,
                Justification::None,
            ),
            (&[lock], "the connection was closed: ", Justification::None),
            (
                &["SELECT 1"],
                "(a failed statement changed",
                Justification::None,
            ),
        ];
        for (commands, reason, expected) in cases {
            assert_eq!(justify(commands, reason, true), expected, "{commands:?}");
        }
    }

    #[test]
    fn disconnect_needs_a_primary_change_at_that_time() {
        let before_change = justify(&["DO GET_LOCK('l', 0)"], HOLDS_LOCK, false);
        assert_eq!(before_change, Justification::UnplannedFailover);
        let while_idle = justify(&["SELECT 1"], LOST, true);
        assert_eq!(while_idle, Justification::UnplannedFailover);
        assert!(is_justified_in_flight("DELETE FROM t", LOST));
        assert!(!is_justified_in_flight("DELETE FROM t", HOLDS_LOCK));
        assert!(is_justified_in_flight("SELECT 1", CLOSED_WITHOUT_ERROR));
        assert!(!is_justified_in_flight(
            "INSERT INTO t SELECT 1",
            CLOSED_WITHOUT_ERROR
        ));
    }
}
