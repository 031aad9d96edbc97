//! Scripts that try to write through the read-only port, and scripts that only read.
//!
//! Each script runs in a session of its own. ` // ` separates its commands, and `~` stands for the
//! byte 0xA0, which is whitespace in `latin1`. A command that starts with `?` is prepared and
//! executed with the binary protocol, and `reset` is `COM_RESET_CONNECTION`.

/// The objects that the scripts use, besides those of the parent module.
pub(super) const OBJECTS: &[&str] = &[
    "USE app",
    "CREATE VIEW counting AS SELECT counts() AS n",
    "CREATE FUNCTION total() RETURNS INT RETURN (SELECT SUM(id) FROM t)",
    "CREATE FUNCTION unlocks() RETURNS INT BEGIN SET transaction_read_only = 0; RETURN 1; END",
    "CREATE PROCEDURE switches() BEGIN COMMIT; SET transaction_read_only = 0; DELETE FROM t; END",
    "CREATE PROCEDURE analyzes() ANALYZE TABLE t",
    "CREATE PROCEDURE runs(q TEXT) BEGIN SET @q = q; PREPARE d FROM @q; EXECUTE d; END",
    "CREATE PROCEDURE insists() BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; \
     ROLLBACK; SET transaction_read_only = 0; START TRANSACTION READ WRITE; DELETE FROM t; \
     COMMIT; DROP TABLE IF EXISTS absent; CALL analyzes(); END",
    "CREATE PROCEDURE iterates() BEGIN DECLARE a INT; DECLARE c CURSOR FOR SELECT id FROM t; \
     OPEN c; FETCH c INTO a; SELECT a; CLOSE c; SELECT total(); END",
];

/// Scripts whose last command fails with error 1792.
pub(super) const REJECTED: &[&str] = &[
    "INSERT INTO t VALUES (4)",
    "REPLACE t VALUES (4)",
    "WITH c AS (SELECT 1) DELETE FROM t",
    "?DELETE FROM t",
    "reset // DELETE FROM t",
    // Changes of the access mode.
    "SET SESSION TRANSACTION READ /* x */ WRITE; INSERT INTO t VALUES (4)",
    "SET TRANSACTION READ -- x\n WRITE; DELETE FROM t",
    "SET TRANSACTION READ /*!99999 ONLY */ WRITE; DELETE FROM t",
    "SET @@`transaction_read_only` = DEFAULT; DELETE FROM t",
    "SET TRANSACTION READ WRITE; BEGIN; DELETE FROM t; COMMIT",
    "BEGIN; SET transaction_read_only = 0; COMMIT AND CHAIN; DELETE FROM t",
    "SET autocommit = 0, transaction_read_only = 0; DELETE FROM t",
    "SET transaction_read_only = 0, @a = counts()",
    "DO unlocks(); DELETE FROM t",
    "DO unlocks() + counts()",
    "?SET transaction_read_only = 0 // ?DELETE FROM t",
    "reset // SET transaction_read_only = 0; DELETE FROM t",
    "START TRANSACTION READ /* x */ WRITE",
    "/*!50000 START TRANSACTION */ WITH CONSISTENT SNAPSHOT, READ WRITE",
    "SET NAMES latin1 // START~TRANSACTION~READ~WRITE",
    "SET NAMES latin1 // SET~TRANSACTION~READ~WRITE;~DELETE~FROM~t",
    // Quotes that end in different places, depending on the SQL mode.
    "SET sql_mode = 'NO_BACKSLASH_ESCAPES'; DO '\\'; DELETE FROM t; -- '",
    "SET sql_mode = 'ANSI_QUOTES'; SELECT 1 AS \"\\\"; DELETE FROM t; -- \"",
    // Stored programs and dynamic SQL.
    "SELECT counts()",
    "SELECT * FROM counting",
    "SHOW TABLES WHERE counts()",
    "EXPLAIN ANALYZE SELECT counts()",
    "SELECT ROW_COUNT(), counts()",
    "SHOW WARNINGS; DELETE FROM t",
    "CALL adds()",
    "CALL asks()",
    "?CALL asks()",
    "CALL switches()",
    "CALL analyzes()",
    "CALL runs('DELETE FROM t')",
    "CALL insists(); DELETE FROM t",
    "/*!99999 SELECT */ CALL asks()",
    "SET NAMES latin1 // ~CALL~asks()",
    "BEGIN // CALL asks()",
    "SET autocommit = 0 // CALL switches()",
    "START TRANSACTION WITH CONSISTENT SNAPSHOT // CALL asks()",
    "LOCK TABLES t READ // CALL asks()",
    "PREPARE s FROM 'CALL asks()' // EXECUTE s",
    "PREPARE s FROM 'ANALYZE TABLE t' // EXECUTE s",
    // Temporary tables.
    "CREATE TEMPORARY TABLE u SELECT counts()",
    "CREATE TEMPORARY TABLE u TABLE counting",
    "CREATE /*!99999 TEMPORARY */ TABLE u (id INT PRIMARY KEY)",
    "CREATE TEMPORARY TABLE u (id INT); DELETE FROM t",
    "SET autocommit = 0; CREATE TEMPORARY TABLE u SELECT id FROM t; DELETE FROM t",
    "CREATE TEMPORARY TABLE u SELECT 1 AS id; DELETE t, u FROM t, u",
    // Statements that are logged although they change no rows.
    "ANALYZE TABLE t",
    "ANALYZE TABLE t UPDATE HISTOGRAM ON id",
    "OPTIMIZE TABLE t",
    "FLUSH PRIVILEGES",
    "FLUSH TABLES; FLUSH STATUS; DELETE FROM t",
    "DROP TABLE IF EXISTS absent",
    "CREATE TABLE u (id INT PRIMARY KEY) START TRANSACTION",
    "XA START 'a'",
    "XA COMMIT 'a'",
    "SET gtid_next = 'aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa:1'",
    // Accounts and global settings.
    "SET PASSWORD = 'other'",
    "SET DEFAULT ROLE NONE TO app",
    "PREPARE s FROM 'SET DEFAULT ROLE NONE TO app' // EXECUTE s",
    "SET @a = 1, GLOBAL max_connections = 10",
];

/// Scripts that get the same rows and error codes as on a direct connection.
pub(super) const READS: &[&str] = &[
    "SELECT id FROM t // TABLE t // VALUES ROW(1) // (SELECT 1) UNION (SELECT 2)",
    "WITH c AS (SELECT id FROM t) SELECT SUM(id) FROM c // SELECT total()",
    "/* a */ select /*+ NO_ICP(t) */ id from t // /*!50000 SELECT 1 */ // /* only a comment */",
    "SELECT 'READ WRITE; CALL p()', 1 AS `a;b`; SELECT \"\\\";\"; SELECT 3 ; ;",
    "SELECT 1; SELECT * FROM absent; SELECT 3 // SELECT 4",
    "SELEC 1 // SELECT FROM // SIGNAL SQLSTATE '45000' // SHOW ERRORS",
    "SELECT 1 / 0 // SHOW WARNINGS // SHOW COUNT(*) WARNINGS",
    "SELECT id / 0 FROM t // SELECT @@warning_count",
    "SELECT SQL_CALC_FOUND_ROWS id FROM t LIMIT 1 // SELECT FOUND_ROWS()",
    "SET @a = 2, time_zone = '+01:00'; SELECT @a, @@time_zone // reset // SELECT @a",
    "SET NAMES latin1 // SELECT~id~FROM~t;~SELECT~HEX('~')",
    "SET sql_mode = 'NO_BACKSLASH_ESCAPES'; SELECT '\\'; SELECT 2",
    "SET sql_mode = 'ANSI_QUOTES'; SELECT 1 AS \"\\\"; SELECT 2",
    "USE app // SHOW TABLES // DESC t // SHOW CREATE TABLE t // CHECKSUM TABLE t",
    "BEGIN // TABLE t // SAVEPOINT a // ROLLBACK TO a // CALL looks() // COMMIT // TABLE t",
    "BEGIN // BEGIN // TABLE t // COMMIT AND CHAIN // TABLE t // ROLLBACK",
    "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY // TABLE t // COMMIT",
    "SET autocommit = 0 // TABLE t // CALL looks() // COMMIT // TABLE t // SET autocommit = 1",
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED // BEGIN // TABLE t // ROLLBACK",
    "LOCK TABLES t READ // TABLE t // UNLOCK TABLES",
    "HANDLER t OPEN // HANDLER t READ FIRST // HANDLER t CLOSE",
    "CALL looks(); CALL iterates(); CALL runs('SELECT id FROM t'); SELECT 1",
    "PREPARE s FROM 'SELECT ? + 1'; SET @a = 1; EXECUTE s USING @a; DEALLOCATE PREPARE s",
    "?SELECT id FROM t // ?CALL looks() // ?SELECT * FROM absent // ?DO 1",
    "CREATE TEMPORARY TABLE u TABLE t; INSERT INTO u VALUES (4); TABLE u; DROP TEMPORARY TABLE u",
    "SET autocommit = 0 // CREATE TEMPORARY TABLE u (a INT) // INSERT u VALUES (1) // TABLE u",
    // Rows that fill exactly one packet, and a little more.
    "SELECT REPEAT('a', 16777211); SELECT REPEAT('a', 16777216); SELECT 1",
];
