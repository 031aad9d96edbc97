//! Finds the constructs that affect a session wherever they appear in a statement, such as
//! assignments to user variables and calls of `GET_LOCK()`.

use std::collections::BTreeSet;

use super::{
    DIAGNOSTIC_VARIABLES, FoundRowsEffect, SessionStateEffect, StatementInfo, StatementKind,
};
use crate::sql::SqlToken;
use crate::sql::functions::is_pure;
use crate::sql::names::{unquoted_name, user_variable_name};
use crate::sql::pin_reason::SessionPinReason;

/// Functions whose results depend only on the session or the server, not on table data.
const SESSION_FUNCTIONS: [&str; 6] = [
    "connection_id",
    "found_rows",
    "last_insert_id",
    "row_count",
    "session_user",
    "version",
];

/// Scans the tokens after a statement's first keyword for constructs that may appear anywhere in
/// it.
#[derive(Default)]
pub(super) struct TokenScanner<'t> {
    /// The properties found so far.
    pub(super) info: StatementInfo,
    last: [Option<SqlToken<'t>>; 2],
    /// Whether the statement may assign to every variable that it mentions.
    assigns: bool,
    /// Whether the scanner is in the variable list after `INTO`.
    in_into_list: bool,
    /// Whether the statement locks rows or writes.
    pub(super) locks_or_writes: bool,
    /// The first construct found that pins the session.
    pin_reason: Option<SessionPinReason>,
    variables: BTreeSet<Vec<u8>>,
    calculates_found_rows: bool,
    /// Whether the statement may contain a query or a join.
    has_query: bool,
}

impl<'t> TokenScanner<'t> {
    pub(super) fn new(kind: StatementKind) -> Self {
        Self {
            // `CALL` and `LOAD DATA` can assign to any variable that they mention.
            assigns: matches!(kind, StatementKind::Call | StatementKind::Load),
            ..Self::default()
        }
    }

    pub(super) fn scan(&mut self, token: SqlToken<'t>) {
        let [before, last] = self.last;
        self.last = [last, Some(token)];
        let info = &mut self.info;
        // Without parentheses, the name is that of a column.
        if matches!(token, SqlToken::Symbol(b'(') | SqlToken::ConditionalComment)
            && let Some(name) = last.and_then(unquoted_name)
        {
            info.reads_connection_id |= name.eq_ignore_ascii_case(b"connection_id");
            info.reads_diagnostics |= name.eq_ignore_ascii_case(b"row_count");
            info.reads_found_rows |= name.eq_ignore_ascii_case(b"found_rows");
        }
        match token {
            SqlToken::Assign => match last {
                Some(SqlToken::Variable(name)) => self.assign(name),
                _ => self.pin(SessionPinReason::UserVariable),
            },
            SqlToken::Variable(name) => {
                info.reads_diagnostics |= token.is_system_variable(&DIAGNOSTIC_VARIABLES);
                info.reveals_data |= token.is_system_variable(&["gtid_executed", "gtid_purged"]);
                info.reads_connection_id |= token.is_system_variable(&["pseudo_thread_id"]);
                info.uses_insert_id |= token.is_system_variable(&["identity", "last_insert_id"]);
                if self.in_into_list || self.assigns {
                    self.assign(name);
                }
            }
            SqlToken::ConditionalComment => {
                info.reveals_data = true;
                info.reads_connection_id = true;
                info.uses_insert_id = true;
                self.pin(SessionPinReason::ExecutableComment);
            }
            // The names of built-in functions may be quoted too.
            SqlToken::Quoted([b'`' | b'"', name @ .., _]) => self.scan_word(name, true),
            SqlToken::Word(word) => self.scan_word(word, false),
            SqlToken::Symbol(b'(') if !info.reveals_data => {
                info.reveals_data = match last {
                    Some(SqlToken::Word(name)) => {
                        !is_pure(name) && !SqlToken::Word(name).is_any(&SESSION_FUNCTIONS)
                    }
                    last => matches!(last, Some(SqlToken::Quoted(_))),
                };
            }
            _ => {}
        }
        let is_argument = last == Some(SqlToken::Symbol(b'(')) && token != SqlToken::Symbol(b')');
        self.info.sets_insert_id |= is_argument
            && matches!(
                before,
                Some(SqlToken::Word(name) | SqlToken::Quoted([b'`' | b'"', name @ .., _]))
                    if name.eq_ignore_ascii_case(b"last_insert_id")
            );
        self.in_into_list = match token {
            SqlToken::Variable(_) | SqlToken::Symbol(b',') => self.in_into_list,
            _ => token.is_word("into"),
        };
    }

    fn scan_word(&mut self, word: &[u8], is_quoted: bool) {
        const LONGEST: usize = "sql_calc_found_rows".len();
        let mut lowercase = [0; LONGEST];
        // Most words are identifiers that are too short to be any of these keywords.
        let Some(lowercase) = lowercase
            .get_mut(..word.len())
            .filter(|word| word.len() > 3)
        else {
            return;
        };
        lowercase.copy_from_slice(word);
        lowercase.make_ascii_lowercase();
        let info = &mut self.info;
        match &*lowercase {
            b"get_lock" => self.pin(SessionPinReason::NamedLock),
            b"last_insert_id" => info.uses_insert_id = true,
            _ if is_quoted => {}
            b"temporary" => self.pin(SessionPinReason::TemporaryTable),
            b"sql_calc_found_rows" => self.calculates_found_rows = true,
            b"from" => info.reveals_data = true,
            b"select" | b"table" => {
                info.reveals_data = true;
                self.has_query = true;
            }
            b"using" => self.has_query = true,
            b"delete" | b"into" | b"lock" | b"share" | b"update" => self.locks_or_writes = true,
            _ => {}
        }
    }

    fn assign(&mut self, name: &[u8]) {
        match user_variable_name(name) {
            Some(name) => self.variables.extend([name]),
            None => self.pin(SessionPinReason::UserVariable),
        }
    }

    fn pin(&mut self, pin_reason: SessionPinReason) {
        self.pin_reason.get_or_insert(pin_reason);
    }

    /// Returns the effect on `FOUND_ROWS()` of the scanned statement, whose second token is
    /// `second`. Functions and triggers have none: the server restores the value after them.
    pub(super) fn found_rows_effect(
        &self,
        kind: StatementKind,
        second: Option<SqlToken<'_>>,
    ) -> FoundRowsEffect {
        use StatementKind as Kind;
        let is_from_one_table = second.is_some_and(|second| second.is_word("from"));
        match kind {
            Kind::Select | Kind::Do => FoundRowsEffect::Sets,
            // `WITH` can also start an `UPDATE` or a `DELETE`.
            Kind::Query if !self.locks_or_writes => FoundRowsEffect::Sets,
            Kind::Insert | Kind::Replace | Kind::Set if !self.has_query => FoundRowsEffect::Keeps,
            Kind::Delete if is_from_one_table && !self.has_query => FoundRowsEffect::Keeps,
            Kind::Begin | Kind::Commit | Kind::Rollback | Kind::Savepoint | Kind::Use => {
                FoundRowsEffect::Keeps
            }
            _ => FoundRowsEffect::MaySet,
        }
    }

    /// Returns the effect on session state of the scanned tokens, or `None` if they have none.
    pub(super) fn into_effect(self) -> Option<SessionStateEffect> {
        match (self.pin_reason, self.variables.is_empty()) {
            (Some(name), _) => Some(SessionStateEffect::Pin(name)),
            (None, false) if self.calculates_found_rows => {
                Some(SessionStateEffect::Pin(SessionPinReason::UserVariable))
            }
            (None, false) => Some(SessionStateEffect::Variables(self.variables)),
            (None, true) => {
                let transient_pin =
                    SessionStateEffect::TransientPin(SessionPinReason::CalcFoundRows);
                self.calculates_found_rows.then_some(transient_pin)
            }
        }
    }
}

/// Returns the effect on session state that these tokens have in any kind of statement.
pub(super) fn scan_effect<'t>(
    tokens: impl Iterator<Item = SqlToken<'t>>,
) -> Option<SessionStateEffect> {
    let mut scanner = TokenScanner::default();
    tokens.for_each(|token| scanner.scan(token));
    scanner.into_effect()
}
