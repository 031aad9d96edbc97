//! Tests of process control, administrative SQL and repair against a real mysqld. The first test to
//! run downloads MySQL if necessary.

use std::time::Duration;

use quorate_mysqld::{
    AdminSession, AdminSessionError, BinlogRepairOutcome, CONTROL_USER, DatadirMarker,
    DatadirOrProcessError, Host, InternalAccountPasswords, LocalMysqldManager, OpenTransaction,
    ReplicaRowFormatRequirement, ReplicationSource, ServerProcess, Signal, default_cache,
    ensure_stopped, fetch_debian_tool, load_scan_summary, reset_binlog, scan_closed_files,
    unscanned_closed_files,
};
use quorate_types::{BinlogPosition, ClusterId, GtidSet, Incarnation, NodeId, Secret};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{
    AcceptedSet, ServerFixture, TestResult, binlog_end, launcher, loopback_source, prepare_mysql,
    run, run_all, wait_for_binlog_growth,
};

#[tokio::test]
async fn tools_are_found_or_fetched() {
    let (installation, seed) = prepare_mysql().await;
    for tool in ["mysql", "mysqlbinlog", "mysqldump"] {
        let output = installation.tool(tool).arg("--version").output().unwrap();
        assert!(output.status.success(), "{tool}: {output:?}");
    }
    let dir = tempfile::tempdir().unwrap();
    seed.copy_to(&dir.path().join("mysql")).unwrap();
    assert!(dir.path().join("mysql/ibdata1").is_file());
    assert!(!dir.path().join("mysql/auto.cnf").exists());
    let progress = |text: &str| eprintln!("{text}");
    let tree = fetch_debian_tool("sysbench", &default_cache(), &progress)
        .await
        .unwrap();
    let output = tree.tool("sysbench").arg("--version").output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn launcher_refuses_to_start_after_parent_exits() {
    let dir = tempfile::tempdir().unwrap();
    let lock = dir.path().join("lock");
    let run = |parent: u32| {
        let mut command = std::process::Command::new(launcher());
        command
            .arg("exec-server")
            .arg(&lock)
            .arg(parent.to_string());
        command.args(["touch".as_ref(), dir.path().join("ran").as_os_str()]);
        command.status().unwrap().success()
    };
    assert!(!run(std::process::id() + 1));
    assert!(!dir.path().join("ran").exists());
    assert!(run(std::process::id()));
    assert!(dir.path().join("ran").exists());
}

#[tokio::test]
async fn new_server_is_safe_replica_and_can_be_adopted() {
    let fixture = ServerFixture::new().await;
    let host = &fixture.host;
    host.create_datadir().await.unwrap();
    assert!(host.is_datadir_free().unwrap());
    let marker = DatadirMarker {
        cluster: ClusterId(1),
        node: NodeId(1),
        incarnation: Incarnation(2),
        start_counter: 1,
        last_epoch: None,
        executed: None,
        missing_own_gtids: GtidSet::new(),
    };
    host.write_marker(&marker).unwrap();
    assert_eq!(host.read_marker().unwrap(), Some(marker));

    let started = Instant::now();
    let (process, mut root) = fixture.start().await;
    eprintln!("started in {:?}", started.elapsed());
    assert!(!host.is_datadir_free().unwrap());
    assert_eq!(root.check_settings().await.unwrap(), []);
    assert!(root.is_safe_replica().await.unwrap());
    assert!(root.gtid_executed().await.unwrap().is_empty());

    // mysqld runs in its own process session, so signals to our session do not reach it.
    let pid = rustix::process::Pid::from_raw(process.pid().try_into().unwrap()).unwrap();
    assert_eq!(rustix::process::getsid(Some(pid)).unwrap(), pid);
    // A server that was started without our lock file is still detected through InnoDB's lock.
    std::fs::remove_file(host.options().datadir.join("quorate.server-lock")).unwrap();
    assert!(!host.is_datadir_free().unwrap());
    let second = host.start(&fixture.settings).await;
    assert!(matches!(second, Err(DatadirOrProcessError::InUse)));

    // A second node process adopts the same mysqld, even if the pid file is wrong.
    std::fs::write(&host.options().pid_file, "1\n").unwrap();
    let other = LocalMysqldManager::new(host.options().clone());
    assert!(!other.claim().unwrap());
    let adopted = other
        .adopt()
        .await
        .unwrap()
        .expect("a server must be running");
    assert_eq!(adopted.pid(), process.pid());
    other.signal(&adopted, Signal::Terminate).unwrap();
    timeout(Duration::from_secs(30), other.wait_for_exit(&adopted))
        .await
        .unwrap();
    host.wait_for_exit(&process).await;
    assert!(host.is_datadir_free().unwrap());
    assert!(other.adopt().await.unwrap().is_none());
    host.remove_datadir().await.unwrap();
    assert!(!host.datadir_exists());
}

#[tokio::test]
async fn admin_session_controls_replication_and_semi_sync() {
    let fixture = ServerFixture::new().await;
    let host = &fixture.host;
    host.create_datadir().await.unwrap();
    let accounts = InternalAccountPasswords {
        control: Secret::new("it's \\ control".into()),
        capture: Secret::new("capture".into()),
        clone: Secret::new("clone".into()),
        feed: Secret::new("feed".into()),
    };
    let script = accounts.init_script(host.options().installation.version);
    host.write_init_file(&script.unwrap()).unwrap();
    let (process, mut root) = fixture.start().await;
    assert!(root.gtid_executed().await.unwrap().is_empty());
    let mut control = fixture
        .session(CONTROL_USER, "it's \\ control")
        .await
        .unwrap();
    control.probe().await.unwrap();
    eprintln!("{:?}", control.identity().await.unwrap());

    let source = loopback_source(1, "feed");
    for stream in [
        ReplicaRowFormatRequirement::RowsOnly,
        ReplicaRowFormatRequirement::RowsOnly,
        ReplicaRowFormatRequirement::Any,
    ] {
        control.start_replication(&source, stream).await.unwrap();
    }
    let status = control.replication_status().await.unwrap();
    assert!(
        status.configured && status.applying && !status.receiving,
        "{status:?}"
    );
    check_receiver_restart(&mut control, &source).await;
    control.stop_replication_and_reset().await.unwrap();
    assert!(!control.replication_status().await.unwrap().configured);

    while control.kill_other_sessions(&[]).await.unwrap() > 0 {
        sleep(Duration::from_millis(10)).await;
    }
    assert!(!root.probe().await.unwrap_err().session_is_usable());
    control.enable_semi_sync_source().await.unwrap();
    assert!(!control.is_safe_replica().await.unwrap());
    check_bypass_detection(&mut control).await;

    for (wanted, set) in [(1 << 20, 1 << 20), (u64::MAX, 2_u64 << 30)] {
        control.limit_transaction_size(wanted).await.unwrap();
        let limit = control
            .global_variable("max_binlog_cache_size")
            .await
            .unwrap();
        assert_eq!(limit, Some(set.to_string()));
    }
    #[expect(clippy::disallowed_methods, reason = "the server belongs to no node")]
    control.set_writable().await.unwrap();
    run(
        &mut fixture.wait_for_root(&process).await,
        "CREATE DATABASE app",
    )
    .await;
    check_events_keep_definitions(&fixture, &process, &mut control).await;
    fixture.kill(&process).await;
}

/// Checks that enabling scheduled events preserves their definitions. Each event is created with
/// different session settings, and one has a name that can be written only in its own character
/// set.
async fn check_events_keep_definitions(
    fixture: &ServerFixture,
    process: &ServerProcess,
    control: &mut AdminSession,
) {
    for (settings, name) in [
        ("character_set_client=utf8mb4", "a``b"),
        (
            "character_set_client=latin1, collation_connection=latin1_german2_ci, \
             sql_mode='ANSI_QUOTES,NO_BACKSLASH_ESCAPES', time_zone='+09:00'",
            "nächtlich",
        ),
        (
            "collation_connection=utf8mb4_bin, sql_mode='PIPES_AS_CONCAT'",
            "weekly",
        ),
    ] {
        let set = format!("SET SESSION {settings}");
        // An event that is due at once races with the ALTER: the scheduler writes its status back after the run.
        let create = format!(
            "CREATE EVENT app.`{name}` ON SCHEDULE EVERY 1 DAY STARTS '2090-01-01' DO SELECT 'x'"
        );
        let disable = format!("ALTER EVENT app.`{name}` DISABLE ON REPLICA");
        run_all(
            &mut fixture.wait_for_root(process).await,
            &[&set, &create, &disable],
        )
        .await;
    }
    let query = "SELECT GROUP_CONCAT(CONCAT_WS('|', EVENT_NAME, DEFINER, SQL_MODE, TIME_ZONE, \
                CHARACTER_SET_CLIENT, COLLATION_CONNECTION, EVENT_DEFINITION) ORDER BY 1) \
                FROM information_schema.EVENTS";
    let before = run(control, query).await.scalar();
    let before = before.expect("the query must return a row");
    for expected in [
        "latin1_german2_ci",
        "utf8mb4_bin",
        "root@localhost",
        "+09:00",
    ] {
        assert!(before.contains(expected), "{expected} in {before}");
    }
    let enabled = control.take_over_events(|_| Some(true)).await;
    assert_eq!(enabled.expect("enable the events"), 3);
    let after = run(control, query).await.scalar();
    assert_eq!(after, Some(before));
    let enabled = control.take_over_events(|_| Some(true)).await;
    assert_eq!(enabled.expect("enable the events again"), 0);
}

async fn check_bypass_detection(control: &mut AdminSession) {
    let action = "check for a semi-sync bypass";
    assert_eq!(control.find_bypass().await.expect(action), None);
    assert_eq!(control.find_bypass_by_status().await.expect(action), None);
    control
        .disable_semi_sync_source()
        .await
        .expect("disable semi-sync");
    let bypass = control.find_bypass().await.expect(action);
    assert_eq!(
        bypass.as_deref(),
        Some("rpl_semi_sync_source_enabled is 0, but must be ON")
    );
    let bypass = control.find_bypass_by_status().await.expect(action);
    assert_eq!(bypass.as_deref(), Some("semi-sync is off"));
}

async fn check_receiver_restart(control: &mut AdminSession, source: &ReplicationSource) {
    let stop = control.run("stop the receiver", "STOP REPLICA IO_THREAD");
    stop.await.expect("stop the receiver");
    let status = control
        .replication_status()
        .await
        .expect("read the replication status");
    assert!(status.receiver_stopped && status.applying, "{status:?}");
    let started = control.start_receiver(source).await;
    started.expect("restart the receiver");
    let status = control
        .replication_status()
        .await
        .expect("read the replication status");
    assert!(!status.receiver_stopped && status.applying, "{status:?}");
}

#[tokio::test]
async fn repair_rolls_back_unacknowledged_insert_and_ddl() {
    let fixture = ServerFixture::new().await;
    let host = &fixture.host;
    let (process, mut root) = fixture
        .start_writable(&[
            "CREATE DATABASE app",
            "CREATE TABLE app.t (id INT PRIMARY KEY)",
            "INSERT INTO app.t VALUES (1)",
        ])
        .await;
    let accepted = root.gtid_executed().await.unwrap();
    root.enable_semi_sync_source().await.unwrap();
    // No replica sends an ACK, so each statement waits until the server is killed.
    let mut waiting = Vec::new();
    for sql in [
        "INSERT INTO app.t VALUES (2)",
        "CREATE TABLE app.phantom (id INT)",
    ] {
        let mut session = fixture.session("root", "").await.unwrap();
        let end = binlog_end(&mut root).await;
        waiting.push(tokio::spawn(async move {
            session.run("wait", sql).await.is_ok()
        }));
        wait_for_binlog_growth(&mut root, end).await;
    }
    assert!(waiting.iter().all(|task| !task.is_finished()));
    assert!(matches!(
        root.set_read_only(1).await,
        Err(AdminSessionError::CommitsInFlight)
    ));

    fixture.kill(&process).await;
    for task in waiting {
        assert!(
            !task.await.unwrap(),
            "an unacknowledged commit reported success"
        );
    }
    ensure_stopped(host).await.unwrap();
    let load_summary = || load_scan_summary(host, accepted.clone().into());
    let repair = async |label: &str| {
        let index = AcceptedSet(accepted.clone());
        reset_binlog(host, label.into(), index, load_summary().await.unwrap()).await
    };
    let BinlogRepairOutcome::MayStart(report) = repair("1").await.unwrap() else {
        panic!("expected a repair, but a clone is required")
    };
    assert_eq!(
        report
            .cut
            .expect("a tail must be discarded")
            .transactions
            .len(),
        2
    );
    let saved = std::fs::read_dir(fixture.dir.path().join("cut"));
    assert_eq!(saved.unwrap().count(), 1);
    let again = repair("2").await.unwrap();
    assert!(matches!(again, BinlogRepairOutcome::MayStart(report) if report.cut.is_none()));

    let (process, mut root) = fixture.start().await;
    assert_eq!(root.gtid_executed().await.unwrap(), accepted);
    let rows = run(&mut root, "SELECT COUNT(*) FROM app.t").await;
    assert_eq!(rows.scalar().as_deref(), Some("1"));
    let tables = run(&mut root, "SHOW TABLES FROM app").await;
    assert_eq!(tables.rows.len(), 1);
    check_file_scanned_once(host, &mut root, &accepted)
        .await
        .unwrap();
    fixture.kill(&process).await;
}

/// Checks that a file which the running server closes is scanned once, and is then covered by the
/// scan summary.
async fn check_file_scanned_once(
    host: &LocalMysqldManager,
    root: &mut AdminSession,
    accepted: &GtidSet,
) -> TestResult<()> {
    let load_summary = || load_scan_summary(host, accepted.clone().into());
    let summary = load_summary().await?;
    assert!(summary.gtids().is_empty());
    assert!(unscanned_closed_files(host, &summary).await?.is_empty());
    root.run("rotate the binlog", "FLUSH BINARY LOGS").await?;
    let files = unscanned_closed_files(host, &summary).await?;
    assert_eq!(files.len(), 1);
    let index = AcceptedSet(accepted.clone());
    assert!(scan_closed_files(host, files, index, summary).await?);
    let summary = load_summary().await?;
    assert!(unscanned_closed_files(host, &summary).await?.is_empty());
    Ok(())
}

async fn wait_until_awaiting_ack(root: &mut AdminSession, id: u64) {
    let query = format!(
        "SELECT COUNT(*) FROM performance_schema.processlist \
         WHERE ID = {id} AND STATE LIKE 'Waiting for semi-sync ACK%'"
    );
    let is_waiting = async {
        while run(root, &query).await.scalar().as_deref() != Some("1") {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(20), is_waiting)
        .await
        .expect("the commit must wait for its ACK");
}

/// Checks that the killed session's transaction is still listed as open, and that a stale list from
/// InnoDB's cache is detected.
async fn check_open_transaction_listed(root: &mut AdminSession, session: u64) {
    let transaction = OpenTransaction {
        session,
        is_rolling_back: false,
        is_snapshot_read: false,
    };
    let fresh = Some(vec![transaction]);
    let mut listed = async || {
        root.open_transactions()
            .await
            .expect("list the open transactions")
    };
    assert_eq!(listed().await, fresh);
    assert_eq!(listed().await, None);
    sleep(Duration::from_millis(110)).await;
    assert_eq!(listed().await, fresh);
}

/// Verifies the MySQL behaviour that the ACK rule depends on (protocol 4.2): only an ACK releases a
/// waiting commit, and the server trusts any acknowledged position.
#[tokio::test]
async fn commit_is_released_by_any_later_ack_but_not_by_kill() {
    let fixture = ServerFixture::new().await;
    let (process, mut root) = fixture
        .start_writable(&[
            "CREATE DATABASE app",
            "CREATE TABLE app.t (id INT PRIMARY KEY)",
        ])
        .await;
    let executed = root.gtid_executed().await.unwrap();
    root.enable_semi_sync_source().await.unwrap();
    let mut session = fixture.session("root", "").await.unwrap();
    let id = session.id();
    let insert = "INSERT INTO app.t VALUES (1)";
    let waiting = tokio::spawn(async move { session.run("wait", insert).await.is_ok() });
    wait_until_awaiting_ack(&mut root, id).await;
    root.kill_query(id).await.unwrap();
    sleep(Duration::from_millis(1000)).await;
    wait_until_awaiting_ack(&mut root, id).await;
    run(&mut root, &format!("KILL {id}")).await;
    sleep(Duration::from_millis(1000)).await;
    check_open_transaction_listed(&mut root, id).await;
    let (file, _) = binlog_end(&mut root).await;
    let count = "SELECT COUNT(*) FROM app.t";
    let mut rows = async || run(&mut root, count).await.scalar().unwrap();
    assert_eq!(rows().await, "0", "KILL made the waiting commit visible");

    let replica = fixture.connect_as_capture("root", "").await.unwrap();
    let (_events, mut acks) = replica.dump_gtid(&executed).await.unwrap();
    // This position is far beyond the end of any transaction.
    let position = BinlogPosition {
        file: file.into(),
        offset: 1 << 40,
    };
    acks.ack(&position).await.unwrap();
    for _ in 0..100 {
        if rows().await == "1" {
            break;
        }
        sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(
        rows().await,
        "1",
        "an ACK beyond the end of the binlog did not release the commit"
    );
    let _ = waiting.await;
    fixture.kill(&process).await;
}

#[tokio::test]
async fn application_uses_plain_tcp_and_creates_triggers() {
    let fixture = ServerFixture::new().await;
    let (process, mut root) = fixture
        .start_writable(&[
            "CREATE DATABASE app",
            "CREATE USER app@'%' IDENTIFIED BY 'app'",
            "GRANT ALL ON app.* TO app@'%'",
        ])
        .await;
    let progress = |text: &str| eprintln!("{text}");
    let tree = fetch_debian_tool("sysbench", &default_cache(), &progress)
        .await
        .unwrap();
    let output = tree
        .tool("sysbench")
        .args([
            "oltp_insert",
            "--mysql-host=127.0.0.1",
            "--mysql-user=app",
            "--mysql-password=app",
        ])
        .args(["--mysql-db=app", "--tables=1", "--table-size=10"])
        .arg(format!("--mysql-port={}", fixture.settings.port))
        .arg("prepare")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let encrypted = run(&mut root, "SHOW GLOBAL STATUS LIKE 'Ssl_finished_accepts'").await;
    assert_eq!(encrypted.rows[0].text(1).as_deref(), Some("0"));
    let mut app = fixture.session("app", "app").await.unwrap();
    let trigger_sql = [
        "CREATE FUNCTION app.any() RETURNS INT RETURN 1 + RAND()",
        "CREATE TRIGGER app.k BEFORE INSERT ON app.sbtest1 FOR EACH ROW SET NEW.k = app.any()",
        "INSERT INTO app.sbtest1 (k, c, pad) VALUES (0, '', '')",
    ];
    run_all(&mut app, &trigger_sql).await;
    fixture.kill(&process).await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn refuses_newer_series_after_unclean_shutdown() {
    let fixture = ServerFixture::new().await;
    let host = &fixture.host;
    let (process, _root) = fixture.start_writable(&["CREATE DATABASE app"]).await;
    fixture.kill(&process).await;
    let datadir = &host.options().datadir;
    let index = std::fs::read_to_string(datadir.join("binlog.index")).unwrap();
    let path = datadir.join(index.lines().last().expect("a binlog"));
    let original = std::fs::read(&path).unwrap();
    let version = host.options().installation.version;

    let mut older = original.clone();
    let text = format!("{}.{}.9", version.major - 1, version.minor);
    older[25..75].fill(0);
    older[25..25 + text.len()].copy_from_slice(text.as_bytes());
    std::fs::write(&path, &older).unwrap();
    let result = host.start(&fixture.settings).await;
    match result.map(drop) {
        Err(error @ DatadirOrProcessError::UncleanUpgrade { .. }) => {
            let message = error.to_string();
            assert!(
                message.contains(&format!("data that MySQL {text}")),
                "{message}"
            );
        }
        other => panic!("{other:?}"),
    }

    std::fs::write(&path, &original).unwrap();
    let (process, mut root) = fixture.start().await;
    root.probe().await.unwrap();
    fixture.kill(&process).await;
}
