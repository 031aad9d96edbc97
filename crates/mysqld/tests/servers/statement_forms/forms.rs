//! The statement forms under test. Each runs in its own schema, written as `{s}`, which contains
//! the table `t`.

use super::{ExpectedRepair, StatementForm};
use ExpectedRepair::{Clone, Discard, Inert};

const fn form(
    name: &'static str,
    setup: &'static [&'static str],
    statements: &'static [&'static str],
    expected: ExpectedRepair,
) -> StatementForm {
    StatementForm {
        name,
        setup,
        statements,
        expected,
        is_account: false,
    }
}

/// Defines an account statement. It holds the ACL cache lock while it waits for an ACK, so a batch
/// can contain only one.
const fn account_form(
    name: &'static str,
    setup: &'static [&'static str],
    statements: &'static [&'static str],
) -> StatementForm {
    StatementForm {
        name,
        setup,
        statements,
        expected: Discard,
        is_account: true,
    }
}

/// Defines a statement that has nothing to do and is logged without an XID.
const fn no_op_form(
    setup: &'static [&'static str],
    statements: &'static [&'static str],
) -> StatementForm {
    form(statements[0], setup, statements, Discard)
}

const PARTITIONED: &str = "CREATE TABLE {s}.p (id INT) PARTITION BY RANGE (id) \
     (PARTITION a VALUES LESS THAN (10), PARTITION b VALUES LESS THAN (20))";
const PARTITIONED_ROWS: &str = "INSERT INTO {s}.p VALUES (1), (11)";
const SECOND_TABLE: &str = "CREATE TABLE {s}.u (id INT PRIMARY KEY, t INT)";
const SECOND_TABLE_ROWS: &str = "INSERT INTO {s}.u VALUES (1, 1), (2, 2)";
const VIEW: &str = "CREATE VIEW {s}.w AS SELECT id FROM {s}.t";
const PROCEDURE: &str = "CREATE PROCEDURE {s}.p() SELECT 1";
const FUNCTION: &str = "CREATE FUNCTION {s}.f() RETURNS INT DETERMINISTIC RETURN 1";
const TRIGGER: &str =
    "CREATE TRIGGER {s}.g BEFORE INSERT ON {s}.t FOR EACH ROW SET NEW.v = NEW.v + 1";
const EVENT: &str = "CREATE EVENT {s}.e ON SCHEDULE EVERY 1 DAY DO SELECT 1";
const TABLESPACE: &str = "CREATE TABLESPACE {s}_ts ADD DATAFILE '{s}_ts.ibd'";
const USER: &str = "CREATE USER {s}@'%' IDENTIFIED BY 'before'";
const ROLE: &str = "CREATE ROLE {s}_role";
const MYISAM: &str = "CREATE TABLE {s}.m (id INT) ENGINE=MyISAM";
const MYISAM_ROWS: &str = "INSERT INTO {s}.m VALUES (1)";

pub(super) const FORMS: &[StatementForm] = &[
    form(
        "INSERT",
        &[],
        &["INSERT INTO {s}.t VALUES (9, 9, 'x')"],
        Discard,
    ),
    form("UPDATE", &[], &["UPDATE {s}.t SET v = v + 1"], Discard),
    form("DELETE", &[], &["DELETE FROM {s}.t"], Discard),
    form(
        "REPLACE",
        &[],
        &["REPLACE INTO {s}.t VALUES (1, 7, 'r')"],
        Discard,
    ),
    form(
        "INSERT SELECT",
        &[],
        &["INSERT INTO {s}.t SELECT id + 100, v, w FROM {s}.t"],
        Discard,
    ),
    form(
        "ON DUPLICATE KEY UPDATE",
        &[],
        &["INSERT INTO {s}.t VALUES (1, 1, 'd') ON DUPLICATE KEY UPDATE v = 99"],
        Discard,
    ),
    form(
        "UPDATE of two tables",
        &[SECOND_TABLE, SECOND_TABLE_ROWS],
        &["UPDATE {s}.t, {s}.u SET t.v = 5, u.t = 6 WHERE t.id = u.id"],
        Discard,
    ),
    form(
        "a transaction with a savepoint",
        &[],
        &[
            "BEGIN",
            "INSERT INTO {s}.t VALUES (8, 8, 'b')",
            "SAVEPOINT a",
            "DELETE FROM {s}.t",
            "ROLLBACK TO a",
            "UPDATE {s}.t SET v = 0",
            "COMMIT",
        ],
        Discard,
    ),
    form(
        "CREATE TABLE",
        &[],
        &["CREATE TABLE {s}.c (id INT)"],
        Discard,
    ),
    form(
        "CREATE TABLE LIKE",
        &[],
        &["CREATE TABLE {s}.c LIKE {s}.t"],
        Discard,
    ),
    form(
        "CREATE TABLE AS SELECT",
        &[],
        &["CREATE TABLE {s}.c AS SELECT * FROM {s}.t"],
        Discard,
    ),
    form("DROP TABLE", &[], &["DROP TABLE {s}.t"], Discard),
    form(
        "DROP of two tables",
        &[SECOND_TABLE, SECOND_TABLE_ROWS],
        &["DROP TABLE {s}.t, {s}.u"],
        Discard,
    ),
    form("CREATE DATABASE", &[], &["CREATE DATABASE {s}_n"], Discard),
    form(
        "DROP DATABASE",
        &[
            "CREATE DATABASE {s}_d",
            "CREATE TABLE {s}_d.t AS SELECT * FROM {s}.t",
        ],
        &["DROP DATABASE {s}_d"],
        Discard,
    ),
    form(
        "ALTER DATABASE",
        &[],
        &["ALTER DATABASE {s} CHARACTER SET latin1"],
        Discard,
    ),
    form(
        "ALTER instant",
        &[],
        &["ALTER TABLE {s}.t ADD COLUMN x INT DEFAULT 4, ALGORITHM=INSTANT"],
        Discard,
    ),
    form(
        "ALTER in place",
        &[],
        &["ALTER TABLE {s}.t ADD INDEX i (v), ALGORITHM=INPLACE"],
        Discard,
    ),
    form(
        "ALTER by copy",
        &[],
        &["ALTER TABLE {s}.t MODIFY v BIGINT, ALGORITHM=COPY"],
        Discard,
    ),
    form("ALTER FORCE", &[], &["ALTER TABLE {s}.t FORCE"], Discard),
    form(
        "ALTER RENAME",
        &[],
        &["ALTER TABLE {s}.t RENAME {s}.t2"],
        Discard,
    ),
    form(
        "ALTER RENAME COLUMN",
        &[],
        &["ALTER TABLE {s}.t RENAME COLUMN v TO v2"],
        Discard,
    ),
    form(
        "ALTER DROP COLUMN",
        &[],
        &["ALTER TABLE {s}.t DROP COLUMN v"],
        Discard,
    ),
    form(
        "ALTER ADD CHECK",
        &[],
        &["ALTER TABLE {s}.t ADD CONSTRAINT CHECK (v < 1000)"],
        Discard,
    ),
    form(
        "ALTER COMMENT",
        &[],
        &["ALTER TABLE {s}.t COMMENT = 'new'"],
        Discard,
    ),
    form(
        "ALTER DEFAULT",
        &[],
        &["ALTER TABLE {s}.t ALTER v SET DEFAULT 3"],
        Discard,
    ),
    form(
        "ADD FOREIGN KEY",
        &[SECOND_TABLE, SECOND_TABLE_ROWS],
        &["ALTER TABLE {s}.u ADD FOREIGN KEY (t) REFERENCES {s}.t (id)"],
        Discard,
    ),
    form(
        "ADD FULLTEXT",
        &[],
        &["ALTER TABLE {s}.t ADD FULLTEXT (w)"],
        Discard,
    ),
    form(
        "DROP INDEX",
        &["CREATE INDEX i ON {s}.t (v)"],
        &["DROP INDEX i ON {s}.t"],
        Discard,
    ),
    form(
        "RENAME TABLE",
        &[],
        &["RENAME TABLE {s}.t TO {s}.t2"],
        Discard,
    ),
    form(
        "RENAME across schemas",
        &["CREATE DATABASE {s}_o"],
        &["RENAME TABLE {s}.t TO {s}_o.t"],
        Discard,
    ),
    form("TRUNCATE", &[], &["TRUNCATE {s}.t"], Discard),
    form("CREATE VIEW", &[], &[VIEW], Discard),
    form(
        "ALTER VIEW",
        &[VIEW],
        &["ALTER VIEW {s}.w AS SELECT v FROM {s}.t"],
        Discard,
    ),
    form("DROP VIEW", &[VIEW], &["DROP VIEW {s}.w"], Discard),
    form("CREATE PROCEDURE", &[], &[PROCEDURE], Discard),
    form(
        "DROP PROCEDURE",
        &[PROCEDURE],
        &["DROP PROCEDURE {s}.p"],
        Discard,
    ),
    form("CREATE FUNCTION", &[], &[FUNCTION], Discard),
    form(
        "ALTER FUNCTION",
        &[FUNCTION],
        &["ALTER FUNCTION {s}.f COMMENT 'new'"],
        Discard,
    ),
    form("CREATE TRIGGER", &[], &[TRIGGER], Discard),
    form("DROP TRIGGER", &[TRIGGER], &["DROP TRIGGER {s}.g"], Discard),
    form("CREATE EVENT", &[], &[EVENT], Discard),
    form(
        "ALTER EVENT",
        &[EVENT],
        &["ALTER EVENT {s}.e ON SCHEDULE EVERY 2 DAY"],
        Discard,
    ),
    form("DROP EVENT", &[EVENT], &["DROP EVENT {s}.e"], Discard),
    form("CREATE TABLESPACE", &[], &[TABLESPACE], Discard),
    form(
        "DROP TABLESPACE",
        &[TABLESPACE],
        &["DROP TABLESPACE {s}_ts"],
        Discard,
    ),
    form(
        "ALTER TABLESPACE",
        &[TABLESPACE],
        &["ALTER TABLESPACE {s}_ts RENAME TO {s}_ts2"],
        Discard,
    ),
    form(
        "ADD PARTITION",
        &[PARTITIONED, PARTITIONED_ROWS],
        &["ALTER TABLE {s}.p ADD PARTITION (PARTITION c VALUES LESS THAN (30))"],
        Discard,
    ),
    form(
        "DROP PARTITION",
        &[PARTITIONED, PARTITIONED_ROWS],
        &["ALTER TABLE {s}.p DROP PARTITION a"],
        Discard,
    ),
    form(
        "TRUNCATE PARTITION",
        &[PARTITIONED, PARTITIONED_ROWS],
        &["ALTER TABLE {s}.p TRUNCATE PARTITION a"],
        Discard,
    ),
    form(
        "EXCHANGE PARTITION",
        &[PARTITIONED, PARTITIONED_ROWS, "CREATE TABLE {s}.x (id INT)"],
        &["ALTER TABLE {s}.p EXCHANGE PARTITION a WITH TABLE {s}.x"],
        Discard,
    ),
    form(
        "REORGANIZE PARTITION",
        &[PARTITIONED, PARTITIONED_ROWS],
        &["ALTER TABLE {s}.p REORGANIZE PARTITION a, b INTO (PARTITION z VALUES LESS THAN (20))"],
        Discard,
    ),
    form(
        "CREATE SPATIAL REFERENCE SYSTEM",
        &[],
        &[
            "CREATE SPATIAL REFERENCE SYSTEM 990001 NAME 'flat' DEFINITION \
           'PROJCS[\"flat\",GEOGCS[\"WGS 84\",DATUM[\"World Geodetic System 1984\",\
           SPHEROID[\"WGS 84\",6378137,298.257223563]],PRIMEM[\"Greenwich\",0],\
           UNIT[\"degree\",0.017453292519943278],AXIS[\"Lon\",EAST],AXIS[\"Lat\",NORTH]],\
           PROJECTION[\"Popular Visualisation Pseudo Mercator\"],UNIT[\"metre\",1],\
           AXIS[\"X\",EAST],AXIS[\"Y\",NORTH]]'",
        ],
        Discard,
    ),
    form(
        "XA PREPARE",
        &[],
        &[
            "XA START '{s}'",
            "INSERT INTO {s}.t VALUES (7, 7, 'xa')",
            "XA END '{s}'",
            "XA PREPARE '{s}'",
        ],
        Discard,
    ),
    form("XA COMMIT", &[], &["XA COMMIT '{s}'"], Discard),
    form("XA ROLLBACK", &[], &["XA ROLLBACK '{s}'"], Discard),
    account_form("CREATE USER", &[], &[USER]),
    account_form("DROP USER", &[USER], &["DROP USER {s}@'%'"]),
    account_form(
        "RENAME USER",
        &[USER],
        &["RENAME USER {s}@'%' TO {s}_r@'%'"],
    ),
    account_form("ALTER USER", &[USER], &["ALTER USER {s}@'%' ACCOUNT LOCK"]),
    account_form(
        "SET PASSWORD",
        &[USER],
        &["SET PASSWORD FOR {s}@'%' = 'after'"],
    ),
    account_form("GRANT", &[USER], &["GRANT ALL ON {s}.* TO {s}@'%'"]),
    account_form(
        "GRANT on columns",
        &[USER],
        &["GRANT SELECT (id) ON {s}.t TO {s}@'%'"],
    ),
    account_form(
        "REVOKE",
        &[USER, "GRANT SELECT ON {s}.* TO {s}@'%'"],
        &["REVOKE SELECT ON {s}.* FROM {s}@'%'"],
    ),
    account_form("CREATE ROLE", &[], &[ROLE]),
    account_form("DROP ROLE", &[ROLE], &["DROP ROLE {s}_role"]),
    account_form(
        "GRANT of a role",
        &[USER, ROLE],
        &["GRANT {s}_role TO {s}@'%'"],
    ),
    account_form(
        "SET DEFAULT ROLE",
        &[USER, ROLE, "GRANT {s}_role TO {s}@'%'"],
        &["SET DEFAULT ROLE ALL TO {s}@'%'"],
    ),
    no_op_form(&[], &["CREATE DATABASE IF NOT EXISTS {s}"]),
    no_op_form(&[], &["CREATE TABLE IF NOT EXISTS {s}.t (a INT)"]),
    no_op_form(
        &[SECOND_TABLE],
        &["CREATE TABLE IF NOT EXISTS {s}.u LIKE {s}.t"],
    ),
    no_op_form(&[], &["DROP DATABASE IF EXISTS {s}_none"]),
    no_op_form(&[], &["DROP TABLE IF EXISTS {s}.none"]),
    no_op_form(&[], &["DROP TABLE IF EXISTS {s}.none, {s}_none.t"]),
    no_op_form(&[], &["ALTER TABLE {s}.t"]),
    no_op_form(&[], &["ALTER TABLE {s}.t RENAME {s}.t"]),
    no_op_form(&[], &["ALTER TABLE {s}.t ALGORITHM=INPLACE"]),
    no_op_form(&[], &["ALTER TABLE {s}.t MODIFY v INT"]),
    no_op_form(&[], &["ALTER TABLE {s}.t DISABLE KEYS"]),
    form(
        "ALTER with the word ENGINE",
        &[],
        &["ALTER TABLE {s}.t ADD engine CHAR(9) COMMENT 'engine=memory'"],
        Discard,
    ),
    no_op_form(&[], &["DROP VIEW IF EXISTS {s}.none"]),
    no_op_form(&[], &["DROP TRIGGER IF EXISTS {s}.none"]),
    no_op_form(&[], &["DROP EVENT IF EXISTS {s}.none"]),
    no_op_form(&[], &["DROP PROCEDURE IF EXISTS {s}.none"]),
    form(
        "DROP of tables of which one exists",
        &[],
        &["DROP TABLE IF EXISTS {s}.none, {s}.t"],
        Discard,
    ),
    form("ANALYZE", &[], &["ANALYZE TABLE {s}.t"], Inert),
    form("OPTIMIZE", &[], &["OPTIMIZE TABLE {s}.t"], Inert),
    form("REPAIR", &[], &["REPAIR TABLE {s}.t"], Inert),
    form("FLUSH", &[], &["FLUSH TABLES {s}.t"], Inert),
    form(
        "DISCARD TABLESPACE",
        &[],
        &["ALTER TABLE {s}.t DISCARD TABLESPACE"],
        Clone,
    ),
    form("CREATE of a MyISAM table", &[], &[MYISAM], Clone),
    form(
        "INSERT into a MyISAM table",
        &[MYISAM],
        &[MYISAM_ROWS],
        Clone,
    ),
    form(
        "DROP of a MyISAM table",
        &[MYISAM, MYISAM_ROWS],
        &["DROP TABLE {s}.m"],
        Clone,
    ),
    form(
        "InnoDB to MyISAM",
        &[],
        &["ALTER TABLE {s}.t ENGINE=MyISAM"],
        Clone,
    ),
];
