//! Compares the SQL lexer with a real server, on random text made of comments, quotes and multibyte
//! characters, in several SQL modes and character sets.
//!
//! The text is only roughly valid: a quote or a comment marker inside a literal moves the token
//! boundaries. Whenever the server accepts a statement, the tokens must predict its result.

#[path = "../../../../tests/fuzz/driver.rs"]
mod driver;

use bytes::Bytes;
use driver::FuzzRun;
use quorate_mysql_wire::{CACHING_SHA2, HandshakeResponse, PacketStream, log_in_as_client};
use quorate_net::{Net, TokioNet};
use quorate_sql::{
    ClientCharset, ServerVersion, SqlDialect, SqlToken, SqlTokenizer, split_at_commas,
    split_statements, unquote,
};
use quorate_types::Secret;

use crate::fixture::ServerFixture;

const ER_PARSE_ERROR: u16 = 1064;

/// Character sets, each with its default collation and some valid characters. The characters end in
/// the byte of a backslash, a backtick or a first byte, or are a space in some character set.
const CHARSETS: [(&str, u16, [&[u8]; 3]); 8] = [
    ("utf8mb4", 255, [b"\xc3\xa0", b"\xc3\xa4", b"\xe2\x82\xac"]),
    ("latin1", 8, [b"\xa0", b"\xe4", b"\xff"]),
    ("cp866", 36, [b"\xa0", b"\x80", b"\xff"]),
    ("big5", 1, [b"\xb3\\", b"\xa4`", b"\xa4\xa4"]),
    ("gbk", 28, [b"\x81\\", b"\x81`", b"\xb0\xa1"]),
    ("gb18030", 248, [b"\x81\\", b"\x81`", b"\x81\x30\x81\x30"]),
    ("sjis", 13, [b"\x95\\", b"\x83`", b"\x88\x9f"]),
    ("cp932", 95, [b"\x95\\", b"\x83`", b"\x88\x9f"]),
];
/// The contents of literals and comments.
const NOISE: [&str; 24] = [
    "'", "''", "\"", "\"\"", "`", "``", "\\", "\\\\", "\\'", "\\n", "\\%", "/*", "*/", "/*!", "#",
    "-- ", "\n", " ", ",", ";", ",1", "a", "Z", "0",
];
const NUMBERS: [&str; 10] = [
    "1", "1.", "1.5", ".5", "1e1", "1.e+1", "1.5E-1", "0x41", "0b1", "10",
];

/// A column of a result set with one row.
#[derive(Debug)]
struct Column {
    name: Vec<u8>,
    /// `None` for NULL.
    value: Option<Vec<u8>>,
}

/// The result sets of a command, and the code of the error that ended it.
#[derive(Debug, Default)]
struct Response {
    results: Vec<Vec<Column>>,
    error: Option<u16>,
}

/// A session that may send several statements in one command, which the crate's client cannot.
struct MultiStatementSession {
    stream: PacketStream,
    version: u32,
}

impl MultiStatementSession {
    async fn open(server: &ServerFixture) -> Self {
        let client = HandshakeResponse {
            // Protocol 4.1 with authentication plugins, multiple statements and multiple results.
            capabilities: 0x000b_a205,
            collation: 45,
            user: "root".to_owned(),
            auth: Bytes::new(),
            database: None,
            plugin: CACHING_SHA2.to_owned(),
            attributes: Vec::new(),
        };
        let io = TokioNet.connect(&server.socket()).await.expect("connect");
        let login = Box::pin(log_in_as_client(
            io,
            &client,
            quorate_mysql_wire::Credential::Password(Secret::default()),
            None,
        ));
        let (stream, greeting) = login.await.expect("log in");
        let parts = greeting.version.split(['.', '-']).take(3);
        let version = parts.fold(0, |version: u32, part| {
            version * 100 + part.parse::<u32>().expect("parse the server version")
        });
        Self { stream, version }
    }

    async fn read(&mut self) -> Bytes {
        self.stream.read().await.expect("read a packet")
    }

    async fn query(&mut self, sql: &[u8]) -> Response {
        const MORE_RESULTS: u8 = 8;
        self.stream.start_command();
        let command = [&[3_u8][..], sql].concat();
        self.stream.write(&command).await.expect("send a query");
        let mut response = Response::default();
        loop {
            let mut last = self.read().await;
            if !matches!(last[0], 0 | 0xff) {
                let count = usize::from(last[0]);
                // The definitions and the rows each end with an EOF, unless an error comes first.
                let (mut packets, mut eofs) = (Vec::new(), 0);
                while eofs < 2 && last[0] != 0xff {
                    last = self.read().await;
                    eofs += usize::from(last[0] == 0xfe);
                    packets.push(last.clone());
                }
                if eofs == 2 {
                    response
                        .results
                        .push(parse_columns(&packets[..count], &packets[count + 1]));
                }
            }
            if last[0] == 0xff {
                response.error = Some(u16::from_le_bytes([last[1], last[2]]));
                return response;
            }
            // The status is at the same offset in an EOF, and in an OK without affected rows.
            if last[3] & MORE_RESULTS == 0 {
                return response;
            }
        }
    }
}

fn parse_columns(definitions: &[Bytes], mut row: &[u8]) -> Vec<Column> {
    let mut columns = Vec::new();
    for definition in definitions {
        let mut fields = &definition[..];
        // The name follows the catalog, the schema and two table names.
        for _ in 0..4 {
            take_field(&mut fields);
        }
        columns.push(Column {
            name: take_field(&mut fields).unwrap_or_default(),
            value: take_field(&mut row),
        });
    }
    columns
}

/// Removes a length-encoded string of less than 64 KiB from `bytes`. Returns `None` for NULL.
fn take_field(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let all = *bytes;
    let (start, len) = match all[0] {
        0xfb => (1, 0),
        0xfc => (3, usize::from(u16::from_le_bytes([all[1], all[2]]))),
        len => (1, usize::from(len)),
    };
    *bytes = &all[start + len..];
    (all[0] != 0xfb).then(|| all[start..start + len].to_vec())
}

/// Writes the random text of one command.
struct TextGenerator<'r> {
    run: &'r mut FuzzRun,
    characters: [&'static [u8]; 3],
    version: u32,
    text: Vec<u8>,
}

impl TextGenerator<'_> {
    fn push(&mut self, text: &str) {
        self.text.extend_from_slice(text.as_bytes());
    }

    fn push_any(&mut self, choices: &[&str]) {
        let choice = *self.run.pick(choices);
        self.push(choice);
    }

    /// Writes up to three of the pieces or of the non-ASCII characters between two delimiters.
    fn enclose(&mut self, open: &str, pieces: &[&str], close: &str) {
        self.push(open);
        for _ in 0..self.run.below(4) {
            if self.run.one_in(3) {
                let character = *self.run.pick(&self.characters);
                self.text.extend_from_slice(character);
            } else {
                self.push_any(pieces);
            }
        }
        self.push(close);
    }

    fn quoted(&mut self, quotes: &[&str]) {
        let quote = *self.run.pick(quotes);
        self.enclose(quote, &NOISE, quote);
    }

    /// Writes whitespace or a comment.
    fn gap(&mut self) {
        match self.run.below(16) {
            0 => self.enclose("/*", &NOISE, "*/"),
            1 => self.enclose("/*+", &NOISE, "*/"),
            2 => self.enclose("#", &NOISE, "\n"),
            3 => self.enclose("--", &[" ", "\t", "1", "'"], "\n"),
            4 => self.enclose("/*!99999 ", &NOISE, "*/"),
            _ => self.push_any(&[" ", "\n", "\t"]),
        }
    }

    fn select_item(&mut self) {
        match self.run.below(6) {
            0 => {
                self.push_any(&NUMBERS);
                self.push_any(&["", "", "a", "Z1", " a"]);
            }
            1 => {
                self.push("@");
                self.quoted(&["'", "\"", "`"]);
            }
            2 => {
                self.push("1 AS");
                self.gap();
                self.quoted(&["`", "\""]);
            }
            _ => {
                self.quoted(&["'", "'", "\""]);
                if self.run.one_in(4) {
                    self.gap();
                    self.quoted(&["'"]);
                }
            }
        }
    }

    fn select(&mut self) {
        self.push("SELECT");
        self.gap();
        self.select_item();
        for _ in 0..self.run.below(3) {
            let version = self.version + self.run.below(2) as u32;
            let opening = match self.run.below(12) {
                0 => "/*!".to_owned(),
                1 => "/*!50000".to_owned(),
                2 => format!("/*!{version} "),
                3 => format!("/*!{version:06} "),
                _ => String::new(),
            };
            self.push(&opening);
            self.push(",");
            self.gap();
            self.select_item();
            if !opening.is_empty() {
                self.push("*/");
            }
        }
        self.gap();
    }
}

/// Asserts that a column has the value and the name that the tokens of its item predict.
fn check_column(item: &[SqlToken<'_>], column: &Column, dialect: SqlDialect, context: &str) {
    let string_value = |token: &SqlToken<'_>| match *token {
        SqlToken::Quoted(quoted @ [b'\'', ..]) => unquote(quoted, dialect),
        SqlToken::Quoted(quoted @ [b'"', ..]) if !dialect.ansi_quotes => unquote(quoted, dialect),
        _ => None,
    };
    let strings: Option<Vec<Vec<u8>>> = item.iter().map(string_value).collect();
    if let Some(strings) = strings {
        assert_eq!(column.value, Some(strings.concat()), "{context}");
    }
    let name = match *item {
        [SqlToken::Variable(_)] => {
            assert_eq!(column.value, None, "{context}");
            None
        }
        [SqlToken::Number(name)] | [SqlToken::Number(_), SqlToken::Word(name)] => {
            Some(name.to_vec())
        }
        [.., keyword, SqlToken::Quoted(name)] if keyword.is_word("AS") => unquote(name, dialect),
        _ => None,
    };
    // The server converts names to UTF-8 and strips their leading spaces.
    let is_kept = |byte: &u8| byte.is_ascii_graphic() && *byte != b'\\';
    if let Some(name) = name.filter(|name| !name.is_empty() && name.iter().all(is_kept)) {
        assert_eq!(column.name, name, "{context}");
    }
}

/// Asserts that the tokens predict every result set that the server returned.
fn check_selects(text: &[u8], dialect: SqlDialect, response: &Response) {
    let context = format!("{} in {dialect:?}: {response:?}", text.escape_ascii());
    let statements = split_statements(text, dialect);
    match response.error {
        None => assert_eq!(statements.len(), response.results.len(), "{context}"),
        Some(_) => assert!(statements.len() >= response.results.len(), "{context}"),
    }
    for (statement, columns) in statements.iter().zip(&response.results) {
        let tokens: Vec<_> = SqlTokenizer::with_dialect(statement, dialect).collect();
        assert!(tokens[0].is_word("SELECT"), "{context}");
        let items: Vec<_> = split_at_commas(&tokens[1..]).collect();
        assert_eq!(items.len(), columns.len(), "{context}");
        for (item, column) in items.into_iter().zip(columns) {
            check_column(item, column, dialect, &context);
        }
    }
}

/// A dollar-quoted string is valid only as the body of a routine. The statement always fails, but
/// with a syntax error only if its body is not exactly one such string.
async fn check_dollar_quote(session: &mut MultiStatementSession, body: &[u8], dialect: SqlDialect) {
    let head = "CREATE FUNCTION nowhere.f() RETURNS INT NO SQL LANGUAGE JAVASCRIPT AS ";
    let response = session.query(&[head.as_bytes(), body].concat()).await;
    let tokens: Vec<_> = SqlTokenizer::with_dialect(body, dialect).collect();
    // The server's lexer mistakes an empty string for an unterminated one.
    let has_text = |quoted| unquote(quoted, dialect).is_some_and(|text| !text.is_empty());
    let is_one_string = matches!(tokens[..], [SqlToken::Quoted(quoted)] if has_text(quoted));
    assert_eq!(
        response.error != Some(ER_PARSE_ERROR),
        is_one_string,
        "{} in {dialect:?}: {response:?}",
        body.escape_ascii()
    );
}

async fn set_dialect(session: &mut MultiStatementSession, charset: &str, dialect: SqlDialect) {
    let mode = match (dialect.ansi_quotes, dialect.backslash_escapes) {
        (false, true) => "",
        (true, true) => "ANSI_QUOTES",
        (false, false) => "NO_BACKSLASH_ESCAPES",
        (true, false) => "ANSI_QUOTES,NO_BACKSLASH_ESCAPES",
    };
    // Without a result character set, strings are returned byte for byte.
    let sql = format!("SET NAMES {charset}; SET sql_mode = '{mode}', character_set_results = NULL");
    assert_eq!(session.query(sql.as_bytes()).await.error, None, "{sql}");
}

#[tokio::test]
async fn lexer_agrees_with_server() {
    let server = ServerFixture::new().await;
    let (process, _root) = server.start_writable(&[]).await;
    let mut session = MultiStatementSession::open(&server).await;
    let (mut cases, mut accepted) = (0_u64, 0_u64);
    let mut run = FuzzRun::new(5000);
    while run.next_case() {
        let (charset, collation, characters) = *run.pick(&CHARSETS);
        let dialect = SqlDialect {
            backslash_escapes: !run.one_in(3),
            ansi_quotes: run.one_in(3),
            charset: ClientCharset::from_collation(collation),
            version: ServerVersion::Exact(session.version),
        };
        set_dialect(&mut session, charset, dialect).await;
        let mut generator = TextGenerator {
            run: &mut run,
            characters,
            version: session.version,
            text: Vec::new(),
        };
        if generator.run.one_in(10) {
            let tag = *generator.run.pick(&["$$", "$a$"]);
            generator.enclose(tag, &["$", "$a", "a$", "'", " "], tag);
            check_dollar_quote(&mut session, &generator.text, dialect).await;
            continue;
        }
        generator.select();
        if generator.run.one_in(2) {
            generator.push(";");
            generator.select();
        }
        let response = session.query(&generator.text).await;
        check_selects(&generator.text, dialect, &response);
        cases += 1;
        accepted += u64::from(!response.results.is_empty());
    }
    assert!(
        accepted * 5 >= cases,
        "the server accepted only {accepted} of {cases} commands"
    );
    server.kill(&process).await;
}
