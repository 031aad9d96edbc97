//! Analyzes the SQL text of a command once, and summarizes it as a [`StatementInfo`].
//!
//! A statement that is not recognized is never assumed to be harmless.

use std::collections::BTreeSet;

use crate::sql::held::{Held, held};
use crate::sql::kill::Kill;
use crate::sql::phrases::is_one_of;
use crate::sql::pin_reason::PinReason;
use crate::sql::session_setting::{Setting, setting};
use crate::sql::split::functions::is_pure;
use crate::sql::{Token, Tokens, alter};

/// Whether a statement can commit, which limits its possible outcomes if the response is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fate {
    /// A query or DML statement. Inside an open transaction it cannot commit, and shares that
    /// transaction's outcome.
    Rows,
    Commit,
    Rollback,
    /// The statement may commit implicitly.
    #[default]
    Unknown,
}

/// The effect of a statement on session state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Leaves {
    #[default]
    Nothing,
    /// A setting that can be replayed on another server.
    Setting(Setting),
    /// State that affects only the next statement or transaction, and pins the session until then.
    ForNext(PinReason),
    /// State that cannot be recreated on another server, and pins the session until it is reset.
    State(PinReason),
    /// Assignments to user variables whose values only the server knows. The names include the `@`.
    Variables(BTreeSet<Vec<u8>>),
    /// The acquisition or release of a lock or temporary table, which pins the session while it is
    /// held.
    Held(Held),
    /// The text and the effect of each statement in a multi-statement command.
    Each(Vec<(Vec<u8>, Leaves)>),
}

impl Leaves {
    /// Returns whether a multi-statement command includes `USE`. A single `USE` does not count,
    /// because it changes nothing if it fails.
    pub(crate) fn sets_database(&self) -> bool {
        let sets = |(_, leaves): &(_, Self)| match leaves {
            Self::Setting(setting) => setting.sets_database(),
            _ => false,
        };
        matches!(self, Self::Each(all) if all.iter().any(sets))
    }

    /// Returns the effect that may remain if the statement fails. A statement that runs other
    /// statements may have completed the first ones, and a lock or variable that was set before the
    /// error stays set.
    pub(crate) fn half_done(&self) -> Self {
        const KEPT: [PinReason; 6] = [
            PinReason::MultiStatement,
            PinReason::SqlPrepare,
            PinReason::ExecutableComment,
            PinReason::UnknownStatement,
            PinReason::NamedLock,
            PinReason::UserVariable,
        ];
        match self {
            Self::State(name) if KEPT.contains(name) => self.clone(),
            Self::Variables(_) => self.clone(),
            // The statement at which the command failed is unknown.
            Self::Each(_) => Self::State(PinReason::MultiStatement),
            _ => Self::Nothing,
        }
    }
}

/// The kind of a statement, based on its first keyword after any opening parentheses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    Select,
    /// A query that starts with `TABLE`, `VALUES` or `WITH`.
    Query,
    Show,
    Explain,
    /// `CALL`, which runs statements that are not visible in its text.
    Call,
    /// `KILL`, which refers to a session by its connection id.
    Kill,
    /// `BEGIN` or `START TRANSACTION`, which starts a new transaction even if one is open.
    Begin,
    #[default]
    Other,
}

impl Kind {
    fn of(first: Token<'_>, second: Option<Token<'_>>) -> Self {
        let transacts = || is_one_of(second.as_ref(), &["transaction"]);
        match first {
            _ if first.is_word("select") => Self::Select,
            _ if first.is_any(&["table", "values", "with"]) => Self::Query,
            _ if first.is_word("show") => Self::Show,
            _ if first.is_any(&["explain", "describe", "desc"]) => Self::Explain,
            _ if first.is_word("call") => Self::Call,
            _ if first.is_word("kill") => Self::Kill,
            _ if first.is_word("begin") || first.is_word("start") && transacts() => Self::Begin,
            _ => Self::Other,
        }
    }

    /// Returns whether the statement is a query, and so sets the value of `FOUND_ROWS()`.
    pub(crate) fn is_query(self) -> bool {
        matches!(self, Self::Select | Self::Query)
    }
}

/// The properties of a command that the proxy derives from its SQL text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) kind: Kind,
    pub(crate) fate: Fate,
    pub(crate) leaves: Leaves,
    pub(crate) kill: Option<Kill>,
    /// Whether the statement only reads, so that executing it twice is harmless. A locking read
    /// does not count, because the lock that it was waiting for may no longer be held.
    pub(crate) only_reads: bool,
    /// Whether the response may reveal table data.
    pub(crate) tells_of_tables: bool,
    /// Whether the statement refers to the previous one, as `SHOW WARNINGS` and `ROW_COUNT()` do.
    /// Only the server that ran the previous statement can execute it correctly.
    pub(crate) asks_about_the_last: bool,
    pub(crate) asks_for_found_rows: bool,
    pub(crate) names_insert_id: bool,
    /// Whether the statement calls `LAST_INSERT_ID(expr)`, which sets the value. Without an
    /// argument the function only reads it.
    pub(crate) sets_insert_id: bool,
    /// Whether the command contains an `ALTER TABLE` or a `CREATE INDEX`.
    pub(crate) alters_table: bool,
}

impl Reading {
    /// Analyzes the SQL text of a command. `escapes` is whether a backslash is an escape character.
    pub(crate) fn of(text: &[u8], escapes: bool) -> Self {
        let parts = statements(text, escapes);
        match parts.as_slice() {
            [] => Self::default(),
            [one] => Self::of_one(one, escapes),
            _ => Self::of_several(text, &parts, escapes),
        }
    }

    /// Describes a protocol command whose only effect is to change the setting `target`.
    pub(crate) fn of_setting(target: &str) -> Self {
        Self {
            leaves: Leaves::Setting(Setting::of(target)),
            ..Self::default()
        }
    }

    /// Describes a command whose SQL text is unavailable, and which therefore pins the session.
    pub(crate) fn unknown(state: PinReason) -> Self {
        Self {
            leaves: Leaves::State(state),
            tells_of_tables: true,
            ..Self::default()
        }
    }

    /// Analyzes each statement of a multi-statement command. The server reports only that session
    /// state changed, not which statement changed it, and does not report locks at all.
    fn of_several(text: &[u8], parts: &[&[u8]], escapes: bool) -> Self {
        let all = parts.iter().map(|part| Self::of_one(part, escapes));
        let all: Vec<_> = all.collect();
        let is_unclear =
            |one: &Self| one.kind == Kind::Call || matches!(one.leaves, Leaves::ForNext(_));
        let leaves = if defines_program(text, escapes) {
            Leaves::Nothing
        } else if all.iter().any(is_unclear) {
            Leaves::State(PinReason::MultiStatement)
        } else if all.iter().all(|one| one.leaves == Leaves::Nothing) {
            Leaves::Nothing
        } else {
            let each = parts.iter().zip(&all);
            let each = each.map(|(part, one)| (part.to_vec(), one.leaves.clone()));
            Leaves::Each(each.collect())
        };
        let any = |is: fn(&Self) -> bool| all.iter().any(is);
        Self {
            kind: all[0].kind,
            fate: Fate::Unknown,
            leaves,
            kill: None,
            only_reads: false,
            tells_of_tables: any(|one| one.tells_of_tables),
            asks_about_the_last: any(|one| one.asks_about_the_last),
            asks_for_found_rows: any(|one| one.asks_for_found_rows),
            names_insert_id: any(|one| one.names_insert_id),
            sets_insert_id: any(|one| one.sets_insert_id),
            alters_table: any(|one| one.alters_table),
        }
    }

    fn of_one(text: &[u8], escapes: bool) -> Self {
        let mut tokens = Tokens::new(text, escapes).peekable();
        // Some clients enclose a query in parentheses.
        while tokens.next_if_eq(&Token::Symbol(b'(')).is_some() {}
        // The text may consist only of comments.
        let Some(first) = tokens.next() else {
            return Self::default();
        };
        let (second, behind) = (tokens.peek().copied(), tokens.clone());
        let kind = Kind::of(first, second);
        let (fate, by_form) = by_first_words(first, &tokens);
        let mut words = Words {
            // `CALL` and `LOAD DATA` can assign to any variable that they mention.
            assigns: kind == Kind::Call || first.is_word("load"),
            ..Words::default()
        };
        words.found.tells_of_tables =
            !matches!(kind, Kind::Select | Kind::Begin) && !first.is_any(&SILENT);
        tokens.for_each(|token| words.see(token));
        let (mut found, does_more) = (std::mem::take(&mut words.found), words.does_more);
        if kind == Kind::Show {
            found.asks_about_the_last |= second.is_some_and(|about| about.is_any(&OF_THE_LAST));
            found.tells_of_tables = !shows_the_server(behind.clone());
        }
        let leaves = match by_form {
            Leaves::State(_) => by_form,
            _ if first.is_word("set") => by_form,
            _ => words.leave().unwrap_or(by_form),
        };
        let may_hold = match leaves {
            Leaves::State(name) => matches!(
                name,
                PinReason::LockedTables | PinReason::NamedLock | PinReason::TemporaryTable
            ),
            _ => {
                first.is_any(&["drop", "unlock"])
                    || is_one_of(second.as_ref(), &["release_lock", "release_all_locks"])
            }
        };
        let held = may_hold.then(|| held_by(text, escapes)).flatten();
        let reads = kind.is_query() || matches!(kind, Kind::Show | Kind::Explain);
        Self {
            kind,
            fate,
            leaves: held.map_or(leaves, Leaves::Held),
            kill: (kind == Kind::Kill).then(|| Kill::parse(behind)).flatten(),
            only_reads: reads && !does_more,
            alters_table: alter::begins(first, second),
            ..found
        }
    }
}

/// Splits a command into its non-empty statements. Text without a semicolon is returned as one
/// statement.
pub(crate) fn statements(text: &[u8], escapes: bool) -> Vec<&[u8]> {
    // Fast path: nearly every command is a single statement, and needs no tokenizing here.
    if !text.contains(&b';') {
        return vec![text];
    }
    let mut tokens = Tokens::new(text, escapes);
    let mut found = Vec::new();
    let (mut begin, mut is_empty) = (0, true);
    while let Some(token) = tokens.next() {
        let at = text.len() - tokens.left();
        if token != Token::Symbol(b';') {
            is_empty = false;
            continue;
        }
        if !is_empty {
            found.push(&text[begin..at - 1]);
        }
        (begin, is_empty) = (at, true);
    }
    if !is_empty {
        found.push(&text[begin..]);
    }
    found
}

/// Returns whether the text defines a stored program, whose statements are not executed now.
/// Returns `false` if it contains anything with untracked effects, because that could follow the
/// end of the definition.
fn defines_program(text: &[u8], escapes: bool) -> bool {
    let mut tokens = Tokens::new(text, escapes);
    let is_one = tokens.next().is_some_and(|first| first.is_word("create"))
        && (0..12)
            .map_while(|_| tokens.next())
            .any(|token| token.is_any(&["procedure", "function", "trigger", "event"]));
    is_one && state_within(tokens).is_none()
}

/// Returns the resource that a statement acquires or releases, if it has no other effect on the
/// session.
fn held_by(text: &[u8], escapes: bool) -> Option<Held> {
    let tokens: Vec<_> = Tokens::new(text, escapes).collect();
    let found = held(&tokens)?;
    // The keyword that identifies the resource is not an additional effect.
    let own = match &found {
        Held::Takes(PinReason::NamedLock, _) => "get_lock",
        _ => "temporary",
    };
    let rest = tokens.into_iter().filter(|token| !token.is_word(own));
    state_within(rest).is_none().then_some(found)
}

/// Classifies a statement by its leading keywords. `rest` holds the tokens after the first one.
fn by_first_words<'t>(
    first: Token<'t>,
    rest: &(impl Iterator<Item = Token<'t>> + Clone),
) -> (Fate, Leaves) {
    let unknown = |name| (Fate::Unknown, Leaves::State(name));
    let mut word = [0; 12];
    let word = match first {
        Token::Word(first) if first.len() <= word.len() => {
            word[..first.len()].copy_from_slice(first);
            &mut word[..first.len()]
        }
        _ => return unknown(PinReason::UnknownStatement),
    };
    word.make_ascii_lowercase();
    let mut others = rest.clone();
    match &*word {
        b"select" | b"with" | b"table" | b"values" | b"insert" | b"replace" | b"update"
        | b"delete" | b"do" | b"show" | b"explain" | b"describe" | b"desc" | b"help"
        | b"savepoint" | b"release" => (Fate::Rows, Leaves::Nothing),
        b"commit" | b"rollback" => {
            let fate = match others.find(|token| !token.is_word("work")) {
                None if *word == *b"commit" => Fate::Commit,
                None => Fate::Rollback,
                Some(to) if *word == *b"rollback" && to.is_word("to") => Fate::Rows,
                Some(_) => Fate::Unknown,
            };
            (fate, Leaves::Nothing)
        }
        b"begin" | b"call" | b"load" | b"create" | b"alter" | b"drop" | b"truncate" | b"rename"
        | b"grant" | b"revoke" | b"analyze" | b"optimize" | b"check" | b"checksum" | b"repair"
        | b"kill" | b"purge" | b"unlock" => (Fate::Unknown, Leaves::Nothing),
        b"start" if is_one_of(others.next().as_ref(), &["transaction"]) => {
            (Fate::Unknown, Leaves::Nothing)
        }
        b"set" => (Fate::Unknown, setting(others)),
        b"use" => match (others.next(), others.next()) {
            (Some(Token::Word(_) | Token::Quoted(_)), None) => {
                (Fate::Unknown, Leaves::Setting(Setting::of("database")))
            }
            _ => unknown(PinReason::UnknownStatement),
        },
        b"flush" if !others.any(|word| word.is_any(&["lock", "export"])) => {
            (Fate::Unknown, Leaves::Nothing)
        }
        b"flush" | b"lock" => unknown(PinReason::LockedTables),
        b"prepare" | b"execute" | b"deallocate" => unknown(PinReason::SqlPrepare),
        b"handler" => unknown(PinReason::Handler),
        b"xa" => unknown(PinReason::Xa),
        _ => unknown(PinReason::UnknownStatement),
    }
}

/// First keywords, besides `SELECT` and `BEGIN`, of statements that reveal no table data unless
/// they contain a subquery.
const SILENT: [&str; 6] = ["commit", "release", "rollback", "savepoint", "set", "use"];
/// Functions whose results depend only on the session or the server, not on table data.
const OF_SESSIONS: [&str; 6] = [
    "connection_id",
    "found_rows",
    "last_insert_id",
    "row_count",
    "session_user",
    "version",
];
/// System variables that describe the previous statement.
pub(super) const COUNTS_OF_ERRORS: [&str; 2] = ["error_count", "warning_count"];
/// Keywords after `SHOW` that refer to the previous statement.
pub(super) const OF_THE_LAST: [&str; 3] = ["count", "errors", "warnings"];

/// Returns whether a `SHOW` with these following tokens describes the server or the session, rather
/// than tables.
fn shows_the_server<'t>(mut tokens: impl Iterator<Item = Token<'t>>) -> bool {
    let about = tokens.find(|token| !token.is_any(&["global", "local", "session"]));
    about.is_some_and(|about| {
        about.is_any(&["character", "collation", "variables"]) || about.is_any(&OF_THE_LAST)
    })
}

/// Scans the tokens after a statement's first keyword for constructs that may appear anywhere in
/// it.
#[derive(Default)]
struct Words<'t> {
    /// The properties found so far.
    found: Reading,
    last: [Option<Token<'t>>; 2],
    /// Whether the statement may assign to every variable that it mentions.
    assigns: bool,
    /// Whether the scanner is in the variable list after `INTO`.
    into: bool,
    /// Whether the statement locks rows or writes.
    does_more: bool,
    /// The first construct found that pins the session.
    state: Option<PinReason>,
    variables: BTreeSet<Vec<u8>>,
    calculates_found_rows: bool,
}

impl<'t> Words<'t> {
    fn see(&mut self, token: Token<'t>) {
        let [before, last] = self.last;
        self.last = [last, Some(token)];
        let found = &mut self.found;
        match token {
            Token::Assign => match last {
                Some(Token::Variable(name)) => self.assign(name),
                _ => self.bind(PinReason::UserVariable),
            },
            Token::Variable(name) => {
                found.asks_about_the_last |= token.is_of_server(&COUNTS_OF_ERRORS);
                found.names_insert_id |= token.is_of_server(&["identity", "last_insert_id"]);
                if self.into || self.assigns {
                    self.assign(name);
                }
            }
            Token::Executed => {
                found.tells_of_tables = true;
                found.names_insert_id = true;
                self.bind(PinReason::ExecutableComment);
            }
            // The names of built-in functions may be quoted too.
            Token::Quoted([b'`' | b'"', name @ .., _]) => self.see_word(name, true),
            Token::Word(word) => self.see_word(word, false),
            Token::Symbol(b'(') if !found.tells_of_tables => {
                found.tells_of_tables = match last {
                    Some(Token::Word(name)) => {
                        !is_pure(name) && !Token::Word(name).is_any(&OF_SESSIONS)
                    }
                    last => matches!(last, Some(Token::Quoted(_))),
                };
            }
            _ => {}
        }
        let is_argument = last == Some(Token::Symbol(b'(')) && token != Token::Symbol(b')');
        self.found.sets_insert_id |=
            is_argument && before.is_some_and(|function| function.is_word("last_insert_id"));
        self.into = match token {
            Token::Variable(_) | Token::Symbol(b',') => self.into,
            _ => token.is_word("into"),
        };
    }

    fn see_word(&mut self, word: &[u8], is_quoted: bool) {
        const LONGEST: usize = "sql_calc_found_rows".len();
        let mut letters = [0; LONGEST];
        // Most words are identifiers that are too short to be any of these keywords.
        let Some(letters) = letters.get_mut(..word.len()).filter(|word| word.len() > 3) else {
            return;
        };
        letters.copy_from_slice(word);
        letters.make_ascii_lowercase();
        let found = &mut self.found;
        match &*letters {
            b"get_lock" => self.bind(PinReason::NamedLock),
            b"row_count" => found.asks_about_the_last = true,
            b"found_rows" => {
                found.asks_about_the_last = true;
                found.asks_for_found_rows = true;
            }
            b"last_insert_id" => found.names_insert_id = true,
            _ if is_quoted => {}
            b"diagnostics" => found.asks_about_the_last = true,
            b"temporary" => self.bind(PinReason::TemporaryTable),
            b"sql_calc_found_rows" => self.calculates_found_rows = true,
            b"from" | b"select" | b"table" => found.tells_of_tables = true,
            b"delete" | b"into" | b"lock" | b"share" | b"update" => self.does_more = true,
            _ => {}
        }
    }

    fn assign(&mut self, name: &[u8]) {
        self.variables.insert([b"@", name].concat());
    }

    fn bind(&mut self, state: PinReason) {
        self.state.get_or_insert(state);
    }

    /// Returns the effect on session state of the scanned tokens, or `None` if they have none.
    fn leave(self) -> Option<Leaves> {
        match (self.state, self.variables.is_empty()) {
            (Some(name), _) => Some(Leaves::State(name)),
            (None, false) if self.calculates_found_rows => {
                Some(Leaves::State(PinReason::UserVariable))
            }
            (None, false) => Some(Leaves::Variables(self.variables)),
            (None, true) => {
                let for_next = Leaves::ForNext(PinReason::CalcFoundRows);
                self.calculates_found_rows.then_some(for_next)
            }
        }
    }
}

/// Returns the effect on session state that these tokens have in any kind of statement.
pub(super) fn state_within<'t>(tokens: impl Iterator<Item = Token<'t>>) -> Option<Leaves> {
    let mut words = Words::default();
    tokens.for_each(|token| words.see(token));
    words.leave()
}

#[cfg(test)]
mod tests;
