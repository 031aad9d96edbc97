//! MySQL's data types, each with awkward values, defaults, and expressions that read it.

use super::dice::Dice;

/// A group of types that accept the same values. The fields are templates, in which `$c` stands
/// for the column.
pub(super) struct Family {
    pub(super) kind: Kind,
    pub(super) types: &'static str,
    pub(super) values: &'static str,
    pub(super) defaults: &'static str,
    /// The type and expression of a generated column.
    pub(super) generated: &'static str,
    pub(super) check: &'static str,
    /// One part of an index.
    pub(super) key_part: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Number,
    Date,
    Time,
    Text,
    Bytes,
    Labels,
    Json,
    Geometry,
    Vector,
}

pub(super) const CHARSETS: &str = "{CHARACTER SET {utf8mb4|utf8mb4|latin1|latin1|utf8mb3|ascii|\
    utf16|ucs2|utf32|utf16le|cp1251|latin2|sjis|gbk|gb18030|big5|euckr|ujis|tis620|binary}|\
    COLLATE {utf8mb4_{bin|general_ci|unicode_ci|0900_ai_ci|0900_as_cs|0900_bin|tr_0900_ai_ci}|\
    latin1_{bin|german2_ci|general_cs}|utf8mb3_bin}|CHARACTER SET utf8mb4 COLLATE utf8mb4_bin}";

const STRING_VALUES: &str = "{'{$text}'|CONCAT('{$text}', @n)|CONCAT('v', @n)|''|' '|'a  '|@n|\
    '12.50'|'2020-02-29'|'é'|'x😀'|CHAR(0)|CHAR(97, 10, 13, 26, 92)|\
    REPEAT('{w|é}', IF(@n < 9, {255|256|700|9000|70000}, 3))}";
const STRING_GENERATED: &str = "{VARCHAR(60) AS (CONCAT(LEFT($c, 20), '{$text}'))|\
    VARCHAR(60) AS (CONCAT('{$text}', LEFT($c, 20)))|INT AS (CHAR_LENGTH($c))|\
    VARCHAR(40) CHARACTER SET latin1 AS (CONCAT(_latin1 X'{E9|41}', LENGTH($c)))|\
    CHAR(64) AS (SHA2($c, 256))|TEXT AS (UPPER(LEFT($c, 99)))|BOOL AS ($c LIKE '%{$text}%')}";
const STRING_CHECK: &str =
    "{$c <> 'no{$text}'|CHAR_LENGTH($c) < {4|99999}|$c NOT IN ('no', _latin1 X'{E9|41}41')}";
const NUMBER_GENERATED: &str = "{DOUBLE AS ($c / 3)|DECIMAL(65,9) AS ($c % 1000 / 7)|\
    VARCHAR(99) AS (CONCAT($c, '{$text}'))|INT AS (SIGN($c))|\
    VARCHAR(20) AS (CASE WHEN $c > 3 THEN '{$text}' END)|BIGINT AS (-(-($c % 9)))}";
const NUMBER_CHECK: &str = "{$c <> 77777|$c >= 0|$c NOT BETWEEN 5000 AND 5001|NOT ($c <=> 4242)}";

const INTEGERS: Family = Family {
    kind: Kind::Number,
    types: "{{TINY|SMALL|MEDIUM|||BIG}INT{|||({1..20})}{||| UNSIGNED| UNSIGNED| ZEROFILL}|\
        INTEGER|BOOL|TINYINT(1)}",
    values: "{@n|@n|@n % 3|-@n|0|127|-128|255|65536|2147483647|-2147483648|9007199254740993|\
        18446744073709551615|-9223372036854775808|20200229}",
    defaults: "{0|1|'7'|TRUE|0x10|(1 + 2)|(LENGTH('{$text}'))}",
    generated: NUMBER_GENERATED,
    check: NUMBER_CHECK,
    key_part: "{$c|$c|$c DESC|($c % 10)}",
};
const FRACTIONS: Family = Family {
    types: "{{DECIMAL|NUMERIC}{|({10..65})|({12..40},{0..9})|(65,30)|(3,2)}|FLOAT|FLOAT({1..53})|\
        FLOAT(9,3)|DOUBLE|DOUBLE(20,6)|REAL|DOUBLE PRECISION}{|||| UNSIGNED| ZEROFILL}",
    values: "{@n|@n / 7|@n + 0.5|-@n - 0.5|0.1|-0e0|1e-40|16777217|1.2345678901234567e0|3.4e38|\
        1.7976931348623157e308|0.000000000000000000000000000001|99999999.995}",
    defaults: "{0|1.5|0.1|1.2345678|3.141592653589793|1e-7|(PI())|(1 / 3)}",
    ..INTEGERS
};
const BITS: Family = Family {
    types: "BIT{|({2..63})|(8)|(64)}",
    values: "{@n|0|1|b'101'|0x27|0x5C|18446744073709551615}",
    defaults: "{0|b'1'|1}",
    ..INTEGERS
};
const DATES: Family = Family {
    kind: Kind::Date,
    types: "{DATE|DATE|DATE|DATETIME|DATETIME|DATETIME({0..6})|TIMESTAMP|TIMESTAMP({0..6})}",
    values: "{'2020-01-01' + INTERVAL @n DAY|'2021-03-28 02:30:00' + INTERVAL @n MINUTE|\
        '2020-02-31'|'2021-04-31 10:00:00'|'2020-02-30'|'0000-00-00'|'2020-00-15'|'1000-01-01'|\
        '9999-12-31 23:59:59.499999'|'1970-01-01 00:00:01'|'2038-01-19 03:14:07'|\
        '2024-12-31 23:59:59.999999'}",
    defaults: "{'2001-02-03'|'2001-02-03'|'2001-02-03 04:05:06.789'|'0000-00-00'|\
        ('2020-01-01' + INTERVAL 1 DAY)}",
    generated: "{INT AS (YEAR($c))|DATE AS (DATE($c))|DATETIME AS ($c + INTERVAL 1 DAY)|\
        VARCHAR(40) AS (DATE_FORMAT($c, '%Y {$text} %H'))}",
    check: "{$c <> '1999-09-09'|YEAR($c) < 9000}",
    key_part: "{$c|$c|$c DESC|(MONTH($c))}",
};
const TIMES: Family = Family {
    kind: Kind::Time,
    types: "{TIME|TIME({0..6})|YEAR}",
    values: "{@n|0|'838:59:59'|'-838:59:59'|'-00:00:00.5'|'23:59:59.999999'|1901|2155|'00'}",
    defaults: "{0|'12'|2001}",
    generated: "{VARCHAR(30) AS (CONCAT($c, '{$text}'))|DOUBLE AS ($c + 0)}",
    check: "$c <> 1958",
    key_part: "$c{| DESC}",
};
const STRINGS: Family = Family {
    kind: Kind::Text,
    types: "{VARCHAR({20..300})|VARCHAR({20..70})|VARCHAR({0|1|63|64|255|256|4000})|\
        CHAR({20..255})|CHAR{|(0)|(4)}}",
    values: STRING_VALUES,
    defaults: "{''|'{$text}'|'{$text}'|'a '|0x41|(CONCAT('{$text}', '{$text}'))|('{$text}')}",
    generated: STRING_GENERATED,
    check: STRING_CHECK,
    key_part: "{$c(1)|$c({1..20})|$c({1..20}) DESC|$c|(CONCAT(LEFT($c, 9), '{$text}'))}",
};
pub(super) const TEXTS: Family = Family {
    types: "{{TINY|||MEDIUM|LONG}TEXT|TEXT({1..70000})}",
    defaults: "{('{$text}')|(REPEAT('{$text}', 3))|(_latin1 X'{E9|41}')}",
    key_part: "{$c({1..60})|(CHAR_LENGTH($c))}",
    ..STRINGS
};
const BINARIES: Family = Family {
    kind: Kind::Bytes,
    types: "{BINARY({4..40})|VARBINARY({4..300})|BINARY|N{|VAR}CHAR({4..40})}",
    values: "{@n|''|0x00|0xFF00|0x275C|0x2020|0xC328|UNHEX(HEX(@n * 257))|'{$text}'|\
        REPEAT(0xFE, IF(@n < 9, {256|9000|70000}, 3))}",
    defaults: "{''|0x00|0xFF|0x27|0xE9FE|'a'|(0xC328)|(UNHEX('80'))}",
    generated: "{VARCHAR(40) AS (HEX(LEFT($c, 4)))|VARBINARY(40) AS (CONCAT(LEFT($c, 4), 0xFF))}",
    check: "$c <> {0xFFFE|0x41|'no'}",
    key_part: "$c(1){| DESC}",
};
const BLOBS: Family = Family {
    types: "{{TINY|||MEDIUM|LONG}BLOB|BLOB({1..70000})|LONG VARBINARY}",
    defaults: "{('')|(0xFF00)|('{$text}')}",
    ..BINARIES
};
const LABELS: Family = Family {
    kind: Kind::Labels,
    types: "{ENUM|ENUM|SET}({'k', 'l{$text}', 'm{$text}'|'m{$text}', 'k'|'k', '', '2', '1'|\
        'k', '{$text}', 'n'|'n', 'l{$text}', 'k', 'o '})",
    values: "{1|2|3|1 + @n % 3|'k'|'unknown'|0}",
    defaults: "'k'",
    generated: "{INT AS ($c + 0)|VARCHAR(99) AS (CONCAT($c, '{$text}'))}",
    check: "$c <> 'no{$text}'",
    key_part: "$c{| DESC}",
};
const JSON: Family = Family {
    kind: Kind::Json,
    types: "JSON",
    values: "{JSON_OBJECT('a', @n, 'b', REPEAT(' ', 40), 'l', JSON_ARRAY(@n, 1))|'null'|'[]'|\
        JSON_OBJECT('a', 1.50, 'é', '{$text}')|JSON_ARRAY(1e0, 18446744073709551615, -0e0, 1e300)|\
        JSON_OBJECT('a', DATE '2020-01-01', 'b', 0xFF, 't', TIME '01:02:03')|JSON_QUOTE('x😀')|CONCAT(@n)}",
    defaults: "{(JSON_ARRAY())|(JSON_OBJECT('k', '{$text}'))|('[1]')}",
    generated: "{VARCHAR(60) AS ($c ->> '$.a')|VARCHAR(20) AS (JSON_TYPE($c -> '$.a'))|\
        JSON AS (JSON_ARRAY($c, '{$text}'))|INT AS (JSON_VALUE($c, '$.a' RETURNING SIGNED))}",
    check: "{JSON_DEPTH($c) < 9|JSON_TYPE($c) <> '{$text}'}",
    key_part: "{(CAST($c -> '$.l' AS UNSIGNED ARRAY))|(CAST($c ->> '$.a' AS CHAR(30)))}",
};
const GEOMETRIES: Family = Family {
    kind: Kind::Geometry,
    types: "{GEOMETRY|POINT}{|| SRID 0}",
    values: "{POINT(@n, 1)|POINT(0.1, -1e300)|POINT(1 / 3, @n)}",
    defaults: "(POINT(0, 0))",
    generated: "{TEXT AS (ST_AsText($c))|INT AS (ST_SRID($c))}",
    check: "ST_SRID($c) = 0",
    key_part: "$c",
};
const SHAPES: [Family; 5] = [
    Family {
        types: "POINT SRID 4326",
        values: "ST_SRID(POINT(@n % 90, 1.5), 4326)",
        defaults: "(ST_SRID(POINT(0, 0), 4326))",
        check: "ST_SRID($c) > 0",
        ..GEOMETRIES
    },
    shape("LINESTRING", "LINESTRING(POINT(0, 0), POINT(@n, 1))"),
    shape(
        "POLYGON",
        "ST_GeomFromText('POLYGON((0 0, 1 0, 1 1, 0 0))')",
    ),
    shape(
        "{MULTIPOINT|GEOMETRYCOLLECTION}",
        "MULTIPOINT(POINT(@n, 1))",
    ),
    shape("MULTI{LINESTRING|POLYGON}", "NULL"),
];
const VECTORS: Family = Family {
    kind: Kind::Vector,
    types: "VECTOR{|({3..9})}",
    values: "STRING_TO_VECTOR('[{1|0.1|-1e30}, 2, 3]')",
    defaults: "(STRING_TO_VECTOR('[1]'))",
    generated: "INT AS (LENGTH($c))",
    check: "LENGTH($c) < 99",
    key_part: "(LENGTH($c))",
};

const fn shape(types: &'static str, values: &'static str) -> Family {
    Family {
        types,
        values,
        ..GEOMETRIES
    }
}

pub(super) fn random_family(dice: &mut Dice) -> &'static Family {
    match dice.below(40) {
        0..5 => &INTEGERS,
        5..9 => &FRACTIONS,
        9 => &BITS,
        10..18 => &DATES,
        18..20 => &TIMES,
        20..26 => &STRINGS,
        26..28 => &TEXTS,
        28..30 => &BINARIES,
        30 => &BLOBS,
        31..35 => &LABELS,
        35..37 => &JSON,
        37 => &GEOMETRIES,
        38 => dice.pick(&SHAPES),
        _ => &VECTORS,
    }
}

/// A type for a key column.
pub(super) struct KeyType {
    pub(super) types: &'static str,
    /// A template for an expression whose value differs for each row number.
    pub(super) value: &'static str,
    /// A template for the partitioning by such a column.
    pub(super) partitioning: &'static str,
}

const BY_KEY: &str = "{|LINEAR }KEY {||ALGORITHM = 1 }($c) PARTITIONS {1..4}";

pub(super) const INTEGER_KEY: KeyType = KeyType {
    types: "{INT|INT|BIGINT|MEDIUMINT|SMALLINT}{| UNSIGNED}",
    value: "{@n|@n + 1|@n * 3}",
    partitioning: "{{|LINEAR }HASH ($c{| DIV 2}) PARTITIONS {1..5}|KEY ($c) PARTITIONS 2|\
        RANGE {|COLUMNS }($c) (PARTITION p0 VALUES LESS THAN (9) {|COMMENT '{$text}'|MAX_ROWS 99}, \
        PARTITION p1 VALUES LESS THAN ({MAXVALUE|30000}) {|ENGINE InnoDB})|\
        LIST (ABS($c) % 3) (PARTITION p0 VALUES IN (0, NULL), PARTITION `p 1` VALUES IN (2, 1))|\
        RANGE ($c) SUBPARTITION BY {HASH|KEY} ($c) SUBPARTITIONS 2 \
        (PARTITION p0 VALUES LESS THAN (9), PARTITION p1 VALUES LESS THAN MAXVALUE)}",
};

pub(super) const OTHER_KEYS: [KeyType; 12] = [
    key("BIGINT UNSIGNED", "18446744073709551615 - @n"),
    key("{BIGINT|INT|INT ZEROFILL}", "{@n - 20|2147400000 + @n}"),
    KeyType {
        types: "{VAR|VAR|}CHAR({12..99}){|| CHARACTER SET {latin1|utf16|utf8mb3|gbk}| \
            COLLATE utf8mb4_{bin|general_ci|0900_as_cs}}",
        value: "CONCAT(ELT(1 + @n % 4, 'k', 'Ké', '''', ' '), @n{||, ' '|, CHAR(9 USING ascii)})",
        partitioning: "{KEY ($c) PARTITIONS 3|RANGE COLUMNS ($c) (PARTITION p0 VALUES LESS THAN \
            ('k{$text}'), PARTITION p1 VALUES LESS THAN (MAXVALUE))}",
    },
    key("VARCHAR(40)", "CONCAT({'😀'|'a'|CHAR(92 USING ascii)}, @n)"),
    key("BINARY(8)", "UNHEX(LPAD(HEX(@n * 65536), 16, '0'))"),
    key("VARBINARY(20)", "CONCAT(0xFF, @n, {0x00|0x20|0x5C})"),
    KeyType {
        types: "{DATE|DATETIME|DATETIME(3)}",
        value: "'2020-01-01' + INTERVAL @n DAY",
        partitioning: "{HASH (MONTH($c)) PARTITIONS 3|RANGE (TO_DAYS($c)) (PARTITION p0 VALUES \
            LESS THAN (TO_DAYS('2020-01-09')), PARTITION p1 VALUES LESS THAN MAXVALUE)}",
    },
    key(
        "{DATETIME|TIMESTAMP}(6)",
        "FROM_UNIXTIME(1635640000 + @n * 600.25)",
    ),
    key("DECIMAL(30,2)", "{@n / 4|100000000000000000000 + @n}"),
    key("{DOUBLE|FLOAT}", "@n / 4"),
    key("TIME(1)", "SEC_TO_TIME(@n - 9)"),
    key("BIT({16|64})", "@n"),
];

/// Leading columns of a composite key, in which many rows have the same value.
pub(super) const SKEWED_KEYS: [KeyType; 5] = [
    key(
        "{TINYINT|INT|BIGINT UNSIGNED}",
        "{1|@n % 2|SIGN(@n)|@n DIV 9 % 99}",
    ),
    key(
        "{VAR|}CHAR(9){| CHARACTER SET latin1}",
        "{'é'|''|ELT(1 + @n % 2, 'a', 'B')}",
    ),
    key(
        "DATE",
        "{'2020-01-01' + INTERVAL (@n % 3) DAY|'0000-00-00'|'2020-02-31'}",
    ),
    key("{ENUM|SET}('z', 'a')", "ELT(1 + @n % 2, 'a', 'z')"),
    key("YEAR", "2000 + @n % 2"),
];

const fn key(types: &'static str, value: &'static str) -> KeyType {
    KeyType {
        types,
        value,
        partitioning: BY_KEY,
    }
}
