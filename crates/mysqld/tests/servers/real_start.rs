//! Tests of configurations that could keep a real mysqld from starting or from joining a cluster.

use std::time::Duration;

use quorate_mysqld::{
    BinlogFiles, CONTROL_USER, Host, InternalAccountPasswords, NewAccount, Signal,
};
use quorate_types::Secret;
use tokio::time::timeout;

use crate::fixture::{ServerFixture, binlog_end, run};

#[tokio::test]
async fn reports_unknown_option_before_and_after_start() {
    let fixture = ServerFixture::new().await;
    let (host, mut settings) = (&fixture.host, fixture.settings.clone());
    assert_eq!(host.validate_options(&settings).await.unwrap(), None);
    assert!(
        !host.datadir_exists(),
        "validating options must not create the data directory"
    );
    settings.extra = vec!["--max-conections=5".to_owned()];
    let expected = Some("unknown variable 'max-conections=5'".to_owned());
    assert_eq!(host.validate_options(&settings).await.unwrap(), expected);

    host.create_datadir().await.unwrap();
    assert_eq!(host.start_error(), None);
    let process = host.start(&settings).await.unwrap();
    let exited = timeout(Duration::from_secs(60), host.wait_for_exit(&process));
    exited.await.expect("mysqld must exit on its own");
    assert_eq!(host.start_error(), expected);
    let process = host.start(&fixture.settings).await.unwrap();
    fixture.wait_for_root(&process).await.probe().await.unwrap();
    assert_eq!(
        host.start_error(),
        None,
        "the error of an earlier start must not be reported"
    );
    fixture.kill(&process).await;
}

#[tokio::test]
async fn accounts_pass_password_policy_and_log_no_password() {
    let fixture = ServerFixture::new().await;
    let host = &fixture.host;
    let (process, mut root) = fixture
        .start_writable(&["INSTALL COMPONENT 'file://component_validate_password'"])
        .await;
    let secret = |text: &str| Secret::new(text.to_owned());
    let accounts = |control: &str| InternalAccountPasswords {
        control: secret(control),
        capture: secret("capture"),
        clone: secret("clone"),
        feed: secret("feed"),
    };
    accounts("0a1b2c").restore(&mut root).await.unwrap();
    fixture.session(CONTROL_USER, "0a1b2c").await.unwrap();
    let lock_out = "ALTER USER root@localhost IDENTIFIED BY 'Unkn0wn!'";
    run(&mut root, lock_out).await;
    root.set_read_only(5).await.unwrap();
    host.signal(&process, Signal::Terminate).unwrap();
    host.wait_for_exit(&process).await;

    let script = accounts("3d4e5f").init_script(host.options().installation.version);
    host.write_init_file(&script.unwrap()).unwrap();
    let process = host.start(&fixture.settings).await.unwrap();
    let login = async {
        while fixture.session(CONTROL_USER, "3d4e5f").await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(60), login)
        .await
        .expect("the control account must be able to log in");
    let log = std::fs::read_to_string(&host.options().log_file).unwrap();
    assert!(!log.contains("3d4e5f") && !log.contains("0a1b2c"), "{log}");
    fixture.kill(&process).await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn renumbers_binlog_files_before_limit() {
    let fixture = ServerFixture::new().await;
    let host = &fixture.host;
    let (process, mut root) = fixture.start_writable(&["CREATE DATABASE app"]).await;
    let executed = root.gtid_executed().await.unwrap();
    root.set_read_only(5).await.unwrap();
    host.signal(&process, Signal::Terminate).unwrap();
    host.wait_for_exit(&process).await;
    let datadir = host.datadir();
    let files = host.with_binlogs(BinlogFiles::list).await;
    let last = files.unwrap().pop().unwrap();
    std::fs::rename(datadir.join(&last), datadir.join("binlog.900000")).unwrap();
    let index = std::fs::read_to_string(datadir.join("binlog.index")).unwrap();
    let index = index.replace(&last, "binlog.900000");
    std::fs::write(datadir.join("binlog.index"), index).unwrap();
    let version = host.options().installation.version;
    assert_eq!(
        quorate_mysqld::datadir_version(&host.options().datadir),
        Some(version)
    );

    for first in ["binlog_.000001", "binlog_.000002"] {
        let (process, mut root) = fixture.start().await;
        assert_eq!(binlog_end(&mut root).await.0, first);
        assert_eq!(root.gtid_executed().await.unwrap(), executed);
        fixture.kill(&process).await;
    }
    let files = host.with_binlogs(BinlogFiles::list).await.unwrap();
    assert_eq!(files, ["binlog.900000", "binlog_.000001", "binlog_.000002"]);
}

#[tokio::test]
async fn application_account_sees_only_its_database() {
    let fixture = ServerFixture::new().await;
    let (process, mut root) = fixture.start_writable(&["CREATE DATABASE shopXeu"]).await;
    let account = NewAccount {
        name: "o'shop".to_owned(),
        password: Secret::new("it's \\ secret".to_owned()),
        database: "shop_eu".to_owned(),
    };
    for partial_revokes in ["OFF", "ON"] {
        let set = format!("SET GLOBAL partial_revokes={partial_revokes}");
        run(&mut root, &set).await;
        root.create_account(&account).await.unwrap();
        assert!(
            root.create_account(&account).await.is_err(),
            "creating an existing account must fail"
        );
        let mut app = fixture.session("o'shop", "it's \\ secret").await.unwrap();
        let visible = run(&mut app, "SHOW DATABASES LIKE 'shop%'").await;
        assert_eq!(visible.rows.len(), 1, "partial_revokes={partial_revokes}");
        let table = "CREATE TABLE shop_eu.t (id INT PRIMARY KEY)";
        run(&mut app, table).await;
        for sql in ["DROP DATABASE shop_eu", "DROP USER 'o\\'shop'@'%'"] {
            run(&mut root, sql).await;
        }
    }
    fixture.kill(&process).await;
}

#[tokio::test]
async fn reports_tables_outside_datadir() {
    let mut fixture = ServerFixture::new().await;
    let external_dir = fixture.dir.path().join("elsewhere");
    std::fs::create_dir(&external_dir).unwrap();
    let external_dir = external_dir.display().to_string();
    fixture.settings.extra = vec![format!("--innodb-directories={external_dir}")];
    let (process, mut root) = fixture.start_writable(&["CREATE DATABASE app"]).await;
    assert_eq!(root.check_external_tablespaces().await.unwrap(), None);
    let table = format!("CREATE TABLE app.t (id INT PRIMARY KEY) DATA DIRECTORY='{external_dir}'");
    run(&mut root, &table).await;
    let finding = root
        .check_external_tablespaces()
        .await
        .unwrap()
        .expect("the external table must be reported");
    assert!(finding.problem.contains("app/t in "), "{finding}");
    fixture.kill(&process).await;
}
