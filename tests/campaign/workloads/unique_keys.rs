//! Reordering of lists with a unique position. Applying the row changes in another order gives a duplicate key error.

use quorate_types::SplitMix64;

use super::{WorkloadClient, WorkloadSet, select_integers};
use crate::round_plan::pick;

const TABLES: u64 = 4;
/// Index definitions to choose from. They determine how a replica's applier finds the rows.
const KEYS: &[&str] = &[
    "pos INT NOT NULL, PRIMARY KEY (pos)",
    "pos INT, PRIMARY KEY (item), UNIQUE (pos)",
    "pos INT NOT NULL, UNIQUE (pos)",
    "pos INT, UNIQUE (pos)",
    "pos INT, UNIQUE (list, pos)",
    "pos INT, UNIQUE (pos), KEY (list)",
    "pos INT, UNIQUE ((pos + 1))",
];

pub(super) fn add(set: &mut WorkloadSet, random: &mut SplitMix64) {
    for number in 0..TABLES {
        let table = format!("list_{number}");
        let (keys, rows) = (pick(random, KEYS), pick(random, &[3, 20, 1000]));
        let items = select_integers(rows);
        set.descriptions
            .push(format!("{table}: {rows} rows, {keys}"));
        set.setup.extend([
            format!("CREATE TABLE {table} (item INT, list INT, {keys})"),
            format!("INSERT INTO {table} SELECT i, 1, i FROM ({items}) AS items"),
        ]);
        set.invariants.push(format!(
            "SELECT COUNT(DISTINCT item) <> {rows} OR MAX(pos) - MIN(pos) + 1 <> {rows} AS has_gaps FROM app.{table}"
        ));
        set.tables.push(table.clone());
        let client = WorkloadClient::new(10, move |random| reorder(random, &table, rows));
        set.clients.push(client);
    }
}

/// Returns a transaction that shifts or rotates the list. It leaves the positions consecutive, so
/// that the next shift depends on the row order again.
fn reorder(random: &mut SplitMix64, table: &str, rows: u64) -> Vec<String> {
    let shift_up = format!("UPDATE {table} SET pos = pos + 1 ORDER BY pos DESC");
    let shift_down = format!("UPDATE {table} SET pos = pos - 1 ORDER BY pos");
    let first_to_end = format!("UPDATE {table} SET pos = pos + {rows} ORDER BY pos LIMIT 1");
    match random.below(3) {
        0 => vec![shift_up],
        1 => vec![shift_down],
        _ => vec![
            "BEGIN".to_owned(),
            first_to_end,
            shift_down,
            "COMMIT".to_owned(),
        ],
    }
}
