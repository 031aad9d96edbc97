-- Source data for the initial copy tests. Each statement must end with a semicolon at the end of a line.
SET sql_mode='NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', time_zone='+05:30';
INSERT INTO mysql.time_zone VALUES (1, 'N');
INSERT INTO mysql.time_zone_name VALUES ('Test/Zone', 1);
INSERT INTO mysql.time_zone_transition_type VALUES (1, 0, 7200, 0, 'TZ');
CREATE SCHEMA app CHARACTER SET utf8mb4;
CREATE SCHEMA `odd ``é'.\` CHARACTER SET latin1;
CREATE SCHEMA frozen;
USE app;
CREATE TABLESPACE `a space`;
CREATE TABLE spaced (id INT PRIMARY KEY) TABLESPACE `a space`;
CREATE TABLE numbers (id INT AUTO_INCREMENT PRIMARY KEY, t TINYINT, z INT(6) ZEROFILL, b BIGINT, u BIGINT UNSIGNED,
  d DECIMAL(65,30), f FLOAT, g FLOAT(9,2), e DOUBLE, h DOUBLE(20,5), bit1 BIT(1), bits BIT(64), y YEAR);
INSERT INTO numbers VALUES
  (0, -128, 12, -9223372036854775808, 18446744073709551615, 99999999999999999999999999999999999.000000000000000000000000000001,
   16777215, 1234567.89, -1.2345678901234567e-308, 0.1, 1, 18446744073709551615, 0),
  (1, 0, 0, 0, 0, -0.5, 3.4028234e38, -0.01, 1.7976931348623157e308, 123456789012.34567, 0, 39, 2155),
  (2, 1, 1, 1, 1, 1, '-0', 0, '-0', 0, NULL, 0, 1901), (3, 1, 1, 1, 1, 1, 1e-45, 0, 5e-324, 0, NULL, 0, NULL);
INSERT INTO numbers (f, e) WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
  SELECT RAND(1) * POW(10, i % 60 - 30), -RAND(2) * POW(10, i - 250) FROM n;
CREATE TABLE narrowed (id INT AUTO_INCREMENT PRIMARY KEY, f FLOAT, d DOUBLE UNSIGNED, day DATE, s SET('', 'a'), j JSON);
INSERT INTO narrowed VALUES (0, 1e20, 0.123456, '2020-02-31', 3, '[1]'), (1, NULL, 1e300, NULL, 'a', NULL);
ALTER TABLE narrowed MODIFY f FLOAT(5,2), MODIFY d DOUBLE(5,2) UNSIGNED, ALGORITHM=INPLACE;
CREATE TABLE texts (c CHAR(5), v VARCHAR(40) DEFAULT 'a\\b''😀', l VARCHAR(9) CHARSET latin1, s TEXT CHARSET sjis,
  w VARCHAR(9) CHARSET utf16, b BINARY(3) DEFAULT 0xff27, lb LONGBLOB, e ENUM('2', '1', '', 'é\\'), st SET('2', '1', 'a'),
  hidden INT INVISIBLE DEFAULT 4, made VARCHAR(50) AS (CONCAT(v, '\\''')) STORED, seen INT AS (LENGTH(lb)),
  face VARCHAR(9) AS (CONCAT(c, '😀')), stamped CHAR(36) DEFAULT (UUID())) COMMENT 'it''s \\ AUTO_INCREMENT=1';
INSERT INTO texts (c, v, l, s, w, b, lb, e, st, hidden) VALUES
  (' a ', '''\\''''\0\n"😀 ', X'e981ff', X'955c27', '😀''', X'005c', X'275c00ff1a27', 1, 5, 9),
  ('', '', '', '', '', '', '', 'invalid', '', NULL), ('\\', 'NULL', '''', '', '', '', NULL, 3, 7, 1),
  (NULL, NULL, NULL, NULL, NULL, NULL, REPEAT(X'27ff005c', 4500000), 4, NULL, 0);
CREATE TABLE times (d DATE DEFAULT '0000-00-00', dt DATETIME(6), t TIME(3),
  ts TIMESTAMP(2) NULL DEFAULT '2020-01-01 00:00:00' ON UPDATE CURRENT_TIMESTAMP(2));
INSERT INTO times VALUES ('0000-00-00', '2020-02-31 01:02:03.000004', '-838:59:59', '0000-00-00'),
  ('2020-00-05', '9999-12-31 23:59:59.999999', '-00:00:00.001', '2038-01-19 08:44:07.99'), (NULL, NULL, NULL, NULL);
INSERT INTO times SELECT * FROM times;
CREATE TABLE documents (id INT AUTO_INCREMENT PRIMARY KEY, v JSON, p JSON);
INSERT INTO documents (v) VALUES (NULL), ('null'), ('"it''s \\\\ \\" 😀"'), ('{"a": [1, 2.5, true, {}], "": 18446744073709551615}'),
  (CAST(1.50 AS JSON)), (JSON_OBJECT('a"''é', 12345678901234567890.123456789, 'n', CAST(7 AS DECIMAL), '',
  JSON_ARRAY(NOW(6), CURDATE(), CURTIME(), X'ff00', JSON_OBJECT('k', 2.50), 'text', NULL)));
INSERT INTO documents (v) VALUES (CONCAT(REPEAT('[', 99), '1.5', REPEAT(']', 99))),
  (JSON_OBJECT('blob', CAST(REPEAT('a', 100) AS BINARY), 'long', REPEAT('b', 70000)));
INSERT INTO documents (v, p) SELECT JSON_ARRAY(e, f), JSON_OBJECT('d', id / 7) FROM numbers;
CREATE TABLE shapes (id INT PRIMARY KEY, g GEOMETRY, p POINT NOT NULL SRID 4326, SPATIAL KEY (p));
INSERT INTO shapes VALUES (1, ST_GeomFromText('POLYGON((0 0, 1 0.1, 1 1, 0 0))'), ST_GeomFromText('POINT(10.1 20.2)', 4326));
CREATE TABLE computed (one INT AS (1));
INSERT INTO computed VALUES (), ();
CREATE TABLE parent (id INT PRIMARY KEY, words TEXT, FULLTEXT (words), CHECK (id > 0));
CREATE TABLE child (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES parent (id) ON DELETE CASCADE);
INSERT INTO parent VALUES (1, 'some words');
INSERT INTO child VALUES (1);
SET sql_generate_invisible_primary_key=1;
CREATE TABLE keyed (a INT);
SET sql_generate_invisible_primary_key=0;
INSERT INTO keyed VALUES (1), (2), (3);
DELETE FROM keyed WHERE a = 1;
CREATE TABLE large (id BIGINT PRIMARY KEY, n INT) PARTITION BY HASH (id) PARTITIONS 2;
INSERT INTO large SELECT a.id * 1000000000 + b.id, a.id FROM numbers a, numbers b WHERE b.id < 220;
CREATE TABLE named (name VARCHAR(20) CHARSET latin1, id INT, filler LONGTEXT, PRIMARY KEY (name DESC, id));
INSERT INTO named SELECT CONCAT(ELT(id % 4 + 1, 'é', 'E', 'z''', 'Ä'), id % 7), id, REPEAT('x', 40000) FROM numbers;
CREATE TABLE ledger (id INT AUTO_INCREMENT PRIMARY KEY, n INT);
CREATE TABLE total (id INT PRIMARY KEY, n INT);
INSERT INTO total VALUES (1, 0), (2, 0);
CREATE TABLE `odd ``é'.\`.`t ``é'.\` (`c ``é'.\` INT PRIMARY KEY);
INSERT INTO `odd ``é'.\`.`t ``é'.\` VALUES (1), (2);
CREATE TABLE frozen.t (id INT PRIMARY KEY);
INSERT INTO frozen.t VALUES (1);
ALTER SCHEMA frozen READ ONLY = 1;
ANALYZE TABLE large, named;
CREATE ROLE reader, `z'role`;
CREATE USER owner@localhost IDENTIFIED BY 'secret' WITH MAX_USER_CONNECTIONS 9 PASSWORD EXPIRE INTERVAL 90 DAY
  COMMENT 'the owner';
CREATE USER `o'dd é`@`10.%` IDENTIFIED BY 'other' REQUIRE SSL ACCOUNT LOCK;
CREATE USER skipped;
CREATE USER aged IDENTIFIED BY 'first' PASSWORD HISTORY 3;
ALTER USER aged IDENTIFIED BY 'second';
UPDATE mysql.user SET password_last_changed = '2020-01-02' WHERE User IN ('aged', 'root');
GRANT ALL ON app.* TO owner@localhost WITH GRANT OPTION;
GRANT SELECT, SHOW VIEW, TRIGGER, EVENT, LOCK TABLES ON *.* TO reader;
GRANT reader, `z'role` TO owner@localhost WITH ADMIN OPTION;
GRANT skipped TO `o'dd é`@`10.%`;
GRANT BACKUP_ADMIN ON *.* TO `o'dd é`@`10.%`;
SET DEFAULT ROLE `z'role` TO owner@localhost;
SET sql_mode='ANSI_QUOTES,NO_BACKSLASH_ESCAPES';
CREATE DEFINER=owner@localhost FUNCTION "twice"(a INT) RETURNS INT DETERMINISTIC RETURN a * LENGTH('\\😀');
CREATE TRIGGER z_first BEFORE INSERT ON ledger FOR EACH ROW SET NEW.n = NEW.n + 1;
CREATE TRIGGER a_last BEFORE INSERT ON ledger FOR EACH ROW SET NEW.n = NEW.n * 2;
CREATE TRIGGER m_before BEFORE INSERT ON ledger FOR EACH ROW PRECEDES z_first SET NEW.n = NEW.n - 3;
SET sql_mode=DEFAULT, time_zone='Test/Zone';
CREATE DEFINER=owner@localhost VIEW z_inner AS SELECT id, twice(id) AS two, 'é😀\\''' AS word FROM parent;
CREATE DEFINER=owner@localhost VIEW a_outer AS SELECT * FROM z_inner WHERE id > 0 WITH CHECK OPTION;
CREATE SQL SECURITY INVOKER VIEW `odd ``é'.\`.v AS SELECT * FROM app.a_outer;
GRANT SELECT (id, two) ON a_outer TO `o'dd é`@`10.%`;
CREATE TABLE gone (a INT);
GRANT SELECT, UPDATE ON gone TO `z'role`;
DROP TABLE gone;
GRANT EXECUTE ON FUNCTION twice TO `z'role`;
CREATE EVENT `x PRESERVE ENABLE` ON SCHEDULE EVERY 1 HOUR STARTS '2037-01-01' COMMENT 'it''s' DO DELETE FROM total;
CREATE EVENT resting ON SCHEDULE AT '2037-01-01' ON COMPLETION PRESERVE DISABLE DO DELETE FROM total;
SET timestamp=1000000000;
CREATE EVENT missed ON SCHEDULE AT '2002-01-01' DISABLE DO DELETE FROM total;
SET timestamp=DEFAULT;
SET NAMES latin1;
CREATE PROCEDURE `pé`(`aé` INT) COMMENT 'plain' BEGIN SELECT 'é'; SELECT `aé`; END;
CREATE VIEW `vé` AS SELECT 'é' AS `cé`;
CREATE TRIGGER `té` AFTER DELETE ON child FOR EACH ROW SET @a = 'é';
CREATE EVENT `eé` ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' COMMENT 'é' DO SET @a = 'é';
SET NAMES utf8mb4;
ALTER SCHEMA app COLLATE utf8mb4_bin;
