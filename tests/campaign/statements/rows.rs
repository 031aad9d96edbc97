//! Generates row changes, transactions, table locks, temporary tables and procedure calls.

use super::RandomStatement;
use super::generator::SqlGenerator;

pub(super) fn random_dml(sql_gen: &mut SqlGenerator<'_>) -> String {
    let table = sql_gen.table();
    let (column, other) = (sql_gen.column(&table), sql_gen.column(&table));
    let value = sql_gen.value();
    match sql_gen.below(12) {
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
            sql_gen.below(1000)
        ),
    }
}

/// Generates a bulk insert, so that later DDL on the table takes longer.
pub(super) fn bulk_insert(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let table = sql_gen.table();
    let column = sql_gen.column(&table);
    RandomStatement::new(format!(
        "INSERT INTO {table} ({column}) WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900) \
         SELECT a.i FROM n a JOIN n b ON b.i < 3"
    ))
}

/// Generates a transaction with pauses, so that transactions overlap and the first to write may be
/// the last to commit.
pub(super) fn transaction(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let mut texts = vec![sql_gen.pick(&["BEGIN", "START TRANSACTION"]).to_owned()];
    for _ in 0..1 + sql_gen.below(3) {
        texts.push(random_dml(sql_gen));
    }
    if sql_gen.one_in(4) {
        texts.extend([
            "SAVEPOINT s".to_owned(),
            random_dml(sql_gen),
            "ROLLBACK TO s".to_owned(),
        ]);
    }
    texts.push(
        sql_gen
            .pick(&["COMMIT", "COMMIT", "COMMIT", "ROLLBACK"])
            .to_owned(),
    );
    RandomStatement {
        texts,
        max_pause_ms: sql_gen.below(100),
        ..RandomStatement::default()
    }
}

pub(super) fn xa(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let id = sql_gen.below(1_000_000);
    let (first, second) = (random_dml(sql_gen), random_dml(sql_gen));
    let end = sql_gen.pick(&["XA COMMIT", "XA COMMIT", "XA ROLLBACK"]);
    RandomStatement {
        texts: vec![
            format!("XA START '{id}'"),
            first,
            second,
            format!("XA END '{id}'"),
            format!("XA PREPARE '{id}'"),
            format!("{end} '{id}'"),
        ],
        max_pause_ms: sql_gen.below(50),
        ..RandomStatement::default()
    }
}

/// Generates statements that create, alter and drop a temporary table, which may shadow a base
/// table in that session.
pub(super) fn temporary_table(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let (table, from) = (sql_gen.name('t'), sql_gen.table());
    RandomStatement {
        texts: vec![
            format!("CREATE TEMPORARY TABLE {table} SELECT * FROM {from} LIMIT 10"),
            random_dml(sql_gen),
            format!("ALTER TABLE {table} ADD c1 INT"),
            format!("DROP TEMPORARY TABLE {table}"),
        ],
        stop_if_first_fails: true,
        max_pause_ms: sql_gen.below(200),
        ..RandomStatement::default()
    }
}

pub(super) fn lock_tables(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let table = sql_gen.table();
    let lock = match sql_gen.below(3) {
        0 => "FLUSH TABLES WITH READ LOCK".to_owned(),
        1 => format!("FLUSH TABLES {table} WITH READ LOCK"),
        _ => format!("LOCK TABLES {table} WRITE"),
    };
    RandomStatement {
        texts: vec![lock, "UNLOCK TABLES".to_owned()],
        max_pause_ms: sql_gen.below(300),
        ..RandomStatement::default()
    }
}

pub(super) fn call_procedure(sql_gen: &mut SqlGenerator<'_>) -> RandomStatement {
    let procedure = sql_gen.existing("procedure", 'p');
    RandomStatement::new(format!("CALL {procedure}()"))
}
