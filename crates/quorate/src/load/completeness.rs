//! Recognizes a dump that ends too early, by what it has begun and not finished.

use quorate_sql::{SqlToken, StatementKind, contains_ignore_case};

use super::statements::DumpStatement;

/// The texts with which the tools begin and end a dump.
const FRAMES: [(&str, &str); 4] = [
    ("-- MySQL dump ", "-- Dump completed"),
    ("-- MariaDB dump ", "-- Dump completed"),
    ("-- Dump created by MySQL pump", "-- Dump end time"),
    ("-- Adminer ", "\n-- 20"),
];

#[derive(Debug, Default)]
pub(super) struct Completeness {
    has_text: bool,
    is_from_navicat: bool,
    is_cut_off: bool,
    /// The text that ends the dump whose header was read last.
    missing_footer: Option<&'static str>,
    /// Whether a dump has begun before the previous one in the same file had ended.
    has_unfinished_part: bool,
    /// The first variable in which the dump has saved a setting that it has not restored yet.
    saved_in: Option<Vec<u8>>,
    has_table_locks: bool,
    has_autocommit_off: bool,
    is_in_transaction: bool,
    has_uncommitted_rows: bool,
}

impl Completeness {
    pub(super) fn observe(&mut self, statement: &DumpStatement<'_>) {
        use StatementKind::{
            Begin, Delete, Insert, Load, Lock, Replace, Select, Set, Unlock, Update,
        };
        self.has_text |= !statement.text.trim_ascii().is_empty();
        self.is_cut_off |= statement.is_cut_off;
        self.is_from_navicat |= contains_ignore_case(statement.comments(), b"Navicat ");
        self.observe_footer(statement.comments());
        if let Some((_, footer)) = FRAMES
            .iter()
            .find(|(header, _)| contains_ignore_case(statement.comments(), header.as_bytes()))
        {
            self.has_unfinished_part |= self.missing_footer.replace(footer).is_some();
        }
        if statement.tokens().next().is_none() || statement.command.is_some() {
            return;
        }
        match StatementKind::of(statement.tokens()) {
            Set => self.observe_assignments(statement),
            Insert | Replace | Update | Delete | Load => {
                self.has_uncommitted_rows = self.is_in_transaction || self.has_autocommit_off
            }
            Select | StatementKind::Savepoint | StatementKind::Call => {}
            // The other statements of a dump end a transaction.
            kind => {
                (self.is_in_transaction, self.has_uncommitted_rows) = (kind == Begin, false);
                self.has_table_locks =
                    kind == Lock || self.has_table_locks && !matches!(kind, Unlock | Begin);
            }
        }
    }

    fn observe_footer(&mut self, text: &[u8]) {
        self.missing_footer
            .take_if(|footer| contains_ignore_case(text, footer.as_bytes()));
    }

    fn observe_assignments(&mut self, statement: &DumpStatement<'_>) {
        self.observe_footer(statement.text);
        // Older versions omit the spaces, and the footer.
        if self.is_from_navicat && statement.text.ends_with(b"FOREIGN_KEY_CHECKS = 0;") {
            self.missing_footer = Some("FOREIGN_KEY_CHECKS = 1");
        }
        let mut tokens = statement.tokens();
        while let Some(token) = tokens.next() {
            let mut rest = tokens.clone();
            let is_assigned = rest.next() == Some(SqlToken::Symbol(b'='));
            match token {
                _ if is_assigned
                    && (token.is_word("autocommit")
                        || token.is_system_variable(&["autocommit"])) =>
                {
                    self.has_autocommit_off = rest.next().is_some_and(|value| {
                        value == SqlToken::Number(b"0") || value.is_word("off")
                    });
                    self.has_uncommitted_rows &= self.has_autocommit_off;
                }
                SqlToken::Variable(name) if !is_assigned => drop(
                    self.saved_in
                        .take_if(|saved| saved.eq_ignore_ascii_case(name)),
                ),
                SqlToken::Variable(name)
                    if name.starts_with(b"OLD_")
                        && matches!(rest.next(), Some(SqlToken::Variable(_))) =>
                {
                    self.saved_in.get_or_insert_with(|| name.to_vec());
                }
                _ => {}
            }
        }
    }

    /// Returns what is wrong with a dump that has been read to its end.
    pub(super) fn problem(&self) -> Option<String> {
        if !self.has_text {
            return Some("the dump is empty".to_owned());
        }
        let sign = match (self.missing_footer, &self.saved_in) {
            _ if self.is_cut_off => "its last statement has no `;`, and was not run".to_owned(),
            _ if self.has_uncommitted_rows => {
                "its last transaction has no COMMIT, and was rolled back".to_owned()
            }
            _ if self.has_unfinished_part => "it contains a dump that ends too early".to_owned(),
            (Some(footer), _) => format!("it does not end with `{}`", footer.trim_start()),
            (_, Some(name)) => format!(
                "it does not restore the setting in @{}",
                String::from_utf8_lossy(name)
            ),
            _ if self.has_table_locks => "it does not end with UNLOCK TABLES".to_owned(),
            _ => return None,
        };
        Some(format!(
            "the dump is truncated: {sign}. The statements before that were loaded"
        ))
    }
}
