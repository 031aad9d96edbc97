//! Checks that all servers converge to the same contents after the clients have stopped.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tests::{Sql, SqlError, fingerprint};
use tokio::time::Instant;

use crate::checks::Violation;
use crate::crowd::Scene;
use crate::photo::{self, Photo, Scope};

/// Maximum number of differing objects that a violation shows in detail.
const SHOWN: usize = 4;
/// Maximum number of differing rows shown per table.
const ROWS_SHOWN: usize = 5;

const GTIDS: &str = "gtid_executed";
const ROWS: &str = "rows of ";

/// Rolls back XA transactions that clients left prepared, which would otherwise hold their locks
/// forever.
///
/// # Errors
/// Fails if the server is unreachable.
pub(crate) async fn end_prepared(sql: &mut Sql) -> Result<(), SqlError> {
    for transaction in sql.rows("XA RECOVER").await? {
        // Ignore errors: the transaction may have finished in the meantime.
        let _ = sql.run(&format!("XA ROLLBACK '{}'", transaction[3])).await;
    }
    Ok(())
}

/// Returns a snapshot of a server's object definitions, accounts, table checksums and executed
/// GTIDs.
async fn everything(socket: &Path) -> Result<Photo, SqlError> {
    let mut sql = Sql::socket(socket).await?;
    let mut all = photo::take(&mut sql, &Scope::everything(), Photo::new()).await?;
    let (executed, checksums) = fingerprint(socket).await?;
    all.insert(GTIDS.to_owned(), executed.to_string());
    for row in checksums {
        let (table, sums) = row.split_first().expect("each checksum row starts with the table name");
        let table = table.replace('`', "");
        all.insert(format!("{ROWS}{table}"), sums.join(" "));
    }
    Ok(all)
}

/// Waits until all servers have identical contents, and returns their snapshot. Fails if they
/// differ and have not changed for `timeout`, or after four times `timeout` in total.
pub(crate) async fn equal(
    sockets: &[PathBuf],
    scene: &Scene,
    patience: Duration,
) -> Result<Photo, Violation> {
    let began = Instant::now();
    let (mut before, mut since) = (Vec::new(), Instant::now());
    loop {
        let mut servers = Vec::new();
        let mut silent = None;
        for socket in sockets {
            match everything(socket).await {
                Ok(photo) => servers.push(photo),
                Err(error) => silent = Some(format!("{}: {error}", socket.display())),
            }
        }
        if silent.is_none() && servers.iter().all(|one| *one == servers[0]) {
            return Ok(servers.swap_remove(0));
        }
        if servers != before {
            (before, since) = (servers, Instant::now());
        }
        let stands = since.elapsed() > patience;
        if stands || began.elapsed() > 4 * patience {
            let why = match silent {
                Some(silent) => format!("a server is unreachable: {silent}"),
                None => differences(sockets, &before, scene).await,
            };
            return Err(Violation(format!(
                "the servers still differ after {:.0?}: {why}",
                began.elapsed()
            )));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn differences(sockets: &[PathBuf], servers: &[Photo], scene: &Scene) -> String {
    let differ = differing(servers);
    let mut text = format!("{} objects: {}", differ.len(), differ.join(", "));
    for key in differ.iter().take(SHOWN) {
        text += &format!("\n\n{key}");
        for (socket, photo) in sockets.iter().zip(servers) {
            let shown = photo.get(key).map_or("(absent)", String::as_str);
            text += &format!("\n  {}: {shown}", socket.display());
        }
        let object = match key.strip_prefix(ROWS) {
            Some(table) => {
                let table = table.replacen('.', "`.`", 1);
                text += &rows_that_differ(sockets, &format!("`{table}`")).await;
                format!("table `{table}`")
            }
            None => key.clone(),
        };
        text += &scene.journal().about(&object);
    }
    text
}

fn differing(servers: &[Photo]) -> Vec<String> {
    let keys = servers.iter().flat_map(Photo::keys);
    let keys: std::collections::BTreeSet<_> = keys.collect();
    let differs = |key: &&String| {
        let mut texts = servers.iter().map(|photo| photo.get(*key));
        let first = texts.next().flatten();
        texts.any(|text| text != first)
    };
    keys.into_iter().filter(differs).cloned().collect()
}

/// Formats the first rows of `table` whose number of occurrences differs between the servers.
async fn rows_that_differ(sockets: &[PathBuf], table: &str) -> String {
    let mut servers = Vec::new();
    for socket in sockets {
        let rows = async {
            let mut sql = Sql::socket(socket).await?;
            sql.rows(&format!("SELECT * FROM {table} LIMIT 100000"))
                .await
        };
        servers.push(rows.await.unwrap_or_default());
    }
    let mut counts: BTreeMap<&Vec<String>, Vec<usize>> = BTreeMap::new();
    for (at, rows) in servers.iter().enumerate() {
        for row in rows {
            counts.entry(row).or_insert_with(|| vec![0; sockets.len()])[at] += 1;
        }
    }
    let differ = counts
        .iter()
        .filter(|(_, counts)| counts.iter().any(|count| *count != counts[0]));
    let differ = differ.map(|(row, counts)| format!("\n    {row:?}: {counts:?} times"));
    let differ: String = differ.take(ROWS_SHOWN).collect();
    format!("\n  differing rows, with their count on each server:{differ}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_to_differ_is_named() {
        let photo = |objects: &[(&str, &str)]| -> Photo {
            let own = |(key, text): &(&str, &str)| ((*key).to_owned(), (*text).to_owned());
            objects.iter().map(own).collect()
        };
        let all = photo(&[("a", "1"), ("b", "1")]);
        assert!(differing(&[all.clone(), all.clone()]).is_empty());
        assert_eq!(differing(&[all.clone(), photo(&[("a", "1")])]), ["b"]);
        let other = photo(&[("a", "2"), ("b", "1"), ("c", "")]);
        assert_eq!(differing(&[all.clone(), all, other]), ["a", "c"]);
    }
}
