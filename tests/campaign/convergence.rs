//! Checks that all servers converge to the same contents after the clients have stopped.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{SqlClient, SqlError, fingerprint};
use tokio::time::Instant;

use crate::checks::Violation;
use crate::schema_snapshot::{self, SchemaSnapshot, SnapshotScope};
use crate::statement_clients::SchemaTracker;

/// Maximum number of differing objects that a violation shows in detail.
const MAX_OBJECTS_SHOWN: usize = 4;
/// Maximum number of differing rows shown per table.
const MAX_ROWS_SHOWN: usize = 5;

const GTIDS_KEY: &str = "gtid_executed";
const CHECKSUM_KEY_PREFIX: &str = "rows of ";

/// Rolls back XA transactions that clients left prepared, which would otherwise hold their locks
/// forever.
///
/// # Errors
/// Fails if the server is unreachable.
pub(crate) async fn roll_back_prepared_xa(sql: &mut SqlClient) -> Result<(), SqlError> {
    for transaction in sql.rows("XA RECOVER").await? {
        // Ignore errors: the transaction may have finished in the meantime.
        let _ = sql.run(&format!("XA ROLLBACK '{}'", transaction[3])).await;
    }
    Ok(())
}

/// Returns a snapshot of a server's object definitions, accounts, table checksums and executed
/// GTIDs.
async fn snapshot_server(socket: &Path) -> Result<SchemaSnapshot, SqlError> {
    let mut sql = SqlClient::connect_root(socket).await?;
    let mut all = schema_snapshot::take(
        &mut sql,
        &SnapshotScope::everything(),
        SchemaSnapshot::new(),
    )
    .await?;
    let (executed, checksums) = fingerprint(socket).await?;
    all.insert(GTIDS_KEY.to_owned(), executed.to_string());
    for row in checksums {
        let (table, sums) = row
            .split_first()
            .expect("each checksum row starts with the table name");
        let table = table.replace('`', "");
        all.insert(format!("{CHECKSUM_KEY_PREFIX}{table}"), sums.join(" "));
    }
    Ok(all)
}

/// Waits until all servers have identical contents, and returns their snapshot. Fails if they
/// differ and have not changed for `timeout`, or after four times `timeout` in total.
pub(crate) async fn wait_for_convergence(
    sockets: &[PathBuf],
    tracker: &SchemaTracker,
    timeout: Duration,
) -> Result<SchemaSnapshot, Violation> {
    let start = Instant::now();
    let (mut previous, mut last_change) = (Vec::new(), Instant::now());
    loop {
        let mut servers = Vec::new();
        let mut unreachable = None;
        for socket in sockets {
            match snapshot_server(socket).await {
                Ok(snapshot) => servers.push(snapshot),
                Err(error) => unreachable = Some(format!("{}: {error}", socket.display())),
            }
        }
        if unreachable.is_none() && servers.iter().all(|one| *one == servers[0]) {
            return Ok(servers.swap_remove(0));
        }
        if servers != previous {
            (previous, last_change) = (servers, Instant::now());
        }
        let is_stalled = last_change.elapsed() > timeout;
        if is_stalled || start.elapsed() > 4 * timeout {
            let reason = match unreachable {
                Some(unreachable) => format!("a server is unreachable: {unreachable}"),
                None => describe_differences(sockets, &previous, tracker).await,
            };
            return Err(Violation(format!(
                "the servers still differ after {:.0?}: {reason}",
                start.elapsed()
            )));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn describe_differences(
    sockets: &[PathBuf],
    servers: &[SchemaSnapshot],
    tracker: &SchemaTracker,
) -> String {
    let differ = differing_keys(servers);
    let mut text = format!("{} objects: {}", differ.len(), differ.join(", "));
    for key in differ.iter().take(MAX_OBJECTS_SHOWN) {
        text += &format!("\n\n{key}");
        for (socket, snapshot) in sockets.iter().zip(servers) {
            let shown = snapshot.get(key).map_or("(absent)", String::as_str);
            text += &format!("\n  {}: {shown}", socket.display());
        }
        let object = match key.strip_prefix(CHECKSUM_KEY_PREFIX) {
            Some(table) => {
                let table = table.replacen('.', "`.`", 1);
                text += &describe_differing_rows(sockets, &format!("`{table}`")).await;
                format!("table `{table}`")
            }
            None => key.clone(),
        };
        text += &tracker.statement_log().describe_history(&object);
    }
    text
}

fn differing_keys(servers: &[SchemaSnapshot]) -> Vec<String> {
    let keys = servers.iter().flat_map(SchemaSnapshot::keys);
    let keys: std::collections::BTreeSet<_> = keys.collect();
    let differs = |key: &&String| {
        let mut texts = servers.iter().map(|snapshot| snapshot.get(*key));
        let first = texts.next().flatten();
        texts.any(|text| text != first)
    };
    keys.into_iter().filter(differs).cloned().collect()
}

/// Formats the first rows of `table` whose number of occurrences differs between the servers.
async fn describe_differing_rows(sockets: &[PathBuf], table: &str) -> String {
    let mut servers = Vec::new();
    for socket in sockets {
        let rows = async {
            let mut sql = SqlClient::connect_root(socket).await?;
            sql.rows(&format!("SELECT * FROM {table} LIMIT 100000"))
                .await
        };
        servers.push(rows.await.unwrap_or_default());
    }
    let mut counts: BTreeMap<&Vec<String>, Vec<usize>> = BTreeMap::new();
    for (index, rows) in servers.iter().enumerate() {
        for row in rows {
            counts.entry(row).or_insert_with(|| vec![0; sockets.len()])[index] += 1;
        }
    }
    let differ = counts
        .iter()
        .filter(|(_, counts)| counts.iter().any(|count| *count != counts[0]));
    let differ = differ.map(|(row, counts)| format!("\n    {row:?}: {counts:?} times"));
    let differ: String = differ.take(MAX_ROWS_SHOWN).collect();
    format!("\n  differing rows, with their count on each server:{differ}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_changed_missing_and_extra_keys() {
        let snapshot = |objects: &[(&str, &str)]| -> SchemaSnapshot {
            let to_owned = |(key, text): &(&str, &str)| ((*key).to_owned(), (*text).to_owned());
            objects.iter().map(to_owned).collect()
        };
        let all = snapshot(&[("a", "1"), ("b", "1")]);
        assert!(differing_keys(&[all.clone(), all.clone()]).is_empty());
        assert_eq!(
            differing_keys(&[all.clone(), snapshot(&[("a", "1")])]),
            ["b"]
        );
        let other = snapshot(&[("a", "2"), ("b", "1"), ("c", "")]);
        assert_eq!(differing_keys(&[all.clone(), all, other]), ["a", "c"]);
    }
}
