//! Tests of process control, administrative SQL and repair against a real mysqld. The first test to
//! run downloads MySQL if necessary.

mod story;

use std::time::Duration;

use quorate_mysqld::{
    Accounts, CONTROL_USER, ControlError, Host, HostError, LocalHost, Marker, OpenTransaction,
    Repaired, ReplicationSource, ServerProcess, Session, Signal, Stream, closed_files,
    default_cache, ensure_stopped, fetch_debian_tool, give_up_binlog, judge_closed, known_to_agree,
};
use quorate_types::{BinlogPosition, ClusterId, GtidSet, Incarnation, NodeId, Secret};
use story::{
    Accepted, Outcome, Story, binlog_end, feed, hangs_behind, launcher, mysql, run, run_all,
};
use tokio::time::{Instant, sleep, timeout};

#[tokio::test]
async fn tools_are_found_or_fetched() {
    let (installation, seed) = mysql().await;
    for tool in ["mysql", "mysqlbinlog", "mysqldump"] {
        let output = installation.tool(tool).arg("--version").output().unwrap();
        assert!(output.status.success(), "{tool}: {output:?}");
    }
    let folder = tempfile::tempdir().unwrap();
    seed.plant(&folder.path().join("mysql")).unwrap();
    assert!(folder.path().join("mysql/ibdata1").is_file());
    assert!(!folder.path().join("mysql/auto.cnf").exists());
    let progress = |text: &str| eprintln!("{text}");
    let tree = fetch_debian_tool("sysbench", &default_cache(), &progress)
        .await
        .unwrap();
    let output = tree.tool("sysbench").arg("--version").output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_server_whose_sidecar_is_gone_is_not_started_any_more() {
    let folder = tempfile::tempdir().unwrap();
    let lock = folder.path().join("lock");
    let run = |parent: u32| {
        let mut command = std::process::Command::new(launcher());
        command
            .arg("exec-server")
            .arg(&lock)
            .arg(parent.to_string());
        command.args(["touch".as_ref(), folder.path().join("ran").as_os_str()]);
        command.status().unwrap().success()
    };
    assert!(!run(std::process::id() + 1));
    assert!(!folder.path().join("ran").exists());
    assert!(run(std::process::id()));
    assert!(folder.path().join("ran").exists());
}

#[tokio::test]
async fn a_new_server_is_a_safe_replica_that_is_adopted_and_controlled() {
    let story = Story::begin().await;
    let host = &story.host;
    host.plant().await.unwrap();
    assert!(host.data_folder_is_free().unwrap());
    let marker = Marker {
        cluster: ClusterId(1),
        node: NodeId(1),
        incarnation: Incarnation(2),
        start_counter: 1,
        last_epoch: None,
        executed: None,
        owed: GtidSet::new(),
    };
    host.write_marker(&marker).unwrap();
    assert_eq!(host.read_marker().unwrap(), Some(marker));

    let started = Instant::now();
    let (process, mut root) = story.start().await;
    eprintln!("started in {:?}", started.elapsed());
    assert!(!host.data_folder_is_free().unwrap());
    assert_eq!(root.check_settings().await.unwrap(), []);
    assert!(root.is_safe_replica().await.unwrap());
    assert!(root.gtid_executed().await.unwrap().is_empty());

    // mysqld runs in its own process session, so signals to our session do not reach it.
    let pid = rustix::process::Pid::from_raw(process.pid().try_into().unwrap()).unwrap();
    assert_eq!(rustix::process::getsid(Some(pid)).unwrap(), pid);
    // A server that was started without our lock file is still detected through InnoDB's lock.
    std::fs::remove_file(host.options().data_folder.join("quorate.server-lock")).unwrap();
    assert!(!host.data_folder_is_free().unwrap());
    let second = host.start(&story.settings).await;
    assert!(matches!(second, Err(HostError::InUse)));

    // A second node process adopts the same mysqld, even if the pid file is wrong.
    std::fs::write(&host.options().pid_file, "1\n").unwrap();
    let other = LocalHost::new(host.options().clone());
    assert!(!other.claim().unwrap());
    let adopted = other.adopt().await.unwrap().expect("a server must be running");
    assert_eq!(adopted.pid(), process.pid());
    other.signal(&adopted, Signal::Terminate).unwrap();
    timeout(Duration::from_secs(30), other.exited(&adopted))
        .await
        .unwrap();
    host.exited(&process).await;
    assert!(host.data_folder_is_free().unwrap());
    assert!(other.adopt().await.unwrap().is_none());
    host.wipe().await.unwrap();
    assert!(!host.data_folder_exists());
}

#[tokio::test]
async fn control_makes_its_accounts_follows_a_feed_and_switches_the_gate() {
    let story = Story::begin().await;
    let host = &story.host;
    host.plant().await.unwrap();
    let accounts = Accounts {
        control: Secret::new("it's \\ control".into()),
        capture: Secret::new("capture".into()),
        clone: Secret::new("clone".into()),
        feed: Secret::new("feed".into()),
    };
    let script = accounts.script(host.options().installation.version);
    host.write_init_file(&script.unwrap()).unwrap();
    let (process, mut root) = story.start().await;
    assert!(root.gtid_executed().await.unwrap().is_empty());
    let mut control = story
        .session(CONTROL_USER, "it's \\ control")
        .await
        .unwrap();
    control.probe().await.unwrap();
    eprintln!("{:?}", control.identity().await.unwrap());

    let source = feed(1, "feed");
    for stream in [Stream::Rows, Stream::Rows, Stream::Any] {
        control.start_replication(&source, stream).await.unwrap();
    }
    let status = control.replication_status().await.unwrap();
    assert!(
        status.configured && status.applying && !status.receiving,
        "{status:?}"
    );
    a_receiver_that_ended_starts_again(&mut control, &source).await;
    control.stop_replication_and_reset().await.unwrap();
    assert!(!control.replication_status().await.unwrap().configured);

    while control.end_foreign_sessions(&[]).await.unwrap() > 0 {
        sleep(Duration::from_millis(10)).await;
    }
    assert!(!root.probe().await.unwrap_err().session_is_usable());
    control.enable_semi_sync_source().await.unwrap();
    assert!(!control.is_safe_replica().await.unwrap());
    a_closed_gate_and_an_open_one_are_told_apart(&mut control).await;

    for (wanted, set) in [(1 << 20, 1 << 20), (u64::MAX, 2_u64 << 30)] {
        control.limit_transactions(wanted).await.unwrap();
        let limit = control.variable("max_binlog_cache_size").await.unwrap();
        assert_eq!(limit, Some(set.to_string()));
    }
    control.set_writable().await.unwrap();
    run(&mut story.root(&process).await, "CREATE DATABASE app").await;
    events_are_enabled_as_they_are(&story, &process, &mut control).await;
    story.kill(&process).await;
}

/// Checks that enabling scheduled events preserves their definitions. Each event is created with
/// different session settings, and one has a name that can be written only in its own character
/// set.
async fn events_are_enabled_as_they_are(
    story: &Story,
    process: &ServerProcess,
    control: &mut Session,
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
        run_all(&mut story.root(process).await, &[&set, &create, &disable]).await;
    }
    let told = "SELECT GROUP_CONCAT(CONCAT_WS('|', EVENT_NAME, DEFINER, SQL_MODE, TIME_ZONE, \
                CHARACTER_SET_CLIENT, COLLATION_CONNECTION, EVENT_DEFINITION) ORDER BY 1) \
                FROM information_schema.EVENTS";
    let before = run(control, told).await.scalar();
    let before = before.expect("the query must return a row");
    for word in [
        "latin1_german2_ci",
        "utf8mb4_bin",
        "root@localhost",
        "+09:00",
    ] {
        assert!(before.contains(word), "{word} in {before}");
    }
    let enabled = control.enable_replica_events().await;
    assert_eq!(enabled.expect("enable the events"), 3);
    let after = run(control, told).await.scalar();
    assert_eq!(after, Some(before));
    let enabled = control.enable_replica_events().await;
    assert_eq!(enabled.expect("enable the events again"), 0);
}

async fn a_closed_gate_and_an_open_one_are_told_apart(control: &mut Session) {
    let said = "check for a semi-sync bypass";
    assert_eq!(control.find_bypass().await.expect(said), None);
    assert_eq!(control.find_bypass_by_status().await.expect(said), None);
    control.disable_semi_sync_source().await.expect("disable semi-sync");
    let open = control.find_bypass().await.expect(said);
    assert_eq!(
        open.as_deref(),
        Some("rpl_semi_sync_source_enabled is 0, but must be ON")
    );
    let open = control.find_bypass_by_status().await.expect(said);
    assert_eq!(open.as_deref(), Some("semi-sync is off"));
}

async fn a_receiver_that_ended_starts_again(control: &mut Session, source: &ReplicationSource) {
    let stop = control.run("stop the receiver", "STOP REPLICA IO_THREAD");
    stop.await.expect("stop the receiver");
    let status = control.replication_status().await.expect("read the replication status");
    assert!(status.receiver_ended && status.applying, "{status:?}");
    let started = control.start_receiver(source).await;
    started.expect("restart the receiver");
    let status = control.replication_status().await.expect("read the replication status");
    assert!(!status.receiver_ended && status.applying, "{status:?}");
}

#[tokio::test]
async fn an_unacknowledged_insert_and_ddl_are_gone_after_kill_and_cut() {
    let story = Story::begin().await;
    let host = &story.host;
    let (process, mut root) = story
        .writable(&[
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
        let mut session = story.session("root", "").await.unwrap();
        let end = binlog_end(&mut root).await;
        waiting.push(tokio::spawn(async move {
            session.run("wait", sql).await.is_ok()
        }));
        hangs_behind(&mut root, end).await;
    }
    assert!(waiting.iter().all(|task| !task.is_finished()));
    assert!(matches!(
        root.set_read_only(1).await,
        Err(ControlError::InFlight)
    ));

    story.kill(&process).await;
    for task in waiting {
        assert!(!task.await.unwrap(), "an unacknowledged commit reported success");
    }
    ensure_stopped(host).await.unwrap();
    let known = || known_to_agree(host, accepted.clone().into());
    let cut = async |label: &str| {
        let index = Accepted(accepted.clone());
        give_up_binlog(host, label.into(), index, known().await.unwrap()).await
    };
    let Repaired::MayStart(report) = cut("1").await.unwrap() else {
        panic!("expected a repair, but a clone is required")
    };
    assert_eq!(report.cut.expect("a tail must be discarded").tail.len(), 2);
    let kept = std::fs::read_dir(story.folder.path().join("cut"));
    assert_eq!(kept.unwrap().count(), 1);
    let again = cut("2").await.unwrap();
    assert!(matches!(again, Repaired::MayStart(report) if report.cut.is_none()));

    let (process, mut root) = story.start().await;
    assert_eq!(root.gtid_executed().await.unwrap(), accepted);
    let rows = run(&mut root, "SELECT COUNT(*) FROM app.t").await;
    assert_eq!(rows.scalar().as_deref(), Some("1"));
    let tables = run(&mut root, "SHOW TABLES FROM app").await;
    assert_eq!(tables.rows.len(), 1);
    is_judged_once(host, &mut root, &accepted).await.unwrap();
    story.kill(&process).await;
}

/// Checks that a file which the running server closes is scanned once, and is then covered by the
/// scan summary.
async fn is_judged_once(host: &LocalHost, root: &mut Session, accepted: &GtidSet) -> Outcome<()> {
    let known = || known_to_agree(host, accepted.clone().into());
    let judged = known().await?;
    assert!(judged.gtids().is_empty());
    assert!(closed_files(host, &judged).await?.is_empty());
    root.run("rotate the binlog", "FLUSH BINARY LOGS").await?;
    let files = closed_files(host, &judged).await?;
    assert_eq!(files.len(), 1);
    let index = Accepted(accepted.clone());
    assert!(judge_closed(host, files, index, judged).await?);
    let judged = known().await?;
    assert!(closed_files(host, &judged).await?.is_empty());
    Ok(())
}

async fn waits_for_its_ack(root: &mut Session, id: u64) {
    let waits = format!(
        "SELECT COUNT(*) FROM performance_schema.processlist \
         WHERE ID = {id} AND STATE LIKE 'Waiting for semi-sync ACK%'"
    );
    let is_waiting = async {
        while run(root, &waits).await.scalar().as_deref() != Some("1") {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(20), is_waiting)
        .await
        .expect("the commit must wait for its ACK");
}

/// Checks that the killed session's transaction is still listed as open, and that a stale list from
/// InnoDB's cache is detected.
async fn an_open_transaction_is_listed(root: &mut Session, session: u64) {
    let waits = OpenTransaction {
        session,
        rolls_back: false,
    };
    let new = Some(vec![waits]);
    let mut listed = async || root.open_transactions().await.expect("list the open transactions");
    assert_eq!(listed().await, new);
    assert_eq!(listed().await, None);
    sleep(Duration::from_millis(110)).await;
    assert_eq!(listed().await, new);
}

/// Verifies the MySQL behaviour that the ACK rule depends on (protocol 4.2): only an ACK releases a
/// waiting commit, and the server trusts any acknowledged position.
#[tokio::test]
async fn a_kill_releases_no_commit_and_any_later_position_does() {
    let story = Story::begin().await;
    let (process, mut root) = story
        .writable(&[
            "CREATE DATABASE app",
            "CREATE TABLE app.t (id INT PRIMARY KEY)",
        ])
        .await;
    let executed = root.gtid_executed().await.unwrap();
    root.enable_semi_sync_source().await.unwrap();
    let mut session = story.session("root", "").await.unwrap();
    let id = session.id();
    let insert = "INSERT INTO app.t VALUES (1)";
    let waiting = tokio::spawn(async move { session.run("wait", insert).await.is_ok() });
    waits_for_its_ack(&mut root, id).await;
    root.stop_statement(id).await.unwrap();
    sleep(Duration::from_millis(1000)).await;
    waits_for_its_ack(&mut root, id).await;
    run(&mut root, &format!("KILL {id}")).await;
    sleep(Duration::from_millis(1000)).await;
    an_open_transaction_is_listed(&mut root, id).await;
    let (file, _) = binlog_end(&mut root).await;
    let count = "SELECT COUNT(*) FROM app.t";
    let mut rows = async || run(&mut root, count).await.scalar().unwrap();
    assert_eq!(rows().await, "0", "KILL made the waiting commit visible");

    let replica = story.capture("root", "").await.unwrap();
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
    assert_eq!(rows().await, "1", "an ACK beyond the end of the binlog did not release the commit");
    let _ = waiting.await;
    story.kill(&process).await;
}

#[tokio::test]
async fn an_application_logs_in_over_plain_tcp_and_creates_triggers() {
    let story = Story::begin().await;
    let (process, mut root) = story
        .writable(&[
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
        .arg(format!("--mysql-port={}", story.settings.port))
        .arg("prepare")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let encrypted = run(&mut root, "SHOW GLOBAL STATUS LIKE 'Ssl_finished_accepts'").await;
    assert_eq!(encrypted.rows[0].text(1).as_deref(), Some("0"));
    let mut app = story.session("app", "app").await.unwrap();
    let with_a_trigger = [
        "CREATE FUNCTION app.any() RETURNS INT RETURN 1 + RAND()",
        "CREATE TRIGGER app.k BEFORE INSERT ON app.sbtest1 FOR EACH ROW SET NEW.k = app.any()",
        "INSERT INTO app.sbtest1 (k, c, pad) VALUES (0, '', '')",
    ];
    run_all(&mut app, &with_a_trigger).await;
    story.kill(&process).await;
}

#[tokio::test]
async fn a_newer_series_is_not_started_on_what_a_crash_left() {
    let story = Story::begin().await;
    let host = &story.host;
    let (process, _root) = story.writable(&["CREATE DATABASE app"]).await;
    story.kill(&process).await;
    let data = &host.options().data_folder;
    let index = std::fs::read_to_string(data.join("binlog.index")).unwrap();
    let path = data.join(index.lines().last().expect("a binlog"));
    let whole = std::fs::read(&path).unwrap();
    let own = host.options().installation.version;

    let mut older = whole.clone();
    let text = format!("{}.{}.9", own.major - 1, own.minor);
    older[25..75].fill(0);
    older[25..25 + text.len()].copy_from_slice(text.as_bytes());
    std::fs::write(&path, &older).unwrap();
    let refused = host.start(&story.settings).await;
    match refused.map(drop) {
        Err(error @ HostError::UncleanUpgrade { .. }) => {
            let said = error.to_string();
            assert!(said.contains(&format!("data that MySQL {text}")), "{said}");
        }
        other => panic!("{other:?}"),
    }

    std::fs::write(&path, &whole).unwrap();
    let (process, mut root) = story.start().await;
    root.probe().await.unwrap();
    story.kill(&process).await;
}
