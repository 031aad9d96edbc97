//! Checks that the servers contain the rows that clients saw acknowledged or read, and no
//! unexpected rows.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::sql::{SqlClient, SqlError};
use crate::writer::WriteOutcomes;

/// Returns the IDs of all rows in `app.written`, the table that test writers insert into.
///
/// # Errors
/// If the query fails.
pub async fn written_rows(sql: &mut SqlClient) -> Result<BTreeSet<u64>, SqlError> {
    let rows = sql.rows("SELECT id FROM app.written").await?;
    Ok(rows.iter().filter_map(|row| row[0].parse().ok()).collect())
}

async fn rows_on_server(socket: &Path) -> BTreeSet<u64> {
    let mut sql = SqlClient::connect_root(socket)
        .await
        .expect("failed to connect as root");
    written_rows(&mut sql)
        .await
        .expect("failed to read app.written")
}

/// Checks every server's rows against the writers' `outcomes` and the rows that readers have
/// `seen`. Also prints which writes with an unknown outcome took effect.
///
/// # Panics
/// If a server is missing a row that was acknowledged or read, or has a row that was rejected or
/// never sent.
pub async fn assert_rows_survived(
    sockets: &[PathBuf],
    outcomes: &WriteOutcomes,
    seen: &BTreeSet<u64>,
) {
    for socket in sockets {
        let rows = rows_on_server(socket).await;
        let lost: Vec<_> = outcomes.acknowledged.difference(&rows).collect();
        assert!(
            lost.is_empty(),
            "{} lost acknowledged rows: {lost:?}",
            socket.display()
        );
        let vanished: Vec<_> = seen.difference(&rows).collect();
        assert!(
            vanished.is_empty(),
            "{} is missing rows that a reader saw: {vanished:?}",
            socket.display()
        );
        let rejected: Vec<_> = outcomes.rejected.intersection(&rows).collect();
        assert!(
            rejected.is_empty(),
            "{} contains rows whose INSERT was rejected: {rejected:?}",
            socket.display()
        );
        let was_sent =
            |id: &u64| outcomes.acknowledged.contains(id) || outcomes.unknown.contains(id);
        let unexpected: Vec<_> = rows.iter().filter(|id| !was_sent(id)).collect();
        assert!(
            unexpected.is_empty(),
            "{} contains rows that no client sent: {unexpected:?}",
            socket.display()
        );
    }
    let rows = rows_on_server(&sockets[0]).await;
    let unresolved = outcomes.unknown.difference(seen).copied();
    let (present, absent): (Vec<_>, Vec<_>) = unresolved.partition(|id| rows.contains(id));
    println!(
        "{} rows acknowledged, {} read, {} rejected; rows with an unknown outcome that were never \
         read: present {present:?}, absent {absent:?}",
        outcomes.acknowledged.len(),
        seen.len(),
        outcomes.rejected.len(),
    );
}
