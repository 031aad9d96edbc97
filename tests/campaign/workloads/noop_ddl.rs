//! Idempotent migrations and job scripts, whose DDL finds nothing to do. MySQL logs most of it without an XID.

use quorate_types::SplitMix64;

use super::{WorkloadClient, WorkloadSet};
use crate::round_plan::pick;

const CLIENTS: u64 = 8;

/// Statement templates. `$t` stands for an existing table that only this client uses, so that
/// clients do not wait for each other's metadata locks.
const STATEMENTS: &[&str] = &[
    "DROP TABLE IF EXISTS $t_missing",
    "DROP TABLE IF EXISTS $t_missing, $t_old",
    "DROP VIEW IF EXISTS $t_missing",
    "DROP TRIGGER IF EXISTS $t_missing",
    "DROP PROCEDURE IF EXISTS $t_missing",
    "DROP EVENT IF EXISTS $t_missing",
    "CREATE TABLE IF NOT EXISTS $t (id INT PRIMARY KEY)",
    "CREATE TABLE IF NOT EXISTS $t (id INT PRIMARY KEY) ENGINE = InnoDB",
    "ALTER TABLE $t",
    "ALTER TABLE $t ENABLE KEYS",
    "ALTER TABLE $t ALGORITHM = INPLACE",
    "ALTER TABLE $t MODIFY engine INT",
    "ALTER TABLE $t RENAME TO $t",
];

pub(super) fn add(set: &mut WorkloadSet, random: &mut SplitMix64) {
    for number in 0..CLIENTS {
        let table = format!("unchanged_{number}");
        // A client repeats one statement, so that this statement is in flight at nearly every fault.
        let statement = pick(random, STATEMENTS).replace("$t", &table);
        set.descriptions.push(statement.clone());
        set.setup.push(format!(
            "CREATE TABLE {table} (id INT PRIMARY KEY, engine INT)"
        ));
        set.tables.push(table);
        let client = WorkloadClient::new(0, move |_| vec![statement.clone()]);
        set.clients.push(client);
    }
}
