//! Common MySQL connectors work through the proxy with all their features. After a switchover their
//! idle connections still work, and an open transaction can be retried on the same connection. The
//! proxy's memory use does not depend on the amount of data transferred.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_tests::{
    ClientScript, Cluster, Signal, assert_servers_equal, debian_packages, mysql, npm_install,
    python_with,
};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const PYTHON_PACKAGES: [&str; 4] = [
    "pymysql==1.2.4",
    "cryptography",
    "mysql-connector-python==26.10.0",
    "sqlalchemy==2.1.10",
];
const NODE_PACKAGE: &str = "mysql2@3.27.0";
const LARGE_MIB: u64 = 512;
const GROWTH_MAX_KIB: u64 = 64 << 10;

#[tokio::test(flavor = "multi_thread")]
async fn connectors_survive_a_switchover() {
    let commands = connector_commands().await;
    let clients = [mysql_client().await, mariadb_client().await];
    let (cluster, certs) = Cluster::start_with_session_migration("connectors", BINARY, "").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    let allowed = root.run("SET GLOBAL local_infile = ON").await;
    allowed.expect("failed to enable `local_infile`");
    cluster.wait_until_healthy(TIMEOUT).await;
    let client_node = cluster.others(primary)[0];
    let next = cluster.others(primary)[1];
    let port = cluster.node(client_node).ports.read_write.to_string();
    let ca = certs.path().join("certs/ca.pem");

    let mut scripts = Vec::new();
    for mut command in commands {
        scripts.push(ClientScript::start(command.arg(&port).arg(&ca)));
    }
    let mut terminals: Vec<_> = (1..)
        .zip(clients)
        .map(|(number, client)| InteractiveClient::open(client, number, &port, &ca))
        .collect();
    // Wait for the replicas to catch up, because a lagging replica is not promoted.
    assert_servers_equal(&cluster.sockets(), 4 * TIMEOUT).await;
    cluster.switch_over(next).await;
    for script in &mut scripts {
        script.send_line("again");
        script.wait_until_ready();
    }
    for terminal in &mut terminals {
        terminal.check_after_switchover();
    }
    for script in scripts {
        script.finish();
    }
    // Sessions also survive a crash of mysqld while its sidecar keeps running.
    cluster.node(next).signal_mysqld(Signal::KILL);
    cluster.wait_for_role(next, "repairing", "", TIMEOUT).await;
    for terminal in &mut terminals {
        assert_eq!(terminal.query("SELECT @@time_zone;"), "+05:00");
    }
    drop(terminals);
    cluster.wait_until_healthy(2 * TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    // Some connectors send an IP address in the TLS server name indication, which allows only host
    // names.
    let expected = ["Illegal SNI extension"];
    assert_eq!(cluster.unexpected_log_lines(&expected), [] as [String; 0]);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn large_transfers_need_little_memory() {
    let mysql = mysql().await;
    let (cluster, _certs) =
        Cluster::start_with_session_migration("connectors-large", BINARY, "").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    let allowed = root.run("SET GLOBAL local_infile = ON").await;
    allowed.expect("failed to enable `local_infile`");
    cluster.wait_until_healthy(TIMEOUT).await;
    let client_node = cluster.node(cluster.others(primary)[0]);
    let file = tempfile::NamedTempFile::new().expect("failed to create a temporary file");
    // No line of the file starts with the required prefix, so the file is transferred but no row is
    // stored.
    let load = format!(
        "CREATE TABLE IF NOT EXISTS large (a INT PRIMARY KEY); \
         LOAD DATA LOCAL INFILE '{}' INTO TABLE large LINES STARTING BY 'a'",
        file.path().display()
    );
    let transfer = |mib: u64| {
        let rows = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ";
        let rows = format!("{rows}{mib}) SELECT REPEAT('a', 1048575) FROM n");
        file.as_file()
            .set_len(mib << 20)
            .expect("failed to extend the temporary file");
        for (sql, expected_bytes) in [(&rows, mib << 20), (&load, 0)] {
            assert_client_output_size(
                mysql.tool("mysql"),
                client_node.ports.read_write,
                sql,
                expected_bytes,
            );
        }
    };
    let peaks = || {
        let nodes = cluster.nodes.values();
        nodes
            .map(|node| node.memory_kib("VmHWM"))
            .chain(
                cluster
                    .entry_proxy
                    .iter()
                    .map(|proxy| proxy.memory_kib("VmHWM")),
            )
            .collect::<Vec<_>>()
    };
    transfer(1);
    let before = peaks();
    transfer(LARGE_MIB);
    let after = peaks();
    println!(
        "peak memory of the sidecars in KiB, before and after transferring {LARGE_MIB} MiB in \
         each direction: {before:?}, {after:?}"
    );
    let growth = before
        .iter()
        .zip(&after)
        .map(|(before, after)| after - before);
    assert!(growth.max() < Some(GROWTH_MAX_KIB));
    cluster.stop();
}

/// Runs `sql` with the `mysql` command `client`, and asserts that it succeeds and prints
/// `expected_bytes` bytes.
fn assert_client_output_size(mut client: Command, port: u16, sql: &str, expected_bytes: u64) {
    client.args([
        "--no-defaults",
        "--quick",
        "--skip-column-names",
        "--local-infile=1",
    ]);
    client.args([
        "--host=127.0.0.1",
        "--user=app",
        "--password=app",
        "--database=app",
    ]);
    client.arg(format!("--port={port}"));
    client
        .arg(format!("--execute={sql}"))
        .stdout(Stdio::piped());
    let mut client = client.spawn().expect("failed to run the mysql client");
    let mut output = client
        .stdout
        .take()
        .expect("the child's stdout is not piped");
    let count = std::io::copy(&mut output, &mut std::io::sink())
        .expect("failed to read the client's output");
    assert!(
        client
            .wait()
            .expect("failed to wait for the child process")
            .success()
    );
    assert_eq!(count, expected_bytes);
}

/// Returns a command for each connector's test script. The caller appends the port and the CA
/// certificate's path.
async fn connector_commands() -> Vec<Command> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/connectors");
    let script = |interpreter: &OsStr, args: &[&str]| {
        let mut command = Command::new(interpreter);
        command.arg(dir.join(args[0])).args(&args[1..]);
        command
    };
    let python = python_with("sqlalchemy", &PYTHON_PACKAGES, "sqlalchemy").await;
    let python = python.as_os_str();
    let mut node = script("node".as_ref(), &["by_node.js"]);
    node.env(
        "NODE_PATH",
        npm_install(NODE_PACKAGE).await.join("node_modules"),
    );

    let tree = debian_packages("python3-mysqldb", &["python3-mysqldb"]).await;
    let mut mysqlclient = tree.tool("python3");
    mysqlclient.env("PYTHONHOME", tree.root().join("usr"));
    mysqlclient.arg(dir.join("by_python.py")).arg("mysqlclient");
    vec![
        script(python, &["by_python.py", "pymysql"]),
        script(python, &["by_python.py", "connector"]),
        script(python, &["by_sqlalchemy.py"]),
        mysqlclient,
        node,
        php_command(&dir.join("by_pdo.php")).await,
        build_go_client(&dir.join("by_go.go")).await,
    ]
}

async fn php_command(script: &Path) -> Command {
    let tree = debian_packages("php", &["php-cli", "php-mysql"]).await;
    let modules = std::fs::read_dir(tree.root().join("usr/lib/php"))
        .expect("failed to list PHP's library directory");
    let modules = modules
        .map(|entry| entry.expect("failed to read a directory entry").path())
        .find(|path| path.join("pdo_mysql.so").exists())
        .expect("found no PHP module directory with pdo_mysql.so");
    let mut php = tree.tool("php.default");
    php.arg("-n").args(["-d", "memory_limit=1G"]);
    for module in ["mysqlnd", "pdo", "pdo_mysql"] {
        let module = modules.join(module);
        php.arg("-d")
            .arg(format!("extension={}.so", module.display()));
    }
    php.arg(script);
    php
}

async fn build_go_client(source: &Path) -> Command {
    const PACKAGES: [&str; 2] = ["golang-go", "golang-github-go-sql-driver-mysql-dev"];
    let tree = debian_packages("golang", &PACKAGES).await;
    let binary = tree.root().join("by_go");
    let mut build = Command::new(tree.root().join("usr/lib/go/bin/go"));
    build.arg("build").arg("-o").arg(&binary).arg(source);
    build.env("GOROOT", tree.root().join("usr/lib/go"));
    build.env("GOPATH", tree.root().join("usr/share/gocode"));
    build.env("GOCACHE", tree.root().join("cache"));
    build.env("GO111MODULE", "off").env("CGO_ENABLED", "0");
    let output = build.output().expect("failed to run the Go compiler");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Command::new(binary)
}

async fn mysql_client() -> Command {
    let mut client = mysql().await.tool("mysql");
    client.args(["--no-defaults", "--ssl-mode=VERIFY_IDENTITY"]);
    client
}

async fn mariadb_client() -> Command {
    let tree = debian_packages("mariadb", &["mariadb-client-core"]).await;
    let mut client = tree.tool("mariadb");
    client.args(["--no-defaults", "--ssl-verify-server-cert"]);
    client
}

/// An interactive `mysql` or `mariadb` command-line client, driven through its standard input.
struct InteractiveClient {
    process: ClientScript,
    table: String,
}

impl InteractiveClient {
    fn open(client: Command, number: u32, port: &str, ca: &Path) -> Self {
        // Merge stderr into stdout, so that errors and results appear in order, as on a terminal.
        let mut shell = Command::new("sh");
        shell.args(["-c", "exec \"$@\" 2>&1", "sh"]);
        shell.arg(client.get_program()).args(client.get_args());
        let environment = client
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?)));
        shell.envs(environment);
        shell.args([
            "--force",
            "--unbuffered",
            "--skip-column-names",
            "--local-infile=1",
        ]);
        shell.args([
            "--host=127.0.0.1",
            "--user=app",
            "--password=app",
            "--database=app",
        ]);
        shell
            .arg(format!("--port={port}"))
            .arg(format!("--ssl-ca={}", ca.display()));
        let mut terminal = Self {
            process: ClientScript::spawn(&mut shell),
            table: format!("by_client_{number}"),
        };
        terminal.prepare_for_switchover();
        terminal
    }

    /// Runs the statements and returns the first line of output. Only the last statement may print
    /// anything.
    fn query(&mut self, statements: &str) -> String {
        self.process.send_line(statements);
        loop {
            let line = self.process.read_line();
            println!("{}: {line}", self.table);
            if !line.contains("password on the command line") {
                return line;
            }
        }
    }

    /// Asserts that the statement fails with this error code. Reads several lines, because
    /// MariaDB's client prints more than the error.
    fn assert_fails_with(&mut self, statement: &str, error: u16) {
        self.process
            .send_line(&format!("{statement} ROLLBACK; SELECT 'next';"));
        let lines = std::iter::repeat_with(|| self.process.read_line());
        let lines: Vec<_> = lines.take(10).take_while(|line| line != "next").collect();
        let expected = format!("ERROR {error} ");
        assert!(
            lines.iter().any(|line| line.starts_with(&expected)),
            "{lines:?}"
        );
    }

    /// Checks `LOAD DATA LOCAL` and error reporting, then sets a session variable and leaves a
    /// transaction open.
    fn prepare_for_switchover(&mut self) {
        let table = self.table.clone();
        self.process.send_line(&format!(
            "CREATE TABLE {table} (id INT PRIMARY KEY, v TEXT);"
        ));
        let file = std::env::temp_dir().join(&table);
        std::fs::write(&file, "1\tone\n2\ttwo\n")
            .expect("failed to write the input file for LOAD DATA");
        let load = format!(
            "LOAD DATA LOCAL INFILE '{}' INTO TABLE {table};",
            file.display()
        );
        assert_eq!(
            self.query(&format!("{load} SELECT COUNT(*) FROM {table};")),
            "2"
        );
        std::fs::remove_file(file).expect("failed to remove the input file for LOAD DATA");
        self.assert_fails_with("SELEKT 1;", 1064);
        let open = format!("SET time_zone = '+05:00'; BEGIN; INSERT INTO {table} VALUES (3, '');");
        assert_eq!(self.query(&format!("{open} SELECT @@time_zone;")), "+05:00");
    }

    /// Checks that the open transaction was rolled back and can be retried, and that the session
    /// variable survived.
    fn check_after_switchover(&mut self) {
        let insert = format!("INSERT INTO {} VALUES (3, 'again');", self.table);
        self.assert_fails_with(&insert, 1213);
        assert_eq!(
            self.query(&format!("BEGIN; {insert} COMMIT; SELECT @@time_zone;")),
            "+05:00"
        );
        let count = format!("SELECT COUNT(*) FROM {};", self.table);
        assert_eq!(self.query(&count), "3");
    }
}
