//! Classifies stored programs by whether the server reports all their changes to session state.
//!
//! The server reports most state changes, whatever made them, but not named locks, user variables
//! that a query assigns, and similar state. A session that may have run a program with such
//! *untracked* effects is pinned.

use std::collections::BTreeSet;

use crate::sql::names::{Names, is_clear, name_of, named_anew};
use crate::sql::{Token, Tokens};

/// The names of a server's stored programs and views, without schemas, grouped by their possible
/// effects on a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Programs {
    /// Functions, procedures and views that may change session state without the server reporting
    /// it, and tables whose triggers may.
    silent: Names,
    /// All other procedures, in lowercase. Empty while they are unknown.
    plain: BTreeSet<Vec<u8>>,
    /// All functions, views and tables with triggers, regardless of their effects. `None` while
    /// they are unknown.
    run_by_statements: Option<Names>,
}

impl Programs {
    pub fn new(
        silent: impl IntoIterator<Item = String>,
        procedures: impl IntoIterator<Item = String>,
        run_by_statements: impl IntoIterator<Item = String>,
    ) -> Self {
        let silent: Names = silent.into_iter().collect();
        let plain = procedures.into_iter().map(String::into_bytes);
        let plain = plain.filter(|name| is_clear(name) && !silent.have(name));
        let plain = plain.map(|name| name.to_ascii_lowercase()).collect();
        Self {
            silent,
            plain,
            run_by_statements: Some(run_by_statements.into_iter().collect()),
        }
    }

    /// Accounts for a DDL statement that is about to define a stored program, whose effects are
    /// still unknown.
    pub fn add_coming(&mut self, text: &[u8]) {
        // The new program may take the name of any known procedure.
        self.plain.clear();
        for name in named_anew(text) {
            self.silent.add(name);
            self.run_by_statements
                .iter_mut()
                .for_each(|all| all.add(name));
        }
    }

    pub(crate) fn has_silent(&self) -> bool {
        !self.silent.is_empty()
    }

    /// Returns whether a statement may run a program with untracked effects. Called for every
    /// statement.
    pub(crate) fn may_leave_something(&self, text: &[u8], escapes: bool) -> bool {
        let is_one = |token| name_of(token).is_some_and(|name| self.silent.have(name));
        self.has_silent() && Tokens::new(text, escapes).any(is_one)
    }

    /// Returns whether a statement certainly runs no function, view or trigger. Procedures are not
    /// checked.
    pub(crate) fn are_not_in(&self, text: &[u8], escapes: bool) -> bool {
        let all = self.run_by_statements.as_ref();
        let is_one = |all: &Names, token| name_of(token).is_some_and(|name| all.have(name));
        all.is_some_and(|all| !Tokens::new(text, escapes).any(|token| is_one(all, token)))
    }

    /// Returns whether a `CALL` names a procedure whose state changes the server reports
    /// completely. The arguments are not checked.
    pub(crate) fn is_plain_call(&self, text: &[u8], escapes: bool) -> bool {
        let mut tokens = Tokens::new(text, escapes).skip(1);
        let mut name = tokens.next();
        if tokens.next() == Some(Token::Symbol(b'.')) {
            name = tokens.next();
        }
        let name = name.and_then(name_of);
        name.is_some_and(|name| self.plain.contains(&name.to_ascii_lowercase()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn programs(silent: &[&str], procedures: &[&str]) -> Programs {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let (silent, procedures): (Vec<_>, Vec<_>) = (owned(silent), owned(procedures));
        Programs::new(silent, procedures, [])
    }

    #[test]
    fn a_silent_program_is_found_by_its_name_wherever_it_stands() {
        let known = programs(&["Take_Job", "queue"], &[]);
        for text in [
            "SELECT take_job('a')",
            "DO app.`TAKE_JOB`('a')",
            "INSERT INTO queue VALUES (1)",
        ] {
            assert!(known.may_leave_something(text.as_bytes(), true), "{text}");
        }
        for text in [
            "SELECT 'queue' FROM queues",
            "INSERT INTO `größe` VALUES (1)",
        ] {
            assert!(!known.may_leave_something(text.as_bytes(), true), "{text}");
        }
        let known = programs(&["größe"], &[]);
        assert!(known.may_leave_something(b"INSERT INTO gr\xf6\xdfe VALUES (1)", true));
    }

    #[test]
    fn of_a_program_that_is_coming_nothing_is_known() {
        let mut known = programs(&[], &["pay"]);
        for text in [
            "CREATE DEFINER=`a`@`%` FUNCTION `take`(n INT) RETURNS INT RETURN GET_LOCK(n, 0)",
            "CREATE TRIGGER t BEFORE INSERT ON app.queue FOR EACH ROW SET NEW.a = 1",
        ] {
            known.add_coming(text.as_bytes());
        }
        assert!(!known.is_plain_call(b"CALL pay(5)", true));
        assert!(known.may_leave_something(b"SELECT take(5)", true));
        assert!(known.may_leave_something(b"INSERT INTO queue VALUES (1)", true));
        assert!(!known.may_leave_something(b"SELECT a, n FROM t", true));
    }

    #[test]
    fn only_a_procedure_that_is_known_is_plain() {
        let known = programs(&["both"], &["Pay", "both", "größe"]);
        for text in ["CALL pay(5)", "call app . `Pay`()", "CALL pay"] {
            assert!(known.is_plain_call(text.as_bytes(), true), "{text}");
        }
        for text in [
            "CALL both()",
            "CALL other(pay)",
            "CALL pay.other()",
            "CALL größe()",
            "CALL",
        ] {
            assert!(!known.is_plain_call(text.as_bytes(), true), "{text}");
        }
    }

    #[test]
    fn a_statement_is_alone_only_if_all_programs_are_known() {
        let mut known = Programs::new([], [], ["Audited".to_owned()]);
        assert!(!known.are_not_in(b"INSERT INTO audited VALUES (1)", true));
        assert!(known.are_not_in(b"INSERT INTO plain VALUES (1)", true));
        assert!(!Programs::default().are_not_in(b"INSERT INTO plain VALUES (1)", true));
        known.add_coming(b"CREATE TRIGGER t BEFORE INSERT ON plain FOR EACH ROW SET @a = 1");
        assert!(!known.are_not_in(b"INSERT INTO plain VALUES (1)", true));
    }
}
