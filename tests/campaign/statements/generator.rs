//! Chooses the random object names, columns and values from which statements are built.

use std::fmt;

use quorate_types::SplitMix64;

use crate::schema_snapshot::SchemaSnapshot;

/// Table names. Some need quoting or are not ASCII, to exercise the code that parses statements.
const TABLE_NAMES: &[&str] = &["t1", "t2", "t3", "t4", "t 5", "select", "größe"];
/// One in this many statements that need an existing object use an arbitrary name instead, which
/// may not exist.
const ABSENT_ONE_IN: u64 = 10;

/// A schema-qualified object name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct QualifiedName {
    pub(super) schema: String,
    pub(super) name: String,
}

impl QualifiedName {
    /// Returns this object's key in a schema snapshot.
    pub(super) fn key(&self, kind: &str) -> String {
        format!("{kind} {self}")
    }
}

impl fmt::Display for QualifiedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`.`{}`", self.schema, self.name)
    }
}

/// Generates random names, columns and values for the statements of one namespace.
pub(super) struct SqlGenerator<'a> {
    random: &'a mut SplitMix64,
    namespace: &'a str,
    snapshot: &'a SchemaSnapshot,
}

impl<'a> SqlGenerator<'a> {
    pub(super) fn new(
        random: &'a mut SplitMix64,
        namespace: &'a str,
        snapshot: &'a SchemaSnapshot,
    ) -> Self {
        Self {
            random,
            namespace,
            snapshot,
        }
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    pub(super) fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.random.below(from.len() as u64) as usize].clone()
    }

    /// Returns `text` or an empty string, with equal probability.
    pub(super) fn maybe<'t>(&mut self, text: &'t str) -> &'t str {
        if self.one_in(2) { text } else { "" }
    }

    pub(super) fn schema(&mut self) -> String {
        let letter = if self.one_in(5) { 'b' } else { 'a' };
        format!("{}_{letter}", self.namespace)
    }

    /// Returns a name from a small set, so that statements often use the same objects. `letter`
    /// selects the object kind, such as `t` for tables.
    pub(super) fn name(&mut self, letter: char) -> QualifiedName {
        let name = match letter {
            't' => self.pick(TABLE_NAMES).to_owned(),
            _ => format!("{letter}{}", 1 + self.below(3)),
        };
        QualifiedName {
            schema: self.schema(),
            name,
        }
    }

    /// Returns an object of this kind that exists in the latest snapshot. Occasionally, or if there
    /// is none, returns an arbitrary name.
    pub(super) fn existing(&mut self, kind: &str, letter: char) -> QualifiedName {
        let prefix = format!("{kind} `{}_", self.namespace);
        let all: Vec<QualifiedName> = self
            .snapshot
            .keys()
            .filter(|key| key.starts_with(&prefix))
            .filter_map(|key| {
                let (_, name) = key.split_once(" `")?;
                let (schema, name) = name.strip_suffix('`')?.split_once("`.`")?;
                Some(QualifiedName {
                    schema: schema.to_owned(),
                    name: name.to_owned(),
                })
            })
            .collect();
        if all.is_empty() || self.one_in(ABSENT_ONE_IN) {
            return self.name(letter);
        }
        self.pick(&all)
    }

    pub(super) fn table(&mut self) -> QualifiedName {
        self.existing("table", 't')
    }

    /// Returns a random column of `table`, according to the latest snapshot.
    pub(super) fn column(&mut self, table: &QualifiedName) -> String {
        let text = self.snapshot.get(&table.key("table"));
        let lines = text.map_or("", String::as_str).lines();
        let names = lines.filter_map(|line| line.strip_prefix("  `")?.split_once('`'));
        let names: Vec<String> = names.map(|(name, _)| format!("`{name}`")).collect();
        match names.is_empty() {
            true => "`c1`".to_owned(),
            false => self.pick(&names),
        }
    }

    /// Returns a column name that is unlikely to exist in any table yet.
    pub(super) fn new_column(&mut self) -> String {
        format!("`c{}`", 10 + self.below(9990))
    }

    pub(super) fn account(&mut self) -> String {
        let (kind, number) = (self.pick(&['u', 'u', 'r']), 1 + self.below(3));
        format!("`{}_{kind}{number}`@`%`", self.namespace)
    }

    pub(super) fn role(&mut self) -> String {
        let number = 1 + self.below(3);
        format!("`{}_r{number}`@`%`", self.namespace)
    }

    /// Returns a random SQL value that most column types accept.
    pub(super) fn value(&mut self) -> String {
        match self.below(8) {
            0 => "NULL".to_owned(),
            1 => "DEFAULT".to_owned(),
            2 => "NOW()".to_owned(),
            3 => "'2026-02-03 04:05:06'".to_owned(),
            4 => "UUID()".to_owned(),
            _ => self.below(1000).to_string(),
        }
    }

    /// Randomly varies how a statement is written: lower case, comments, whitespace or unqualified
    /// names.
    pub(super) fn vary_style(&mut self, text: String) -> String {
        match self.below(12) {
            0 => text.to_lowercase(),
            1 => format!("/* step {} */ {text}", self.below(100)),
            2 => text.replacen(' ', "\n\t", 1),
            3 => format!("{text} -- done"),
            4 => text.replace(&format!("`{}_a`.", self.namespace), ""),
            _ => text,
        }
    }
}
