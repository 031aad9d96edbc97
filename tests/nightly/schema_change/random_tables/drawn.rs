//! Generates random tables, schema changes and writes, deterministically from a seed.

use quorate_types::SplitMix64;

/// A unique key: its column names, their SQL definition, and a function that maps a number to SQL
/// values for them.
type KeySpec = (&'static str, &'static str, fn(u64) -> String);

const KEYS: [KeySpec; 7] = [
    ("id", "id INT AUTO_INCREMENT PRIMARY KEY", |id| {
        id.to_string()
    }),
    ("id", "id BIGINT UNSIGNED PRIMARY KEY", |id| {
        (u64::MAX - id).to_string()
    }),
    (
        "id",
        "id VARCHAR(20) COLLATE utf8mb4_0900_ai_ci PRIMARY KEY",
        |id| match id % 2 {
            0 => format!("'k{id}'"),
            _ => format!("'Ké{id}'"),
        },
    ),
    ("id", "id BINARY(8) PRIMARY KEY", |id| {
        format!("X'{:016X}'", id << 16)
    }),
    ("id", "id DATETIME(3) PRIMARY KEY", |id| {
        format!(
            "'2026-01-02 {:02}:{:02}:{:02}.{:03}'",
            id / 3600 % 24,
            id / 60 % 60,
            id % 60,
            id % 7
        )
    }),
    (
        "id",
        "id VARCHAR(12) CHARACTER SET latin1 NOT NULL, UNIQUE KEY k (id)",
        |id| format!("'ä{id}'"),
    ),
    (
        "id, day",
        "id SMALLINT UNSIGNED, day DATE, PRIMARY KEY (day, id)",
        |id| format!("{}, '2026-02-{:02}'", id / 3 + 50_000, id % 3 + 1),
    ),
];

/// A column that a random table may have, with a generator for its values.
struct ColumnSpec {
    name: &'static str,
    definition: &'static str,
    value: fn(&mut SplitMix64) -> String,
    /// Possible `ALTER TABLE` clauses for the column. The first keeps its name; the others may
    /// rename or drop it.
    changes: &'static [&'static str],
}

const COLUMNS: [ColumnSpec; 10] = [
    ColumnSpec {
        name: "a",
        definition: "a INT",
        value: |random| random.below(2000).to_string(),
        changes: &[
            "MODIFY a BIGINT FIRST",
            "MODIFY a VARCHAR(20)",
            "ADD INDEX (a)",
        ],
    },
    ColumnSpec {
        name: "b",
        definition: "b VARCHAR(30)",
        value: |random| format!("'{} ß'", random.below(50)),
        changes: &[
            "MODIFY b TEXT",
            "CHANGE b other VARCHAR(60)",
            "ADD INDEX (b(5))",
        ],
    },
    ColumnSpec {
        name: "c",
        definition: "c DECIMAL(8,2)",
        value: |random| format!("{}.25", random.below(9000)),
        changes: &["MODIFY c DECIMAL(12,4)", "DROP c"],
    },
    ColumnSpec {
        name: "d",
        definition: "d DATETIME(2)",
        value: |random| format!("'2026-03-04 05:06:07.{:02}'", random.below(100)),
        changes: &["MODIFY d DATETIME(4)"],
    },
    ColumnSpec {
        name: "e",
        definition: "e ENUM('x', 'y', 'z')",
        value: |random| format!("'{}'", ["x", "y", "z"][random.below(3) as usize]),
        changes: &["MODIFY e ENUM('z', 'y', 'new', 'x')", "MODIFY e VARCHAR(4)"],
    },
    ColumnSpec {
        name: "f",
        definition: "f FLOAT",
        value: |random| format!("{}.5", random.below(99)),
        changes: &["MODIFY f VARCHAR(40)", "MODIFY f DOUBLE"],
    },
    ColumnSpec {
        name: "j",
        definition: "j JSON",
        value: |random| format!("'{{\"a\": {}, \"b\": \"{:40}\"}}'", random.below(99), ""),
        changes: &["MODIFY j LONGTEXT", "RENAME COLUMN j TO json"],
    },
    // The small range makes unique values move between rows frequently.
    ColumnSpec {
        name: "u",
        definition: "u INT UNIQUE",
        value: |random| random.below(3000).to_string(),
        changes: &["MODIFY u BIGINT"],
    },
    ColumnSpec {
        name: "t",
        definition: "t TIMESTAMP NULL",
        value: |random| format!("'2025-10-26 {:02}:30:00'", random.below(24)),
        changes: &["MODIFY t TIMESTAMP NULL COMMENT 'a, DROP b'"],
    },
    ColumnSpec {
        name: "x",
        definition: "x BLOB, y INT AS (LENGTH(x)) VIRTUAL, z INT AS (LENGTH(x) + 1) STORED",
        value: |random| format!("REPEAT('x', {})", random.below(400)),
        changes: &["MODIFY x LONGBLOB", "ADD INDEX (y)"],
    },
];

/// `ALTER TABLE` clauses that apply to any table. Each schema change includes one.
const TABLE_CHANGES: [&str; 6] = [
    "ADD COLUMN n1 INT NOT NULL FIRST, FORCE",
    "ADD (n2 VARCHAR(9) NOT NULL DEFAULT 'q', n3 JSON NOT NULL), ADD INDEX (n2)",
    "ADD COLUMN n4 INT AS (1 + 1) STORED",
    "ENGINE=InnoDB COMMENT='changed'",
    "ADD CONSTRAINT known CHECK (id IS NOT NULL), ADD INDEX i1 (id)",
    "ROW_FORMAT=DYNAMIC, ADD n5 ENUM('k', 'l') NOT NULL",
];

/// A random table definition, with its schema change and the size of its key space.
pub(super) struct RandomTable {
    key: &'static KeySpec,
    columns: Vec<&'static ColumnSpec>,
    /// The columns that keep their names in the schema change, so that writers can use them
    /// throughout.
    stable_columns: Vec<&'static ColumnSpec>,
    pub(super) change: String,
    pub(super) rows: u64,
}

impl std::fmt::Debug for RandomTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} rows, {}: {}",
            self.rows,
            self.create_sql("t"),
            self.change
        )
    }
}

impl RandomTable {
    pub(super) fn new(random: &mut SplitMix64) -> Self {
        let key = &KEYS[random.below(KEYS.len() as u64) as usize];
        let columns: Vec<_> = COLUMNS.iter().filter(|_| random.below(5) < 3).collect();
        let mut changes = vec![TABLE_CHANGES[random.below(TABLE_CHANGES.len() as u64) as usize]];
        let mut stable_columns = columns.clone();
        for column in &columns {
            if random.below(2) == 0 {
                let change = column.changes[random.below(column.changes.len() as u64) as usize];
                changes.push(change);
                let keeps_name = ["MODIFY", "ADD"];
                if !keeps_name.iter().any(|prefix| change.starts_with(prefix)) {
                    stable_columns.retain(|other| other.name != column.name);
                }
            }
        }
        Self {
            key,
            columns,
            stable_columns,
            change: changes.join(", "),
            rows: [300, 3000, 20_000][random.below(3) as usize],
        }
    }

    pub(super) fn key_columns(&self) -> &'static str {
        self.key.0
    }

    pub(super) fn create_sql(&self, table: &str) -> String {
        let columns = self.columns.iter().map(|column| column.definition);
        let all: Vec<_> = std::iter::once(self.key.1).chain(columns).collect();
        format!("CREATE TABLE app.{table} ({})", all.join(", "))
    }

    /// Returns an `INSERT IGNORE` of `rows` random rows, with the placeholder `{table}`.
    pub(super) fn insert_sql(&self, rows: u64, random: &mut SplitMix64) -> String {
        let names: Vec<_> = std::iter::once(self.key.0)
            .chain(self.stable_columns.iter().map(|column| column.name))
            .collect();
        let row = |_| {
            let key = (self.key.2)(random.below(self.rows));
            let values = self
                .stable_columns
                .iter()
                .map(|column| (column.value)(random));
            let all: Vec<_> = std::iter::once(key).chain(values).collect();
            format!("({})", all.join(", "))
        };
        let rows: Vec<_> = (0..rows).map(row).collect();
        format!(
            "INSERT IGNORE INTO {{table}} ({}) VALUES {}",
            names.join(", "),
            rows.join(", ")
        )
    }

    /// Returns a random write, with the placeholder `{table}`. It has the same effect on the table
    /// before and after the schema change.
    pub(super) fn random_write_sql(&self, random: &mut SplitMix64) -> String {
        let key = (self.key.2)(random.below(self.rows));
        let condition = format!("({}) = ({key})", self.key.0);
        match random.below(10) {
            0..4 => self.insert_sql(1, random),
            4 => format!("DELETE FROM {{table}} WHERE {condition}"),
            5 => {
                let other = (self.key.2)(random.below(self.rows));
                let columns = self.key.0.split(", ").zip(other.split(", "));
                let set: Vec<_> = columns
                    .map(|(name, value)| format!("{name} = {value}"))
                    .collect();
                format!(
                    "UPDATE IGNORE {{table}} SET {} WHERE {condition}",
                    set.join(", ")
                )
            }
            _ if self.stable_columns.is_empty() => self.insert_sql(1, random),
            _ => {
                let column =
                    self.stable_columns[random.below(self.stable_columns.len() as u64) as usize];
                let value = match column.name {
                    // With `PARTIAL_JSON`, the binlog has only the changed part of the document.
                    "j" => format!("JSON_SET(j, '$.a', {})", random.below(99)),
                    _ => (column.value)(random),
                };
                format!(
                    "UPDATE IGNORE {{table}} SET {} = {value} WHERE {condition}",
                    column.name
                )
            }
        }
    }
}
