//! Classifies stored programs by whether the server reports all their changes to session state.
//!
//! The server reports most state changes, whatever made them, but not named locks, user variables
//! that a query assigns, and similar state. A session that may have run a program with such
//! *untracked* effects is pinned.

use std::collections::BTreeSet;

use crate::sql::names::{
    SqlObjectNameSet, defined_names, is_unambiguous, mentions_any, unquoted_name,
};
use crate::sql::setting_readers::SettingReaders;
use crate::sql::split::is_safe_parenthesis;
use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};
use quorate_sql::{DdlTarget, StatementKind, split_statements};
use quorate_wire::v1::ProxyPrograms;

/// The names of a server's stored programs and views, without schemas, grouped by their possible
/// effects on a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredPrograms {
    /// Whether the node has no list, so that any statement may run any program.
    is_unlisted: bool,
    /// Functions, procedures and views that may change session state without the server reporting
    /// it, and tables whose triggers may.
    untracked: SqlObjectNameSet,
    /// All other procedures, in lowercase. Empty while they are unknown.
    tracked_procedures: BTreeSet<Vec<u8>>,
    /// All functions, views and tables with triggers, regardless of their effects. `None` while
    /// they are unknown.
    implicitly_run: Option<SqlObjectNameSet>,
    /// Functions and views that use `LAST_INSERT_ID()`, and tables whose triggers do.
    insert_id_readers: SqlObjectNameSet,
    /// Routines and views that use `CONNECTION_ID()`, and tables whose triggers do.
    connection_id_readers: SqlObjectNameSet,
    pub setting_readers: SettingReaders,
}

impl StoredPrograms {
    pub fn new(
        untracked: impl IntoIterator<Item = String>,
        procedures: impl IntoIterator<Item = String>,
        implicitly_run: impl IntoIterator<Item = String>,
    ) -> Self {
        let untracked: SqlObjectNameSet = untracked.into_iter().collect();
        let tracked_procedures = procedures.into_iter().map(String::into_bytes);
        let tracked_procedures =
            tracked_procedures.filter(|name| is_unambiguous(name) && !untracked.may_contain(name));
        let tracked_procedures = tracked_procedures
            .map(|name| name.to_ascii_lowercase())
            .collect();
        Self {
            untracked,
            tracked_procedures,
            implicitly_run: Some(implicitly_run.into_iter().collect()),
            ..Self::default()
        }
    }

    /// Describes the programs of a server that could not be listed yet.
    #[must_use]
    pub fn unlisted() -> Self {
        Self {
            is_unlisted: true,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn is_unlisted(&self) -> bool {
        self.is_unlisted
    }

    /// Returns whether no statement can have an effect that the proxy must know of to migrate its
    /// session.
    pub(crate) fn are_all_harmless(&self) -> bool {
        !self.is_unlisted && !self.has_untracked() && !self.has_connection_id_readers()
    }

    /// Adds the names of the objects that use `LAST_INSERT_ID()`.
    #[must_use]
    pub fn with_insert_id_readers(mut self, names: impl IntoIterator<Item = String>) -> Self {
        self.insert_id_readers = names.into_iter().collect();
        self
    }

    /// Adds the names of the objects that use `CONNECTION_ID()`.
    #[must_use]
    pub fn with_connection_id_readers(mut self, names: impl IntoIterator<Item = String>) -> Self {
        self.connection_id_readers = names.into_iter().collect();
        self
    }

    /// Accounts for a DDL statement that is about to define a stored program, whose effects are
    /// still unknown.
    pub fn add_pending_ddl(&mut self, text: &[u8]) {
        self.setting_readers.add_pending_program(text);
        // The new program may take the name of any known procedure.
        self.tracked_procedures.clear();
        let (names, is_plain_view) = (defined_names(text), is_view_without_calls(text));
        for set in [
            &mut self.untracked,
            &mut self.insert_id_readers,
            &mut self.connection_id_readers,
        ] {
            // Such a view has only the effects of the views that it reads.
            if !is_plain_view || mentions_any(text, SqlDialect::DEFAULT, set) {
                names.iter().for_each(|name| set.add(name));
            }
        }
        for name in names {
            self.implicitly_run.iter_mut().for_each(|all| all.add(name));
        }
    }

    /// Accounts for a DDL statement that is about to change a table.
    pub fn add_pending_table_ddl(&mut self, text: &[u8]) {
        self.setting_readers.add_pending_tables(text);
    }

    pub(crate) fn has_untracked(&self) -> bool {
        !self.untracked.is_empty()
    }

    /// Returns whether a statement may run a program with untracked effects. Called for every
    /// statement.
    pub(crate) fn may_run_untracked(&self, text: &[u8], dialect: SqlDialect) -> bool {
        may_run_any(text, dialect, &self.untracked)
    }

    /// Returns whether a statement may run a program that uses `LAST_INSERT_ID()`.
    pub(crate) fn may_read_insert_id(&self, text: &[u8], dialect: SqlDialect) -> bool {
        may_run_any(text, dialect, &self.insert_id_readers)
    }

    pub(crate) fn has_connection_id_readers(&self) -> bool {
        !self.connection_id_readers.is_empty()
    }

    /// Returns whether a statement may run a program that uses `CONNECTION_ID()`.
    pub(crate) fn may_read_connection_id(&self, text: &[u8], dialect: SqlDialect) -> bool {
        may_run_any(text, dialect, &self.connection_id_readers)
    }

    /// Returns whether a statement certainly runs no function, view or trigger. Procedures are not
    /// checked.
    pub(crate) fn none_run_by(&self, text: &[u8], dialect: SqlDialect) -> bool {
        let all = self.implicitly_run.as_ref();
        let is_match = |all: &SqlObjectNameSet, token| {
            unquoted_name(token).is_some_and(|name| all.may_contain(name))
        };
        all.is_some_and(|all| {
            !SqlTokenizer::with_dialect(text, dialect).any(|token| is_match(all, token))
        })
    }

    /// Returns whether a `CALL` names a procedure whose state changes the server reports
    /// completely. The arguments are not checked.
    pub(crate) fn is_tracked_call(&self, text: &[u8], dialect: SqlDialect) -> bool {
        let mut tokens = SqlTokenizer::with_dialect(text, dialect).skip(1);
        let mut name = tokens.next();
        if tokens.next() == Some(SqlToken::Symbol(b'.')) {
            name = tokens.next();
        }
        let name = name.and_then(unquoted_name);
        name.is_some_and(|name| self.tracked_procedures.contains(&name.to_ascii_lowercase()))
    }
}

/// Returns whether a command may run one of the programs. One `ALTER TABLE` or index statement runs none, although it may
/// name a table with triggers.
fn may_run_any(text: &[u8], dialect: SqlDialect, names: &SqlObjectNameSet) -> bool {
    let only_changes_a_table = || {
        let kind = StatementKind::of(SqlTokenizer::with_dialect(text, dialect));
        matches!(
            kind,
            StatementKind::Alter(DdlTarget::Table)
                | StatementKind::Create(DdlTarget::Index)
                | StatementKind::Drop(DdlTarget::Index)
        ) && split_statements(text, dialect).len() == 1
    };
    mentions_any(text, dialect, names) && !only_changes_a_table()
}

/// Returns whether a statement defines a view that calls only pure built-in functions, in every SQL dialect.
fn is_view_without_calls(text: &[u8]) -> bool {
    let is_kind = |token: &SqlToken<'_>| {
        token.is_any(&["event", "function", "procedure", "table", "trigger", "view"])
    };
    let tokens = SqlTokenizer::with_dialect(text, SqlDialect::DEFAULT);
    let tokens = Vec::from_iter(tokens.skip_while(|token| !is_kind(token)));
    let is_harmless = |window: &[SqlToken<'_>]| match *window {
        [first, second, SqlToken::Symbol(b'(')] => is_safe_parenthesis([first, second]),
        _ => !window.contains(&SqlToken::ConditionalComment),
    };
    text.is_ascii()
        && !text.contains(&b'\\')
        && tokens.first().is_some_and(|kind| kind.is_word("view"))
        && tokens.windows(3).all(is_harmless)
}

impl From<&StoredPrograms> for ProxyPrograms {
    fn from(programs: &StoredPrograms) -> Self {
        let list = |names: &SqlObjectNameSet| names.to_list().into_iter().map(Into::into).collect();
        Self {
            is_unlisted: programs.is_unlisted,
            untracked: list(&programs.untracked),
            tracked_procedures: programs
                .tracked_procedures
                .iter()
                .cloned()
                .map(Into::into)
                .collect(),
            knows_implicitly_run: programs.implicitly_run.is_some(),
            implicitly_run: programs
                .implicitly_run
                .as_ref()
                .map(list)
                .unwrap_or_default(),
            insert_id_readers: list(&programs.insert_id_readers),
            connection_id_readers: list(&programs.connection_id_readers),
            setting_readers: programs.setting_readers.to_wire(),
        }
    }
}

impl From<ProxyPrograms> for StoredPrograms {
    fn from(programs: ProxyPrograms) -> Self {
        Self {
            is_unlisted: programs.is_unlisted,
            untracked: programs.untracked.iter().collect(),
            tracked_procedures: programs
                .tracked_procedures
                .into_iter()
                .map(Into::into)
                .collect(),
            implicitly_run: programs
                .knows_implicitly_run
                .then(|| programs.implicitly_run.iter().collect()),
            insert_id_readers: programs.insert_id_readers.iter().collect(),
            connection_id_readers: programs.connection_id_readers.iter().collect(),
            setting_readers: SettingReaders::from_wire(&programs.setting_readers),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn programs(untracked: &[&str], procedures: &[&str]) -> StoredPrograms {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let (untracked, procedures): (Vec<_>, Vec<_>) = (owned(untracked), owned(procedures));
        StoredPrograms::new(untracked, procedures, [])
    }

    #[test]
    fn finds_untracked_program_anywhere_in_statement() {
        let catalog = programs(&["Take_Job", "queue"], &[]);
        for text in [
            "SELECT take_job('a')",
            "DO app.`TAKE_JOB`('a')",
            "INSERT INTO queue VALUES (1)",
        ] {
            assert!(
                catalog.may_run_untracked(text.as_bytes(), SqlDialect::DEFAULT),
                "{text}"
            );
        }
        for text in [
            "SELECT 'queue' FROM queues",
            "INSERT INTO `größe` VALUES (1)",
        ] {
            assert!(
                !catalog.may_run_untracked(text.as_bytes(), SqlDialect::DEFAULT),
                "{text}"
            );
        }
        let catalog = programs(&["größe"], &[]);
        assert!(
            catalog.may_run_untracked(b"INSERT INTO gr\xf6\xdfe VALUES (1)", SqlDialect::DEFAULT)
        );
    }

    #[test]
    fn pending_program_is_untracked() {
        let mut catalog = programs(&[], &["pay"]);
        for text in [
            "CREATE DEFINER=`a`@`%` FUNCTION `take`(n INT) RETURNS INT RETURN GET_LOCK(n, 0)",
            "CREATE TRIGGER t BEFORE INSERT ON app.queue FOR EACH ROW SET NEW.a = 1",
        ] {
            catalog.add_pending_ddl(text.as_bytes());
        }
        assert!(!catalog.is_tracked_call(b"CALL pay(5)", SqlDialect::DEFAULT));
        assert!(catalog.may_run_untracked(b"SELECT take(5)", SqlDialect::DEFAULT));
        assert!(catalog.may_run_untracked(b"INSERT INTO queue VALUES (1)", SqlDialect::DEFAULT));
        assert!(!catalog.may_run_untracked(b"SELECT a, n FROM app.t", SqlDialect::DEFAULT));
    }

    #[test]
    fn pending_view_is_untracked_only_if_its_query_may_be() {
        for (query, expected) in [
            (
                "SELECT COUNT(*), CONCAT(a, b) FROM t WHERE a IN (1, 2)",
                false,
            ),
            ("SELECT GET_LOCK('a', 0)", true),
            ("SELECT app.concat(1)", true),
            ("SELECT * FROM locking", true),
            ("SELECT 'a\\', GET_LOCK(1, 0), '\\'", true),
        ] {
            let mut catalog = programs(&["locking"], &[]);
            let text = format!(
                "CREATE ALGORITHM=UNDEFINED DEFINER=`a`@`%` SQL SECURITY DEFINER VIEW `v` AS {query}"
            );
            catalog.add_pending_ddl(text.as_bytes());
            let is_untracked = catalog.may_run_untracked(b"SELECT * FROM v", SqlDialect::DEFAULT);
            assert_eq!(is_untracked, expected, "{query}");
        }
    }

    #[test]
    fn only_known_procedure_is_tracked() {
        let catalog = programs(&["both"], &["Pay", "both", "größe"]);
        for text in ["CALL pay(5)", "call app . `Pay`()", "CALL pay"] {
            assert!(
                catalog.is_tracked_call(text.as_bytes(), SqlDialect::DEFAULT),
                "{text}"
            );
        }
        for text in [
            "CALL both()",
            "CALL other(pay)",
            "CALL pay.other()",
            "CALL größe()",
            "CALL",
        ] {
            assert!(
                !catalog.is_tracked_call(text.as_bytes(), SqlDialect::DEFAULT),
                "{text}"
            );
        }
    }

    #[test]
    fn altering_a_table_fires_no_trigger() {
        let runs = |sql: &str| {
            programs(&["t"], &[]).may_run_untracked(sql.as_bytes(), SqlDialect::DEFAULT)
        };
        let commands = [
            "ALTER TABLE t FORCE",
            "CREATE INDEX i ON t (a)",
            "ALTER TABLE t FORCE; DELETE FROM t",
        ];
        assert_eq!(commands.map(runs), [false, false, true]);
    }

    #[test]
    fn excludes_programs_only_when_all_are_known() {
        let mut catalog = StoredPrograms::new([], [], ["Audited".to_owned()]);
        assert!(!catalog.none_run_by(b"INSERT INTO audited VALUES (1)", SqlDialect::DEFAULT));
        assert!(catalog.none_run_by(b"INSERT INTO plain VALUES (1)", SqlDialect::DEFAULT));
        assert!(
            !StoredPrograms::default()
                .none_run_by(b"INSERT INTO plain VALUES (1)", SqlDialect::DEFAULT)
        );
        catalog.add_pending_ddl(b"CREATE TRIGGER t BEFORE INSERT ON plain FOR EACH ROW SET @a = 1");
        assert!(!catalog.none_run_by(b"INSERT INTO plain VALUES (1)", SqlDialect::DEFAULT));
    }

    #[test]
    fn programs_reach_a_standalone_proxy_unchanged() {
        let names = |name: &str| [name.to_owned(), "ü".to_owned()];
        let listed = StoredPrograms::new(names("a"), names("b"), names("c"))
            .with_insert_id_readers(names("d"))
            .with_connection_id_readers(names("e"));
        for programs in [listed, StoredPrograms::unlisted()] {
            assert_eq!(
                StoredPrograms::from(ProxyPrograms::from(&programs)),
                programs
            );
        }
    }
}
