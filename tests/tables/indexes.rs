//! Checks that the secondary indexes of a schema have exactly the entries of its rows.

use std::path::Path;

use crate::case::{Case, VOLATILE_COLUMN, join, quote_name};
use crate::compare::{Difference, Servers};
use crate::session::{Session, row_session};

const LIST_INDEXES: &str = "SELECT TABLE_NAME, INDEX_NAME, COLUMN_NAME FROM information_schema.STATISTICS \
    WHERE TABLE_SCHEMA = DATABASE() AND INDEX_TYPE = 'BTREE' AND IS_VISIBLE = 'YES' AND COLUMN_NAME IS NOT NULL \
    ORDER BY 1, 2, SEQ_IN_INDEX";

/// Compares the columns of each index as that index returns them.
pub(crate) async fn compare_indexes(
    servers: Servers<'_>,
    schema: &str,
    case: &Case,
) -> anyhow::Result<Option<Difference>> {
    let mut expected = session(servers.expected, schema, case).await?;
    let mut actual = session(servers.actual, schema, case).await?;
    let mut parts = expected.run(LIST_INDEXES).await?;
    parts.retain(|part| part[2] != VOLATILE_COLUMN);
    for index in parts.chunk_by(|one, next| one[..2] == next[..2]) {
        let columns = join(index.iter().map(|part| quote_name(&part[2])), ", ");
        let [table, name] = [0, 1].map(|at| quote_name(&index[0][at]));
        let sql = format!("SELECT {columns} FROM {table} FORCE INDEX ({name})");
        let (mut expected, mut actual) =
            (expected.attempt(&sql).await?, actual.attempt(&sql).await?);
        expected.rows.sort();
        actual.rows.sort();
        if expected != actual {
            return Ok(Some(
                Difference::new("index entries", expected, actual).of(&sql),
            ));
        }
    }
    Ok(None)
}

/// Compares the indexes. Then empties the tables, and checks them.
///
/// No query returns the entries of a functional index, but `DELETE` leaves a wrong one behind for `CHECK TABLE` to find.
pub(crate) async fn compare_and_empty_indexes(
    servers: Servers<'_>,
    schema: &str,
    case: &Case,
) -> anyhow::Result<Option<Difference>> {
    if let Some(difference) = compare_indexes(servers, schema, case).await? {
        return Ok(Some(difference));
    }
    for socket in [servers.expected, servers.actual] {
        empty_tables(&mut session(socket, schema, case).await?).await?;
    }
    // MySQL's own `ALTER TABLE` builds an index in the zone of its session.
    match find_corruption(servers.expected, schema, case).await? {
        Some(_) => Ok(None),
        None => find_corruption(servers.actual, schema, case).await,
    }
}

pub(crate) async fn empty_tables(session: &mut Session) -> anyhow::Result<()> {
    for table in session.run("SHOW TABLES").await?.concat() {
        session
            .attempt(&format!("DELETE FROM {}", quote_name(&table)))
            .await?;
    }
    Ok(())
}

/// Runs `CHECK TABLE` on all tables of a schema.
pub(crate) async fn find_corruption(
    socket: &Path,
    schema: &str,
    case: &Case,
) -> anyhow::Result<Option<Difference>> {
    let mut session = session(socket, schema, case).await?;
    for table in session.run("SHOW TABLES").await?.concat() {
        let check = session
            .attempt(&format!("CHECK TABLE {}", quote_name(&table)))
            .await?;
        if check
            .rows
            .concat()
            .last()
            .is_none_or(|status| status != "OK")
        {
            return Ok(Some(Difference::new("corrupt index", "OK", check)));
        }
    }
    Ok(None)
}

async fn session(socket: &Path, schema: &str, case: &Case) -> anyhow::Result<Session> {
    let mut session = row_session(socket, schema, case).await?;
    session
        .run("SET NAMES utf8mb4, character_set_results = binary, foreign_key_checks = 0")
        .await?;
    Ok(session)
}
