//! Generates the cases of `--mode replicate`: scripts in which two sessions write to tables whose values a replica
//! computes itself, or whose rows it finds in another way than the primary.

use super::{Dice, SQL_MODES, generate};
use crate::case::{Case, Step};

/// The columns of every table but its key, and values for them.
const COLUMNS: &str = "n INT, ts TIMESTAMP NULL, d DATE, s VARCHAR(20)";
const VALUES: &str = "{1..9}, {'2026-05-02 03:00'|'2026-05-01 22:30'|'2021-10-31 02:30'|NULL}, \
    {'2026-01-04'|'2027-01-01'|NULL}, '{$text}'";
const KEYS: &str = "{id INT PRIMARY KEY|id INT PRIMARY KEY|id INT AUTO_INCREMENT PRIMARY KEY|\
    id INT NOT NULL UNIQUE|id INT UNIQUE|id INT, KEY (id)|id INT}";
/// The type of each expression. All but the first two depend on a setting.
const EXPRESSIONS: [(&str, &str); 14] = [
    ("INT", "n * 2"),
    ("VARCHAR(30)", "CONCAT(s, '{$text}')"),
    ("DATE", "DATE(ts)"),
    ("INT", "HOUR(ts)"),
    ("DATETIME", "CAST(ts AS DATETIME)"),
    ("DATETIME", "FROM_UNIXTIME(n * 3600)"),
    ("DECIMAL(20,10)", "n / 7"),
    ("CHAR(30)", "CAST(n / 7 AS CHAR(30))"),
    ("INT", "WEEK(d)"),
    ("CHAR(30)", "DAYNAME(d)"),
    ("CHAR(30)", "DATE_FORMAT(d, '%M')"),
    ("CHAR(40)", "MD5(AES_ENCRYPT(s, 'key'))"),
    ("TIME", "CAST(CONCAT('01:02:03.', n) AS TIME)"),
    (
        "INT",
        "LENGTH(CAST(ts AS CHAR) < '2026-05-02') + (ts < '2026-05-02')",
    ),
];
/// Uses of the expression `$e` with the type `$y`.
const USES: &str = "{g $y AS ($e) STORED|g $y AS ($e) STORED, KEY (g)|g $y AS ($e), KEY (g)|\
    g $y AS ($e)|KEY (($e))|g $y DEFAULT ($e)}";
const CHECKS: &str =
    "CHECK ({n < 9|HOUR(ts) IN (2, 3, 22)|n / 7 <> 0.1429|WEEK(d) <> 0|DAYNAME(d) <> 'Sonntag'})";
const SETTINGS: [(u64, &str); 9] = [
    (2, "time_zone = '{+09:00|-08:00|+05:30}'"),
    (5, "div_precision_increment = {0|9}"),
    (6, "default_week_format = {1|3}"),
    (6, "lc_time_names = 'de_DE'"),
    (8, "block_encryption_mode = 'aes-256-ecb'"),
    (3, SQL_MODES),
    (10, "auto_increment_increment = 5"),
    (10, "transaction_isolation = 'READ-COMMITTED'"),
    (12, "foreign_key_checks = 0"),
];
/// Statements that follow the creation of the table `t`.
const OBJECTS: [(u64, &str); 10] = [
    (
        4,
        "CREATE TRIGGER audit AFTER {INSERT|UPDATE} ON t FOR EACH ROW INSERT INTO plain (v) VALUES (NEW.n)",
    ),
    (
        8,
        "CREATE TRIGGER fill BEFORE INSERT ON t FOR EACH ROW SET NEW.s = LEFT(CONCAT(NOW(), '{$text}'), 20)",
    ),
    (
        12,
        "CREATE TRIGGER scratch AFTER INSERT ON t FOR EACH ROW \
         {CREATE TEMPORARY TABLE IF NOT EXISTS scratch (v INT)|DROP TEMPORARY TABLE IF EXISTS scratch}",
    ),
    (
        5,
        "CREATE VIEW {v|vü} AS SELECT id, '{$text}' AS label FROM t",
    ),
    (
        5,
        "CREATE PROCEDURE {p|pü}() COMMENT '{$text}' UPDATE t SET s = '{$text}' WHERE n < 4",
    ),
    (
        4,
        "CREATE TABLE child (id INT AUTO_INCREMENT PRIMARY KEY, r INT, FOREIGN KEY (r) REFERENCES t (id) \
         ON UPDATE {CASCADE|CASCADE|SET NULL} ON DELETE {CASCADE|SET NULL})",
    ),
    (
        12,
        "CREATE TABLE docs (FTS_DOC_ID BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY, s TEXT, FULLTEXT (s))",
    ),
    (
        6,
        "CREATE {|TEMPORARY} TABLE labels (e {ENUM|SET}('z', '{😀|é|$text}') DEFAULT 'z', \
         c VARCHAR(9) DEFAULT ('{$text}'))",
    ),
    (1, "CREATE TABLE copied {LIKE labels|SELECT * FROM labels}"),
    (1, "INSERT INTO copied (e) VALUES (2)"),
];
/// `$i` stands for an unused key, and `$v` for the values of a row. A statement may fail.
const WRITES: [&str; 15] = [
    "INSERT INTO plain (v) VALUES ({1..9})",
    "INSERT INTO t (id, n, ts, d, s) VALUES ($i, $v)",
    "INSERT INTO t (id, n, ts, d, s) VALUES ($i, $v), ($i + 1, $v), ($i + 2, $v)",
    "INSERT INTO t (id, n, ts, d, s) VALUES ($i, $v), ({1..4}, $v){| ON DUPLICATE KEY UPDATE n = n + 1}",
    "REPLACE INTO t (id, n, ts, d, s) VALUES ({1..4}, $v)",
    "UPDATE t SET {n = 10 - n|ts = ts + INTERVAL 19 HOUR|d = '2026-05-03'|s = '{$text}'} WHERE id {=|>} {1..4}",
    "UPDATE t SET id = id + {1|1|100} ORDER BY id DESC",
    "UPDATE t SET id = id - 1 WHERE id > {1..4} ORDER BY id",
    "DELETE FROM t WHERE {id = {1..4}|n > 6}{| LIMIT 1}",
    "INSERT INTO child (r) SELECT id FROM t",
    "INSERT INTO docs (s) VALUES ('{$text}')",
    "CALL p()",
    "SAVEPOINT here",
    "ROLLBACK TO here",
    "SET time_zone = '{+01:00|SYSTEM}'",
];
const CHANGES: &str = "{ALTER TABLE t ADD new_id INT AUTO_INCREMENT {PRIMARY KEY|UNIQUE}|\
    ALTER TABLE t ADD later $y AS ($e) STORED|ALTER TABLE t ADD KEY (($e))|ALTER TABLE t MODIFY ts DATETIME|\
    ALTER TABLE t FORCE|CREATE TABLE result SELECT id, $e AS e FROM t|TRUNCATE plain}";
/// A statement that waits for the other session fails after this time.
const TIMEOUTS: &str = "innodb_lock_wait_timeout = 1, lock_wait_timeout = 1";

struct ScriptBuilder {
    dice: Dice,
    steps: Vec<Step>,
    /// For each session, the statements that end its open transaction.
    endings: [Vec<String>; 2],
}

pub(crate) fn generate_script(seed: u64, number: u64) -> Case {
    let mut builder = ScriptBuilder {
        dice: Dice::new((seed << 32) ^ number ^ 1 << 31),
        steps: Vec::new(),
        endings: Default::default(),
    };
    builder.open_sessions();
    match builder.dice.one_in(5) {
        true => builder.add_random_table(&generate(seed, number, true)),
        false => builder.add_workload(),
    }
    builder.share_zone_of_indexes();
    Case {
        script: builder.steps,
        ..Case::default()
    }
}

impl ScriptBuilder {
    fn add(&mut self, session: usize, sql: impl Into<String>) {
        let sql = sql.into();
        self.steps.push(Step { session, sql });
    }

    /// Expands a template, with one expression for `$e` and its type for `$y`.
    fn expand(&mut self, template: &str) -> String {
        let (data_type, expression) = self.dice.pick(&EXPRESSIONS);
        let key = (10 + self.steps.len() * 3).to_string();
        let text = template.replace("$v", VALUES).replace("$i", &key);
        let text = text.replace("$e", expression).replace("$y", data_type);
        self.dice.expand(&text)
    }

    /// Most applications give all their sessions the same settings.
    fn open_sessions(&mut self) {
        let mut settings = Vec::new();
        for session in 0..2 {
            if session == 0 || self.dice.one_in(4) {
                settings = self.dice.some_of(&SETTINGS);
                settings.extend(self.dice.some_of(&[(6, "NAMES {latin1|utf8mb3|gbk}")]));
            }
            self.add(session, format!("SET {TIMEOUTS}"));
            for setting in &settings {
                self.add(session, format!("SET {setting}"));
            }
        }
    }

    /// Gives both sessions one time zone if an index has computed entries that depend on it. Writers in different zones corrupt
    /// such an index on a single server too.
    fn share_zone_of_indexes(&mut self) {
        let has = |sql: &str, parts: &[&str]| parts.iter().any(|part| sql.contains(part));
        let is_dependent = |step: &Step| {
            has(&step.sql, &["KEY ((", "), KEY (g)"]) && has(&step.sql, &["(ts", "FROM_UNIXTIME"])
        };
        if self.steps.iter().any(is_dependent) {
            let zones: Vec<_> = self
                .steps
                .extract_if(.., |step| step.sql.starts_with("SET time_zone"))
                .collect();
            let shared = zones.first().into_iter().flat_map(|zone| {
                [0, 1].map(|session| Step {
                    session,
                    sql: zone.sql.clone(),
                })
            });
            self.steps.splice(..0, shared);
        }
    }

    /// Uses the tables and the change of another mode's case, which cover the data types and the syntax.
    fn add_random_table(&mut self, case: &Case) {
        let case = Case {
            rows: case.rows.min(24),
            ..case.clone()
        };
        self.add(0, case.set_sql_with_running_clock(&case.create_settings));
        for table in case.tables() {
            self.add(0, table.create_sql());
        }
        self.add(1, case.row_settings_sql());
        self.add(1, "BEGIN");
        for sql in case.fill_sql() {
            self.add(1, sql);
        }
        self.add(1, "COMMIT");
        self.add(0, case.set_sql_with_running_clock(&case.alter_settings));
        self.add(0, case.alter_sql());
        for sql in &case.later {
            self.add(1, sql);
        }
    }

    fn add_workload(&mut self) {
        self.add(
            0,
            "CREATE TABLE plain (id INT AUTO_INCREMENT PRIMARY KEY, v INT)",
        );
        let mut items = vec![self.expand(KEYS), COLUMNS.to_owned()];
        if !self.dice.one_in(4) {
            items.push(self.expand(USES));
        }
        items.extend(self.dice.some_of(&[(4, CHECKS)]));
        self.add(0, format!("CREATE TABLE t ({})", items.join(", ")));
        for sql in self.dice.some_of(&OBJECTS) {
            self.add(0, sql);
        }
        for id in 1..=4 {
            let sql = self.expand(&format!(
                "INSERT INTO t (id, n, ts, d, s) VALUES ({id}, $v)"
            ));
            self.add(0, sql);
        }
        for _ in 0..2 {
            for _ in 0..4 + self.dice.below(12) {
                self.add_write();
            }
            (0..2).for_each(|session| self.end_transaction(session));
            if self.dice.one_in(3) {
                let sql = self.expand(CHANGES);
                self.add(0, sql);
            }
        }
    }

    /// While both sessions have a transaction, they only insert, so that neither waits for the other.
    fn add_write(&mut self) {
        let session = usize::from(self.dice.one_in(3));
        if self.endings[session].is_empty() && !self.dice.one_in(3) {
            self.begin_transaction(session);
        }
        let choices = match self.endings[1 - session].is_empty() {
            true => &WRITES[..],
            false => &WRITES[..3],
        };
        let template = *self.dice.pick(choices);
        let sql = self.expand(template);
        self.add(session, sql);
        if self.dice.one_in(3) {
            self.end_transaction(session);
        }
    }

    fn begin_transaction(&mut self, session: usize) {
        let xid = format!("'x{}'", self.steps.len());
        let (first, ending) = match self.dice.one_in(6) {
            true => (
                format!("XA START {xid}"),
                "XA END $x;{XA PREPARE $x;XA {COMMIT|COMMIT|ROLLBACK} $x|XA COMMIT $x ONE PHASE}",
            ),
            false => ("BEGIN".to_owned(), "{COMMIT|COMMIT|COMMIT|COMMIT|ROLLBACK}"),
        };
        self.add(session, first);
        let ending = self.dice.expand(&ending.replace("$x", &xid));
        self.endings[session] = ending.split(';').map(str::to_owned).collect();
    }

    fn end_transaction(&mut self, session: usize) {
        for sql in std::mem::take(&mut self.endings[session]) {
            self.add(session, sql);
        }
    }
}
