//! Generates random scripts by interleaving several short command sequences.
//!
//! The statements do not target suspected bugs in the proxy: each kind simply uses the forms from
//! the MySQL manual. Scripts never query values that differ between two correct servers, such as
//! times, UUIDs or connection ids.

mod looks;
mod programs;
mod settings;
mod stories;
mod words;

use quorate_types::SplitMix64;

use crate::client::{DEPRECATE_EOF, FOUND_ROWS, SESSION_TRACK};
use crate::script::{Script, Step};
use words::Words;

/// A kind of command sequence: its name for `--only` and `--without`, its weight, and its generator
/// function.
type Kind = (&'static str, u64, fn(&mut Words<'_>) -> Vec<Step>);

const KINDS: &[Kind] = &[
    ("settings", 12, settings::settings),
    ("names", 4, settings::names),
    ("next", 4, settings::next_transaction),
    ("time", 2, settings::time),
    ("use", 6, stories::schema),
    ("variables", 10, stories::variables),
    ("rows", 8, stories::rows),
    ("transactions", 10, stories::transaction),
    ("errors", 6, stories::errors),
    ("several", 9, stories::several),
    ("temporary", 4, stories::temporary),
    ("ids", 8, stories::ids),
    ("counts", 4, stories::counts),
    ("sql-prepared", 5, stories::prepared_in_sql),
    ("prepared", 8, stories::prepared),
    ("locks", 3, stories::locks),
    ("tables-locked", 1, stories::locked_tables),
    ("handlers", 1, stories::handler),
    ("roles", 3, stories::role),
    ("xa", 1, stories::xa),
    ("tables", 2, stories::table),
    ("procedures", 9, programs::procedure),
    ("functions", 3, programs::function),
    ("triggers", 2, programs::trigger),
    ("views", 2, programs::view),
    ("resets", 3, stories::reset),
    ("users", 1, stories::user),
];
/// Maximum number of statement kinds per script. It is low because a single kind can pin a session,
/// which then ends at the primary change.
const KINDS_MAX: u64 = 4;
const STORIES_MAX: u64 = 4;
const CHANGES_TWICE_ONE_IN: u64 = 4;
const SPLIT_ONE_IN: u64 = 3;
const RESTLESS_ONE_IN: u64 = 4;
const LOOKS: usize = 3;

/// Generates a random script. It uses the kinds named in `only`, or all kinds if that is empty,
/// except those named in `without`.
pub(crate) fn script(random: &mut SplitMix64, only: &[String], without: &[String]) -> Script {
    let has = |list: &[String], name: &str| list.iter().any(|word| word == name);
    let all: Vec<_> = KINDS
        .iter()
        .filter(|(name, ..)| (only.is_empty() || has(only, name)) && !has(without, name))
        .collect();
    assert!(!all.is_empty(), "--only and --without leave no statement kind to generate; the valid \
         names are in tests/sessions/statements.rs");
    let mut words = Words::new(random);
    let count = 1 + words.below(KINDS_MAX);
    let kinds: Vec<_> = (0..count).map(|_| words.weighted(&all)).collect();
    let count = 1 + words.below(STORIES_MAX);
    let stories = (0..count).map(|_| {
        let (_, _, tell) = words.pick(&kinds);
        let mut steps = tell(&mut words);
        if words.one_in(2) {
            steps.push(Step::Query(looks::look(&mut words)));
        }
        steps.reverse();
        steps
    });
    let mut stories: Vec<_> = stories.collect();
    let mut steps = Vec::new();
    while !stories.is_empty() {
        let turn = words.below(stories.len() as u64) as usize;
        steps.extend(stories[turn].pop());
        stories.retain(|story| !story.is_empty());
    }
    let last = steps.len();
    steps.extend((0..LOOKS).map(|_| Step::Query(looks::look(&mut words))));
    let changes = match words.one_in(CHANGES_TWICE_ONE_IN) {
        true => 2,
        false => 1,
    };
    let mut changes: Vec<_> = (0..changes)
        .map(|_| 1 + words.below(last as u64) as usize)
        .collect();
    changes.sort_unstable();
    let abilities = [FOUND_ROWS, SESSION_TRACK, DEPRECATE_EOF];
    let abilities = abilities.into_iter().filter(|_| words.one_in(2));
    Script {
        abilities: abilities.sum(),
        is_split: words.one_in(SPLIT_ONE_IN),
        is_restless: words.one_in(RESTLESS_ONE_IN),
        steps,
        changes,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_says_the_same_again() {
        let say = |seed| {
            let mut random = SplitMix64::new(seed);
            let scripts = (0..20).map(|_| script(&mut random, &[], &[]).with_answers(&[]));
            scripts.collect::<Vec<_>>()
        };
        assert_eq!(say(1), say(1));
        assert_ne!(say(1), say(2));
    }

    #[test]
    fn all_placeholders_are_filled() {
        let mut random = SplitMix64::new(5);
        let mut said = BTreeSet::new();
        for _ in 0..3000 {
            let script = script(&mut random, &[], &[]);
            assert!(script.changes.iter().all(|at| *at <= script.steps.len()));
            said.extend(script.steps.iter().map(ToString::to_string));
        }
        let open = said.iter().find(|text| text.contains('{'));
        assert_eq!(open, None);
    }
}
