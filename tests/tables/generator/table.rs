//! Generates table definitions from the grammar of `CREATE TABLE`.

use super::dice::Dice;
use super::types::{
    CHARSETS, Family, INTEGER_KEY, KeyType, Kind, OTHER_KEYS, SKEWED_KEYS, TEXTS, random_family,
};
use crate::case::{Column, ROW_NUMBER, Table, join, quote_name};

pub(super) const TABLE_OPTIONS: [(u64, &str); 12] = [
    (4, "ENGINE = InnoDB"),
    (4, CHARSETS),
    (
        6,
        "ROW_FORMAT = {{DEFAULT|DYNAMIC|COMPACT|REDUNDANT}|DYNAMIC|COMPACT|COMPRESSED}",
    ),
    (50, "KEY_BLOCK_SIZE = {0|4|8|16}"),
    (6, "COMMENT = '{$text}'"),
    (10, "AUTO_INCREMENT = {1|50|20000}"),
    (
        12,
        "STATS_{PERSISTENT = {1|DEFAULT}|AUTO_RECALC = {0|DEFAULT}|SAMPLE_PAGES = {1..99}}",
    ),
    (60, "STATS_{PERSISTENT = 0|AUTO_RECALC = 1}"),
    (
        12,
        "{{MAX_ROWS|MIN_ROWS|AVG_ROW_LENGTH} = {1..999}|{PACK_KEYS|CHECKSUM|DELAY_KEY_WRITE} = 1}",
    ),
    (40, "COMPRESSION = '{zlib|lz4|none}'"),
    (
        30,
        "{TABLESPACE innodb_{system|file_per_table}|AUTOEXTEND_SIZE = 4M|ENCRYPTION = 'N'}",
    ),
    (
        30,
        "{SECONDARY_ENGINE_ATTRIBUTE = '{$json}'|CONNECTION = '{$text}'|INSERT_METHOD = NO}",
    ),
];
const COLUMN_OPTIONS: [(u64, &str); 4] = [
    (8, "COMMENT '{$text}'"),
    (16, "{IN|IN|}VISIBLE"),
    (
        40,
        "{COLUMN_FORMAT {FIXED|DYNAMIC}|STORAGE {DISK|MEMORY}|NOT SECONDARY}",
    ),
    (60, "SECONDARY_ENGINE_ATTRIBUTE '{$json}'"),
];
const INDEX_OPTIONS: [(u64, &str); 4] = [
    (8, "COMMENT '{{$text}|MERGE_THRESHOLD=40}'"),
    (10, "INVISIBLE"),
    (10, "USING {BTREE|HASH}"),
    (
        40,
        "{KEY_BLOCK_SIZE = 8|SECONDARY_ENGINE_ATTRIBUTE '{$json}'}",
    ),
];
const ACTIONS: &str = "{||||||||| MATCH {FULL|SIMPLE}}{| ON DELETE {RESTRICT|NO ACTION|CASCADE|SET NULL|SET DEFAULT}}\
    {|| ON UPDATE {RESTRICT|NO ACTION|CASCADE|SET NULL}}";

/// A table under construction, with what the generator must know to write valid statements for it.
pub(super) struct TableBuilder<'d> {
    pub(super) dice: &'d mut Dice,
    pub(super) table: Table,
    pub(super) parents: Vec<Table>,
    pub(super) children: Vec<Table>,
    /// The ordinary columns, each with its family.
    pub(super) typed: Vec<(String, &'static Family)>,
    /// The names of indexes and constraints, each with the keyword that drops it.
    pub(super) named: Vec<(&'static str, String)>,
    /// A template for a partitioning by the first key column.
    pub(super) partitioning: String,
    /// Most columns come from these families. A narrow choice makes it likelier that the features
    /// of one family meet in one case.
    focus: [&'static Family; 2],
    allows_odd_names: bool,
    name_count: u64,
}

impl<'d> TableBuilder<'d> {
    pub(super) fn new(dice: &'d mut Dice, allows_odd_names: bool) -> Self {
        Self {
            focus: [random_family(dice), random_family(dice)],
            dice,
            table: Table::default(),
            parents: Vec::new(),
            children: Vec::new(),
            typed: Vec::new(),
            named: Vec::new(),
            partitioning: String::new(),
            allows_odd_names,
            name_count: 0,
        }
    }

    /// Generates the table and its relatives. A large table gets an unusual key more often, because
    /// the key decides how fast it can be copied.
    pub(super) fn build(&mut self, is_large: bool) {
        self.table.name = self.new_name("t");
        self.add_key(is_large);
        if self.dice.one_in(6) {
            self.table.partitioning = Some(self.new_partitioning());
        }
        for _ in 0..=self.dice.below(5) {
            let (mut column, family) = self.new_column();
            // The clock is stopped for the case's sessions, but not for an online schema change. A
            // column that the change adds with this default is therefore `VOLATILE_COLUMN`.
            if column.data_type.starts_with("DATETIME") && self.dice.one_in(4) {
                let precision = column.data_type.trim_start_matches("DATETIME");
                column
                    .attributes
                    .push(format!("DEFAULT CURRENT_TIMESTAMP{precision}"));
            }
            self.typed.push((column.name.clone(), family));
            self.table.columns.push(column);
        }
        while self.dice.one_in(4) {
            let column = self.new_generated_column();
            if self.dice.one_in(3) && !column.data_type.starts_with(['T', 'J']) {
                self.table
                    .constraints
                    .push(format!("KEY ({})", column.name));
            }
            self.table.columns.push(column);
        }
        for _ in 0..self.dice.below(3) {
            let index = self.new_index();
            self.table.constraints.push(index);
        }
        while self.dice.one_in(5) {
            let check = self.new_check();
            self.table.constraints.push(check);
        }
        self.table.options = self.dice.some_of(&TABLE_OPTIONS);
        if self.table.partitioning.is_none() && self.dice.one_in(5) {
            self.add_foreign_keys();
        }
        if !is_large && self.dice.one_in(10) {
            self.widen();
        }
    }

    pub(super) fn new_name(&mut self, prefix: &str) -> String {
        self.name_count += 1;
        let mut name = format!("{prefix}{}", self.name_count);
        if self.allows_odd_names && self.dice.one_in(2) {
            name += &self.dice.expand("{é|日本| x|`|'|.y|-Z|%|?|_ibfk_1|_chk_1}");
        } else if prefix != "t" && self.dice.one_in(60) {
            name = format!("{name:x<64}");
        }
        quote_name(&name)
    }

    fn new_key_column(&mut self, key_type: &KeyType) -> Column {
        Column {
            name: self.new_name("k"),
            data_type: self.dice.expand(key_type.types),
            attributes: vec!["NOT NULL".to_owned()],
            values: vec![self.dice.expand(key_type.value)],
        }
    }

    fn add_key(&mut self, is_large: bool) {
        let mut types = Vec::new();
        while types.len() < 2 && self.dice.below(8) < if is_large { 5 } else { 1 } {
            types.push(self.dice.pick(&SKEWED_KEYS));
        }
        let is_integer = !self.dice.one_in(3);
        types.push(match is_integer {
            true => &INTEGER_KEY,
            false => self.dice.pick(&OTHER_KEYS),
        });
        let mut columns: Vec<_> = types.iter().map(|it| self.new_key_column(it)).collect();
        if is_integer && columns.len() == 1 && self.dice.one_in(2) {
            columns[0].attributes.push("AUTO_INCREMENT".to_owned());
        }
        self.partitioning = types[0].partitioning.to_owned();
        let part = |column: &Column| match self.dice.below(if is_large { 4 } else { 10 }) {
            0 => format!("{} DESC", column.name),
            1 if column.data_type.starts_with("VAR") => format!("{}(9)", column.name),
            _ => column.name.clone(),
        };
        let parts = join(columns.iter().map(part), ", ");
        self.table.key = match self.dice.below(30) {
            0 if columns[0].attributes.len() == 1 => None,
            1 => Some(format!("KEY ({parts})")),
            2..5 => Some(format!("UNIQUE KEY ({parts})")),
            _ => Some(format!("PRIMARY KEY ({parts})")),
        };
        self.table.key_columns = columns;
    }

    pub(super) fn new_partitioning(&mut self) -> String {
        let method = match self.dice.one_in(40) {
            true => "KEY ($c) PARTITIONS {100|365}".to_owned(),
            false => self.partitioning.clone(),
        };
        let method = self.dice.expand(&method);
        let column = &self.table.key_columns[0].name;
        format!("PARTITION BY {}", method.replace("$c", column))
    }

    pub(super) fn new_column(&mut self) -> (Column, &'static Family) {
        let mut family = *self.dice.pick(&self.focus);
        let is_partitioned = self.table.partitioning.is_some();
        while self.dice.one_in(4) || is_partitioned && family.kind == Kind::Geometry {
            family = random_family(self.dice);
        }
        let name = self.new_name("c");
        (self.column_of(name, family), family)
    }

    pub(super) fn column_of(&mut self, name: String, family: &Family) -> Column {
        let dice = &mut *self.dice;
        let data_type = dice.expand(family.types);
        let mut attributes = Vec::new();
        if matches!(family.kind, Kind::Text | Kind::Labels) && dice.one_in(3) {
            attributes.push(dice.expand(&format!("{{{CHARSETS}|{CHARSETS}|BINARY}}")));
        }
        let mut values: Vec<_> = (0..4).map(|_| dice.expand(family.values)).collect();
        match dice.below(4) {
            0 => attributes.push("NOT NULL".to_owned()),
            1 => attributes.push("NULL".to_owned()),
            _ => values.push("NULL".to_owned()),
        }
        let has_clock = data_type.starts_with("DATETIME") || data_type.starts_with("TIMESTAMP");
        let precision = data_type.trim_start_matches(char::is_alphabetic);
        if has_clock && dice.one_in(3) {
            attributes.push(format!("ON UPDATE CURRENT_TIMESTAMP{precision}"));
        }
        if dice.one_in(3) {
            attributes.push(format!("DEFAULT {}", dice.expand(family.defaults)));
            values.push("DEFAULT".to_owned());
        }
        attributes.extend(dice.some_of(&COLUMN_OPTIONS));
        Column {
            name,
            data_type,
            attributes,
            values,
        }
    }

    /// Expands the template that `select` takes from the family of a random column.
    fn expand_for_column(&mut self, select: fn(&Family) -> &'static str) -> String {
        let (name, family) = self.dice.pick(&self.typed);
        self.dice.expand(select(family)).replace("$c", name)
    }

    pub(super) fn new_generated_column(&mut self) -> Column {
        let expression = self.expand_for_column(|family| family.generated);
        Column {
            name: self.new_name("g"),
            data_type: expression + &self.dice.expand("{| VIRTUAL| STORED| STORED}"),
            attributes: self.dice.some_of(&COLUMN_OPTIONS[..2]),
            values: Vec::new(),
        }
    }

    /// Returns a name for an index or constraint, or nothing if MySQL is to generate one.
    fn optional_name(&mut self, keyword: &'static str) -> String {
        if self.dice.one_in(3) {
            return String::new();
        }
        let name = self.new_name("n");
        self.named.push((keyword, name.clone()));
        name
    }

    pub(super) fn new_index(&mut self) -> String {
        let name = self.optional_name("INDEX");
        let (column, family) = self.dice.pick(&self.typed).clone();
        let key = self.table.key_columns[0].name.clone();
        let is_partitioned = self.table.partitioning.is_some();
        if family.kind == Kind::Text && !is_partitioned && self.dice.one_in(10) {
            let parser = self.dice.expand("{|WITH PARSER ngram}");
            return format!("FULLTEXT INDEX {name} ({column}) {parser}");
        }
        if family.kind == Kind::Geometry {
            let mut columns = self.table.columns.iter();
            let is_required = |it: &Column| it.attributes.iter().any(|text| text == "NOT NULL");
            return match columns.any(|it| it.name == column && is_required(it)) {
                true => format!("SPATIAL INDEX {name} ({column})"),
                false => format!("INDEX {name} ({key})"),
            };
        }
        let mut part = self.dice.expand(family.key_part);
        // A prefix must not be longer than its column.
        let is_short = |it: &Column| {
            it.name == column && it.data_type.contains("CHAR") && it.data_type.len() < 11
        };
        if part.starts_with("$c(") && self.table.columns.iter().any(is_short) {
            "$c".clone_into(&mut part);
        }
        let mut parts = vec![part.replace("$c", &column)];
        let is_unique = self.dice.one_in(5);
        if self.dice.one_in(3) || is_unique && (is_partitioned || self.dice.one_in(2)) {
            parts.insert(self.dice.below(2) as usize, key);
        }
        let unique = if is_unique { "UNIQUE " } else { "" };
        let options = self.dice.some_of(&INDEX_OPTIONS).join(" ");
        format!("{unique}INDEX {name} ({}) {options}", parts.join(", "))
    }

    pub(super) fn new_check(&mut self) -> String {
        let name = self.optional_name("CHECK");
        let condition = match self.dice.one_in(20) {
            true => "1 < 2".to_owned(),
            false => self.expand_for_column(|family| family.check),
        };
        let enforced = self.dice.expand("{||| NOT ENFORCED}");
        format!("CONSTRAINT {name} CHECK ({condition}){enforced}")
    }

    /// Returns columns that refer to the key of `parent`, and the foreign key for them.
    fn new_reference(&mut self, parent: &Table) -> (Vec<Column>, String) {
        let column = |key: &Column| {
            let value = key.values[0].replace(ROW_NUMBER, &format!("({ROW_NUMBER} DIV 2)"));
            Column {
                name: self.new_name("r"),
                data_type: key.data_type.clone(),
                attributes: Vec::new(),
                values: vec![value.clone(), value.clone(), value, "NULL".to_owned()],
            }
        };
        let columns: Vec<_> = parent.key_columns.iter().map(column).collect();
        let names = |columns: &[Column]| join(columns.iter().map(|it| it.name.clone()), ", ");
        let constraint = format!(
            "CONSTRAINT {} FOREIGN KEY ({}) REFERENCES {} ({}){}",
            self.optional_name("FOREIGN KEY"),
            names(&columns),
            parent.name,
            names(&parent.key_columns),
            self.dice.expand(ACTIONS),
        );
        (columns, constraint)
    }

    fn new_relative(&mut self, key_type: &KeyType) -> Table {
        let key = self.new_key_column(key_type);
        // Both sides of a foreign key must have the same character set.
        let is_charset =
            |option: &&String| option.contains("CHARACTER") || option.contains("COLLATE");
        Table {
            options: self
                .table
                .options
                .iter()
                .filter(is_charset)
                .cloned()
                .collect(),
            key: Some(format!("PRIMARY KEY ({})", key.name)),
            key_columns: vec![key],
            name: self.new_name("t"),
            ..Table::default()
        }
    }

    /// Adds a parent table and the columns that refer to it, and returns the foreign key.
    pub(super) fn add_parent(&mut self) -> String {
        let key_type = match self.dice.one_in(3) {
            true => self.dice.pick(&OTHER_KEYS),
            false => &INTEGER_KEY,
        };
        let parent = self.new_relative(key_type);
        let (columns, constraint) = self.new_reference(&parent);
        self.table.columns.extend(columns);
        self.parents.push(parent);
        constraint
    }

    fn add_foreign_keys(&mut self) {
        let key = self.table.key.as_deref().unwrap_or_default();
        let can_be_parent = key.starts_with(['P', 'U']) && !key.contains("(9)");
        for _ in 0..=self.dice.below(2) {
            match self.dice.below(5) {
                0 if can_be_parent => {
                    let (columns, constraint) = self.new_reference(&self.table.clone());
                    self.table.columns.extend(columns);
                    self.table.constraints.push(constraint);
                }
                1 | 2 if can_be_parent => {
                    let mut child = self.new_relative(&INTEGER_KEY);
                    let known = self.named.len();
                    let (columns, constraint) = self.new_reference(&self.table.clone());
                    self.named.truncate(known);
                    (child.columns, child.constraints) = (columns, vec![constraint]);
                    self.children.push(child);
                }
                _ => {
                    let constraint = self.add_parent();
                    self.table.constraints.push(constraint);
                }
            }
        }
    }

    /// Takes the table close to a limit: of the size of a record or a row, or of the number of
    /// columns or indexes.
    fn widen(&mut self) {
        let used = self.table.all_columns().count() as u64;
        let (count, data_type) = match self.dice.below(10) {
            0..5 => {
                let format = self.dice.expand("ROW_FORMAT = {COMPACT|COMPACT|REDUNDANT}");
                self.table.options.push(format);
                (8 + self.dice.below(4), TEXTS.types)
            }
            5 => (28 + self.dice.below(4), "BINARY(255)"),
            6 => (1, "VARBINARY({60000..65000})"),
            7 => (180 + self.dice.below(17), "TEXT"),
            8 => (1017 - used - self.dice.below(3), "TINYINT"),
            _ => (58 + self.dice.below(3), "SMALLINT UNIQUE"),
        };
        let data_type = self.dice.expand(data_type);
        for number in 0..count {
            self.table.columns.push(Column {
                name: format!("`w{number}`"),
                data_type: data_type.clone(),
                attributes: Vec::new(),
                values: vec![ROW_NUMBER.to_owned()],
            });
        }
    }
}
