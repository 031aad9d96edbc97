//! Parallel purge jobs on parent tables. The binlog does not contain cascaded changes, so each server computes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_types::SplitMix64;

use super::{WorkloadClient, WorkloadSet, select_integers};
use crate::round_plan::pick;

const PARENT_ROWS: u64 = 64;
const DELETE_ACTIONS: &[&str] = &["CASCADE", "CASCADE", "SET NULL"];

pub(super) fn add(set: &mut WorkloadSet, random: &mut SplitMix64) {
    let (families, workers) = (8 + random.below(9), 4 + random.below(5));
    set.descriptions.push(format!(
        "{workers} clients delete from {families} parent tables"
    ));
    for family in 0..families {
        add_family(set, family, pick(random, DELETE_ACTIONS));
    }
    // The workers take consecutive steps from one queue, so concurrent transactions use the same table.
    let queue = Arc::new(AtomicU64::new(0));
    for _ in 0..workers {
        let queue = queue.clone();
        set.clients.push(WorkloadClient::new(0, move |random| {
            let step = queue.fetch_add(1, Ordering::Relaxed);
            let family = step / workers % families;
            let id = step / (workers * families) * workers + step % workers;
            replace_parent(random, family, id)
        }));
    }
}

fn add_family(set: &mut WorkloadSet, family: u64, on_delete: &str) {
    let (parent, child) = (format!("parent_{family}"), format!("child_{family}"));
    let ids = select_integers(PARENT_ROWS);
    set.setup.extend([
        format!("CREATE TABLE {parent} (id INT PRIMARY KEY)"),
        format!(
            "CREATE TABLE {child} (id INT PRIMARY KEY, parent INT, FOREIGN KEY (parent) \
             REFERENCES {parent} (id) ON DELETE {on_delete} ON UPDATE CASCADE)"
        ),
        format!("INSERT INTO {parent} {ids}"),
        format!("INSERT INTO {child} SELECT id, id FROM {parent}"),
    ]);
    set.invariants.push(format!(
        "SELECT COUNT(*) AS orphans FROM app.{child} WHERE parent NOT IN (SELECT id FROM app.{parent})"
    ));
    set.tables.extend([child, parent]);
}

/// Deletes a parent row and inserts a new one with a child, so that the tables never run empty.
fn replace_parent(random: &mut SplitMix64, family: u64, id: u64) -> Vec<String> {
    let (parent, child) = (format!("parent_{family}"), format!("child_{family}"));
    let remove = match random.below(4) {
        0 => format!("UPDATE {parent} SET id = -1 - id WHERE id = {id}"),
        _ => format!("DELETE FROM {parent} WHERE id = {id}"),
    };
    let new_id = id + PARENT_ROWS;
    vec![
        // Without gap locks, the workers do not block each other.
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED".to_owned(),
        "BEGIN".to_owned(),
        remove,
        format!("INSERT INTO {parent} VALUES ({new_id})"),
        format!("INSERT INTO {child} VALUES ({new_id}, {new_id})"),
        "COMMIT".to_owned(),
    ]
}
