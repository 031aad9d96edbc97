//! Examples and property tests of the lexer. `crates/mysqld/tests/servers/sql_lexer.rs` compares it with a
//! real server.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;
use crate::quoting::{quote, quote_name, unquote};

const DEFAULT: SqlDialect = SqlDialect::DEFAULT;

fn on_version(version: u32) -> SqlDialect {
    SqlDialect {
        version: ServerVersion::Exact(version),
        ..DEFAULT
    }
}

fn tokenize(text: &str, dialect: SqlDialect) -> Vec<SqlToken<'_>> {
    SqlTokenizer::with_dialect(text.as_bytes(), dialect).collect()
}

/// Returns the texts of the tokens, separated by `|`.
fn boundaries(text: &str, dialect: SqlDialect) -> String {
    let tokens = SqlTokenizer::with_dialect(text.as_bytes(), dialect).with_spans();
    let texts: Vec<&str> = tokens.map(|(span, _)| &text[span]).collect();
    texts.join("|")
}

#[test]
fn finds_words_outside_strings_and_comments() {
    use SqlToken::{Assign, ConditionalComment, Number, Quoted, Symbol, Variable, Word};
    let text = "/* a */ SELECT-- b\n'c\\' ''d', `e``f`#g\n, @h := @@session.i, @'j k' \
                /*!40001 l */ 1st 1.5 /*!99999 n */";
    assert_eq!(
        tokenize(text, DEFAULT),
        [
            Word(b"SELECT"),
            Quoted(b"'c\\' ''d'"),
            Symbol(b','),
            Quoted(b"`e``f`"),
            Symbol(b','),
            Variable(b"h"),
            Assign,
            Variable(b"@session.i"),
            Symbol(b','),
            Variable(b"'j k'"),
            Word(b"l"),
            Word(b"1st"),
            Number(b"1.5"),
            ConditionalComment,
        ]
    );
}

#[test]
fn comments_end_as_on_the_server() {
    for (text, expected) in [
        ("1--1", "1|-|-|1"),
        ("a --", "a"),
        ("a --\tb\rc\nd", "a|d"),
        ("a # b\0c", "a|c"),
        ("a /*/ b /* c */ d */", "a|d|*|/"),
        ("SELECT /*+ a('*/ b", "SELECT|b"),
        ("/*! a /* b */ '*/' */ c", "a|'*/'|c"),
        ("/*!123 a*/", "123|a"),
        ("/*!500001a*/", "1a"),
        ("a /* b", "a"),
    ] {
        assert_eq!(boundaries(text, DEFAULT), expected, "{text}");
    }
}

#[test]
fn version_comments_depend_on_the_server() {
    let text = "/*!80400 a */ /*!090000 b */ /*!99999 c /* d */ e */ f";
    assert_eq!(boundaries(text, on_version(80033)), "0|b|f");
    assert_eq!(boundaries(text, on_version(80400)), "a|f");
    assert_eq!(boundaries(text, on_version(90702)), "a|b|f");
    let logged = SqlDialect {
        version: ServerVersion::TextFromServer,
        ..DEFAULT
    };
    assert_eq!(boundaries(text, logged), "a|b|c|e|f");
    assert_eq!(
        tokenize("/*!80031 a */ /*!050000 b */", DEFAULT),
        [SqlToken::ConditionalComment; 2]
    );
}

#[test]
fn numbers_end_as_on_the_server() {
    for (text, expected) in [
        (
            "1e1FROM 1.5INTO 1.FOR .5e-3x",
            "1e1|FROM|1.5|INTO|1.|FOR|.5e-3|x",
        ),
        ("1FROM 1e 1e+a", "1FROM|1e|1e|+|a"),
        (
            "0x1f.5 0x1g.5 0b10.5 0b12.5",
            "0x1f|.5|0x1g|.|5|0b10|.5|0b12|.|5",
        ),
        ("a.1e1b.2 `a`.1b a .1", "a|.|1e1b|.|2|`a`|.1|b|a|.1"),
        ("@a.1@b @@c.d", "@a.1|@b|@@c.d"),
    ] {
        assert_eq!(boundaries(text, DEFAULT), expected, "{text}");
    }
}

#[test]
fn sql_mode_decides_where_backslash_escapes() {
    let count = |text: &str, backslash_escapes: bool, ansi_quotes: bool| {
        let dialect = SqlDialect {
            backslash_escapes,
            ansi_quotes,
            ..DEFAULT
        };
        tokenize(text, dialect).len()
    };
    assert_eq!(count(r"'a\' b", true, true), 1);
    assert_eq!(count(r"'a\' b", false, false), 2);
    assert_eq!(count(r#""a\" b"#, true, false), 1);
    assert_eq!(count(r#""a\" b"#, true, true), 2);
    assert_eq!(count(r"`a\` b", true, false), 2);
}

#[test]
fn dollar_quotes_need_mysql_8_1() {
    let text = "$a$ ; $$a$ $a$ $b t.$c$ $$;";
    assert_eq!(
        boundaries(text, on_version(80400)),
        "$a$ ; $$a$ $a$|$b|t|.|$c$|$$;"
    );
    for dialect in [DEFAULT, on_version(80033)] {
        assert_eq!(boundaries(text, dialect), "$a$|;|$$a$|$a$|$b|t|.|$c$|$$|;");
    }
}

#[test]
fn character_set_decides_what_a_byte_is() {
    let count = |text: &[u8], collation: u16| {
        let dialect = SqlDialect {
            charset: ClientCharset::from_collation(collation),
            ..DEFAULT
        };
        SqlTokenizer::with_dialect(text, dialect).count()
    };
    let (latin1, utf8mb4) = (8, 255);
    // big5, sjis, gbk, cp932 and gb18030.
    for collation in [1, 13, 28, 95, 248] {
        assert_eq!(count(b"'\xe0\\' a", collation), 2);
        assert_eq!(count(b"`\xe0`` a \xe0` b", collation), 4);
    }
    assert_eq!(count(b"'\xe0\\' a", latin1), 1);
    assert_eq!(count(b"FOR\xa0UPDATE --\xa0a", latin1), 2);
    assert_eq!(count("à".as_bytes(), utf8mb4), 1);
}

#[test]
fn detects_ambiguous_tokenization() {
    let is_unambiguous = |text: &str| SqlTokenizer::new(text.as_bytes(), true).is_unambiguous();
    assert!(is_unambiguous("a 'b\\'' \"c\" /*!50100 d */ -- e\r\n\tf"));
    for text in [
        r#""a\" b""#,
        r#"@"a\" b""#,
        "a --\x7f'\n",
        "UPDATE /*+ '*/' */",
        "/*!99999 a */",
        "/*!50100 a",
        "AS $$ ' $$",
    ] {
        assert!(!is_unambiguous(text), "{text}");
    }
}

/// The pieces of random text, separated by `|`.
const PIECES: &str = "'|\"|`|\\|/*|*/|/*!|/*+|50000|80400|1|-- |-|#|\n| |;|$|$a$|@|.|e|0x|a|ä|:=";

fn any_text() -> impl Strategy<Value = String> {
    let pieces: Vec<&'static str> = PIECES.split('|').collect();
    prop::collection::vec(select(pieces), 0..16).prop_map(|pieces| pieces.concat())
}

fn any_dialect() -> impl Strategy<Value = SqlDialect> {
    let collations = select(vec![1_u16, 8, 13, 28, 36, 255]);
    let versions = select(vec![
        ServerVersion::AnySupported,
        ServerVersion::TextFromServer,
        ServerVersion::Exact(80033),
        ServerVersion::Exact(90702),
    ]);
    (any::<bool>(), any::<bool>(), collations, versions).prop_map(
        |(backslash_escapes, ansi_quotes, collation, version)| SqlDialect {
            backslash_escapes,
            ansi_quotes,
            charset: ClientCharset::from_collation(collation),
            version,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn tokens_are_ordered_and_inside_the_text(
        text in any_text(),
        noise in prop::collection::vec(any::<u8>(), 0..16),
        dialect in any_dialect(),
    ) {
        let text = [text.as_bytes(), &noise[..]].concat();
        let mut end = 0;
        for (span, token) in SqlTokenizer::with_dialect(&text, dialect).with_spans() {
            prop_assert!(end <= span.start && span.start < span.end && span.end <= text.len());
            end = span.end;
            if let SqlToken::Quoted(quoted) = token {
                prop_assert!(unquote(quoted, dialect).is_some() || end == text.len());
            }
        }
    }

    #[test]
    fn unambiguous_text_has_the_same_tokens_everywhere(
        text in any_text(),
        ansi_quotes in any::<bool>(),
        version in select(vec![80030_u32, 80400, 90702]),
    ) {
        if SqlTokenizer::new(text.as_bytes(), true).is_unambiguous() {
            let dialect = SqlDialect { ansi_quotes, ..on_version(version) };
            prop_assert_eq!(tokenize(&text, dialect), tokenize(&text, DEFAULT));
        }
    }

    #[test]
    fn quoted_text_is_one_token_with_the_same_value(text in any_text()) {
        for quoted in [quote(&text), quote_name(&text)] {
            let expected = vec![SqlToken::Quoted(quoted.as_bytes())];
            prop_assert_eq!(tokenize(&quoted, DEFAULT), expected);
            prop_assert_eq!(unquote(quoted.as_bytes(), DEFAULT), Some(text.as_bytes().to_vec()));
        }
    }
}
