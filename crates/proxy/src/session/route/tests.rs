//! Tests of the routing decision, through the tracker that both the pump and the main loop use.

use std::time::Duration;

use super::*;
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::ProxySettings;
use crate::packets::protocol::COM_PROCESS_KILL;
use crate::packets::protocol::{
    CLIENT_SESSION_TRACK, COM_INIT_DB, COM_PING, COM_QUIT, COM_STMT_CLOSE, COM_STMT_RESET,
};
use crate::pump::PumpHooks;
use crate::session::state::CommitMark;
use crate::session::state::RefusalScope;
use crate::session::tracker::SessionTracker;
use crate::sql::transaction::TransactionRole;
use crate::testing::{TestCluster, account, epoch, packet};

const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];
const OK_IN_TRANSACTION: &[u8] = &[0, 0, 0, 3, 0, 0, 0];
const OK_WITH_INSERT_ID: &[u8] = &[0, 1, 20, 2, 0, 0, 0];
const ERROR: &[u8] = b"\xff\x26\x04#23000duplicate";
const PREPARED_AS_7: &[u8] = &[0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const EXECUTE_7: &[u8] = &[COM_STMT_EXECUTE, 7, 0, 0, 0, 0, 1, 0, 0, 0];

const SEND: Action = Action::Send(Delivery::Plain);
const REFRESH: Action = Action::RunFirst(PreStep::RefreshState);

fn query(text: &str) -> Vec<u8> {
    packet(0, &[&[COM_QUERY], text.as_bytes()].concat())
}

fn prepare(text: &str) -> Vec<u8> {
    packet(0, &[&[COM_STMT_PREPARE], text.as_bytes()].concat())
}

async fn start_cluster() -> TestCluster {
    TestCluster::start(1, ProxySettings::default()).await
}

/// Returns the tracker of a session that has just logged in.
fn new_session<'p>(cluster: &'p TestCluster, port: &'p PortKind) -> SessionTracker<'p> {
    let mut session = SessionTracker::new(&cluster.node(1).proxy, port);
    session.on_sent_to_client(&packet(0, &[10, 0]));
    session.on_sent_to_server(&packet(1, &[0; 36]));
    session.on_sent_to_client(&packet(2, OK));
    session
}

fn exchange(session: &mut SessionTracker<'_>, command: &[u8], response: &[u8]) {
    session.state.set_next_info(None);
    session.on_sent_to_server(command);
    session.on_sent_to_client(&packet(1, response));
}

/// Routes a new command, and checks that the pump intercepts it unless it is to be forwarded.
fn action(session: &mut SessionTracker<'_>, bytes: &[u8]) -> Action {
    let action = session.route(bytes, CommandStage::New);
    assert_eq!(session.should_intercept(bytes), action != Action::Forward);
    action
}

/// Routes a new command on a port with online schema changes.
fn action_with_online_alter(cluster: &TestCluster, session: &SessionState, bytes: &[u8]) -> Action {
    let mut pause = SessionPause::new(&cluster.node(1).proxy, &PortKind::ReadWrite);
    let mut state = RouteState {
        session,
        continuity: Continuity::Intact,
        pause: &mut pause,
        splits_reads: false,
        is_read_only: false,
        online_alter: true,
    };
    route(&mut Command::new(bytes, CommandStage::New), &mut state)
}

async fn is_idle(cluster: &TestCluster) -> bool {
    let handle = &cluster.node(1).handle;
    handle.wait_until_idle(Duration::ZERO, false).await == Some(true)
}

#[tokio::test]
async fn inspects_each_command_completely_and_separately() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let mut session = new_session(&cluster, &port);
    let long = query(&format!("SELECT '{}', LAST_INSERT_ID()", "x".repeat(999)));
    assert!(!session.should_intercept(&long));
    let insert = query("INSERT INTO t (v) VALUES (1)");
    exchange(&mut session, &insert, OK_WITH_INSERT_ID);
    session.state.on_migrated();
    assert!(session.should_intercept(&long) && session.should_intercept(&long[..500]));
    session.state.insert_id.set(20);
    session.state.found_rows = FoundRowsSource::CurrentServer;
    assert!(!session.should_intercept(&long));

    // The buffer may already hold the following command too.
    exchange(&mut session, &query("INSERT INTO t VALUES (1)"), ERROR);
    let both = [query("SET @a = 1"), query("SELECT ROW_COUNT()")].concat();
    assert!(session.should_intercept(&both));
}

#[tokio::test]
async fn reassembles_every_prefix_of_a_short_command() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let mut session = new_session(&cluster, &port);
    for command in [query("COMMIT"), packet(0, &[])] {
        for end in 1..command.len() {
            assert_eq!(action(&mut session, &command[..end]), Action::Reassemble);
        }
        assert_eq!(action(&mut session, &command), Action::Forward);
    }
}

#[tokio::test]
async fn reassembles_long_sql_but_not_parameters() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let mut session = new_session(&cluster, &port);
    let text = format!("SELECT '{}' INTO @a", "x".repeat(2_000));
    for command in [query(&text), prepare(&text)] {
        assert_eq!(action(&mut session, &command[..999]), Action::Reassemble);
    }
    let execute = packet(0, &[EXECUTE_7, text.as_bytes()].concat());
    assert_eq!(action(&mut session, &execute[..999]), Action::Forward);
}

#[tokio::test]
async fn query_attributes_change_no_decision() {
    use crate::packets::protocol::CLIENT_QUERY_ATTRIBUTES;
    let (cluster, mut results) = (start_cluster().await, Vec::new());
    for attributes in [
        &b"\0\x01"[..],
        b"\x01\x01\0\x01\xfe\0\x01a\x13SET sql_log_bin = 0",
    ] {
        let mut decisions = Vec::new();
        for port in [PortKind::ReadWrite, PortKind::ReadOnly(None)] {
            for text in [
                "SET time_zone = '+01:00'",
                "SET sql_log_bin = 0",
                "INSERT INTO t VALUES ('SET sql_log_bin = 0; XA COMMIT')",
                "XA PREPARE 'a'",
                "FLUSH TABLES WITH READ LOCK",
                "KILL 2147483653",
                "ALTER TABLE t FORCE",
            ] {
                let mut session = new_session(&cluster, &port);
                session
                    .state
                    .on_login(&account(CLIENT_QUERY_ATTRIBUTES, 32));
                let payload = [&[COM_QUERY], attributes, text.as_bytes()].concat();
                assert_eq!(
                    session.state.replacement_query(&payload, text.as_bytes()),
                    payload
                );
                let command = packet(0, &payload);
                let actions = (
                    action(&mut session, &command),
                    action_with_online_alter(&cluster, &session.state, &command),
                );
                exchange(&mut session, &command, OK);
                decisions.push((
                    actions,
                    session.state.pinned_by(),
                    session.state.replay_commands(),
                ));
            }
        }
        results.push(decisions);
    }
    assert_eq!(results[0], results[1]);
}

#[tokio::test]
async fn inspects_prepared_statements_like_queries() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let mut session = new_session(&cluster, &port);
    let kill = "KILL QUERY 2147483653";
    let expected = Action::Send(Delivery::Kill(KillStatement {
        only_query: true,
        id: 2_147_483_653,
    }));
    assert_eq!(action(&mut session, &query(kill)), expected);
    exchange(&mut session, &prepare(kill), PREPARED_AS_7);
    assert_eq!(action(&mut session, &packet(0, EXECUTE_7)), expected);
}

#[tokio::test]
async fn inserts_no_query_before_diagnostics_statement() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let mut session = new_session(&cluster, &port);
    exchange(&mut session, &query("INSERT INTO t VALUES (1)"), ERROR);
    for (text, expected) in [
        ("SELECT 1", Action::Forward),
        ("SHOW WARNINGS", Action::Forward),
        ("SET @n = ROW_COUNT()", Action::Forward),
        ("SET @a = 1", REFRESH),
        ("KILL 2147483653", REFRESH),
    ] {
        assert_eq!(action(&mut session, &query(text)), expected, "{text}");
    }
    let insert = query("INSERT INTO t (v) VALUES (1)");
    exchange(&mut session, &insert, OK_WITH_INSERT_ID);
    session.state.on_migrated();
    assert_eq!(
        action(&mut session, &query("SELECT LAST_INSERT_ID()")),
        Action::RunFirst(PreStep::RestoreInsertId)
    );
    assert_eq!(
        action(&mut session, &query("SELECT LAST_INSERT_ID(), ROW_COUNT()")),
        Action::Close(UnmigratableSessionState::InsertId)
    );
}

#[tokio::test]
async fn intercepts_statements_that_may_keep_found_rows() {
    let (cluster, port) = (start_cluster().await, PortKind::Split(None));
    let mut session = new_session(&cluster, &port);
    session.state.found_rows = FoundRowsSource::Replica;
    exchange(&mut session, &query("BEGIN"), OK_IN_TRANSACTION);
    assert_eq!(
        action(&mut session, &query("SHOW TABLES")),
        Action::RouteRead
    );
    assert!(!session.should_intercept(&query("INSERT INTO t VALUES (1)")));
}

#[tokio::test]
async fn offers_command_to_replicas_once_and_before_pre_steps() {
    let (cluster, port) = (start_cluster().await, PortKind::Split(None));
    let mut session = new_session(&cluster, &port);
    session.state.on_login(&account(CLIENT_SESSION_TRACK, 32));
    for command in [query("SELECT a FROM t"), packet(0, &[COM_PING])] {
        assert_eq!(action(&mut session, &command), Action::RouteRead);
        for stage in [CommandStage::LeftToPrimary, CommandStage::Retry] {
            let expected = Action::RunFirst(PreStep::ReadSettings);
            assert_eq!(session.route(&command, stage), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn switchover_waits_for_command_or_command_for_switchover() {
    let (cluster, port) = (start_cluster().await, PortKind::Split(None));
    let mut session = new_session(&cluster, &port);
    let (read, for_primary) = (query("SELECT a FROM t"), CommandStage::LeftToPrimary);
    assert_eq!(action(&mut session, &read), Action::RouteRead);
    assert!(is_idle(&cluster).await, "a replica read needs no primary");
    assert_eq!(session.route(&read, for_primary), Action::Forward);
    assert!(
        !is_idle(&cluster).await,
        "the session is busy before it sends"
    );
    exchange(&mut session, &query("BEGIN"), OK_IN_TRANSACTION);

    let handle = &cluster.node(1).handle;
    handle.pause_writes(epoch(1), Duration::from_secs(60));
    assert_eq!(action(&mut session, &query("COMMIT")), Action::Forward);
    exchange(&mut session, &query("COMMIT"), OK);
    assert_eq!(action(&mut session, &read), Action::RouteRead);
    assert_eq!(session.route(&read, for_primary), Action::WaitForSwitchover);
    assert!(is_idle(&cluster).await);

    let read_only = PortKind::ReadOnly(None);
    let mut reader = new_session(&cluster, &read_only);
    assert_eq!(action(&mut reader, &read), Action::Forward);
}

#[tokio::test(start_paused = true)]
async fn rejects_commands_that_continue_a_lost_transaction() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let [closed, rejected, refused, open] = [
        LostTransactionResponse::Close,
        LostTransactionResponse::RolledBack,
        LostTransactionResponse::RollbackRequired,
        LostTransactionResponse::StillOpen,
    ]
    .map(Action::Respond);
    let reset = packet(0, &[COM_STMT_RESET, 7, 0, 0, 0]);
    let close = packet(0, &[COM_STMT_CLOSE, 7, 0, 0, 0]);
    // Each command has the actions before and after the rollback was first reported.
    for (command, unreported, reported, ends_transaction) in [
        (query("INSERT INTO t VALUES (1)"), rejected, refused, false),
        (prepare("DELETE FROM t"), rejected, refused, false),
        (prepare("ROLLBACK"), SEND, SEND, false),
        (query("SAVEPOINT a"), open, open, false),
        (query("ROLLBACK TO a"), open, open, false),
        (query("COMMIT"), rejected, rejected, false),
        (query("BEGIN"), rejected, SEND, true),
        (query("ROLLBACK"), SEND, SEND, true),
        (packet(0, &[COM_RESET_CONNECTION]), SEND, SEND, true),
        (packet(0, &[COM_PING]), open, closed, false),
        (packet(0, &[COM_QUIT]), SEND, SEND, false),
        (reset, open, open, false),
        (packet(0, EXECUTE_7), rejected, rejected, false),
        (close, SEND, SEND, false),
    ] {
        let mut session = new_session(&cluster, &port);
        exchange(&mut session, &prepare("COMMIT"), PREPARED_AS_7);
        session.state.status.on_transaction_lost();
        assert_eq!(action(&mut session, &command), unreported, "{command:?}");
        let status = &mut session.state.status;
        status.on_rolled_back(TransactionRole::Work, RefusalScope::Transaction);
        assert_eq!(action(&mut session, &command), reported, "{command:?}");
        if reported == SEND {
            session.on_sending(&command[HEADER_BYTES..]);
        }
        let is_lost = session.state.status.is_transaction_lost();
        assert_eq!(is_lost, !ends_transaction, "{command:?}");
    }
}

#[tokio::test]
async fn first_command_after_migration_may_not_refer_to_old_server() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let mut session = new_session(&cluster, &port);
    session.on_migrated();
    let unknown = Action::Close(UnmigratableSessionState::Diagnostics);
    let no_found_rows = Action::Close(UnmigratableSessionState::FoundRows);
    for (text, expected) in [
        ("SHOW WARNINGS", unknown),
        ("SELECT FOUND_ROWS()", no_found_rows),
        ("SELECT 1", SEND),
    ] {
        assert_eq!(action(&mut session, &query(text)), expected, "{text}");
    }
    // These commands keep the previous statement's warnings or its row count.
    for code in [COM_PING, COM_INIT_DB, COM_STMT_PREPARE] {
        session.continuity.on_sending(&[code]);
        assert_eq!(action(&mut session, &query("SELECT ROW_COUNT()")), unknown);
    }
    session.continuity.on_sending(&[COM_QUERY]);
    assert_eq!(
        action(&mut session, &query("SHOW WARNINGS")),
        Action::Forward
    );
}

#[tokio::test]
async fn connection_ids_of_previous_server_are_not_used() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let closed = Action::Close(UnmigratableSessionState::ConnectionId);
    let read_id = query("DELETE FROM t WHERE owner = CONNECTION_ID()");
    for (before, expected) in [
        ("DO 1", Action::Forward),
        ("DELETE FROM t WHERE connection_id = 5", Action::Forward),
        ("DO CONNECTION_ID()", closed),
        ("DO 1; DO `connection_id` /* now */ ()", closed),
        ("DO @@session.pseudo_thread_id", closed),
    ] {
        let mut session = new_session(&cluster, &port);
        exchange(&mut session, &query(before), OK);
        assert_eq!(session.state.migration_blocker(), None, "{before}");
        assert_eq!(action(&mut session, &read_id), Action::Forward, "{before}");
        let (only_query, id) = (false, 5);
        let kill = Action::Send(Delivery::Kill(KillStatement { only_query, id }));
        assert_eq!(action(&mut session, &query("KILL 5")), kill);
        session.on_migrated();
        session.continuity.on_sending(&[COM_QUERY]);
        assert_eq!(action(&mut session, &query("DO 1")), Action::Forward);
        assert_eq!(action(&mut session, &read_id), expected, "{before}");
        let kill_command = packet(0, &[COM_PROCESS_KILL, 5, 0, 0, 0]);
        for kill in [query("KILL 5"), query("DO 1; KILL 5"), kill_command] {
            assert_eq!(action(&mut session, &kill), closed, "{before}");
        }
    }
}

#[tokio::test]
async fn translates_statement_ids_only_after_migration() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let mut session = new_session(&cluster, &port);
    let (statement, execute) = (prepare("DO 1"), packet(0, EXECUTE_7));
    exchange(&mut session, &statement, PREPARED_AS_7);
    assert_eq!(action(&mut session, &statement), Action::Forward);
    assert_eq!(action(&mut session, &execute), Action::Forward);
    session.state.on_migrated();
    assert_eq!(action(&mut session, &execute), SEND);
    // The client's earlier ids stay invalid after a reset.
    exchange(&mut session, &packet(0, &[COM_RESET_CONNECTION]), OK);
    let renumbered = Action::Send(Delivery::RenumberedPrepare);
    assert_eq!(action(&mut session, &statement), renumbered);
}

#[tokio::test]
async fn never_leaves_binlog_dump_to_the_pump() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let mut session = new_session(&cluster, &port);
    for code in [COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID] {
        let dump = packet(0, &[code; 2000]);
        assert_eq!(action(&mut session, &dump[..600]), Action::Reassemble);
        assert_eq!(
            action(&mut session, &dump),
            Action::Send(Delivery::BinlogDump)
        );
    }
}

#[tokio::test]
async fn schema_change_needs_complete_text_and_current_state() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let mut session = new_session(&cluster, &port);
    let data = "x".repeat(999);
    let alter = query(&format!("ALTER TABLE t COMMENT '{data}'"));
    let insert = query(&format!("INSERT INTO t VALUES ('{data}')"));
    assert_eq!(action(&mut session, &alter), Action::Forward);
    for (bytes, expected) in [
        (&alter[..], Action::Send(Delivery::SchemaChange)),
        (&alter[..600], Action::Reassemble),
        (&insert[..], Action::Forward),
    ] {
        assert_eq!(
            action_with_online_alter(&cluster, &session.state, bytes),
            expected
        );
    }
    exchange(&mut session, &insert, ERROR);
    assert_eq!(
        action_with_online_alter(&cluster, &session.state, &alter),
        REFRESH
    );
}

#[tokio::test]
async fn read_only_port_rejects_xa_statements_that_a_replica_would_log() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadOnly(None));
    let mut session = new_session(&cluster, &port);
    let (rejected, forwarded) = (Action::RejectWrite, Action::Forward);
    for (text, outside_transaction, in_transaction) in [
        ("XA RECOVER", forwarded, forwarded),
        ("XA START 'a'", forwarded, forwarded),
        ("XA PREPARE 'a'", rejected, rejected),
        ("xa /**/ commit 'a' one phase", rejected, forwarded),
        ("/*!50000 XA ROLLBACK 'a' */", rejected, forwarded),
        ("COMMIT; XA COMMIT 'a'", rejected, rejected),
        ("/*!80400XA COMMIT 'a' */", rejected, rejected),
        ("XA /*!99999 x */ COMMIT 'a'", rejected, rejected),
        ("SELECT 'XA COMMIT'", forwarded, forwarded),
    ] {
        exchange(&mut session, &query("COMMIT"), OK);
        let found = action(&mut session, &query(text));
        assert_eq!(found, outside_transaction, "{text}");
        exchange(&mut session, &query("BEGIN"), OK_IN_TRANSACTION);
        assert_eq!(action(&mut session, &query(text)), in_transaction, "{text}");
    }
    // After an error, the transaction may no longer be open.
    exchange(&mut session, &query("SELECT a FROM t"), ERROR);
    assert_eq!(action(&mut session, &query("XA COMMIT 'a'")), REFRESH);
    let long = query(&format!("/* {} */ XA COMMIT 'a'", "x".repeat(999)));
    assert_eq!(action(&mut session, &long[..600]), Action::Reassemble);
}

/// Covers threat A45.
#[tokio::test]
async fn session_has_commit_mark_only_while_it_uses_its_own_id() {
    let (cluster, port) = (start_cluster().await, PortKind::ReadWrite);
    let mut session = new_session(&cluster, &port);
    let [set, remove] = [true, false].map(|mark| Action::RunFirst(PreStep::ChangeMark(mark)));
    let none = Action::Forward;
    for (text, if_absent, if_present) in [
        ("SELECT a FROM t", none, none),
        ("SET NAMES latin1", none, none),
        ("INSERT INTO t VALUES (1)", set, none),
        ("CREATE TABLE t (event INT)", set, none),
        ("SET pseudo_thread_id = 5", none, remove),
        (
            "BEGIN; SET @@pseudo_thread_id = 5; DELETE FROM t",
            none,
            remove,
        ),
        ("EXECUTE s", none, remove),
        ("CREATE PROCEDURE p() DELETE FROM t", none, remove),
        ("CREATE PROCEDURE p() SELECT ROW_COUNT()", none, remove),
    ] {
        session.state.mark = CommitMark::Absent;
        assert_eq!(action(&mut session, &query(text)), if_absent, "{text}");
        session.state.mark = CommitMark::Present;
        assert_eq!(action(&mut session, &query(text)), if_present, "{text}");
    }
    let insert = query(&format!("INSERT INTO t VALUES ('{}')", "x".repeat(999)));
    assert_eq!(action(&mut session, &insert[..600]), Action::Reassemble);
    // The procedure is unknown, so it may have changed the id.
    exchange(&mut session, &query("CALL p()"), OK);
    assert_eq!(action(&mut session, &insert), Action::CheckBinlog);
    session.state.may_bypass_binlog = false;
    assert_eq!(action(&mut session, &insert), remove);
    let close = packet(0, &[COM_STMT_CLOSE, 7, 0, 0, 0]);
    assert_eq!(action(&mut session, &close), none);
    session.state.mark = CommitMark::Absent;
    assert_eq!(action(&mut session, &insert), none);
}
