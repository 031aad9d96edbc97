//! The manual's installation on three new machines with systemd: the package, `quorate init` and the commands that it
//! prints, an account, a fourth machine and new passwords. Each machine resolves its own name to 127.0.1.1, as after a
//! Debian installation.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mysqld::machine_lock;
use quorate_tests::{Cluster, Network, checked_output, eventually, messages, mysql};
use serde_json::Value;

use crate::PROGRAM;

const HOSTS: [&str; 3] = ["db1.example", "db2.example", "db3.example"];
/// Comes later.
const NEW: &str = "db4.example";
/// Each makes a server's first data folder, on the processors of one.
const START_MAX: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_starts_under_systemd() {
    let _machine = machine_lock().await.expect("lock the machine");
    let folder = Cluster::story_folder("package");
    let _ = std::fs::remove_dir_all(&folder);
    std::fs::create_dir_all(&folder).expect("make the story's folder");
    let package = build_package(&folder);
    let [first, second, third] = HOSTS;
    let mut network = Network::start(&folder, PROGRAM, &[first, second, third, NEW]).await;
    for host in HOSTS {
        install(&mut network, &package, host).await;
        let runs = network.on(
            host,
            "systemctl is-enabled quorate || true; systemctl is-active quorate || true",
        );
        assert_eq!(runs, "disabled\ninactive\n", "installing starts nothing");
    }

    let said = network.here("quorate init --hosts db1.example,db2.example,db3.example");
    adapt(&folder.join("cluster"));
    network.here(&commands(&said, messages::STEP_INSTALL));
    for host in HOSTS {
        let commands = commands(&said, &format!("On {host}"));
        println!("{host}:\n{}", network.on(host, &commands));
    }
    wait_until_whole(&network, "db1.example").await;

    // The first node founded the cluster, so it is the primary.
    let account = commands(&said, messages::STEP_CREATE_ACCOUNT);
    network.on("db1.example", &format!("echo secret | {account}"));
    let client = mysql().await.tool("mysql");
    network.program("mysql", &client);
    sql(
        &network,
        "db2.example",
        "CREATE TABLE kept (id INT PRIMARY KEY); INSERT INTO kept VALUES (1)",
    );

    // Another node takes over, and the machine comes back by itself.
    network.reboot("db1.example").await;
    let moved = eventually(START_MAX, async || {
        status(&network, "db2.example").is_some_and(|status| status["primary"] != 1)
    });
    assert!(moved.await, "nobody took over");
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
    std::fs::remove_dir_all(folder).expect("remove the story's folder");
}

async fn install(network: &mut Network, package: &Path, host: &str) {
    network.boot(host).await;
    network.copy(package, host);
    let installed = network.on(host, "apt-get install --yes ./quorate_*.deb && id mysql");
    assert!(installed.contains("(mysql)"), "{installed}");
}

/// By the commands that `quorate init --add` prints. Clients can check its port, and all others.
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
        assert!(taken.await, "{host} shows the old certificate");
    }
    assert_eq!(sql(network, NEW, "SELECT COUNT(*) FROM kept"), "2\n");
    let list = network.here("quorate members list --addr db4.example:7013 --certs cluster");
    let voters = list.lines().filter(|line| line.contains("voter"));
    assert_eq!(voters.count(), 4, "{list}");
    // Four servers are much for this machine.
    network.here("quorate members remove --id 4 --addr db2.example:7013 --certs cluster");
    network.on(NEW, "systemctl disable --now quorate");
    network.here("mkdir gone && mv cluster/node-4 gone");
    wait_until_whole(network, "db2.example").await;
}

/// By the commands that `quorate passwords` prints.
async fn passwords_change(network: &Network) {
    let said = network.here("quorate passwords new --out cluster");
    println!("{said}");
    network.here(&commands(&said, messages::STEP_RUN_HERE));
    let primary_last = || {
        let status = status(network, "db2.example").expect("a status");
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

/// With the program under test, which is the product.
fn build_package(folder: &Path) -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/quorate/debian/build");
    let program = PROGRAM;
    let mut build = std::process::Command::new(script);
    build.args(["--program", program, "--out"]).arg(folder);
    PathBuf::from(checked_output(&mut build).trim())
}

/// The machines have their MySQL in a folder of its own. The third also runs it in its own unit.
fn adapt(cluster: &Path) {
    for id in 1..=3 {
        let path = cluster.join(format!("node-{id}/node.toml"));
        let text = std::fs::read_to_string(&path).expect("read a configuration");
        let program = format!("port = 7015\nprogram = \"{}\"", Network::MYSQLD);
        let mut changed = text.replace("port = 7015", &program);
        if id == 3 {
            changed = changed.replace("# start = ", "start = ");
            assert!(changed.contains("\nstart = "), "{changed}");
        }
        assert_ne!(text, changed);
        std::fs::write(&path, changed).expect("write a configuration");
    }
}

/// The indented lines below the first line that has these words.
fn commands(said: &str, heading: &str) -> String {
    let below = said
        .lines()
        .skip_while(|line| !line.contains(heading))
        .skip(2);
    let commands: Vec<&str> = below.take_while(|line| line.starts_with("  ")).collect();
    assert!(!commands.is_empty(), "nothing below `{heading}` in\n{said}");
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
    assert!(whole.await, "the cluster is not whole: {last:?}");
}

/// By the read-write port of a host, whose certificate must be right wherever the primary is.
fn sql(network: &Network, host: &str, statements: &str) -> String {
    network.here(&format!(
        "mysql --host={host} --port=7010 --user=app --password=secret --batch --skip-column-names \
         --ssl-mode=VERIFY_IDENTITY --ssl-ca=cluster/ca.pem shop --execute='{statements}'"
    ))
}

fn an_update_restarts_nothing(network: &Network) {
    let ids = "systemctl show --property MainPID quorate quorate-mysqld";
    let before = network.on("db3.example", ids);
    assert!(!before.contains("MainPID=0"), "two units run: {before}");
    network.on(
        "db3.example",
        "apt-get install --yes --reinstall ./quorate_*.deb",
    );
    assert_eq!(network.on("db3.example", ids), before);
    let rotated = "logrotate --force /etc/logrotate.d/quorate && ls /var/lib/quorate";
    let files = network.on("db2.example", rotated);
    assert!(files.contains("mysqld.log.1"), "{files}");
}

/// On the primary's machine, with what `quorate init` put there. A cut needs root.
async fn drills_hurt_nobody(network: &Network) {
    let status = status(network, "db2.example").expect("a status");
    let primary = status["primary"].as_u64().expect("a primary");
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

/// Also before the node has begun to listen to signals.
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
    assert!(reloaded.await, "the certificates are not read again");
}

fn a_removal_ends_all(network: &Network) {
    let remove = "apt-get remove --yes quorate >&2
        cat /proc/[0-9]*/cmdline | tr '\\0' '\\n' | grep -- '--[d]atadir=' || ls /etc/quorate/node.toml";
    let left = network.on("db3.example", remove);
    assert_eq!(left, "/etc/quorate/node.toml\n", "no server, and its files");
}
