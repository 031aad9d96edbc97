//! Generates schema changes from the grammar of `ALTER TABLE` and `CREATE INDEX`.

use super::table::{TABLE_OPTIONS, TableBuilder};
use super::types::{Family, Kind, random_family};
use crate::case::{Change, Column, VOLATILE_COLUMN, join};

const PARTITION_COMMANDS: &str = "{{TRUNCATE|REBUILD|DROP} PARTITION p0|COALESCE PARTITION 1|\
    ADD PARTITION PARTITIONS 1|REORGANIZE PARTITION p0 INTO (PARTITION p9)}";

impl TableBuilder<'_> {
    pub(super) fn new_changes(&mut self) -> Vec<Change> {
        let table = self.table.name.clone();
        let is_partitioned = self.table.partitioning.is_some();
        if is_partitioned && self.dice.one_in(15) {
            let command = self.dice.expand(PARTITION_COMMANDS);
            return vec![Change::Statement(format!("ALTER TABLE {table} {command}"))];
        }
        if self.dice.one_in(20) {
            let index = self.new_index();
            let (kind, rest) = index.split_once("INDEX ").unwrap_or_default();
            let parts = &rest[rest.find('(').unwrap_or_default()..];
            let statement = format!("CREATE {kind}INDEX created ON {table} {parts}");
            return vec![Change::Statement(statement)];
        }
        // Clauses can refer only to the names that exist before the statement.
        let named = self.named.clone();
        let mut clauses = Vec::new();
        // Only a change that touches the rows runs online.
        if !self.dice.one_in(20) {
            clauses.push(self.copying_clause());
        }
        while clauses.is_empty() || self.dice.one_in(3) {
            clauses.push(match self.dice.below(6) {
                0 | 1 => self.copying_clause(),
                2 if !named.is_empty() => self.constraint_clause(&named),
                _ => self.other_clause(),
            });
        }
        let mut changes: Vec<_> = clauses.into_iter().map(Change::Clause).collect();
        if is_partitioned && self.dice.one_in(10) {
            changes.push(Change::Partitioning("REMOVE PARTITIONING".to_owned()));
        } else if self.dice.one_in(30) {
            changes.push(Change::Partitioning(self.new_partitioning()));
        }
        changes
    }

    /// Returns a clause for which MySQL usually has to read or write every row.
    fn copying_clause(&mut self) -> String {
        match self.dice.below(27) {
            0..5 => self.conversion_clause(),
            5..9 | 24..27 => self.retyping_clauses(),
            9..14 => format!("ADD {}", self.new_index()),
            14..16 => self.dice.expand("{FORCE|ENGINE = InnoDB}"),
            16 => self
                .dice
                .expand("ROW_FORMAT = {DYNAMIC|COMPACT|REDUNDANT|COMPRESSED}"),
            17 => self.dice.expand(
                "CONVERT TO CHARACTER SET {utf8mb4|latin1|utf8mb3|utf16|binary|DEFAULT|\
                 utf8mb4 COLLATE utf8mb4_{bin|unicode_ci}}",
            ),
            18 => format!("ADD {}", self.new_check()),
            19 => format!("ADD {}", self.new_generated_column().definition()),
            20 if self.table.partitioning.is_none() => format!("ADD {}", self.add_parent()),
            21 => self.key_clause(),
            _ => format!("{}, FORCE", self.addition_clause()),
        }
    }

    /// Chooses a column to change. MySQL rejects most statements that change a column twice.
    fn take_column(&mut self) -> (String, &'static Family) {
        match self.typed.len() {
            1 => self.typed[0].clone(),
            count => self.typed.remove(self.dice.below(count as u64) as usize),
        }
    }

    fn conversion_clause(&mut self) -> String {
        let (name, old) = self.take_column();
        let mut family: &Family = old;
        if self.dice.one_in(3) || matches!(old.kind, Kind::Json | Kind::Vector) {
            family = random_family(self.dice);
        }
        let (verb, new_name) = match self.dice.one_in(6) {
            true => (format!("CHANGE {name}"), self.new_name("c")),
            false => ("MODIFY".to_owned(), name),
        };
        let definition = self.column_of(new_name, family).definition();
        format!("{verb} {definition}{}", self.position())
    }

    /// Gives every column another type of its family, so that one case tries several conversions.
    fn retyping_clauses(&mut self) -> String {
        let clause = |(name, family): &(String, &Family)| {
            format!("MODIFY {name} {}", self.dice.expand(family.types))
        };
        join(self.typed.iter().map(clause), ", ")
    }

    fn position(&mut self) -> String {
        match self.dice.below(8) {
            0 => " FIRST".to_owned(),
            1 => format!(" AFTER {}", self.table.key_columns[0].name),
            _ => String::new(),
        }
    }

    fn added_column(&mut self) -> Column {
        let mut column = self.new_column().0;
        // With `explicit_defaults_for_timestamp = 0`, a bare `TIMESTAMP` may default to the current time.
        let is_explicit = |text: &String| text == "NULL" || text.starts_with("DEFAULT");
        if column.data_type.starts_with("TIMESTAMP") && !column.attributes.iter().any(is_explicit) {
            VOLATILE_COLUMN.clone_into(&mut column.name);
        }
        column
    }

    fn addition_clause(&mut self) -> String {
        match self.dice.below(12) {
            0 => {
                let definition = self.dice.expand(
                    "{{DATETIME|TIMESTAMP} DEFAULT CURRENT_TIMESTAMP|DATE DEFAULT (CURRENT_DATE)|\
                     DATETIME(6) NOT NULL DEFAULT NOW(6)|CHAR(36) DEFAULT (UUID())}",
                );
                format!("ADD {VOLATILE_COLUMN} {definition}")
            }
            1 => {
                let columns = [self.added_column(), self.added_column()];
                format!(
                    "ADD ({})",
                    join(columns.iter().map(|it| it.definition()), ", ")
                )
            }
            2 => {
                let source = &self.dice.pick(&self.typed).0;
                format!("ADD derived BLOB DEFAULT (CONCAT({source}, 'x'))")
            }
            _ => {
                let definition = self.added_column().definition();
                format!("ADD COLUMN {definition}{}", self.position())
            }
        }
    }

    fn key_clause(&mut self) -> String {
        let keys = &self.table.key_columns;
        let reversed = join(keys.iter().rev().map(|key| key.name.clone()), ", ");
        let key = self.dice.pick(keys);
        let template = match key.data_type.contains("INT") {
            true => "MODIFY $c {BIGINT|BIGINT UNSIGNED|VARCHAR(30)|BIGINT AUTO_INCREMENT} NOT NULL",
            false => "MODIFY $c {VARCHAR(120){| COLLATE utf8mb4_bin}|VARBINARY(120)} NOT NULL",
        };
        match self.dice.below(8) {
            0 | 1 => format!("DROP PRIMARY KEY, ADD PRIMARY KEY ({reversed})"),
            2 => self.dice.expand("{DROP PRIMARY KEY|ADD serial SERIAL}"),
            3 => format!("ADD UNIQUE ({reversed})"),
            _ => self.dice.expand(template).replace("$c", &key.name),
        }
    }

    fn constraint_clause(&mut self, named: &[(&'static str, String)]) -> String {
        let (keyword, name) = self.dice.pick(named);
        let template = match *keyword {
            "INDEX" => "{DROP INDEX $c|RENAME INDEX $c TO renamed|ALTER INDEX $c {|IN}VISIBLE}",
            "CHECK" => "{DROP {CHECK|CONSTRAINT} $c|ALTER CHECK $c {|NOT }ENFORCED}",
            _ => "DROP {FOREIGN KEY|CONSTRAINT} $c",
        };
        self.dice.expand(template).replace("$c", name)
    }

    fn other_clause(&mut self) -> String {
        let (name, family) = self.take_column();
        let template = match self.dice.below(20) {
            0..7 => return self.addition_clause(),
            7..9 => "DROP COLUMN $c",
            9 => return format!("RENAME COLUMN {name} TO {}", self.new_name("c")),
            10 => &format!("ALTER $c SET DEFAULT {}", family.defaults),
            11 | 12 => "ALTER $c {DROP DEFAULT|SET INVISIBLE|SET VISIBLE}",
            13 => {
                "{ALGORITHM = {DEFAULT|COPY|INPLACE}|LOCK = {NONE|SHARED}|{DIS|EN}ABLE KEYS|\
                 ORDER BY $c|RENAME TO moved|WITH VALIDATION}"
            }
            _ => self.dice.pick(&TABLE_OPTIONS).1,
        };
        self.dice.expand(template).replace("$c", &name)
    }
}
