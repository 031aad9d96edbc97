//! Tests that other clients and application settings cannot interfere with the node's
//! administration of a real mysqld.

use std::time::Duration;

use quorate_mysqld::{
    CAPTURE_USER, CLONE_USER, CONTROL_USER, Host, InternalAccountPasswords,
    ReplicaRowFormatRequirement, ServerProcess, StartupConnectError, open_first_session,
};
use quorate_net::TokioNet;
use quorate_types::Secret;
use tokio::time::timeout;

use crate::fixture::{ServerFixture, TestResult, login_options, loopback_source, run};

fn secret(user: &str) -> Secret {
    Secret::new(format!("of {user}"))
}

/// Starts a new server with the node's accounts, in the same way as a node does.
async fn start_managed_server(fixture: &ServerFixture) -> ServerProcess {
    let accounts = InternalAccountPasswords {
        control: secret(CONTROL_USER),
        capture: secret(CAPTURE_USER),
        clone: secret(CLONE_USER),
        feed: secret("quorate_feed"),
    };
    let host = &fixture.host;
    host.create_datadir()
        .await
        .expect("create the data directory");
    let script = accounts.init_script(host.options().installation.version);
    let script = script.expect("generate the init script");
    host.write_init_file(&script).expect("write the init file");
    host.start(&fixture.settings).await.expect("start mysqld")
}

/// Startup scripts often try to write as root as soon as the server accepts connections.
#[tokio::test]
async fn new_server_is_read_only_from_first_login() {
    let fixture = ServerFixture::new().await;
    let process = start_managed_server(&fixture).await;
    let mut first = None;
    let attempts = async {
        loop {
            let Ok(mut root) = fixture.session("root", "").await else {
                continue;
            };
            let result = root.run("write early", "CREATE DATABASE early").await;
            let error = result.expect_err("writes must be rejected before promotion");
            assert!(
                format!("{error:?}").contains("super-read-only"),
                "{error:?}"
            );
            // The node's accounts must exist before the first login succeeds.
            let control = fixture.session(CONTROL_USER, "of quorate").await.unwrap();
            first.get_or_insert(control);
            if root.id() > 50 {
                return root.gtid_executed().await.unwrap();
            }
        }
    };
    let executed = timeout(Duration::from_secs(60), attempts).await.unwrap();
    assert!(executed.is_empty(), "{executed}");
    fixture.kill(&process).await;
}

/// Global settings that an operator may set for applications, with values that are restrictive or
/// unusual for a session.
const SETTINGS: &[(&str, &str)] = &[
    ("activate_all_roles_on_login", "ON"),
    ("authentication_policy", "'sha256_password,,'"),
    ("autocommit", "OFF"),
    ("character_set_client", "latin1"),
    ("character_set_connection", "utf16"),
    ("character_set_results", "utf16"),
    ("collation_connection", "utf8mb4_bin"),
    ("completion_type", "'RELEASE'"),
    ("connect_timeout", "2"),
    ("default_password_lifetime", "1"),
    ("group_concat_max_len", "4"),
    ("init_connect", "'INSERT INTO audit.logins VALUES (1)'"),
    ("innodb_lock_wait_timeout", "1"),
    ("interactive_timeout", "1"),
    ("lc_messages", "de_DE"),
    ("lc_time_names", "de_DE"),
    ("lock_wait_timeout", "1"),
    ("mandatory_roles", "'nobody'"),
    ("max_allowed_packet", "1024"),
    ("max_error_count", "0"),
    ("max_execution_time", "1"),
    ("max_join_size", "1"),
    ("max_user_connections", "1"),
    ("offline_mode", "ON"),
    ("partial_revokes", "ON"),
    ("password_history", "5"),
    ("password_require_current", "ON"),
    ("performance_schema_show_processlist", "ON"),
    ("require_secure_transport", "ON"),
    ("session_track_gtids", "OWN_GTID"),
    ("session_track_state_change", "ON"),
    ("session_track_transaction_info", "CHARACTERISTICS"),
    ("sql_big_selects", "OFF"),
    (
        "sql_mode",
        "'ANSI,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH'",
    ),
    ("sql_mode", "'TRADITIONAL,ONLY_FULL_GROUP_BY'"),
    ("sql_safe_updates", "ON"),
    ("sql_select_limit", "1"),
    ("sql_select_limit", "0"),
    ("time_zone", "'-12:00'"),
    ("transaction_isolation", "'SERIALIZABLE'"),
    ("transaction_read_only", "ON"),
    ("wait_timeout", "1"),
];

/// Covers threat R29.
#[tokio::test]
async fn application_settings_do_not_break_admin_sessions() {
    let fixture = ServerFixture::new().await;
    let process = start_managed_server(&fixture).await;
    let mut root = fixture.wait_for_root(&process).await;
    let mut failed = Vec::new();
    for (name, value) in SETTINGS {
        let set = format!("SET GLOBAL {name}={value}");
        run(&mut root, &set).await;
        let result = timeout(
            Duration::from_secs(20),
            run_admin_lifecycle(&fixture, root.id()),
        )
        .await;
        if !matches!(result, Ok(Ok(()))) {
            failed.push(format!("{name}={value}: {result:?}"));
        }
        let reset = format!("SET GLOBAL {name}=DEFAULT");
        run(&mut root, &reset).await;
    }
    assert!(failed.is_empty(), "{failed:#?}");
    fixture.kill(&process).await;
}

/// The node resets its accounts after a rejection, but not after a timeout.
#[tokio::test]
#[ignore = "long tier"]
async fn first_login_is_not_retried_for_an_unusable_account() {
    let fixture = ServerFixture::new().await;
    let statements = [
        "CREATE USER is_locked ACCOUNT LOCK",
        "CREATE USER is_expired PASSWORD EXPIRE",
        "CREATE USER has_no_plugin",
        "UPDATE mysql.user SET plugin = 'absent' WHERE user = 'has_no_plugin'",
        "FLUSH PRIVILEGES",
    ];
    let (process, _root) = fixture.start_writable(&statements).await;
    for user in ["is_missing", "has_no_plugin", "is_locked", "is_expired"] {
        let (socket, options) = (fixture.socket(), login_options(user, ""));
        let login = open_first_session(&fixture.host, &process, &TokioNet, &socket, &options);
        let result = timeout(Duration::from_secs(20), login).await;
        assert!(
            matches!(result, Ok(Err(StartupConnectError::LoginRejected(_)))),
            "{user}: {result:?}"
        );
    }
    fixture.kill(&process).await;
}

/// The applier refuses to start while this file exists.
#[tokio::test]
async fn restart_removes_the_test_file_of_a_killed_applier() {
    let fixture = ServerFixture::new().await;
    let tablespace = "CREATE TABLESPACE kept ADD DATAFILE 'SQL_LOAD-kept.ibd'";
    let (process, mut root) = fixture.start_writable(&[tablespace]).await;
    root.sync_engine().await.unwrap();
    let query = "SELECT CONCAT(@@replica_load_tmpdir, '/SQL_LOAD-', @@server_uuid)";
    let file = run(&mut root, query).await.scalar().unwrap();
    fixture.kill(&process).await;
    std::fs::write(&file, "").unwrap();

    let (process, _root) = fixture.start().await;
    assert!(!std::fs::exists(&file).unwrap(), "{file} still exists");
    assert!(fixture.host.datadir().join("SQL_LOAD-kept.ibd").exists());
    fixture.kill(&process).await;
}

/// Runs the administrative statements that a node uses from the start of its server through
/// promotion and demotion.
async fn run_admin_lifecycle(fixture: &ServerFixture, root: u64) -> TestResult<()> {
    let mut control = fixture.session(CONTROL_USER, "of quorate").await?;
    control.probe().await?;
    control.identity().await?;
    control.check_settings().await?;
    let findings = control.preflight(true).await?;
    if let Some(missing) = findings
        .iter()
        .find(|finding| finding.problem.contains("plugin"))
    {
        return Err(
            format!("preflight reported a plugin problem that does not exist: {missing}").into(),
        );
    }
    let source = loopback_source(1, "it's \\ feed");
    control
        .start_replication(&source, ReplicaRowFormatRequirement::RowsOnly)
        .await?;
    let status = control.replication_status().await?;
    if !status.configured || !status.applying {
        return Err(format!("{status:?}").into());
    }
    let _capture = fixture
        .connect_as_capture(CAPTURE_USER, "of quorate_capture")
        .await?;
    for user in [CAPTURE_USER, CLONE_USER] {
        fixture.session(user, &format!("of {user}")).await?;
    }
    control.kill_other_sessions(&[root]).await?;
    control.stop_replication_and_reset().await?;
    control.enable_semi_sync_source().await?;
    control.find_bypass().await?;
    control.open_transactions().await?;
    #[expect(clippy::disallowed_methods, reason = "the server belongs to no node")]
    control.set_writable().await?;
    control.scheduled_events().await?;
    control.take_over_events(|_| Some(true)).await?;
    control.sync_engine().await?;
    control.set_read_only(1).await?;
    Ok(control.disable_semi_sync_source().await?)
}
