//! Tests of statement analysis.

use super::*;

fn analyze(text: &str) -> StatementInfo {
    StatementInfo::analyze(text.as_bytes(), SqlDialect::DEFAULT)
}

fn effects(text: &str) -> (StatementCommitBehavior, SessionStateEffect) {
    let StatementInfo {
        transaction,
        effect,
        ..
    } = analyze(text);
    (transaction.commit, effect)
}

#[test]
fn plain_statements_have_no_session_effect() {
    for text in [
        "SELECT * FROM t WHERE a = ':=' AND b = @x AND get_lockers > 1",
        "(SELECT 1) UNION (SELECT 2)",
        "/* app */ insert INTO t (a) VALUES ('it\\'s; temporary')",
        "SELECT @@version_comment LIMIT 1;",
        "SELECT /*!40001 SQL_NO_CACHE */ 1",
        "ROLLBACK TO SAVEPOINT s",
        "SELECT * INTO OUTFILE '/tmp/x' FROM t",
    ] {
        assert_eq!(
            effects(text),
            (
                StatementCommitBehavior::Transactional,
                SessionStateEffect::Nothing
            ),
            "{text}"
        );
    }
    for (text, commit_effect) in [
        ("COMMIT", StatementCommitBehavior::Commit),
        ("commit work ;", StatementCommitBehavior::Commit),
        ("COMMIT AND CHAIN", StatementCommitBehavior::Unknown),
        ("ROLLBACK", StatementCommitBehavior::Rollback),
        ("rollback release", StatementCommitBehavior::Unknown),
        ("BEGIN", StatementCommitBehavior::Unknown),
        (
            "START TRANSACTION READ ONLY",
            StatementCommitBehavior::Unknown,
        ),
        ("CREATE TABLE t (a INT)", StatementCommitBehavior::Unknown),
    ] {
        assert_eq!(
            effects(text),
            (commit_effect, SessionStateEffect::Nothing),
            "{text}"
        );
    }
    let (_, effect) = effects("USE `shop`");
    assert_eq!(
        effect,
        SessionStateEffect::Setting(SessionSetting::for_target("database"))
    );
}

#[test]
fn detects_state_that_pins_session() {
    for text in [
        "SELECT SQL_CALC_FOUND_ROWS @a := 1",
        "SELECT @a := GET_LOCK('a', 1), GET_LOCK('b', 1)",
        "SELECT `get_lock`('a', 1)",
        "DO GET_LOCK('a', 1)",
        "CREATE /**/ TEMPORARY TABLE t SELECT 1",
        "SET @a = 1; SELECT SQL_CALC_FOUND_ROWS a FROM t",
        "SELECT /*!99999 SQL_NO_CACHE */ 1",
        "SELECT 1; CALL p()",
        r"SET sql_mode = 'NO_BACKSLASH_ESCAPES'; SELECT 'a\' INTO @a -- '",
        "LOCK TABLES t READ",
        "FLUSH TABLES WITH READ LOCK",
        "XA START 'x'",
        "HANDLER t OPEN",
        "PREPARE s FROM 'SELECT 1'",
        "START REPLICA",
        "FROBNICATE",
        "a_word_that_is_longer_than_all",
        "'text'",
    ] {
        let effect = effects(text).1;
        let is_pinning = matches!(
            effect,
            SessionStateEffect::Pin(_)
                | SessionStateEffect::Resource(LockOrTempTableChange::Acquire(..))
        );
        assert!(is_pinning, "{text}");
    }
    assert_eq!(
        effects("DELETE FROM t; COMMIT").0,
        StatementCommitBehavior::Unknown
    );
    assert_eq!(
        effects("CALL p(1)"),
        (
            StatementCommitBehavior::Unknown,
            SessionStateEffect::Nothing
        )
    );
    let variable = BTreeSet::from([b"@a".to_vec()]);
    assert_eq!(
        effects("CALL p(@a)").1,
        SessionStateEffect::Variables(variable)
    );
    let (_, effect) = effects("SELECT SQL_CALC_FOUND_ROWS a FROM t LIMIT 1");
    assert!(matches!(effect, SessionStateEffect::TransientPin(_)));
}

#[test]
fn multi_statement_has_effect_per_statement() {
    let effect = |text: &str| effects(text).1;
    for text in [
        "INSERT INTO t VALUES (';'); SELECT 1;",
        "BEGIN; DELETE FROM t; COMMIT",
        "CREATE PROCEDURE p() BEGIN DECLARE a INT; SELECT 1; END",
        "create definer=`a`@`%` trigger t before insert on t for each row begin set new.a = 1; end;",
    ] {
        assert_eq!(
            effects(text),
            (
                StatementCommitBehavior::Unknown,
                SessionStateEffect::Nothing
            ),
            "{text}"
        );
    }
    let both = effect("SET NAMES latin1; /* ; */ SELECT GET_LOCK('a', 1)");
    let expected = vec![
        (b"SET NAMES latin1".to_vec(), effect("SET NAMES latin1")),
        (
            b" /* ; */ SELECT GET_LOCK('a', 1)".to_vec(),
            effect("SELECT GET_LOCK('a', 1)"),
        ),
    ];
    assert_eq!(both, SessionStateEffect::Multiple(expected));
    let hidden = effect("CREATE PROCEDURE p() BEGIN SELECT 1; END; DO GET_LOCK('a', 1)");
    assert_ne!(hidden, SessionStateEffect::Nothing);
}

#[test]
fn failed_compound_statement_keeps_effects() {
    for text in [
        "USE other; SELECT * FROM missing",
        "SET time_zone = '+05:00'; SELECT * FROM missing",
        "EXECUTE s",
        "INSERT INTO t VALUES (3, GET_LOCK('a', 0))",
    ] {
        let remaining = effects(text).1.after_failure();
        assert!(matches!(remaining, SessionStateEffect::Pin(_)), "{text}");
    }
    for text in [
        "INSERT INTO t VALUES (1)",
        "SELECT GET_LOCK('a', 1)",
        "LOCK TABLES t READ",
    ] {
        assert_eq!(
            effects(text).1.after_failure(),
            SessionStateEffect::Nothing,
            "{text}"
        );
    }
    let effect = effects("SELECT @a := 1, MAX(a) FROM t").1;
    assert_eq!(effect.after_failure(), effect);
}

#[test]
fn only_non_locking_reads_are_read_only() {
    for (text, reads) in [
        ("SELECT 'for update' FROM t", true),
        ("(SELECT 1) UNION (SELECT 2)", true),
        ("show tables", true),
        ("SELECT * FROM t FOR UPDATE", false),
        ("SELECT * FROM t LOCK IN SHARE MODE", false),
        ("SELECT 1 INTO OUTFILE 'f'", false),
        ("SELECT 1.0INTO OUTFILE 'f'", false),
        ("WITH a AS (SELECT 1) DELETE FROM t", false),
        ("RENAME TABLE a TO b", false),
        ("INSERT INTO t SELECT 1", false),
        ("SELECT 1;", true),
        ("SELECT 1; DROP TABLE t", false),
    ] {
        assert_eq!(analyze(text).is_read_only, reads, "{text}");
    }
}

#[test]
fn lists_variables_with_unknown_values() {
    for (text, names) in [
        ("SELECT @a := 1", &["@a"][..]),
        (
            "SELECT @r := @r + 1, @s FROM t, (SELECT @r := 0) v",
            &["@r"],
        ),
        (
            "SELECT a, b INTO @a, @`b c` FROM t WHERE d = @d",
            &["@a", "@`b c`"],
        ),
        ("LOAD DATA INFILE 'f' INTO TABLE t (@a, b)", &["@a"]),
        ("SET @now = NOW()", &["@now"]),
        ("SET @a = 1, @N = (SELECT COUNT(*) FROM t)", &["@a", "@n"]),
        ("SET @a = CURRENT_TIMESTAMP", &["@a"]),
        ("SET @a = UTC_TIMESTAMP, @b = LOCALTIME", &["@a", "@b"]),
        ("SET @a = `next_number`()", &["@a"]),
        ("SET @a = @@GLOBAL.time_zone", &["@a"]),
        ("SET @a = LAST_INSERT_ID()", &["@a"]),
        ("SET @a = @@hostname", &["@a"]),
        ("SET @a = (@b := 5)", &["@a", "@b"]),
    ] {
        let names = names.iter().map(|name| name.as_bytes().to_vec());
        assert_eq!(
            effects(text).1,
            SessionStateEffect::Variables(names.collect()),
            "{text}"
        );
    }
    for text in ["SET @a = GET_LOCK('a', 1)", "SET @a = NOW(), sql_mode = ''"] {
        assert!(
            matches!(effects(text).1, SessionStateEffect::Pin(_)),
            "{text}"
        );
    }
}

#[test]
fn detects_references_to_previous_statement() {
    let reads_diagnostics = |text: &str| analyze(text).reads_previous_results();
    for text in [
        "SHOW WARNINGS",
        "show count(*) errors",
        "SELECT FOUND_ROWS()",
        "SELECT ROW_COUNT() AS n",
        "SELECT @@session.warning_count",
        "GET DIAGNOSTICS @n = ROW_COUNT",
        "DO 1; GET CURRENT DIAGNOSTICS @n = NUMBER",
        "SELECT `found_rows` /* all */ ()",
    ] {
        assert!(reads_diagnostics(text), "{text}");
    }
    for text in [
        "SHOW TABLES",
        "SELECT warnings FROM t",
        "SELECT 'row_count'",
        "SELECT COUNT(*) AS found_rows FROM t",
        "INSERT INTO diagnostics (`row_count`) VALUES (1)",
    ] {
        assert!(!reads_diagnostics(text), "{text}");
    }
}

#[test]
fn detects_statements_that_reveal_table_data() {
    let reveals_data = |text: &str| analyze(text).reveals_data;
    for text in [
        "",
        "SET NAMES utf8mb4",
        "SET @a = 1, time_zone = '+01:00'",
        "USE shop",
        "START TRANSACTION READ ONLY",
        "COMMIT",
        "SELECT @@version_comment LIMIT 1",
        "SELECT CONNECTION_ID(), DATABASE(), 'from'",
        "SHOW SESSION VARIABLES LIKE 'sql_mode'",
        "SHOW WARNINGS",
    ] {
        assert!(!reveals_data(text), "{text}");
    }
    for text in [
        "SELECT a FROM t",
        "SELECT price(5)",
        "SELECT `lower`(5)",
        "SELECT GET_LOCK('a', 1)",
        "SET @a = (SELECT MAX(a) FROM t)",
        "SET @a = last_price()",
        "UPDATE t SET a = 1",
        "SHOW TABLES",
        "CALL p()",
        "TABLE t",
        "SELECT 1; SELECT a FROM t",
        "SELECT /*!99999 a FROM t */ 1",
    ] {
        assert!(reveals_data(text), "{text}");
    }
}

/// The effects in this test were observed on a real server.
#[test]
fn classifies_effect_on_found_rows() {
    use FoundRowsEffect::{Keeps, MaySet, Sets};
    for (text, expected) in [
        ("SELECT a INTO @a FROM t", Sets),
        ("DO 1", Sets),
        ("TABLE t", Sets),
        ("BEGIN; SELECT 1; DELETE FROM t", Sets),
        (
            "INSERT INTO t VALUES (1) ON DUPLICATE KEY UPDATE a = 1",
            Keeps,
        ),
        ("DELETE FROM t WHERE a = 1", Keeps),
        ("SET @a = 1; COMMIT", Keeps),
        ("SHOW WARNINGS", Keeps),
        ("UPDATE t SET a = 1", MaySet),
        ("WITH c AS (SELECT 1) DELETE FROM t", MaySet),
        ("DELETE t FROM t, u", MaySet),
        ("INSERT INTO t SELECT a FROM u", MaySet),
        ("SHOW TABLES", MaySet),
        ("CALL p()", MaySet),
    ] {
        assert_eq!(analyze(text).found_rows_effect, expected, "{text}");
    }
}

#[test]
fn user_variable_has_one_name_however_it_is_quoted() {
    let effect = |statement: &str, name: &str| {
        let text = statement.replace("@x", name);
        StatementInfo::analyze(text.as_bytes(), SqlDialect::DEFAULT).effect
    };
    for statement in ["DO @x := 1", "SET @x = 1", "SET @b = @x"] {
        for (one, other) in [("@a", "@`a`"), ("@a.b", "@'a.b'"), ("@\"a-b\"", "@`a-b`")] {
            assert_eq!(
                effect(statement, one),
                effect(statement, other),
                "{statement}"
            );
        }
    }
    // MySQL takes both names for `@a`.
    for name in ["@`ä`", r"@'\a'"] {
        assert_eq!(effect("SET @b = @x", name), effect("SET @b = RAND()", ""));
        assert_eq!(
            effect("SET @x = 1", name).unanalyzed_reason(),
            Some(SessionPinReason::UnknownSet)
        );
    }
}
