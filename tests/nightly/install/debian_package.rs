//! Tests the manual's installation procedure on three fresh machines with systemd.
//!
//! The test installs the Debian package, runs `quorate init` and the commands that it prints,
//! creates an account, adds a fourth machine and rotates the passwords. Each machine resolves its
//! own name to 127.0.1.1, as a default Debian installation does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::machine_lock;
use quorate_tests::{Cluster, Network, checked_output, eventually, messages, mysql};
use serde_json::Value;

use crate::PROGRAM;

const HOSTS: [&str; 3] = ["db1.example", "db2.example", "db3.example"];
/// The host that joins the cluster later.
const NEW: &str = "db4.example";
/// The startup timeout. It is long because all machines initialize their data directories on the
/// CPUs of a single host.
const START_MAX: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_starts_under_systemd() {
    let _machine = machine_lock().await.expect("lock the machine");
    let folder = Cluster::story_folder("package");
    let _ = std::fs::remove_dir_all(&folder);
    std::fs::create_dir_all(&folder).expect("create the test directory");
    let package = build_package(&folder);
    let [first, second, third] = HOSTS;
    let mut network = Network::start(&folder, PROGRAM, &[first, second, third, NEW]).await;
    for host in HOSTS {
        install(&mut network, &package, host).await;
        let runs = network.on(
            host,
            "systemctl is-enabled quorate || true; systemctl is-active quorate || true",
        );
        assert_eq!(runs, "disabled\ninactive\n", "installing must not start the service");
    }

    let said = network.here("quorate init --hosts db1.example,db2.example,db3.example");
    adapt(&folder.join("cluster"));
    network.here(&commands(&said, messages::STEP_INSTALL));
    for host in HOSTS {
        let commands = commands(&said, &format!("On {host}"));
        println!("{host}:\n{}", network.on(host, &commands));
    }
    wait_until_whole(&network, "db1.example").await;

    // The first node bootstrapped the cluster, so it is the primary.
    let account = commands(&said, messages::STEP_CREATE_ACCOUNT);
    network.on("db1.example", &format!("echo secret | {account}"));
    let client = mysql().await.tool("mysql");
    network.program("mysql", &client);
    sql(
        &network,
        "db2.example",
        "CREATE TABLE kept (id INT PRIMARY KEY); INSERT INTO kept VALUES (1)",
    );

    // Another node takes over, and the rebooted node rejoins automatically.
    network.reboot("db1.example").await;
    let moved = eventually(START_MAX, async || {
        status(&network, "db2.example").is_some_and(|status| status["primary"] != 1)
    });
    assert!(moved.await, "no other node took over");
    sql(&network, "db3.example", "INSERT INTO kept VALUES (2)");
    wait_until_whole(&network, "db2.example").await;
    for host in HOSTS {
        let rows = sql(
            &network,
            host,
            "SELECT GROUP_CONCAT(id ORDER BY id) FROM kept",
        );
        assert_eq!(rows, "1,2\n", "{host}");
    }
    a_machine_joins(&mut network, &package).await;
    passwords_change(&network).await;
    an_update_restarts_nothing(&network);
    drills_hurt_nobody(&network).await;
    a_reload_ends_nothing(&network).await;
    a_removal_ends_all(&network);
    network.stop();
    std::fs::remove_dir_all(folder).expect("remove the test directory");
}

async fn install(network: &mut Network, package: &Path, host: &str) {
    network.boot(host).await;
    network.copy(package, host);
    let installed = network.on(host, "apt-get install --yes ./quorate_*.deb && id mysql");
    assert!(installed.contains("(mysql)"), "{installed}");
}

/// Adds a fourth machine with the commands that `quorate init --add` prints, checks that clients
/// can verify the certificate of its port, and removes it again.
async fn a_machine_joins(network: &mut Network, package: &Path) {
    let said = network.here("quorate init --add db4.example --out cluster");
    println!("{said}");
    install(network, package, NEW).await;
    network.here(&commands(&said, messages::STEP_INSTALL));
    network.on(NEW, &commands(&said, "On db4.example"));
    network.here(&commands(&said, messages::STEP_PROMOTE));
    network.here(&commands(&said, messages::STEP_UPDATE_PEERS));
    for host in HOSTS {
        network.on(host, &commands(&said, "On db1.example, db2.example"));
    }
    for host in HOSTS {
        let read = "journalctl --unit quorate | grep --count 'use the certificates' || true";
        let taken = eventually(START_MAX, async || network.on(host, read) != "0\n");
        assert!(taken.await, "{host} did not reload its certificates");
    }
    assert_eq!(sql(network, NEW, "SELECT COUNT(*) FROM kept"), "2\n");
    let list = network.here("quorate members list --addr db4.example:7013 --certs cluster");
    let voters = list.lines().filter(|line| line.contains("voter"));
    assert_eq!(voters.count(), 4, "{list}");
    // Remove the node again, because four servers overload the test machine.
    network.here("quorate members remove --id 4 --addr db2.example:7013 --certs cluster");
    network.on(NEW, "systemctl disable --now quorate");
    network.here("mkdir gone && mv cluster/node-4 gone");
    wait_until_whole(network, "db2.example").await;
}

/// Rotates the passwords with the commands that `quorate passwords new` prints.
async fn passwords_change(network: &Network) {
    let said = network.here("quorate passwords new --out cluster");
    println!("{said}");
    network.here(&commands(&said, messages::STEP_RUN_HERE));
    let primary_last = || {
        let status = status(network, "db2.example").expect("read the status");
        let primary = format!("db{}.example", status["primary"]);
        let mut hosts = HOSTS;
        hosts.sort_by_key(|host| *host == primary);
        hosts
    };
    for host in primary_last().into_iter().rev() {
        println!(
            "{}",
            network.on(host, &commands(&said, messages::STEP_ON_EACH_MACHINE))
        );
    }
    for host in primary_last() {
        network.on(host, &commands(&said, &format!("On {host}")));
    }
    let told = network.on(
        primary_last()[2],
        &commands(&said, messages::STEP_ON_PRIMARY),
    );
    assert!(told.contains(messages::OLD_PASSWORDS_DROPPED), "{told}");
    wait_until_whole(network, "db2.example").await;
}

/// Builds the Debian package from the binary under test, and returns its path.
fn build_package(folder: &Path) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/quorate/debian/build");
    let program = PROGRAM;
    let mut build = std::process::Command::new(script);
    build.args(["--program", program, "--out"]).arg(folder);
    PathBuf::from(checked_output(&mut build).trim())
}

/// Adjusts the generated config files: the machines have MySQL in a nonstandard directory, and the
/// third one runs mysqld in a separate systemd unit.
fn adapt(cluster: &Path) {
    for id in 1..=3 {
        let path = cluster.join(format!("node-{id}/node.toml"));
        let text = std::fs::read_to_string(&path).expect("read the config");
        let program = format!("port = 7015\nprogram = \"{}\"", Network::MYSQLD);
        let mut changed = text.replace("port = 7015", &program);
        if id == 3 {
            changed = changed.replace("# start = ", "start = ");
            assert!(changed.contains("\nstart = "), "{changed}");
        }
        assert_ne!(text, changed);
        std::fs::write(&path, changed).expect("write the config");
    }
}

/// Returns the indented commands below the first line of `said` that contains `heading`.
fn commands(said: &str, heading: &str) -> String {
    let below = said
        .lines()
        .skip_while(|line| !line.contains(heading))
        .skip(2);
    let commands: Vec<&str> = below.take_while(|line| line.starts_with("  ")).collect();
    assert!(!commands.is_empty(), "no commands below `{heading}` in\n{said}");
    commands.join("\n")
}

fn status(network: &Network, host: &str) -> Option<Value> {
    let ask = format!("quorate status --addr {host}:7013 --certs cluster --json || true");
    serde_json::from_str(&network.here(&ask)).ok()
}

async fn wait_until_whole(network: &Network, host: &str) {
    let mut last = None;
    let whole = eventually(START_MAX, async || {
        last = status(network, host);
        last.as_ref().is_some_and(|status| status["survives"] == 1)
    });
    assert!(whole.await, "the cluster is not healthy: {last:?}");
}

/// Runs statements through the read-write port of `host`. The client verifies the host name in the
/// certificate, which must succeed whichever node is the primary.
fn sql(network: &Network, host: &str, statements: &str) -> String {
    network.here(&format!(
        "mysql --host={host} --port=7010 --user=app --password=secret --batch --skip-column-names \
         --ssl-mode=VERIFY_IDENTITY --ssl-ca=cluster/ca.pem shop --execute='{statements}'"
    ))
}

/// Checks that reinstalling the package restarts neither the node nor mysqld, and that log rotation
/// works.
fn an_update_restarts_nothing(network: &Network) {
    let ids = "systemctl show --property MainPID quorate quorate-mysqld";
    let before = network.on("db3.example", ids);
    assert!(!before.contains("MainPID=0"), "both units must be running: {before}");
    network.on(
        "db3.example",
        "apt-get install --yes --reinstall ./quorate_*.deb",
    );
    assert_eq!(network.on("db3.example", ids), before);
    let rotated = "logrotate --force /etc/logrotate.d/quorate && ls /var/lib/quorate";
    let files = network.on("db2.example", rotated);
    assert!(files.contains("mysqld.log.1"), "{files}");
}

/// Runs each kind of drill on the primary's machine, with the files that `quorate init` generated.
/// The drills run as root, which the `cut` drill requires.
async fn drills_hurt_nobody(network: &Network) {
    let status = status(network, "db2.example").expect("read the status");
    let primary = status["primary"].as_u64().expect("there is a primary");
    let host = format!("db{primary}.example");
    let of_the_node = "--config /etc/quorate/node.toml";
    network.on(
        &host,
        &format!(
            "sudo -u mysql quorate account {of_the_node} --name drill --database drill \
             --password-file /etc/quorate/drill.password"
        ),
    );
    for how in ["cut", "hang", "kill"] {
        let said = network.on(
            &host,
            &format!("quorate drill {how} --for 2s {of_the_node}"),
        );
        println!("{said}");
        assert!(
            said.contains(&format!("{}0", messages::DRILL_LOST)),
            "{said}"
        );
        wait_until_whole(network, &host).await;
    }
}

/// Checks that `systemctl reload` never terminates the node, even before it has installed its
/// signal handlers, and that it reloads the certificates.
async fn a_reload_ends_nothing(network: &Network) {
    let reload = "systemctl restart quorate
        for try in $(seq 20); do systemctl reload quorate; done
        systemctl show --property NRestarts --property ActiveState quorate";
    let state = network.on("db2.example", reload);
    assert_eq!(state, "NRestarts=0\nActiveState=active\n");
    wait_until_whole(network, "db2.example").await;
    network.on("db2.example", "systemctl reload quorate");
    let read = "journalctl --unit quorate --lines 9 | grep --count 'use the certificates' || true";
    let reloaded = eventually(START_MAX, async || network.on("db2.example", read) != "0\n");
    assert!(reloaded.await, "the certificates were not reloaded");
}

/// Checks that removing the package stops mysqld and keeps the config file.
fn a_removal_ends_all(network: &Network) {
    let remove = "apt-get remove --yes quorate >&2
        cat /proc/[0-9]*/cmdline | tr '\\0' '\\n' | grep -- '--[d]atadir=' || ls /etc/quorate/node.toml";
    let left = network.on("db3.example", remove);
    assert_eq!(left, "/etc/quorate/node.toml\n", "removal must stop mysqld and keep the config file");
}
