//! Generates random SQL statements of every kind, mostly on existing objects and sometimes on
//! missing ones.
//!
//! The statements do not target suspected bugs: each kind simply uses the clauses from the MySQL
//! manual. Statements that are not replicated or not supported are never generated;
//! docs/use/limits.md lists them.

mod accounts;
mod programs;
mod rows;
mod tables;
mod upkeep;
mod words;

use std::collections::BTreeSet;

use quorate_types::SplitMix64;

use crate::load::Pace;
use crate::memory::Shows;
use crate::photo::Photo;
use crate::round_plan::pick;
use words::Words;

/// One SQL statement or a short sequence of them, with its possible effects on object definitions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Statement {
    /// The SQL texts in execution order. A statement that changes object definitions has only one.
    pub(crate) texts: Vec<String>,
    /// Whether to skip the remaining texts if the first one fails, because they would then have a
    /// different effect.
    pub(crate) needs_first: bool,
    /// Maximum pause between two texts, in milliseconds.
    pub(crate) pause_ms: u64,
    /// Substrings that select the snapshot keys of all objects whose definition the statement may
    /// change.
    pub(crate) touches: Vec<String>,
    /// The states that objects must have once the statement is acknowledged, by snapshot key.
    pub(crate) leaves: Vec<(String, Shows)>,
}

impl Statement {
    fn new(text: impl Into<String>) -> Self {
        Self {
            texts: vec![text.into()],
            ..Self::default()
        }
    }

    fn touching(mut self, part: impl Into<String>) -> Self {
        self.touches.push(part.into());
        self
    }

    fn leaving(mut self, key: impl Into<String>, shows: Shows) -> Self {
        self.leaves.push((key.into(), shows));
        self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    CreateTable,
    CopyTable,
    AlterTable,
    NumberRows,
    RenameTable,
    DropTable,
    Truncate,
    View,
    Trigger,
    Event,
    Routine,
    Schema,
    Account,
    Grant,
    Setting,
    // The remaining kinds define no objects that outlive the session.
    Flush,
    Upkeep,
    Nothing,
    Call,
    Temporary,
    Rows,
    ManyRows,
    Transaction,
    Lock,
    Xa,
}

/// Statement kinds and their weights for the clients that run DDL.
const DEFINE: &[(Kind, u64)] = &[
    (Kind::CreateTable, 12),
    (Kind::CopyTable, 4),
    (Kind::AlterTable, 24),
    (Kind::NumberRows, 8),
    (Kind::RenameTable, 8),
    (Kind::DropTable, 4),
    (Kind::Truncate, 1),
    (Kind::View, 4),
    (Kind::Trigger, 4),
    (Kind::Event, 3),
    (Kind::Routine, 4),
    (Kind::Schema, 1),
    (Kind::Account, 6),
    (Kind::Grant, 8),
    (Kind::Setting, 6),
    (Kind::Flush, 3),
    (Kind::ManyRows, 4),
];

/// Statement kinds and their weights for the clients that use the same objects concurrently with
/// the DDL.
const WORK: &[(Kind, u64)] = &[
    (Kind::Flush, 12),
    (Kind::Upkeep, 4),
    (Kind::Nothing, 8),
    (Kind::Call, 2),
    (Kind::Temporary, 3),
    (Kind::Rows, 24),
    (Kind::Transaction, 24),
    (Kind::Lock, 1),
    (Kind::Xa, 2),
];

/// Replaces [`DML_WEIGHTS`] in quiet rounds, which change few rows.
const WORK_QUIETLY: &[(Kind, u64)] = &[
    (Kind::Flush, 12),
    (Kind::Upkeep, 3),
    (Kind::Nothing, 12),
    (Kind::Temporary, 1),
    (Kind::Rows, 2),
    (Kind::Transaction, 2),
];

/// A mixed round omits each optional statement kind with a probability of one in this many, because
/// one kind may mask the effects of another.
const LEFT_OUT_ONE_IN: u64 = 3;
const FOCUSED_SPEEDUP: u64 = 6;

fn all_kinds() -> BTreeSet<Kind> {
    DEFINE.iter().chain(WORK).map(|(kind, _)| *kind).collect()
}

/// The statement kinds that a round uses, and the rate at which it sends them.
#[derive(Clone, Debug)]
pub(crate) struct Mix {
    left_out: BTreeSet<Kind>,
    pace: Pace,
    is_focused: bool,
}

impl std::fmt::Display for Mix {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.is_focused {
            true => write!(f, "only {:?}", &all_kinds() - &self.left_out),
            false => write!(f, "{:?}, without {:?}", self.pace, self.left_out),
        }
    }
}

impl Mix {
    /// Chooses the statement kinds of a mixed round. XA is enabled for the whole test run by
    /// `uses_xa` instead of per round, because a replica behaves differently once it has applied a
    /// prepared transaction.
    pub(crate) fn draw(random: &mut SplitMix64, pace: Pace, prepares: bool) -> Self {
        let left_out = all_kinds().into_iter().filter(|kind| match kind {
            Kind::CreateTable | Kind::AlterTable | Kind::Flush => false,
            Kind::Rows | Kind::Transaction => false,
            Kind::Xa => !prepares,
            _ => random.below(LEFT_OUT_ONE_IN) == 0,
        });
        Self {
            left_out: left_out.collect(),
            pace,
            is_focused: false,
        }
    }

    /// Chooses the statement kinds of a focused round: up to two DDL kinds and up to two others,
    /// ignoring their weights.
    pub(crate) fn draw_focused(random: &mut SplitMix64, prepares: bool) -> Self {
        let mut left_out = all_kinds();
        for weights in [DEFINE, DEFINE, WORK, WORK] {
            let kinds = weights.iter().map(|(kind, _)| *kind);
            let kinds = kinds.filter(|kind| match kind {
                // At a high rate, these would block all writes or grow the tables without bound.
                Kind::Lock | Kind::ManyRows => false,
                Kind::Xa => prepares,
                _ => true,
            });
            left_out.remove(&pick(random, &kinds.collect::<Vec<_>>()));
        }
        Self {
            left_out,
            pace: Pace::Busy,
            is_focused: true,
        }
    }

    /// Returns the longest pause between two statements, given the value for a mixed round.
    pub(crate) fn max_pause_ms(&self, mixed_ms: u64) -> u64 {
        match self.is_focused {
            true => mixed_ms / FOCUSED_SPEEDUP,
            false => mixed_ms,
        }
    }

    /// Generates a statement that may change object definitions in `namespace`.
    pub(crate) fn define(&self, random: &mut SplitMix64, world: &str, photo: &Photo) -> Statement {
        self.statement(DEFINE, random, world, photo)
    }

    /// Generates a statement that changes no object definitions.
    pub(crate) fn work(&self, random: &mut SplitMix64, world: &str, photo: &Photo) -> Statement {
        let weights = match self.pace {
            Pace::Busy => WORK,
            Pace::Quiet => WORK_QUIETLY,
        };
        self.statement(weights, random, world, photo)
    }

    fn statement(
        &self,
        weights: &[(Kind, u64)],
        random: &mut SplitMix64,
        world: &str,
        photo: &Photo,
    ) -> Statement {
        let kinds: Vec<_> = weights
            .iter()
            .filter(|(kind, _)| !self.left_out.contains(kind))
            .collect();
        let mut at = random.below(kinds.iter().map(|(_, weight)| weight).sum());
        let kind = kinds.iter().find(|(_, weight)| {
            let found = at < *weight;
            at = at.saturating_sub(*weight);
            found
        });
        let (kind, _) = kind.expect("the random number is less than the sum of all weights");
        write(*kind, &mut Words::new(random, world, photo))
    }
}

fn write(kind: Kind, words: &mut Words<'_>) -> Statement {
    let mut statement = match kind {
        Kind::CreateTable => tables::create(words),
        Kind::CopyTable => tables::copy(words),
        Kind::AlterTable => tables::alter(words),
        Kind::NumberRows => tables::number_rows(words),
        Kind::RenameTable => tables::rename(words),
        Kind::DropTable => tables::drop(words),
        Kind::Truncate => tables::truncate(words),
        Kind::View => programs::view(words),
        Kind::Trigger => programs::trigger(words),
        Kind::Event => programs::event(words),
        Kind::Routine => programs::routine(words),
        Kind::Schema => programs::schema(words),
        Kind::Account => accounts::account(words),
        Kind::Grant => accounts::grant(words),
        Kind::Setting => upkeep::setting(words),
        Kind::Flush => upkeep::flush(words),
        Kind::Upkeep => upkeep::upkeep(words),
        Kind::Nothing => upkeep::nothing(words),
        Kind::Call => rows::call(words),
        Kind::Temporary => rows::temporary(words),
        Kind::Rows => Statement::new(rows::change(words)),
        Kind::ManyRows => rows::many(words),
        Kind::Transaction => rows::transaction(words),
        Kind::Lock => rows::lock(words),
        Kind::Xa => rows::xa(words),
    };
    for text in &mut statement.texts {
        *text = words.styled(std::mem::take(text));
    }
    let is_ascii = statement.texts.iter().all(|text| text.is_ascii());
    if !is_ascii && !statement.touches.is_empty() {
        // Under another session character set, a non-ASCII name refers to a different object. The
        // empty substring matches every key.
        statement.touches.push(String::new());
        statement.leaves.clear();
    }
    statement
}

#[cfg(test)]
mod tests {
    use super::*;

    fn photo() -> Photo {
        let table = "CREATE TABLE `t1` (\n  `c7` int DEFAULT NULL,\n  `c8` text\n) ENGINE=InnoDB";
        [("table `w1_a`.`t1`", table), ("procedure `w1_a`.`p1`", "")]
            .map(|(key, text)| (key.to_owned(), text.to_owned()))
            .into()
    }

    #[test]
    fn a_seed_says_the_same_again() {
        let say = |seed| {
            let mut random = SplitMix64::new(seed);
            let mix = Mix::draw(&mut random, Pace::Busy, true);
            let all = (0..50).map(|_| mix.define(&mut random, "w1", &photo()).texts);
            all.collect::<Vec<_>>()
        };
        assert_eq!(say(1), say(1));
        assert_ne!(say(1), say(2));
    }

    #[test]
    fn who_works_beside_defines_nothing() {
        let mut random = SplitMix64::new(3);
        let mix = Mix {
            left_out: BTreeSet::new(),
            pace: Pace::Busy,
            is_focused: false,
        };
        for _ in 0..2000 {
            let statement = mix.work(&mut random, "w1", &photo());
            assert!(statement.leaves.is_empty(), "{statement:?}");
            assert!(statement.touches.is_empty(), "{statement:?}");
        }
    }

    #[test]
    fn the_odd_statements_come_up() {
        let mut random = SplitMix64::new(4);
        let mix = Mix {
            left_out: BTreeSet::new(),
            pace: Pace::Busy,
            is_focused: false,
        };
        let mut texts = BTreeSet::new();
        for _ in 0..4000 {
            texts.extend(mix.define(&mut random, "w1", &photo()).texts);
            texts.extend(mix.work(&mut random, "w1", &photo()).texts);
        }
        let texts: Vec<String> = texts.iter().map(|text| text.to_uppercase()).collect();
        for odd in [
            "FLUSH PRIVILEGES",
            "DROP TRIGGER IF EXISTS",
            "AUTO_INCREMENT PRIMARY KEY FIRST, RENAME TO",
            "PARTITION BY",
            "FOREIGN KEY",
            "XA PREPARE",
            "CREATE TEMPORARY TABLE",
            "GRANT",
            "SET SESSION TIME_ZONE",
            "GENERATED ALWAYS",
        ] {
            assert!(texts.iter().any(|text| text.contains(odd)), "{odd}");
        }
    }
}
