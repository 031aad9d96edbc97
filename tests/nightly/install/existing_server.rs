//! `quorate init --from` inspects a running server, a refused bootstrap leaves its data usable, and applications that bypass
//! the ports are reported.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_config::Config;
use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, ClusterOptions, SqlClient, StandaloneServer, checked_output,
    eventually, mysql, write_follow_config,
};
use quorate_types::NodeId;
use serde_json::Value;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(60);
const OLD_SERVER_SQL: [&str; 11] = [
    "CREATE DATABASE app",
    "CREATE TABLE app.legacy (id INT) ENGINE=MyISAM",
    "CREATE USER web@localhost IDENTIFIED BY 'web', web@'127.0.0.1' IDENTIFIED BY 'web' COMMENT \"Bob's\"",
    "GRANT SELECT ON app.* TO web@localhost, web@'127.0.0.1' WITH GRANT OPTION",
    "CREATE USER `it's`@'127.1.0.9' IDENTIFIED BY 'x', batch@'192.0.2.77' IDENTIFIED BY 'x'",
    "CREATE USER far@'10.0.0.1' IDENTIFIED BY 'x', open@localhost, anywhere@'%' IDENTIFIED BY 'x'",
    "CREATE USER mixed@localhost IDENTIFIED BY 'x', mixed@'192.0.2.8' IDENTIFIED BY 'x'",
    "GRANT INSERT ON app.* TO mixed@localhost",
    "SET GLOBAL tmp_table_size = 33554432, GLOBAL sql_safe_updates = 1",
    "SET PERSIST wait_timeout = 77",
    "SET GLOBAL time_zone = '+09:00'",
];

fn names_in(dir: &Path) -> BTreeSet<std::ffi::OsString> {
    let entries = dir.read_dir().expect("list the directory");
    entries.flatten().map(|entry| entry.file_name()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn init_reports_the_problems_that_refuse_a_bootstrap() {
    let mut cluster = Cluster::prepare("existing-server", BINARY, ClusterOptions::default()).await;
    let (dir, node_dir) = (cluster.dir.clone(), cluster.node(NodeId(1)).dir.clone());
    let mut server = StandaloneServer::create(&node_dir.join("mysql"), 5).await;
    for statement in CREATE_ADMIN_SQL.iter().chain(&OLD_SERVER_SQL) {
        server.run(statement).await;
    }
    write_follow_config(dir.join("old.toml"), &server.follow_config());
    let executed = server.gtid_executed().await;
    let mut init = Command::new(BINARY);
    init.args(["init", "--json", "--from=old.toml"]);
    init.arg("--hosts=192.0.2.65,192.0.2.66,192.0.2.67");
    let report: Value = serde_json::from_str(&checked_output(init.current_dir(&dir))).unwrap();
    assert_eq!(server.gtid_executed().await, executed);
    check_report(&report, &dir.join("cluster"));
    let proposal = std::fs::read_to_string(dir.join("cluster/accounts.sql")).unwrap();
    for statement in proposal.lines().filter(|line| line.ends_with(';')) {
        server.run(statement).await;
    }
    let accounts = "SELECT CONCAT(User, '@', Host) FROM mysql.user ORDER BY 1";
    let read_accounts = async |server: &StandaloneServer| {
        let mut root = SqlClient::connect_root(&server.socket).await.unwrap();
        root.rows(accounts).await.unwrap().concat()
    };
    let before = read_accounts(&server).await;
    assert!(before.contains(&"batch@192.0.2.64/255.255.255.240".to_owned()));
    for refused in ["`root`", "`open`", "`mixed`", "`far`", "`anywhere`", "`%`"] {
        assert!(!proposal.contains(refused), "{proposal}");
    }

    server.stop(false).await;
    let files = names_in(&server.datadir);
    let node = cluster.node_mut(NodeId(1));
    node.start(true);
    assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(false));
    node.wait_for_log("app.legacy").await;
    assert_eq!(names_in(&server.datadir), files);
    let config = std::fs::read_to_string(node.config()).unwrap();
    let own_dir = format!("dir = \"{}", node_dir.display());
    let in_data = config.replace(&own_dir, &format!("{own_dir}/mysql"));
    assert_ne!(in_data, config);
    std::fs::write(node.config(), in_data).unwrap();
    node.start(true);
    assert_eq!(node.wait_for_exit(TIMEOUT).await, Some(false));
    assert_eq!(names_in(&server.datadir), files);
    server.restart().await;
    assert_eq!(read_accounts(&server).await, before);
}

fn check_report(report: &Value, out: &Path) {
    let config = Config::load(&out.join("node-2/node.toml")).expect("load the generated file");
    for option in [
        "--character-set-server=utf8mb4",
        "--default-time-zone=+09:00",
        "--lower-case-table-names=0",
        "--tmp-table-size=33554432",
        "--wait-timeout=77",
    ] {
        assert!(config.mysqld.extra.contains(&option.to_owned()), "{option}");
    }
    assert_eq!(config.mysqld.buffer_pool, 32 << 20);
    let changed = report["source"]["changed_options"].to_string();
    for name in ["datadir", "gtid_mode", "server_id", "sql_safe_updates"] {
        assert!(changed.contains(name), "{changed}");
    }
    let problems = report["source"]["problems"].to_string();
    for name in [
        "app.legacy",
        "'root'",
        "'open'",
        "'far'",
        "'mixed'",
        "'web'",
    ] {
        assert!(problems.contains(name), "{problems}");
    }
    assert!(!problems.contains("anywhere"), "{problems}");
}

#[tokio::test(flavor = "multi_thread")]
async fn direct_sessions_and_a_failing_init_connect_are_reported() {
    let cluster = Cluster::start("direct-sessions", BINARY, ClusterOptions::default()).await;
    let (node, mysql) = (
        cluster.node(cluster.wait_for_primary(TIMEOUT).await),
        mysql().await,
    );
    let setup = [
        "CREATE USER by_socket@localhost, by_port, by_node, scheduler@localhost",
        "GRANT ALL ON app.* TO scheduler@localhost",
        "CREATE DEFINER=scheduler@localhost EVENT app.tick ON SCHEDULE EVERY 1 SECOND DO DO SLEEP(0.5)",
    ];
    node.root().await.run_all(&setup).await;
    let client = |user: &str, address: String, input: Stdio| {
        let mut client = mysql.tool("mysql");
        client
            .args(["--no-defaults", &format!("-u{user}")])
            .stdin(input);
        client.args(address.split(' ')).spawn().unwrap()
    };
    let tcp = |port| format!("-h127.0.0.1 -P{port}");
    let mut idle = [
        ("by_node", node.ports.read_write),
        ("by_port", node.ports.mysql),
    ]
    .map(|(user, port)| client(user, tcp(port), Stdio::piped()));
    let report = |args: &[&str]| {
        let output = Command::new(BINARY).args(args).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let (config, address) = (
        node.config(),
        format!("--addr=127.0.0.1:{}", node.ports.grpc),
    );
    let check = ["check", "--config", config.to_str().unwrap()];
    let has_both = eventually(TIMEOUT, async || {
        let socket = format!("-S{}", node.socket().display());
        client("by_socket", socket, Stdio::null()).wait().unwrap();
        report(&["status", &address]).contains(r#"as "by_port" and "by_socket","#)
    });
    assert!(has_both.await, "{}", report(&["status", &address]));
    assert!(report(&check).contains(r#""by_port""#));

    for client in &mut idle {
        let _ = (client.kill(), client.wait());
    }
    report(&["settings", "set", "init_connect", "TABLE no.such", &address]);
    let has_reported = eventually(TIMEOUT, async || {
        let mut login = client("by_node", tcp(node.ports.read_write), Stdio::piped());
        let _ = login.stdin.take().unwrap().write_all(b"DO 1;");
        !login.wait().unwrap().success()
            && report(&["status", "--json", &address]).contains("logins_refused")
    });
    assert!(has_reported.await);
    cluster.stop();
}
