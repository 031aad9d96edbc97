//! Jobs that update, delete and reload large parts of a table. Replicas may need far longer for them than the primary.

use quorate_types::SplitMix64;

use super::{WorkloadClient, WorkloadSet, select_integers};
use crate::round_plan::pick;

const TABLES: u64 = 2;
/// Index definitions to choose from. They determine how a replica's applier finds the rows.
const KEYS: &[&str] = &[
    ", PRIMARY KEY (id)",
    ", PRIMARY KEY (id), KEY (version), KEY (body)",
    ", KEY (id)",
    "",
    "",
];

pub(super) fn add(set: &mut WorkloadSet, random: &mut SplitMix64) {
    for number in 0..TABLES {
        let table = format!("batch_{number}");
        let (keys, rows) = (pick(random, KEYS), pick(random, &[30_000, 100_000]));
        // Large jobs run now and then, small ones continuously on several connections.
        let (slices, workers, max_pause_ms) =
            pick(random, &[(2, 1, 8000), (10, 1, 2000), (50, 3, 200)]);
        set.descriptions.push(format!(
            "{table}: {rows} rows{keys}, {workers} clients change {} rows per statement",
            rows / slices
        ));
        set.setup.extend([
            format!("CREATE TABLE {table} (id INT, version INT, body CHAR(100){keys})"),
            reload_sql(&table, rows, "TRUE"),
        ]);
        set.tables.push(table.clone());
        for _ in 0..workers {
            let table = table.clone();
            let next = move |random: &mut SplitMix64| random_job(random, &table, rows, slices);
            set.clients.push(WorkloadClient {
                is_batch_job: true,
                ..WorkloadClient::new(max_pause_ms, next)
            });
        }
    }
}

fn reload_sql(table: &str, rows: u64, condition: &str) -> String {
    let ids = select_integers(rows);
    format!(
        "INSERT IGNORE INTO {table} SELECT id, 0, SHA2(id, 384) \
         FROM (SELECT i AS id FROM ({ids}) AS numbers) AS ids WHERE {condition}"
    )
}

fn random_job(random: &mut SplitMix64, table: &str, rows: u64, slices: u64) -> Vec<String> {
    let slice = random.below(slices);
    let condition = match random.below(2) {
        0 => format!("id % {slices} = {slice}"),
        _ => {
            let size = rows / slices;
            format!("id >= {} AND id < {}", slice * size, (slice + 1) * size)
        }
    };
    match random.below(2) {
        0 => vec![format!(
            "UPDATE {table} SET version = version + 1 WHERE {condition}"
        )],
        _ => vec![
            format!("DELETE FROM {table} WHERE {condition}"),
            reload_sql(table, rows, &condition),
        ],
    }
}
