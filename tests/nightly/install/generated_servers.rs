//! Servers with generated options and file layouts move into a cluster with the printed commands, and their backups start with
//! the printed options.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_mysqld::{MysqlInstallation, Version, is_same_value};
use quorate_tests::{
    Cluster, ClusterOptions, MysqldProcess, SqlClient, SqlError, checked_output, free_ports, mysql,
    test_seed, write_follow_config,
};
use quorate_types::{NodeId, SplitMix64};
use serde_json::Value;

use crate::BINARY;

const SERVERS: u64 = 4;
const VARIABLES_PER_SERVER: u64 = 150;
const TIMEOUT: Duration = Duration::from_secs(40);
const NODE: NodeId = NodeId(1);
/// The prefixes of variables that each session replaces, or with which the old server could not start or run the test.
const UNCHANGED: [&str; 25] = [
    "core_file",
    "ssl_fips_mode",
    "myisam_recover_options",
    "character_set_client",
    "character_set_connection",
    "character_set_database",
    "character_set_results",
    "collation_connection",
    "collation_database",
    "daemonize",
    "gtid_",
    "innodb_force_",
    "innodb_page_size",
    "innodb_read_only",
    "innodb_undo_log_encrypt",
    "innodb_redo_log_encrypt",
    "binlog_encryption",
    "log_bin",
    "lower_case_",
    "mysqlx",
    "offline_mode",
    "performance_schema",
    "port",
    // This variable follows `port`, whose change the report lists.
    "report_port",
    // The option `flush` resets this variable at each start, which `quorate check` reports.
    "flush_time",
];
/// Options that need a special value, or must be the same at the initialization, with `{}` for the directory around the data directory.
const LAYOUTS: [&str; 17] = [
    "--lower-case-table-names=1",
    "--innodb-page-size=8k",
    "--innodb-data-file-path=system1:16M;system2:12M:autoextend",
    "--innodb-data-home-dir={}/system",
    "--innodb-log-group-home-dir={}/redo",
    "--innodb-undo-directory={}/undo",
    "--innodb-doublewrite-dir={}/doublewrite",
    "--log-bin={}/data/binlog",
    "--log-bin={}/binlogs/old",
    "--plugin-load-add=auth_socket.so",
    "--loose-mysql-native-password=ON",
    "--ngram-token-size=3",
    "--innodb-ft-min-token-size=2",
    "--default-time-zone=+09:00",
    "--core-file",
    "--character-set-filesystem=utf8mb4",
    "--default-tmp-storage-engine=MyISAM",
];
const DATA: [&str; 9] = [
    "CREATE DATABASE app",
    "CREATE TABLE app.Notes (id INT PRIMARY KEY, body TEXT, FULLTEXT (body) WITH PARSER ngram)",
    "INSERT INTO app.Notes VALUES (1, 'adoption')",
    "CREATE UNDO TABLESPACE more ADD DATAFILE 'more.ibu'",
    "CREATE USER app@'%' IDENTIFIED BY 'app'",
    "GRANT SELECT ON app.* TO app@'%'",
    "CREATE EVENT app.runs ON SCHEDULE EVERY 1 YEAR STARTS '2037-01-01' DO DO 1",
    "CREATE EVENT app.rests ON SCHEDULE EVERY 1 YEAR DISABLE DO DO 1",
    "INSTALL COMPONENT 'file://component_log_sink_json'",
];
/// These fail if the plugin is missing.
const OPTIONAL_ACCOUNTS: [&str; 2] = [
    "CREATE USER native@'%' IDENTIFIED WITH mysql_native_password BY 'x'",
    "CREATE USER 'debian-sys-maint'@localhost IDENTIFIED WITH auth_socket",
];
/// Counts the row if the full-text index finds it, and the accounts whose plugin is not active.
const PROBE: &str = "SELECT CONCAT((SELECT COUNT(*) FROM app.Notes WHERE MATCH (body) AGAINST ('dop')), ' ', \
    (SELECT COUNT(*) FROM mysql.user WHERE BINARY plugin NOT IN \
    (SELECT PLUGIN_NAME FROM information_schema.PLUGINS WHERE PLUGIN_STATUS = 'ACTIVE'))) LIMIT 1";

type Variables = BTreeMap<String, String>;

/// Opens a session that the generated global variables do not restrict.
async fn connect(socket: &Path) -> SqlClient {
    let mut root = SqlClient::connect_root(socket).await.expect("log in");
    let unlimited = "SET SESSION max_execution_time = 0, sql_select_limit = 1000000, sql_big_selects = 1, autocommit = 1";
    root.run_all(&[unlimited]).await;
    root
}

async fn variables(root: &mut SqlClient) -> Variables {
    let rows = root.rows("SHOW GLOBAL VARIABLES").await;
    let rows = rows.expect("list the variables").into_iter();
    rows.map(|row| (row[0].clone(), row[1].clone())).collect()
}

/// Returns another value for a switch or a number, or else the position of a value in an enumeration.
fn other_value(value: &str, random: &mut SplitMix64) -> String {
    match (value, value.parse::<u64>()) {
        ("ON", _) => "OFF".to_owned(),
        ("OFF", _) => "ON".to_owned(),
        (_, Ok(number)) if number >= 1 << 30 => (number / 2).to_string(),
        (_, Ok(number)) => (number * 2).max(1).to_string(),
        _ => random.below(3).to_string(),
    }
}

/// Starts a server in `dir`, and changes random variables with options and statements. Returns it and the changed values.
async fn generate_server(dir: &Path, random: &mut SplitMix64) -> (MysqldProcess, Variables) {
    const READ_ONLY_VARIABLE: u16 = 1238;
    let (installation, socket) = (mysql().await, dir.join("old.sock"));
    let layout = LAYOUTS.iter().filter(|_| random.below(3) == 0);
    let mut options = Vec::from_iter(layout.map(|it| it.replace("{}", &dir.to_string_lossy())));
    let mut server = initialize(&installation, dir, &options);
    server.start().await;
    let mut root = connect(&socket).await;
    root.run_all(&DATA).await;
    for statement in OPTIONAL_ACCOUNTS {
        let _ = root.run(statement).await;
    }
    let defaults = variables(&mut root).await;
    let names = Vec::from_iter(
        defaults
            .keys()
            .filter(|name| !UNCHANGED.iter().any(|it| name.starts_with(it))),
    );
    let (layout_count, mut statements) = (options.len(), Vec::new());
    let mut chosen = Vec::new();
    for _ in 0..VARIABLES_PER_SERVER {
        let name = names[random.below(names.len() as u64) as usize];
        chosen.push(name);
        let (value, is_text) = (
            other_value(&defaults[name], random),
            defaults[name].parse::<u64>().is_err(),
        );
        let is_switch = ["ON", "OFF"].contains(&value.as_str());
        match (
            root.run(&format!("SET GLOBAL {name} = {value}")).await,
            random.below(4),
        ) {
            (Ok(()), 0) => statements.push(format!("SET GLOBAL {name} = {value}")),
            (Ok(()), 1) => statements.push(format!("SET PERSIST {name} = {value}")),
            (Ok(()), 2) => statements.push(format!("SET PERSIST_ONLY {name} = {value}")),
            (Ok(()), _) => options.push(format!(
                "--loose-{name}={}",
                variables(&mut root).await[name]
            )),
            (
                Err(SqlError::Server {
                    code: READ_ONLY_VARIABLE,
                    ..
                }),
                _,
            ) if is_switch || !is_text => {
                options.push(format!("--loose-{name}={value}"));
            }
            (Err(_), _) => {}
        }
    }
    println!("{options:?}\n{statements:?}");
    shut_down(&mut server).await;
    server.command().args(&options[layout_count..]);
    server.start().await;
    let mut root = connect(&socket).await;
    for statement in statements {
        // Some values exclude each other.
        let _ = root.run(&statement).await;
    }
    let mut changed = variables(&mut root).await;
    // mysqld derives some defaults from other variables, and `quorate check` lists those that differ.
    changed.retain(|name, value| {
        chosen.contains(&name) && defaults.get(name) != Some(value) || has_option(&options, name)
    });
    (server, changed)
}

fn has_option(options: &[String], variable: &str) -> bool {
    let name = format!("--{}", variable.replace('_', "-"));
    options.iter().any(|it| it.split('=').next() == Some(&name))
}

fn initialize(installation: &MysqlInstallation, dir: &Path, layout: &[String]) -> MysqldProcess {
    for name in ["system", "redo", "undo", "doublewrite", "binlogs"] {
        std::fs::create_dir_all(dir.join(name)).expect("create a directory");
    }
    let prepare = || {
        let mut server =
            MysqldProcess::on_datadir(installation, &dir.join("data"), &dir.join("old.sock"), None);
        let port = format!("--port={}", free_ports(1)[0]);
        server.command().args(layout).args([
            &port,
            "--bind-address=127.0.0.1",
            "--mysqlx=OFF",
            "--secure-file-priv=NULL",
        ]);
        server
    };
    let mut initializer = prepare();
    let status = initializer.command().arg("--initialize-insecure").status();
    assert!(
        status.is_ok_and(|it| it.success()),
        "{}",
        initializer.error_log()
    );
    prepare()
}

async fn shut_down(server: &mut MysqldProcess) {
    connect(&server.socket).await.run_all(&["SHUTDOWN"]).await;
    server.child().wait().expect("wait for mysqld");
}

/// Runs `quorate init --from` with a first node that has this machine's name. Nothing connects to the nodes.
fn inspect(dir: &Path, socket: &Path) -> Value {
    write_follow_config(
        dir.join("old.toml"),
        &format!("[sql]\naddress = {socket:?}\nuser = 'root'"),
    );
    let name = checked_output(Command::new("uname").arg("-n"));
    let mut init = Command::new(BINARY);
    init.args(["init", "--json", "--from=old.toml"])
        .current_dir(dir);
    init.arg(format!("--hosts={},192.0.2.66,192.0.2.67", name.trim()));
    serde_json::from_str(&checked_output(&mut init)).expect("the report is JSON")
}

/// Runs the printed commands that copy the files, with `target` as the node's directory.
fn copy_files(report: &Value, target: &Path) {
    let lines = report["instructions"].as_str().expect("text").lines();
    let lines = lines
        .skip_while(|line| !line.contains("disable --now"))
        .skip(1);
    for line in lines.take_while(|line| !line.contains("chown")) {
        let command = line
            .trim_end_matches("&&")
            .replace("sudo ", "")
            .replace("/var/lib/quorate", &target.to_string_lossy());
        checked_output(Command::new("sh").args(["-ec", &command]));
    }
}

/// Replaces the node's `mysqld.extra` and `mysqld.buffer_pool` with the lines in `text` that assign them.
fn paste_options(config: &Path, text: &str) {
    let mut pasted = std::fs::read_to_string(config).expect("read the config file");
    for (key, end) in [("extra = [", "]\n"), ("buffer_pool = ", "\n")] {
        let assignment = |text: &str| {
            let start = text.find(key)?;
            Some(text[start..=start + text[start..].find(end)?].to_owned())
        };
        if let Some(new) = assignment(text) {
            pasted = pasted.replace(&assignment(&pasted).expect("the file has the key"), &new);
        }
    }
    std::fs::write(config, pasted).expect("write the config file");
}

/// Returns the errors of `quorate check`, after asserting that it has compared the node with the old server.
fn check_errors(config: &Path) -> String {
    let mut check = Command::new(BINARY);
    let output = check
        .args(["check", "--json", "--config"])
        .arg(config)
        .output();
    let report: Value =
        serde_json::from_slice(&output.expect("run the check").stdout).expect("JSON");
    let findings = report["findings"].as_array().expect("a list");
    let has_compared = |it: &Value| {
        it["severity"] != "warning" && it["advice"].to_string().contains("old-server.json")
    };
    assert!(findings.iter().any(has_compared), "{report:#}");
    let errors = findings.iter().filter(|it| it["severity"] == "error");
    errors.map(|it| format!("{}\n", it["problem"])).collect()
}

/// Moves a generated server into the cluster, and returns the result of [`PROBE`] on that server.
async fn adopt(cluster: &mut Cluster, random: &mut SplitMix64) -> String {
    let (old, config) = (cluster.dir.join("old"), cluster.node(NODE).config());
    let (mut server, changed) = generate_server(&old, random).await;
    let probe = connect(&server.socket)
        .await
        .value(PROBE)
        .await
        .expect(PROBE);
    let report = inspect(&old, &server.socket);
    shut_down(&mut server).await;
    copy_files(&report, &cluster.node(NODE).dir);
    let generated = old.join("cluster/node-1");
    paste_options(
        &config,
        &std::fs::read_to_string(generated.join("node.toml")).expect("read node.toml"),
    );
    std::fs::copy(
        generated.join("old-server.json"),
        config.with_file_name("old-server.json"),
    )
    .expect("copy the record");
    // The node must not need any of the old files.
    std::fs::rename(&old, old.with_extension("moved")).expect("move the old server away");
    cluster.start_all().await;

    let mut root = connect(&cluster.node(NODE).socket()).await;
    let (actual, announced) = (
        variables(&mut root).await,
        report["source"]["changed_options"].to_string(),
    );
    let is_surprise = |(name, value): &(&String, &String)| {
        !announced.contains(&format!("\"{name}\""))
            && !actual.get(*name).is_some_and(|it| is_same_value(value, it))
    };
    let surprises = Vec::from_iter(
        changed
            .iter()
            .filter(is_surprise)
            .map(|(name, value)| (name, value, actual.get(name))),
    );
    assert_eq!(
        (surprises, check_errors(&config)),
        (Vec::new(), String::new())
    );
    assert_eq!(root.value(PROBE).await.expect(PROBE), probe);
    probe
}

async fn check_reports_later_differences(cluster: &Cluster) {
    let changes = [
        (
            "SET GLOBAL div_precision_increment = 29",
            "div_precision_increment",
        ),
        ("REVOKE SELECT ON app.* FROM app@'%'", "is missing SELECT"),
        ("ALTER EVENT app.rests ENABLE", "rests"),
        ("ALTER EVENT app.runs DISABLE", "runs"),
        (
            "UNINSTALL COMPONENT 'file://component_log_sink_json'",
            "sink_json",
        ),
    ];
    let mut root = connect(&cluster.node(NODE).socket()).await;
    root.run_all(&changes.map(|(statement, _)| statement)).await;
    let errors = check_errors(&cluster.node(NODE).config());
    assert!(
        changes.iter().all(|(_, name)| errors.contains(name)),
        "{errors}"
    );
}

/// Restores a backup of `cluster` into a new one, whose only options are those that the restore has printed.
async fn restore(cluster: &Cluster, options: ClusterOptions) -> Cluster {
    let backups: PathBuf = cluster.dir.join("backups");
    let created = cluster
        .run_command(NODE, &["backup", "create", &backups.to_string_lossy()])
        .await;
    created.expect("take a backup");
    let mut restored = cluster.prepare_second("restored", options).await;
    let mut restore = Command::new(BINARY);
    restore.args(["restore", "--from"]).arg(backups);
    let output = restore
        .arg("--out")
        .arg(restored.node(NODE).dir.join("mysql"))
        .output();
    let output = output.expect("run the restore");
    assert!(output.status.success(), "{output:?}");
    paste_options(
        &restored.node(NODE).config(),
        &String::from_utf8_lossy(&output.stderr),
    );
    restored.start_all().await;
    restored
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_has_each_option_or_the_report_named_it() {
    let options = || ClusterOptions {
        nodes: 1,
        startup_timeout: TIMEOUT,
        ..ClusterOptions::default()
    };
    let (first, version): (_, Version) = (test_seed(1), mysql().await.version);
    for seed in first..first + SERVERS {
        println!("seed {seed} on MySQL {version}");
        let mut cluster = Cluster::prepare("generated-server", BINARY, options()).await;
        let probe = Box::pin(adopt(&mut cluster, &mut SplitMix64::new(seed))).await;
        let restored = Box::pin(restore(&cluster, options())).await;
        let mut root = connect(&restored.node(NODE).socket()).await;
        assert_eq!(root.value(PROBE).await.expect(PROBE), probe);
        restored.stop();
        if seed == first {
            check_reports_later_differences(&cluster).await;
        }
        cluster.stop();
    }
}
