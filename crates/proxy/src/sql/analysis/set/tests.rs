//! Tests of deciding which SET statements can be replayed.

use super::*;
use crate::sql::SqlDialect;
use crate::sql::analysis::StatementInfo;

fn effect_of(text: &str) -> SessionStateEffect {
    StatementInfo::analyze(text.as_bytes(), SqlDialect::DEFAULT).effect
}

#[test]
fn connector_settings_are_replayable() {
    const CHARACTERS: &str =
        "character_set_client character_set_connection character_set_results collation_connection";
    for (text, targets, dependencies) in [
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
        let SessionStateEffect::Setting(setting) = effect_of(text) else {
            panic!("{text}");
        };
        let names: Vec<_> = setting.targets.keys().map(|name| &**name).collect();
        assert_eq!(names.join(&b' '), targets.as_bytes(), "{text}");
        let names: Vec<_> = setting.dependencies().collect();
        assert_eq!(names.join(&b' '), dependencies.as_bytes(), "{text}");
    }
}

#[test]
fn global_and_one_time_settings_are_not_replayed() {
    for text in [
        "SET GLOBAL max_connections = 5",
        "SET GLOBAL validate_password.length = 12",
        "SET PERSIST x = 5, @@global.y = 6",
        "SET PASSWORD = 'x'",
        "SET DEFAULT ROLE ALL TO app",
        "SET GLOBAL TRANSACTION READ ONLY",
    ] {
        assert_eq!(effect_of(text), SessionStateEffect::Nothing, "{text}");
    }
    assert!(matches!(
        effect_of("SET TRANSACTION READ ONLY"),
        SessionStateEffect::TransientPin(_)
    ));
}

#[test]
fn unreplayable_set_pins_session() {
    for text in [
        "SET timestamp = 5",
        "SET @@insert_id = 5",
        "SET @@transaction_isolation = 'SERIALIZABLE'",
        "SET GLOBAL x = 1, SESSION y = 2",
        "SET RESOURCE GROUP g",
        "SET",
        "SET a",
    ] {
        assert!(
            matches!(effect_of(text), SessionStateEffect::Pin(_)),
            "{text}"
        );
    }
}

#[test]
fn finds_results_that_only_the_server_knows() {
    use ServerDependence::{Dialect, GlobalValue, Nothing};
    for (text, expected) in [
        ("SET NAMES 'utf8mb4' COLLATE 'utf8mb4_bin'", Nothing),
        ("SET character_set_client = UTF8MB4", Nothing),
        ("SET character_set_results = NULL, @country = 'GB'", Nothing),
        ("SET sql_mode = 'STRICT_TRANS_TABLES,NO_ZERO_DATE'", Nothing),
        ("SET sql_mode = CONCAT(@@sql_mode, ',TRADITIONAL')", Nothing),
        ("SET ROLE admin", Nothing),
        ("SET NAMES latin1", Dialect),
        ("SET autocommit = 1, NAMES `big5`", Dialect),
        ("SET character_set_client = 28", Dialect),
        ("SET character_set_client = CONCAT('g', 'bk')", Dialect),
        ("SET sql_mode = 4", Dialect),
        ("SET sql_mode = CONCAT('AN', 'SI')", Dialect),
        ("SET sql_mode = @saved", Dialect),
        ("SET sql_select_limit = DEFAULT, NAMES latin1", GlobalValue),
        ("SET sql_mode = CONCAT(@@GLOBAL.sql_mode, '')", GlobalValue),
        ("SET NAMES DEFAULT", GlobalValue),
        ("SET CHARACTER SET utf8mb4", GlobalValue),
        ("SET ROLE DEFAULT", GlobalValue),
    ] {
        let SessionStateEffect::Setting(setting) = effect_of(text) else {
            panic!("{text}");
        };
        assert_eq!(setting.server_dependence, expected, "{text}");
    }
}
