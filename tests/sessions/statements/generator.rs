//! Makes random choices and fills in the placeholders of SQL templates.

use quorate_types::SplitMix64;

use super::SequenceKind;
use crate::script::ScriptStep;

const VALUES: &[&str] = &[
    "1",
    "-7",
    "18446744073709551615",
    "1.50",
    "1/3",
    "1e3",
    "'a'",
    "'A '",
    "''",
    "'ü'",
    "'it''s'",
    "'a\\\\b'",
    "NULL",
    "TRUE",
    "0x4142",
    "b'101'",
    "_latin1'x'",
    "_binary'x'",
    "_utf8mb4'a' COLLATE utf8mb4_bin",
    "DATE'2026-01-02'",
    "TIMESTAMP'2026-01-02 03:04:05.6'",
    "CAST('12:13:14' AS TIME)",
    "CAST('[1, 2]' AS JSON)",
    "CAST(5 AS UNSIGNED)",
    "CAST(1.5 AS DOUBLE)",
    "CAST('x' AS BINARY)",
    "(SELECT MAX(id) FROM t)",
    "(SELECT v FROM t WHERE id = 1)",
    "DATABASE()",
    // The ids differ between the servers, and cannot be matched once a script has computed with them.
    "SIGN(LAST_INSERT_ID())",
    "@a",
    "@b",
    "@@sql_mode",
    "CONCAT('x', 'ä')",
    "'x' || 'y'",
    "REPEAT('long ', 30)",
];

pub(super) struct SqlGenerator<'r> {
    random: &'r mut SplitMix64,
}

impl<'r> SqlGenerator<'r> {
    pub(super) fn new(random: &'r mut SplitMix64) -> Self {
        Self { random }
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    pub(super) fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    pub(super) fn weighted<'k>(&mut self, kinds: &[&'k SequenceKind]) -> &'k SequenceKind {
        let mut remaining = self.below(kinds.iter().map(|(_, weight, _)| weight).sum());
        let found = kinds.iter().find(|(_, weight, _)| {
            let found = remaining < *weight;
            remaining = remaining.saturating_sub(*weight);
            found
        });
        found.expect("the random number is less than the sum of all weights")
    }

    /// Replaces each placeholder in `template`, such as `{digit}`, with a random value.
    pub(super) fn fill(&mut self, template: &str) -> String {
        let mut text = String::new();
        let mut rest = template;
        while let Some((before, name, after)) = next_placeholder(rest) {
            text += before;
            text += &match name {
                "digit" => self.below(10).to_string(),
                // The primary key of a row that may or may not exist.
                "key" => (1 + self.below(6)).to_string(),
                "var" => self.pick(&["@a", "@b", "@c", "@A", "@`a`"]).to_owned(),
                "word" => self.pick(&["one", "two", "three"]).to_owned(),
                "schema" => self.pick(&["north~", "south~"]).to_owned(),
                "in" => self.pick(&["", "", "", "north~.", "south~."]).to_owned(),
                "value" => self.pick(VALUES).to_owned(),
                other => panic!("unknown placeholder in SQL template: {other}"),
            };
            rest = after;
        }
        text + rest
    }

    pub(super) fn fill_one_of(&mut self, templates: &[&str]) -> String {
        let template = self.pick(templates);
        self.fill(template)
    }

    /// Fills in each template, and returns them in order as query steps.
    pub(super) fn queries(&mut self, templates: &[&str]) -> Vec<ScriptStep> {
        let queries = templates
            .iter()
            .map(|template| ScriptStep::Query(self.fill(template)));
        queries.collect()
    }
}

/// Splits `text` at its first placeholder into the preceding text, the placeholder's name and the
/// remaining text.
fn next_placeholder(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once('{')?;
    let (name, after) = rest.split_once('}')?;
    Some((before, name, after))
}
