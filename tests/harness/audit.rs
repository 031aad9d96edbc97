//! Checks that the servers contain the rows that clients saw acknowledged or read, and no
//! unexpected rows.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::sql::{Sql, SqlError};
use crate::writer::Outcomes;

/// Returns the IDs of all rows in `app.written`, the table that test writers insert into.
///
/// # Errors
/// If the query fails.
pub async fn written_rows(sql: &mut Sql) -> Result<BTreeSet<u64>, SqlError> {
    let rows = sql.rows("SELECT id FROM app.written").await?;
    Ok(rows.iter().filter_map(|row| row[0].parse().ok()).collect())
}

async fn rows_of(socket: &Path) -> BTreeSet<u64> {
    let mut sql = Sql::socket(socket).await.expect("failed to connect as root");
    written_rows(&mut sql).await.expect("failed to read app.written")
}

/// Checks every server's rows against the writers' `outcomes` and the rows that readers have
/// `seen`. Also prints which writes with an unknown outcome took effect.
///
/// # Panics
/// If a server is missing a row that was acknowledged or read, or has a row that was rejected or
/// never sent.
pub async fn assert_rows_survived(sockets: &[PathBuf], outcomes: &Outcomes, seen: &BTreeSet<u64>) {
    for socket in sockets {
        let rows = rows_of(socket).await;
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
        let refused: Vec<_> = outcomes.refused.intersection(&rows).collect();
        assert!(
            refused.is_empty(),
            "{} contains rows whose INSERT was rejected: {refused:?}",
            socket.display()
        );
        let sent = |id: &u64| outcomes.acknowledged.contains(id) || outcomes.unknown.contains(id);
        let foreign: Vec<_> = rows.iter().filter(|id| !sent(id)).collect();
        assert!(
            foreign.is_empty(),
            "{} contains rows that no client sent: {foreign:?}",
            socket.display()
        );
    }
    let rows = rows_of(&sockets[0]).await;
    let neither = outcomes.unknown.difference(seen).copied();
    let (there, nowhere): (Vec<_>, Vec<_>) = neither.partition(|id| rows.contains(id));
    println!(
        "{} rows acknowledged, {} read, {} rejected; rows with an unknown outcome that were never \
         read: present {there:?}, absent {nowhere:?}",
        outcomes.acknowledged.len(),
        seen.len(),
        outcomes.refused.len(),
    );
}
