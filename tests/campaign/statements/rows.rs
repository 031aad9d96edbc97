//! Generates row changes, transactions, table locks, temporary tables and procedure calls.

use super::Statement;
use super::words::Words;

pub(super) fn change(words: &mut Words<'_>) -> String {
    let table = words.table();
    let (column, other) = (words.column(&table), words.column(&table));
    let value = words.value();
    match words.below(12) {
        0 => format!("UPDATE {table} SET {column} = {value} WHERE {other} > 500 LIMIT 5"),
        1 => format!("UPDATE {table} SET {column} = {value}"),
        2 => format!("DELETE FROM {table} WHERE {column} < 50 LIMIT 3"),
        3 => format!("REPLACE INTO {table} ({column}) VALUES ({value})"),
        4 => format!(
            "INSERT INTO {table} ({column}) VALUES ({value}) ON DUPLICATE KEY UPDATE {column} = 1"
        ),
        5 => format!("INSERT IGNORE INTO {table} ({column}, {other}) VALUES ({value}, 7)"),
        6 => format!("INSERT INTO {table} () VALUES (), ()"),
        _ => format!(
            "INSERT INTO {table} ({column}) VALUES ({value}), ({})",
            words.below(1000)
        ),
    }
}

/// Generates a bulk insert, so that later DDL on the table takes longer.
pub(super) fn many(words: &mut Words<'_>) -> Statement {
    let table = words.table();
    let column = words.column(&table);
    Statement::new(format!(
        "INSERT INTO {table} ({column}) WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900) \
         SELECT a.i FROM n a JOIN n b ON b.i < 3"
    ))
}

/// Generates a transaction with pauses, so that transactions overlap and the first to write may be
/// the last to commit.
pub(super) fn transaction(words: &mut Words<'_>) -> Statement {
    let mut texts = vec![words.pick(&["BEGIN", "START TRANSACTION"]).to_owned()];
    for _ in 0..1 + words.below(3) {
        texts.push(change(words));
    }
    if words.one_in(4) {
        texts.extend([
            "SAVEPOINT s".to_owned(),
            change(words),
            "ROLLBACK TO s".to_owned(),
        ]);
    }
    texts.push(
        words
            .pick(&["COMMIT", "COMMIT", "COMMIT", "ROLLBACK"])
            .to_owned(),
    );
    Statement {
        texts,
        pause_ms: words.below(100),
        ..Statement::default()
    }
}

pub(super) fn xa(words: &mut Words<'_>) -> Statement {
    let id = words.below(1_000_000);
    let (first, second) = (change(words), change(words));
    let end = words.pick(&["XA COMMIT", "XA COMMIT", "XA ROLLBACK"]);
    Statement {
        texts: vec![
            format!("XA START '{id}'"),
            first,
            second,
            format!("XA END '{id}'"),
            format!("XA PREPARE '{id}'"),
            format!("{end} '{id}'"),
        ],
        pause_ms: words.below(50),
        ..Statement::default()
    }
}

/// Generates statements that create, alter and drop a temporary table, which may shadow a base
/// table in that session.
pub(super) fn temporary(words: &mut Words<'_>) -> Statement {
    let (table, from) = (words.name('t'), words.table());
    Statement {
        texts: vec![
            format!("CREATE TEMPORARY TABLE {table} SELECT * FROM {from} LIMIT 10"),
            change(words),
            format!("ALTER TABLE {table} ADD c1 INT"),
            format!("DROP TEMPORARY TABLE {table}"),
        ],
        needs_first: true,
        pause_ms: words.below(200),
        ..Statement::default()
    }
}

pub(super) fn lock(words: &mut Words<'_>) -> Statement {
    let table = words.table();
    let lock = match words.below(3) {
        0 => "FLUSH TABLES WITH READ LOCK".to_owned(),
        1 => format!("FLUSH TABLES {table} WITH READ LOCK"),
        _ => format!("LOCK TABLES {table} WRITE"),
    };
    Statement {
        texts: vec![lock, "UNLOCK TABLES".to_owned()],
        pause_ms: words.below(300),
        ..Statement::default()
    }
}

pub(super) fn call(words: &mut Words<'_>) -> Statement {
    let procedure = words.existing("procedure", 'p');
    Statement::new(format!("CALL {procedure}()"))
}
