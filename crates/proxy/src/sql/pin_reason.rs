//! Reasons why a client session is pinned to its server.
//!
//! A pinned session has state that the proxy cannot recreate on another server. It is closed rather
//! than migrated when its server is lost, and the split port sends none of its reads to a replica.

/// The session state that prevents a session from migrating to another server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SessionPinReason {
    // A session that holds several of the next three is reported under the first of them.
    /// The session holds a lock taken with `GET_LOCK()`.
    NamedLock,
    /// The session holds table locks, which `UNLOCK TABLES` releases.
    LockedTables,
    /// The session has a temporary table.
    TemporaryTable,
    /// The proxy does not know the value of a user variable.
    UserVariable,
    /// A system variable was set from a user variable whose value the proxy does not know.
    SettingFromVariable,
    /// The session has more settings than the proxy records for replay.
    TooManySettings,
    /// The proxy has not read the values that the session's settings took from the server.
    UnreadSettings,
    /// The optimizer trace is on, and only the current server has its contents.
    OptimizerTrace,
    ChainedTransactions,
    /// `SET TRANSACTION` is in effect, and the transaction that it applies to has not begun.
    NextTransaction,
    /// With `autocommit=0`, a savepoint may have been set before the transaction used any table.
    Savepoint,
    /// The next statement may read the row count of a `SQL_CALC_FOUND_ROWS` query.
    CalcFoundRows,
    /// The session used a `HANDLER` statement.
    Handler,
    /// The session used an `XA` statement.
    Xa,
    /// The session used the SQL statements `PREPARE`, `EXECUTE` or `DEALLOCATE PREPARE`.
    SqlPrepare,
    /// The effects of a multi-statement command are unknown, for example because it failed midway.
    MultiStatement,
    /// A statement has a versioned comment (`/*!NNNNN ... */`) that only some servers execute.
    ExecutableComment,
    /// The session called a procedure that may change state that the server does not report.
    StoredProcedure,
    /// A statement may have run a function or trigger whose changes the server does not report.
    UntrackedProgram,
    /// The session ran a statement before the node had a list of the stored programs.
    UnlistedPrograms,
    /// The server reported a state change that the statement's text does not explain.
    ChangedByProgram,
    /// The server reported that a failed statement had changed the session state.
    ChangedBeforeError,
    /// A failed statement may have changed the session state, and no later response has shown it.
    UnknownAfterError,
    /// A multi-statement command with `USE` failed, so the default database is unknown.
    UnknownDatabase,
    /// The proxy's SQL parser does not recognize a statement.
    UnknownStatement,
    /// A `SET` statement cannot be parsed, or might have a different effect if it were replayed.
    UnknownSet,
    /// The client sent a protocol command whose effects the proxy does not track.
    UnknownCommand,
    /// A setting is too long to keep, or a statement that spans several packets may change session
    /// state.
    LongStatement,
    /// A command was too large to analyze, and may have changed the default database or the roles, which survive a reset.
    LargeScript,
    /// The text of a query is unavailable, because it follows query attributes.
    QueryAttributes,
    /// The client uses a character set in which a quote or backslash byte can be part of a
    /// multibyte character.
    UnsupportedCharset,
    /// The client executed a prepared `SET` statement that the proxy cannot turn into text.
    PreparedSet,
    /// The text of a prepared statement is too long to be kept for preparing it again.
    LongPreparedStatement,
    /// The parameter types of a prepared statement exceed the recorded part of the command.
    TooManyParameters,
    /// The server holds parameter data sent with `COM_STMT_SEND_LONG_DATA`.
    PendingLongData,
    /// A prepared statement has a cursor with unfetched rows.
    OpenCursor,
    /// `COM_CHANGE_USER` switched to a different account than that of the original login.
    UserChanged,
    /// `COM_CHANGE_USER` left the choice of the collation to the server.
    CharsetChanged,
    /// `COM_CHANGE_USER` cleared the default database that the original login selects.
    DatabaseCleared,
    /// The server sent a packet while no command was waiting for a response.
    UnsolicitedPacket,
    /// The port has no certificate, or `migrate_sessions` is off.
    MigrationOff,
}

impl SessionPinReason {
    /// Returns the key under which `bound_sessions` in the node status counts this reason.
    ///
    /// These texts are a released interface: they appear as JSON keys and are sent to other nodes.
    /// Do not reword them.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::NamedLock => "GET_LOCK()",
            Self::LockedTables => "LOCK",
            Self::TemporaryTable => "a temporary table",
            Self::UserVariable => "a user variable",
            Self::SettingFromVariable => "a setting from a user variable",
            Self::TooManySettings => "too many settings",
            Self::UnreadSettings => "settings with unknown values",
            Self::OptimizerTrace => "the optimizer trace",
            Self::ChainedTransactions => "completion_type=CHAIN",
            Self::NextTransaction => "SET TRANSACTION",
            Self::Savepoint => "SAVEPOINT",
            Self::CalcFoundRows => "SQL_CALC_FOUND_ROWS",
            Self::Handler => "HANDLER",
            Self::Xa => "XA",
            Self::SqlPrepare => "PREPARE in SQL",
            Self::MultiStatement => "several statements in one command",
            Self::ExecutableComment => "a comment that MySQL executes",
            Self::StoredProcedure => "a stored procedure",
            Self::UntrackedProgram => "what a function or a trigger may have left",
            Self::UnlistedPrograms => "unknown stored programs",
            Self::ChangedByProgram => "what a function or a trigger changed",
            Self::ChangedBeforeError => "what was changed before an error",
            Self::UnknownAfterError => "an error, after which the server said nothing more",
            Self::UnknownDatabase => "its default database",
            Self::UnknownStatement => "a statement that is not understood",
            Self::UnknownSet => "a SET that is not understood",
            Self::UnknownCommand => "a command that is not understood",
            Self::LongStatement | Self::LargeScript => "a long statement that is not understood",
            Self::QueryAttributes => "a query with attributes",
            Self::UnsupportedCharset => "a character set that is not understood",
            Self::PreparedSet => "a prepared SET",
            Self::LongPreparedStatement => "a long prepared statement",
            Self::TooManyParameters => "a prepared statement with very many parameters",
            Self::PendingLongData => "parts of a value",
            Self::OpenCursor => "an open cursor",
            Self::UserChanged => "another user",
            Self::CharsetChanged => "another character set than at its login",
            Self::DatabaseCleared => "no default database any more",
            Self::UnsolicitedPacket => "a word of the server that nobody asked for",
            Self::MigrationOff => "session migration is off",
        }
    }

    /// Returns the explanation that a client receives when its pinned session is closed.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::NamedLock => "the session holds a GET_LOCK() lock",
            Self::LockedTables => "the session holds table locks",
            Self::TemporaryTable => "the session has a temporary table",
            Self::UserVariable => "the value of a user variable is unknown",
            Self::SettingFromVariable => "a setting depends on an unknown user variable",
            Self::TooManySettings => "the session has too many settings to replay",
            Self::UnreadSettings => "the values of the session's settings are unknown",
            Self::OptimizerTrace => "the optimizer trace is on",
            Self::ChainedTransactions => "completion_type is CHAIN",
            Self::NextTransaction => "SET TRANSACTION is in effect",
            Self::Savepoint => "a savepoint may be set",
            Self::CalcFoundRows => "the session used SQL_CALC_FOUND_ROWS",
            Self::Handler => "the session used a HANDLER statement",
            Self::Xa => "the session used an XA statement",
            Self::SqlPrepare => "the session used PREPARE or EXECUTE in SQL",
            Self::MultiStatement => "a multi-statement command had unknown effects",
            Self::ExecutableComment => "a statement contained a version-specific comment",
            Self::StoredProcedure => "a stored procedure may have changed the session state",
            Self::UntrackedProgram => "a function or trigger may have changed the session state",
            Self::UnlistedPrograms => "the session ran SQL while the stored programs were unknown",
            Self::ChangedByProgram => "a function or trigger changed the session state",
            Self::ChangedBeforeError => "a failed statement changed the session state",
            Self::UnknownAfterError => "a failed statement may have changed the session state",
            Self::UnknownDatabase => "the default database is unknown after a failed command",
            Self::UnknownStatement => "the session ran a statement that the proxy cannot parse",
            Self::UnknownSet => "a SET statement cannot be replayed safely",
            Self::UnknownCommand => "the client sent a command that the proxy does not track",
            Self::LongStatement | Self::LargeScript => {
                "a statement was too long for the proxy to parse"
            }
            Self::QueryAttributes => "a query had attributes that the proxy cannot parse",
            Self::UnsupportedCharset => "the proxy cannot parse the session's character set",
            Self::PreparedSet => "a prepared SET statement cannot be replayed",
            Self::LongPreparedStatement => "a prepared statement is too long to prepare again",
            Self::TooManyParameters => "a prepared statement has too many parameters",
            Self::PendingLongData => "a prepared statement has pending long parameter data",
            Self::OpenCursor => "the session has an open cursor",
            Self::UserChanged => "the session changed to another user",
            Self::CharsetChanged => "COM_CHANGE_USER changed the character set",
            Self::DatabaseCleared => "COM_CHANGE_USER cleared the default database",
            Self::UnsolicitedPacket => "the server sent an unexpected packet",
            Self::MigrationOff => "session migration is off",
        }
    }
}
