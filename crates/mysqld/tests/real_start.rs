//! Tests of configurations that could keep a real mysqld from starting or from joining a cluster.

mod story;

use std::time::Duration;

use quorate_mysqld::{Accounts, BinlogFiles, CONTROL_USER, Host, NewAccount, Signal};
use quorate_types::Secret;
use story::{Story, binlog_end, run};
use tokio::time::timeout;

#[tokio::test]
async fn an_option_that_the_server_does_not_know_is_named_before_a_start_and_after() {
    let story = Story::begin().await;
    let (host, mut settings) = (&story.host, story.settings.clone());
    assert_eq!(host.refused_options(&settings).await.unwrap(), None);
    assert!(!host.data_folder_exists(), "validating options must not create the data directory");
    settings.extra = vec!["--max-conections=5".to_owned()];
    let said = Some("unknown variable 'max-conections=5'".to_owned());
    assert_eq!(host.refused_options(&settings).await.unwrap(), said);

    host.plant().await.unwrap();
    assert_eq!(host.start_error(), None);
    let process = host.start(&settings).await.unwrap();
    let ended = timeout(Duration::from_secs(60), host.exited(&process));
    ended.await.expect("mysqld must exit on its own");
    assert_eq!(host.start_error(), said);
    let process = host.start(&story.settings).await.unwrap();
    story.root(&process).await.probe().await.unwrap();
    assert_eq!(host.start_error(), None, "the error of an earlier start must not be reported");
    story.kill(&process).await;
}

#[tokio::test]
async fn a_password_policy_keeps_no_account_out_and_no_password_is_logged() {
    let story = Story::begin().await;
    let host = &story.host;
    let (process, mut root) = story
        .writable(&["INSTALL COMPONENT 'file://component_validate_password'"])
        .await;
    let secret = |text: &str| Secret::new(text.to_owned());
    let accounts = |control: &str| Accounts {
        control: secret(control),
        capture: secret("capture"),
        clone: secret("clone"),
        feed: secret("feed"),
    };
    accounts("0a1b2c").restore(&mut root).await.unwrap();
    story.session(CONTROL_USER, "0a1b2c").await.unwrap();
    let lock_out = "ALTER USER root@localhost IDENTIFIED BY 'Unkn0wn!'";
    run(&mut root, lock_out).await;
    root.set_read_only(5).await.unwrap();
    host.signal(&process, Signal::Terminate).unwrap();
    host.exited(&process).await;

    let script = accounts("3d4e5f").script(host.options().installation.version);
    host.write_init_file(&script.unwrap()).unwrap();
    let process = host.start(&story.settings).await.unwrap();
    let login = async {
        while story.session(CONTROL_USER, "3d4e5f").await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(60), login)
        .await
        .expect("the control account must be able to log in");
    let log = std::fs::read_to_string(&host.options().log_file).unwrap();
    assert!(!log.contains("3d4e5f") && !log.contains("0a1b2c"), "{log}");
    story.kill(&process).await;
}

#[tokio::test]
async fn binlog_files_get_new_numbers_before_they_run_out() {
    let story = Story::begin().await;
    let host = &story.host;
    let (process, mut root) = story.writable(&["CREATE DATABASE app"]).await;
    let executed = root.gtid_executed().await.unwrap();
    root.set_read_only(5).await.unwrap();
    host.signal(&process, Signal::Terminate).unwrap();
    host.exited(&process).await;
    let data = host.data_folder();
    let files = host.with_binlogs(BinlogFiles::list).await;
    let last = files.unwrap().pop().unwrap();
    std::fs::rename(data.join(&last), data.join("binlog.900000")).unwrap();
    let index = std::fs::read_to_string(data.join("binlog.index")).unwrap();
    let index = index.replace(&last, "binlog.900000");
    std::fs::write(data.join("binlog.index"), index).unwrap();
    let version = host.options().installation.version;
    assert_eq!(host.data_version().unwrap(), Some(version));

    for first in ["binlog_.000001", "binlog_.000002"] {
        let (process, mut root) = story.start().await;
        assert_eq!(binlog_end(&mut root).await.0, first);
        assert_eq!(root.gtid_executed().await.unwrap(), executed);
        story.kill(&process).await;
    }
    let files = host.with_binlogs(BinlogFiles::list).await.unwrap();
    assert_eq!(files, ["binlog.900000", "binlog_.000001", "binlog_.000002"]);
}

#[tokio::test]
async fn an_application_gets_its_account_and_nothing_beside_its_database() {
    let story = Story::begin().await;
    let (process, mut root) = story.writable(&["CREATE DATABASE shopXeu"]).await;
    let account = NewAccount {
        name: "o'shop".to_owned(),
        password: Secret::new("it's \\ secret".to_owned()),
        database: "shop_eu".to_owned(),
    };
    for exact in ["OFF", "ON"] {
        let set = format!("SET GLOBAL partial_revokes={exact}");
        run(&mut root, &set).await;
        root.create_account(&account).await.unwrap();
        assert!(root.create_account(&account).await.is_err(), "creating an existing account must fail");
        let mut app = story.session("o'shop", "it's \\ secret").await.unwrap();
        let seen = run(&mut app, "SHOW DATABASES LIKE 'shop%'").await;
        assert_eq!(seen.rows.len(), 1, "partial_revokes={exact}");
        let table = "CREATE TABLE shop_eu.t (id INT PRIMARY KEY)";
        run(&mut app, table).await;
        for sql in ["DROP DATABASE shop_eu", "DROP USER 'o\\'shop'@'%'"] {
            run(&mut root, sql).await;
        }
    }
    story.kill(&process).await;
}

#[tokio::test]
async fn tables_that_no_clone_can_have_twice_are_named() {
    let mut story = Story::begin().await;
    let elsewhere = story.folder.path().join("elsewhere");
    std::fs::create_dir(&elsewhere).unwrap();
    let elsewhere = elsewhere.display().to_string();
    story.settings.extra = vec![format!("--innodb-directories={elsewhere}")];
    let (process, mut root) = story.writable(&["CREATE DATABASE app"]).await;
    assert_eq!(root.tables_elsewhere().await.unwrap(), None);
    let table = format!("CREATE TABLE app.t (id INT PRIMARY KEY) DATA DIRECTORY='{elsewhere}'");
    run(&mut root, &table).await;
    let found = root.tables_elsewhere().await.unwrap().expect("the external table must be reported");
    assert!(found.what.contains("app/t in "), "{found}");
    story.kill(&process).await;
}
