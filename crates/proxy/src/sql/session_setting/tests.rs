//! Tests of deciding which SET statements can be replayed.

use super::*;
use crate::sql::reading::Reading;

fn of(text: &str) -> Leaves {
    Reading::of(text.as_bytes(), true).leaves
}

#[test]
fn what_connectors_set_can_be_set_again() {
    const CHARACTERS: &str =
        "character_set_client character_set_connection character_set_results collation_connection";
    for (text, targets, reads) in [
        ("SET NAMES utf8mb4 COLLATE utf8mb4_bin", CHARACTERS, ""),
        ("SET CHARACTER SET latin1", CHARACTERS, ""),
        ("set autocommit=0", "autocommit", ""),
        ("SET AUTOCOMMIT = 1;", "autocommit", ""),
        (
            "SET character_set_results = NULL",
            "character_set_results",
            "",
        ),
        (
            "SET SESSION sql_mode='ANSI', @@local.time_zone := '+00:00', @a = -1.5",
            "@a sql_mode time_zone",
            "",
        ),
        (
            "SET @@SESSION.sql_mode = CONCAT(CONCAT(@@sql_mode, ',STRICT_ALL_TABLES'), ',ANSI'), \
             @@SESSION.wait_timeout = 2147483",
            "sql_mode wait_timeout",
            "sql_mode",
        ),
        (
            "SET @Old = @@session.SQL_MODE, @b = @a",
            "@b @old",
            "@a sql_mode",
        ),
        (
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
            "transaction_isolation",
            "",
        ),
        (
            "SET SESSION TRANSACTION READ ONLY",
            "transaction_read_only",
            "",
        ),
        (
            "SET SESSION TRANSACTION READ WRITE, ISOLATION LEVEL SERIALIZABLE",
            "transaction_isolation transaction_read_only",
            "",
        ),
        ("SET ROLE admin", "role", ""),
        (
            "SET group_concat_max_len = 262144, `sql_mode` = ''",
            "group_concat_max_len sql_mode",
            "",
        ),
        (
            "SET SESSION sql_mode = (SELECT REPLACE(@@sql_mode, 'ONLY_FULL_GROUP_BY', ''))",
            "sql_mode",
            "sql_mode",
        ),
        (
            "SET sql_mode = @@GLOBAL.sql_mode",
            "sql_mode",
            "global.sql_mode",
        ),
    ] {
        let Leaves::Setting(setting) = of(text) else {
            panic!("{text}");
        };
        let names: Vec<_> = setting.targets.keys().map(|name| &**name).collect();
        assert_eq!(names.join(&b' '), targets.as_bytes(), "{text}");
        let names: Vec<_> = setting.reads().collect();
        assert_eq!(names.join(&b' '), reads.as_bytes(), "{text}");
    }
}

#[test]
fn what_is_done_once_is_not_done_again() {
    for text in [
        "SET GLOBAL max_connections = 5",
        "SET PERSIST x = 5, @@global.y = 6",
        "SET PASSWORD = 'x'",
        "SET DEFAULT ROLE ALL TO app",
        "SET GLOBAL TRANSACTION READ ONLY",
    ] {
        assert_eq!(of(text), Leaves::Nothing, "{text}");
    }
    assert!(matches!(
        of("SET TRANSACTION READ ONLY"),
        Leaves::ForNext(_)
    ));
}

#[test]
fn what_could_differ_the_second_time_is_not_understood() {
    for text in [
        "SET timestamp = 5",
        "SET @@insert_id = 5",
        "SET @@transaction_isolation = 'SERIALIZABLE'",
        "SET GLOBAL x = 1, SESSION y = 2",
        "SET RESOURCE GROUP g",
        "SET NAMES gbk",
        "SET character_set_client = 'sjis'",
        "SET",
        "SET a",
    ] {
        assert!(matches!(of(text), Leaves::State(_)), "{text}");
    }
}
