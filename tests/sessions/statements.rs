//! Generates random scripts by interleaving several short command sequences.
//!
//! The statements do not target suspected bugs in the proxy: each kind simply uses the forms from
//! the MySQL manual. Scripts never display values that differ between two correct servers, such as
//! times, UUIDs or connection ids.

mod generator;
mod probes;
mod sequences;
mod server_state;
mod settings;
mod stored_programs;

use quorate_types::SplitMix64;

use crate::client::{DEPRECATE_EOF, FOUND_ROWS, SESSION_TRACK};
use crate::script::{Script, ScriptStep};
use generator::SqlGenerator;

/// A kind of command sequence: its name for `--only` and `--without`, its weight, and its generator
/// function.
type SequenceKind = (
    &'static str,
    u64,
    fn(&mut SqlGenerator<'_>) -> Vec<ScriptStep>,
);

const SEQUENCE_KINDS: &[SequenceKind] = &[
    ("settings", 12, settings::settings),
    ("names", 4, settings::set_names),
    ("next", 4, settings::next_transaction),
    ("time", 2, settings::set_timestamp),
    ("use", 6, sequences::use_schema),
    ("variables", 10, sequences::variables),
    ("rows", 8, sequences::rows),
    ("transactions", 10, sequences::transaction),
    ("errors", 6, sequences::errors),
    ("several", 9, sequences::multi_statement),
    ("temporary", 4, sequences::temporary_table),
    ("ids", 8, sequences::insert_ids),
    ("counts", 4, sequences::diagnostics),
    ("sql-prepared", 5, sequences::prepared_in_sql),
    ("prepared", 8, sequences::prepared),
    ("locks", 3, sequences::named_locks),
    ("tables-locked", 1, sequences::locked_tables),
    ("handlers", 1, sequences::handler),
    ("roles", 3, sequences::role),
    ("xa", 1, sequences::xa),
    ("tables", 2, sequences::table_ddl),
    ("procedures", 9, stored_programs::procedure),
    ("functions", 3, stored_programs::function),
    ("triggers", 2, stored_programs::trigger),
    ("views", 2, stored_programs::view),
    ("resets", 3, sequences::reset),
    ("users", 1, sequences::change_user),
    ("connection-ids", 4, server_state::connection_id),
    (GLOBALS_KIND, 8, server_state::global_values),
    ("found-rows", 5, server_state::found_rows),
    ("long", 8, server_state::long_statement),
];
/// The kind that also enables the rounds in which global settings change.
pub(crate) const GLOBALS_KIND: &str = "globals";
/// Maximum number of statement kinds per script. It is low because a single kind can pin a session,
/// which then ends at the primary change.
const MAX_KINDS_PER_SCRIPT: u64 = 4;
const MAX_SEQUENCES: u64 = 4;
const TWO_CHANGES_ONE_IN: u64 = 4;
const SPLIT_PORT_ONE_IN: u64 = 3;
const RUN_DURING_CHANGE_ONE_IN: u64 = 4;
const FINAL_PROBES: usize = 3;

/// Returns whether a kind is named in `only` or that list is empty, and is not named in `without`.
pub(crate) fn is_selected(kind: &str, only: &[String], without: &[String]) -> bool {
    let has = |list: &[String]| list.iter().any(|item| item == kind);
    (only.is_empty() || has(only)) && !has(without)
}

/// Generates a random script from the kinds that `only` and `without` select.
pub(crate) fn random_script(
    random: &mut SplitMix64,
    only: &[String],
    without: &[String],
) -> Script {
    let all: Vec<_> = SEQUENCE_KINDS
        .iter()
        .filter(|(name, ..)| is_selected(name, only, without))
        .collect();
    assert!(
        !all.is_empty(),
        "--only and --without leave no statement kind to generate; the valid \
         names are in tests/sessions/statements.rs"
    );
    let mut sql_gen = SqlGenerator::new(random);
    let count = 1 + sql_gen.below(MAX_KINDS_PER_SCRIPT);
    let kinds: Vec<_> = (0..count).map(|_| sql_gen.weighted(&all)).collect();
    let count = 1 + sql_gen.below(MAX_SEQUENCES);
    let sequences = (0..count).map(|_| {
        let (_, _, generate) = sql_gen.pick(&kinds);
        let mut steps = generate(&mut sql_gen);
        if sql_gen.one_in(2) {
            steps.push(ScriptStep::Query(probes::random_probe(&mut sql_gen)));
        }
        steps.reverse();
        steps
    });
    let mut sequences: Vec<_> = sequences.collect();
    let mut steps = Vec::new();
    while !sequences.is_empty() {
        let index = sql_gen.below(sequences.len() as u64) as usize;
        steps.extend(sequences[index].pop());
        sequences.retain(|sequence| !sequence.is_empty());
    }
    let last = steps.len();
    steps.extend((0..FINAL_PROBES).map(|_| ScriptStep::Query(probes::random_probe(&mut sql_gen))));
    let changes = match sql_gen.one_in(TWO_CHANGES_ONE_IN) {
        true => 2,
        false => 1,
    };
    let mut changes: Vec<_> = (0..changes)
        .map(|_| 1 + sql_gen.below(last as u64) as usize)
        .collect();
    changes.sort_unstable();
    let capabilities = [FOUND_ROWS, SESSION_TRACK, DEPRECATE_EOF];
    let capabilities = capabilities.into_iter().filter(|_| sql_gen.one_in(2));
    Script {
        capabilities: capabilities.sum(),
        uses_split_port: sql_gen.one_in(SPLIT_PORT_ONE_IN),
        runs_during_change: sql_gen.one_in(RUN_DURING_CHANGE_ONE_IN),
        steps,
        primary_changes: changes,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn same_seed_generates_same_scripts() {
        let generate = |seed| {
            let mut random = SplitMix64::new(seed);
            let scripts = (0..20).map(|_| random_script(&mut random, &[], &[]).to_text(&[]));
            scripts.collect::<Vec<_>>()
        };
        assert_eq!(generate(1), generate(1));
        assert_ne!(generate(1), generate(2));
    }

    #[test]
    fn all_placeholders_are_filled() {
        let mut random = SplitMix64::new(5);
        let mut texts = BTreeSet::new();
        for _ in 0..3000 {
            let script = random_script(&mut random, &[], &[]);
            assert!(
                script
                    .primary_changes
                    .iter()
                    .all(|at| *at <= script.steps.len())
            );
            texts.extend(script.steps.iter().map(ToString::to_string));
        }
        let unfilled = texts.iter().find(|text| text.contains('{'));
        assert_eq!(unfilled, None);
    }
}
