//! What a statement says, as far as anybody decides by it. It is read once, and what is not understood here is never
//! taken for harmless.

use std::collections::BTreeSet;

use crate::sql::held::{Held, held};
use crate::sql::kill::Kill;
use crate::sql::phrases::is_one_of;
use crate::sql::pin_reason::PinReason;
use crate::sql::session_setting::{Setting, setting};
use crate::sql::split::functions::is_pure;
use crate::sql::{Token, Tokens, alter};

/// What can have become of a statement whose answer never came.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fate {
    /// In an open transaction it shares that one's fate: it cannot commit.
    Rows,
    Commit,
    Rollback,
    /// It may have committed something by itself.
    #[default]
    Unknown,
}

/// What a statement leaves in its session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Leaves {
    #[default]
    Nothing,
    /// It can be said again at another server.
    Setting(Setting),
    /// It concerns the next statement, and no other.
    ForNext(PinReason),
    /// What no other server has.
    State(PinReason),
    /// User variables, by their names with the `@`. Only the server knows the values.
    Variables(BTreeSet<Vec<u8>>),
    /// What no other server has, until it is given back.
    Held(Held),
    /// What each of several statements leaves, with its text.
    Each(Vec<(Vec<u8>, Leaves)>),
}

impl Leaves {
    /// Whether one among several statements does: a lone one sets nothing if it fails.
    pub(crate) fn sets_database(&self) -> bool {
        let sets = |(_, leaves): &(_, Self)| match leaves {
            Self::Setting(setting) => setting.sets_database(),
            _ => false,
        };
        matches!(self, Self::Each(all) if all.iter().any(sets))
    }

    /// What may be left of a statement that ended in an error: of those that are made of others, the first ones were
    /// executed. A lock or a variable stays, too, if it came before the error.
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
            // Nobody knows where it ended.
            Self::Each(_) => Self::State(PinReason::MultiStatement),
            _ => Self::Nothing,
        }
    }
}

/// What the first word tells, behind brackets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    Select,
    /// The other queries: TABLE, VALUES, WITH.
    Query,
    Show,
    Explain,
    /// Its statements are not in its text.
    Call,
    /// It names a session by the id of a server.
    Kill,
    /// It begins a transaction, whatever was before it.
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

    /// `FOUND_ROWS()` is about the last one.
    pub(crate) fn is_query(self) -> bool {
        matches!(self, Self::Select | Self::Query)
    }
}

/// All that is decided by the text of a command is decided by this.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    pub(crate) kind: Kind,
    pub(crate) fate: Fate,
    pub(crate) leaves: Leaves,
    pub(crate) kill: Option<Kill>,
    /// Nobody can tell whether it was executed twice. One that locks rows is none: what it waits for may be held no
    /// more.
    pub(crate) only_reads: bool,
    /// Its answer may say something of tables.
    pub(crate) tells_of_tables: bool,
    /// It asks about the statement before, of which another server knows nothing.
    pub(crate) asks_about_the_last: bool,
    pub(crate) asks_for_found_rows: bool,
    pub(crate) names_insert_id: bool,
    /// A function gives `LAST_INSERT_ID()` a value. Without one in its brackets it only reads.
    pub(crate) sets_insert_id: bool,
    /// It is an `ALTER TABLE` or a `CREATE INDEX`, or one of its statements is.
    pub(crate) alters_table: bool,
}

impl Reading {
    pub(crate) fn of(text: &[u8], escapes: bool) -> Self {
        let parts = statements(text, escapes);
        match parts.as_slice() {
            [] => Self::default(),
            [one] => Self::of_one(one, escapes),
            _ => Self::of_several(text, &parts, escapes),
        }
    }

    /// Stands for a command that sets this, and does nothing else.
    pub(crate) fn of_setting(target: &str) -> Self {
        Self {
            leaves: Leaves::Setting(Setting::of(target)),
            ..Self::default()
        }
    }

    /// Stands for a command whose text is not known.
    pub(crate) fn unknown(state: PinReason) -> Self {
        Self {
            leaves: Leaves::State(state),
            tells_of_tables: true,
            ..Self::default()
        }
    }

    /// The server tells what a statement changes, but not which, and nothing of locks and the like. So each one of
    /// several in a command is looked at.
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
        // As some clients put a query into brackets.
        while tokens.next_if_eq(&Token::Symbol(b'(')).is_some() {}
        // There may be nothing but comments.
        let Some(first) = tokens.next() else {
            return Self::default();
        };
        let (second, behind) = (tokens.peek().copied(), tokens.clone());
        let kind = Kind::of(first, second);
        let (fate, by_form) = by_first_words(first, &tokens);
        let mut words = Words {
            // Both assign to variables that they name.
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

/// The texts between semicolons that say anything; the whole text if it has no semicolon.
pub(crate) fn statements(text: &[u8], escapes: bool) -> Vec<&[u8]> {
    // Nearly every text is a single statement, and need not be read to know that.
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

/// Whether a text makes a procedure or the like, whose statements are not executed now. One with words of which the
/// server tells nothing could have them behind its end.
fn defines_program(text: &[u8], escapes: bool) -> bool {
    let mut tokens = Tokens::new(text, escapes);
    let is_one = tokens.next().is_some_and(|first| first.is_word("create"))
        && (0..12)
            .map_while(|_| tokens.next())
            .any(|token| token.is_any(&["procedure", "function", "trigger", "event"]));
    is_one && state_within(tokens).is_none()
}

fn held_by(text: &[u8], escapes: bool) -> Option<Held> {
    let tokens: Vec<_> = Tokens::new(text, escapes).collect();
    let found = held(&tokens)?;
    // The word that names it is no other.
    let own = match &found {
        Held::Takes(PinReason::NamedLock, _) => "get_lock",
        _ => "temporary",
    };
    let rest = tokens.into_iter().filter(|token| !token.is_word(own));
    state_within(rest).is_none().then_some(found)
}

/// What becomes of a statement, and what it leaves, by its form. `rest` is behind the first word.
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

/// First words of other statements whose answers say nothing of tables, unless a query is within them.
const SILENT: [&str; 6] = ["commit", "release", "rollback", "savepoint", "set", "use"];
/// Functions of the session alone.
const OF_SESSIONS: [&str; 6] = [
    "connection_id",
    "found_rows",
    "last_insert_id",
    "row_count",
    "session_user",
    "version",
];
/// Variables of the server about the statement before.
pub(super) const COUNTS_OF_ERRORS: [&str; 2] = ["error_count", "warning_count"];
/// The same, for `SHOW`.
pub(super) const OF_THE_LAST: [&str; 3] = ["count", "errors", "warnings"];

/// Whether `SHOW`, with these words behind it, is about the server or the session.
fn shows_the_server<'t>(mut tokens: impl Iterator<Item = Token<'t>>) -> bool {
    let about = tokens.find(|token| !token.is_any(&["global", "local", "session"]));
    about.is_some_and(|about| {
        about.is_any(&["character", "collation", "variables"]) || about.is_any(&OF_THE_LAST)
    })
}

/// What may stand anywhere in a statement, behind its first word.
#[derive(Default)]
struct Words<'t> {
    /// All that single words tell.
    found: Reading,
    last: [Option<Token<'t>>; 2],
    /// A variable that is named gets a value.
    assigns: bool,
    /// So do those that come next.
    into: bool,
    /// It locks, or writes something.
    does_more: bool,
    /// What outlives the statement.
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
            // MySQL's own functions have quotes, too, if somebody likes.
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
        // Most are names, and too short for any of these.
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

    /// None: nothing.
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

/// What outlives a statement with these words, whatever its form is.
pub(super) fn state_within<'t>(tokens: impl Iterator<Item = Token<'t>>) -> Option<Leaves> {
    let mut words = Words::default();
    tokens.for_each(|token| words.see(token));
    words.leave()
}

#[cfg(test)]
mod tests;
