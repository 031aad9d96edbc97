//! Tests the manual's installation procedure on three fresh machines with systemd.
//!
//! The test installs the Debian package, runs `quorate init` and the commands that it prints,
//! creates an account, adds a fourth machine and rotates the passwords. Each machine resolves its
//! own name to 127.0.1.1, as a default Debian installation does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::machine_lock;
use quorate_tests::{Cluster, ContainerNetwork, checked_output, eventually, messages, mysql};
use serde_json::Value;

use crate::BINARY;

const HOSTS: [&str; 3] = ["db1.example", "db2.example", "db3.example"];
/// The host that joins the cluster later.
const NEW_HOST: &str = "db4.example";
/// The startup timeout. It is long because all machines initialize their data directories on the
/// CPUs of a single host.
const START_TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_starts_under_systemd() {
    let _machine = machine_lock().await.expect("lock the machine");
    let dir = Cluster::test_dir("package");
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).expect("create the test directory");
    let package = build_package(&dir);
    let [first, second, third] = HOSTS;
    let mut network =
        ContainerNetwork::start(&dir, BINARY, &[first, second, third, NEW_HOST]).await;
    for host in HOSTS {
        install(&mut network, &package, host).await;
        let state = network.run_on(
            host,
            "systemctl is-enabled quorate || true; systemctl is-active quorate || true",
        );
        assert_eq!(
            state, "disabled\ninactive\n",
            "installing must not start the service"
        );
    }

    let output = network.run_local("quorate init --hosts db1.example,db2.example,db3.example");
    adjust_configs(&dir.join("cluster"));
    network.run_local(&commands_below(&output, messages::STEP_INSTALL));
    // The last commands bootstrap the cluster, and create an account.
    for host in [second, third, first] {
        let commands = commands_below(&output, &format!("On {host}"));
        let output = network.run_on(host, &format!("echo secret | {{ {commands}; }}"));
        println!("{host}:\n{output}");
    }
    wait_until_healthy(&network, "db1.example").await;
    let client = mysql().await.tool("mysql");
    network.add_wrapper("mysql", &client);
    run_sql(
        &network,
        "db2.example",
        "CREATE TABLE kept (id INT PRIMARY KEY); INSERT INTO kept VALUES (1)",
    );

    // Another node takes over, and the rebooted node rejoins automatically.
    network.reboot("db1.example").await;
    let failed_over = eventually(START_TIMEOUT, async || {
        read_status(&network, "db2.example").is_some_and(|status| status["primary"] != 1)
    });
    assert!(failed_over.await, "no other node took over");
    run_sql(&network, "db3.example", "INSERT INTO kept VALUES (2)");
    wait_until_healthy(&network, "db2.example").await;
    for host in HOSTS {
        let rows = run_sql(
            &network,
            host,
            "SELECT GROUP_CONCAT(id ORDER BY id) FROM kept",
        );
        assert_eq!(rows, "1,2\n", "{host}");
    }
    check_add_node(&mut network, &package).await;
    check_password_rotation(&network).await;
    check_package_upgrade(&network);
    check_drills(&network).await;
    check_reload(&network).await;
    check_package_removal(&network);
    network.stop();
    std::fs::remove_dir_all(dir).expect("remove the test directory");
}

async fn install(network: &mut ContainerNetwork, package: &Path, host: &str) {
    network.boot(host).await;
    network.copy_to(package, host);
    let installed = network.run_on(host, "apt-get install --yes ./quorate_*.deb && id mysql");
    assert!(installed.contains("(mysql)"), "{installed}");
}

/// Adds a fourth machine with the commands that `quorate init --add` prints, checks that clients
/// can verify the certificate of its port, and removes it again.
async fn check_add_node(network: &mut ContainerNetwork, package: &Path) {
    let output = network.run_local("quorate init --add db4.example --out cluster");
    println!("{output}");
    install(network, package, NEW_HOST).await;
    network.run_local(&commands_below(&output, messages::STEP_INSTALL));
    network.run_on(NEW_HOST, &commands_below(&output, "On db4.example"));
    network.run_local(&commands_below(&output, messages::STEP_PROMOTE));
    network.run_local(&commands_below(&output, messages::STEP_UPDATE_PEERS));
    for host in HOSTS {
        network.run_on(
            host,
            &commands_below(&output, "On db1.example, db2.example"),
        );
    }
    for host in HOSTS {
        let count_reloads = format!(
            "journalctl --unit quorate | grep --count '{}' || true",
            messages::CERTIFICATES_RELOADED
        );
        let reloaded = eventually(START_TIMEOUT, async || {
            network.run_on(host, &count_reloads) != "0\n"
        });
        assert!(reloaded.await, "{host} did not reload its certificates");
    }
    assert_eq!(
        run_sql(network, NEW_HOST, "SELECT COUNT(*) FROM kept"),
        "2\n"
    );
    let list = network.run_local("quorate members list --addr db4.example:7013 --certs cluster");
    let voters = list.lines().filter(|line| line.contains("voter"));
    assert_eq!(voters.count(), 4, "{list}");
    // Remove the node again, because four servers overload the test machine.
    network.run_local("quorate members remove --id 4 --addr db2.example:7013 --certs cluster");
    network.run_on(NEW_HOST, "systemctl disable --now quorate");
    network.run_local("mkdir gone && mv cluster/node-4 gone");
    wait_until_healthy(network, "db2.example").await;
}

/// Rotates the passwords with the commands that `quorate passwords new` prints.
async fn check_password_rotation(network: &ContainerNetwork) {
    let output = network.run_local("quorate passwords new --out cluster");
    println!("{output}");
    network.run_local(&commands_below(&output, messages::STEP_RUN_HERE));
    let primary_last = || {
        let status = read_status(network, "db2.example").expect("read the status");
        let primary = format!("db{}.example", status["primary"]);
        let mut hosts = HOSTS;
        hosts.sort_by_key(|host| *host == primary);
        hosts
    };
    for host in primary_last().into_iter().rev() {
        println!(
            "{}",
            network.run_on(
                host,
                &commands_below(&output, messages::STEP_ON_EACH_MACHINE)
            )
        );
    }
    network.run_on(
        "db2.example",
        &commands_below(&output, messages::STEP_ON_ANY_MACHINE),
    );
    let result = network.run_on(
        primary_last()[2],
        &commands_below(&output, messages::STEP_ON_PRIMARY),
    );
    assert!(result.contains(messages::OLD_PASSWORDS_DROPPED), "{result}");
    wait_until_healthy(network, "db2.example").await;
}

/// Builds the Debian package from the binary under test, and returns its path.
fn build_package(dir: &Path) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/quorate/debian/build");
    let binary = BINARY;
    let mut build = std::process::Command::new(script);
    build.args(["--program", binary, "--out"]).arg(dir);
    PathBuf::from(checked_output(&mut build).trim())
}

/// Adjusts the generated config files: the machines have MySQL in a nonstandard directory, and the
/// third one runs mysqld in a separate systemd unit.
fn adjust_configs(cluster: &Path) {
    for id in 1..=3 {
        let path = cluster.join(format!("node-{id}/node.toml"));
        let text = std::fs::read_to_string(&path).expect("read the config");
        let mysqld_lines = format!("port = 7015\nbinary = \"{}\"", ContainerNetwork::MYSQLD);
        let mut changed = text.replace("port = 7015", &mysqld_lines);
        if id == 3 {
            changed = changed.replace("# start = ", "start = ");
            assert!(changed.contains("\nstart = "), "{changed}");
        }
        assert_ne!(text, changed);
        std::fs::write(&path, changed).expect("write the config");
    }
}

/// Returns the indented commands below the first line of `output` that contains `heading`.
fn commands_below(output: &str, heading: &str) -> String {
    let below = output
        .lines()
        .skip_while(|line| !line.contains(heading))
        .skip(2);
    let commands: Vec<&str> = below.take_while(|line| line.starts_with("  ")).collect();
    assert!(
        !commands.is_empty(),
        "no commands below `{heading}` in\n{output}"
    );
    commands.join("\n")
}

fn read_status(network: &ContainerNetwork, host: &str) -> Option<Value> {
    let command = format!("quorate status --addr {host}:7013 --certs cluster --json || true");
    serde_json::from_str(&network.run_local(&command)).ok()
}

async fn wait_until_healthy(network: &ContainerNetwork, host: &str) {
    let mut last = None;
    let healthy = eventually(START_TIMEOUT, async || {
        last = read_status(network, host);
        last.as_ref().is_some_and(|status| status["survives"] == 1)
    });
    assert!(healthy.await, "the cluster is not healthy: {last:?}");
}

/// Runs statements through the read-write port of `host`. The client verifies the host name in the
/// certificate, which must succeed whichever node is the primary.
fn run_sql(network: &ContainerNetwork, host: &str, statements: &str) -> String {
    network.run_local(&format!(
        "mysql --host={host} --port=7010 --user=app --password=secret --batch --skip-column-names \
         --ssl-mode=VERIFY_IDENTITY --ssl-ca=cluster/ca.pem shop --execute='{statements}'"
    ))
}

/// Checks that reinstalling the package restarts neither the node nor mysqld, and that log rotation
/// works.
fn check_package_upgrade(network: &ContainerNetwork) {
    let show_pids = "systemctl show --property MainPID quorate quorate-mysqld";
    let before = network.run_on("db3.example", show_pids);
    assert!(
        !before.contains("MainPID=0"),
        "both units must be running: {before}"
    );
    network.run_on(
        "db3.example",
        "apt-get install --yes --reinstall ./quorate_*.deb",
    );
    assert_eq!(network.run_on("db3.example", show_pids), before);
    let rotated = "logrotate --force /etc/logrotate.d/quorate && ls /var/lib/quorate";
    let files = network.run_on("db2.example", rotated);
    assert!(files.contains("mysqld.log.1"), "{files}");
}

/// Runs each kind of drill on the primary's machine, with the files that `quorate init` generated.
/// The drills run as root, which the `partition` drill requires.
async fn check_drills(network: &ContainerNetwork) {
    let status = read_status(network, "db2.example").expect("read the status");
    let primary = status["primary"].as_u64().expect("there is a primary");
    let host = format!("db{primary}.example");
    let config_arg = "--config /etc/quorate/node.toml";
    network.run_on(
        &host,
        &format!(
            "sudo -u mysql quorate account {config_arg} --name drill --database drill \
             --password-file /etc/quorate/drill.password"
        ),
    );
    for fault in ["partition", "hang", "kill"] {
        let output = network.run_on(
            &host,
            &format!("quorate drill {fault} --for 2s {config_arg}"),
        );
        println!("{output}");
        assert!(
            output.contains(&format!("{}0", messages::DRILL_LOST)),
            "{output}"
        );
        wait_until_healthy(network, &host).await;
    }
}

/// Checks that `systemctl reload` never terminates the node, even before it has installed its
/// signal handlers, and that it reloads the certificates.
async fn check_reload(network: &ContainerNetwork) {
    let reload = "systemctl restart quorate
        for try in $(seq 20); do systemctl reload quorate; done
        systemctl show --property NRestarts --property ActiveState quorate";
    let state = network.run_on("db2.example", reload);
    assert_eq!(state, "NRestarts=0\nActiveState=active\n");
    wait_until_healthy(network, "db2.example").await;
    network.run_on("db2.example", "systemctl reload quorate");
    let count_reloads = format!(
        "journalctl --unit quorate --lines 9 | grep --count '{}' || true",
        messages::CERTIFICATES_RELOADED
    );
    let reloaded = eventually(START_TIMEOUT, async || {
        network.run_on("db2.example", &count_reloads) != "0\n"
    });
    assert!(reloaded.await, "the certificates were not reloaded");
}

/// Checks that removing the package stops mysqld and keeps the config file.
fn check_package_removal(network: &ContainerNetwork) {
    let remove = "apt-get remove --yes quorate >&2
        cat /proc/[0-9]*/cmdline | tr '\\0' '\\n' | grep -- '--[d]atadir=' || ls /etc/quorate/node.toml";
    let remaining = network.run_on("db3.example", remove);
    assert_eq!(
        remaining, "/etc/quorate/node.toml\n",
        "removal must stop mysqld and keep the config file"
    );
}
