//! Feeds mutations of valid statements and packets to the code that reads them in the proxy.

#[path = "../../../tests/fuzz/driver.rs"]
mod driver;

use driver::FuzzRun;
use quorate_net::BoxIo;
use quorate_sql::{
    ClientCharset, ServerVersion, SqlDialect, SqlToken, SqlTokenizer, StatementKind,
    split_statements, unquote,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use crate::login::attributes::with_attribute;
use crate::packets::downgrade::downgrade_responses;
use crate::packets::frames::{self, packet};
use crate::packets::protocol::MIGRATION_CAPABILITIES;
use crate::packets::protocol_tracker::ProtocolTracker;
use crate::packets::session_track::SessionStateChanges;
use crate::packets::{greeting, response};
use crate::sql::alter::{AlterStatement, can_run_separately};
use crate::sql::analysis::StatementInfo;
use crate::sql::autocommit::AutocommitStatement;
use crate::sql::read_only_check::ReadOnlySessionStatement;
use crate::sql::split::{RouteTarget, route_statement};
use crate::sql::transaction::StatementCommitBehavior;
use crate::{ServerDependentViewNames, StoredPrograms};

const STATEMENTS: [&str; 16] = [
    "(SELECT a, COUNT(*) FROM app.`v` JOIN u ON (v.a = u.a) WHERE b > 1.5e3 -- c\n)",
    "SELECT /*+ BKA(t) */ @a := 0x1f, @@session.error_count INTO @`b` FOR SHARE",
    "WITH c (a) AS (TABLE t) SELECT GET_LOCK('a\\'', 1), \"b\"\"\" FROM c # d",
    "INSERT INTO t (a, `b`) VALUES (NULL, -1), (f(1), 'größe') ON DUPLICATE KEY UPDATE a = 1",
    "REPLACE t SET a = DEFAULT, b = LAST_INSERT_ID(5)",
    "UPDATE app.t AS x SET a = 1; DELETE FROM t WHERE a;",
    "/*!40101 SET NAMES utf8mb4, @@sql_mode = CONCAT(@@sql_mode, ',ANSI'), @a = .5 */",
    "SET SESSION TRANSACTION READ WRITE; START TRANSACTION; ROLLBACK WORK TO s",
    "ALTER TABLE `a``b`.\"ä\" ADD c INT /*!080400 , DROP d */, ALGORITHM = INSTANT",
    "CREATE UNIQUE INDEX i USING BTREE ON t (a)",
    "CREATE DEFINER = 'a'@'%' FUNCTION f() RETURNS INT LANGUAGE JAVASCRIPT AS $js$ 1; $js$",
    "DROP TEMPORARY TABLE IF EXISTS a, app.b",
    "DO RELEASE_LOCK('a') AS b",
    "CALL app.p(@a)",
    "KILL QUERY (-5)",
    "SHOW COUNT(*) WARNINGS",
];
const FRAGMENTS: [&[u8]; 16] = [
    b"'", b"\"", b"`", b"\\", b"\xe0\\", b"\xa0", b"/*", b"*/", b"/*!", b"-- ", b"$$", b"@", b";",
    b"(", b")", b",",
];

fn check_lexer(text: &[u8], dialect: SqlDialect) {
    let tokens = SqlTokenizer::with_dialect(text, dialect);
    let _ = StatementKind::of(tokens.clone());
    let _ = tokens.clone().is_unambiguous();
    let mut end = 0;
    for (span, token) in tokens.with_spans() {
        assert!(end <= span.start && span.start < span.end && span.end <= text.len());
        end = span.end;
        if let SqlToken::Quoted(quoted) = token {
            assert!(unquote(quoted, dialect).is_some() || end == text.len());
        }
    }
}

fn check_analysis(text: &[u8], dialect: SqlDialect) {
    let escapes = dialect.backslash_escapes;
    let info = StatementInfo::analyze(text, dialect);
    if route_statement(text, dialect) == RouteTarget::Replica {
        let is_transactional = info.transaction.commit == StatementCommitBehavior::Transactional;
        assert!(
            info.kind.is_query() && is_transactional,
            "{}",
            text.escape_ascii()
        );
    }
    let _ = can_run_separately(&split_statements(text, dialect), escapes);
    let _ = AutocommitStatement::parse(text, dialect);
    if let Some(alter) = AlterStatement::parse(text, escapes) {
        let _ = (alter.alter_clause(), alter.to_instant_sql("t"));
    }
    let _ = ReadOnlySessionStatement::parse(text, dialect);
    let _ = ServerDependentViewNames::from_list([b"v".to_vec()]).may_be_read_by(text, dialect);
    let mut programs = StoredPrograms::default();
    programs.add_pending_ddl(text);
    let _ = programs.may_run_untracked(text, dialect);
    let _ = programs.is_tracked_call(text, dialect);
}

#[test]
fn fuzz_statement_analysis() {
    let statements = STATEMENTS.map(str::as_bytes);
    let dictionary = [statements, FRAGMENTS].concat();
    let mut run = FuzzRun::new(1000);
    while run.next_case() {
        let sample = *run.pick(&statements);
        let text = run.mutate(sample, &dictionary);
        let dialect = SqlDialect {
            backslash_escapes: run.one_in(2),
            ansi_quotes: run.one_in(2),
            charset: ClientCharset::from_collation(*run.pick(&[1, 8, 13, 28, 255])),
            version: *run.pick(&[
                ServerVersion::AnySupported,
                ServerVersion::TextFromServer,
                ServerVersion::Exact(80033),
                ServerVersion::Exact(90702),
            ]),
        };
        check_lexer(&text, dialect);
        check_analysis(&text, dialect);
    }
}

const GREETING: &[u8] = b"\x0a9.7.4\0\x0b\0\0\0scramble\0\xff\xff\xff\x02\0\xff\xdf";
const TRACKED_OK: &[u8] = &[0, 1, 0, 2, 0x40, 0, 0, 0, 5, 3, 3, 0, 1, b'g'];
const END_OF_ROWS: &[u8] = &[0xfe, 0, 0, 2, 0, 0, 0];
const COLUMN: &[u8] = b"\x03def";
/// Commands with the payloads of their responses.
const EXCHANGES: [(&[u8], &[&[u8]]); 6] = [
    (b"\x03DO 1", &[TRACKED_OK]),
    (b"\x03SELECT 1", &[b"\x01", COLUMN, b"\x011", END_OF_ROWS]),
    (b"\x03LOAD DATA LOCAL", &[b"\xfbfile", TRACKED_OK]),
    (
        b"\x16SELECT ?",
        &[b"\0\x01\0\0\0\x01\0\x01\0\0\0\0", COLUMN, COLUMN],
    ),
    (b"\x11app\0\0", &[b"\x01\x03", TRACKED_OK]),
    (b"\x1c\x01\0\0\0\x01\0\0\0", &[b"\xff\x15\x04#08S01closed"]),
];

/// Returns a handshake response with a password hash, a database, a plugin and an attribute.
fn login(capabilities: u32) -> Vec<u8> {
    let mut payload = (0x0038_a20d_u32 | capabilities).to_le_bytes().to_vec();
    payload.extend([0; 28]);
    payload.extend(b"app\0\x04hashshop\0caching_sha2_password\0\x0a\x03_os\x05Linux");
    payload
}

/// Frames the payloads. Mutates some of them, and sometimes the framing too.
fn mutated_packets(run: &mut FuzzRun, first_sequence: u8, payloads: &[&[u8]]) -> Vec<u8> {
    let dictionary = [TRACKED_OK, END_OF_ROWS, COLUMN, GREETING];
    let mut bytes = Vec::new();
    for (sequence, payload) in (first_sequence..).zip(payloads) {
        let mut payload = match run.one_in(3) {
            true => run.mutate(payload, &dictionary),
            false => payload.to_vec(),
        };
        bytes.extend(packet(sequence, &payload));
        let _ = SessionStateChanges::parse(&payload);
        let _ = response::strip_session_track(&payload);
        let _ = response::to_classic_eof(&payload);
        let _ = crate::packets::query_attributes::split_attributes(&payload);
        response::set_more_results(&mut payload, 0);
    }
    match run.one_in(8) {
        true => run.mutate(&bytes, &dictionary),
        false => bytes,
    }
}

fn track(tracker: &mut ProtocolTracker, request: &[u8], response: &[u8], chunk_bytes: usize) {
    for chunk in request.chunks(chunk_bytes) {
        assert!(tracker.forwardable_len(chunk) <= chunk.len());
        tracker.client_sent(chunk);
    }
    for chunk in response.chunks(chunk_bytes) {
        tracker.server_sent(chunk);
        let _ = (tracker.error_delivery(), tracker.is_between_commands());
    }
}

#[tokio::test]
async fn fuzz_session_packets() {
    let mut run = FuzzRun::new(500);
    while run.next_case() {
        let capabilities = *run.pick(&[0, MIGRATION_CAPABILITIES]);
        let chunk_bytes = 1 + run.below(64);
        let mut first = mutated_packets(&mut run, 0, &[GREETING]);
        greeting::clear_compression_flags(&mut first);
        greeting::set_session_id(&mut first, 5);
        let login = mutated_packets(&mut run, 1, &[&login(capabilities)[..]]);
        if let Ok(Some(frame)) = frames::read_login_frame(&mut &login[..]).await {
            let _ = frames::capabilities(&frame);
            let _ = with_attribute(frame, "name", "value");
        }
        let mut tracker = ProtocolTracker::default();
        tracker.server_sent(&first);
        track(&mut tracker, &login, &packet(2, TRACKED_OK), chunk_bytes);

        let (near, mut client) = duplex(1 << 20);
        let mut port = BoxIo::new(near);
        downgrade_responses(&mut port, capabilities, 2);
        for _ in 0..4 {
            let (command, payloads) = *run.pick(&EXCHANGES);
            let request = mutated_packets(&mut run, 0, &[command]);
            let response = mutated_packets(&mut run, 1, payloads);
            track(&mut tracker, &request, &response, chunk_bytes);
            client.write_all(&request).await.unwrap();
            port.read_exact(&mut vec![0; request.len()]).await.unwrap();
            for chunk in response.chunks(chunk_bytes) {
                port.write_all(chunk).await.unwrap();
            }
        }
    }
}
