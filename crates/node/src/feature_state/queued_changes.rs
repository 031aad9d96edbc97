//! The tables whose changes by clients wait for another online schema change.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The proxy of a waiting client repeats its request about twice a second.
const EXPIRY: Duration = Duration::from_secs(2);
const LISTED_TABLES_MAX: usize = 10;

/// Holds the time of the last request for each table.
#[derive(Default)]
pub(crate) struct QueuedSchemaChanges(Mutex<BTreeMap<String, Instant>>);

impl QueuedSchemaChanges {
    pub(crate) fn record(&self, table: String) {
        self.0.lock().insert(table, Instant::now());
    }

    pub(crate) fn message(&self) -> Option<String> {
        let mut queued = self.0.lock();
        queued.retain(|_, at| at.elapsed() < EXPIRY);
        let tables = queued.keys().take(LISTED_TABLES_MAX);
        let tables: Vec<_> = tables.map(|it| it.replace(char::is_control, "?")).collect();
        (!tables.is_empty()).then(|| {
            format!(
                "queued behind the running schema change: {}; `quorate sessions` names the clients",
                tables.join(", ")
            )
        })
    }
}
