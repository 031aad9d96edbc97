//! Runs the commands of the recovery runbooks on machines whose only MySQL is a download. Each test causes the
//! incident, follows the page, and checks the data.

use quorate_tests::debian_packages;

use super::guide::{
    ADMIN_HOST, CLUSTER_OPTIONS, FIRST_DAY, GuideStep, HOSTS, Operator, parse_steps, section,
};

const OFFSITE: &str = include_str!("../../../docs/operations/offsite-backups.md");
const RESTORE: &str = include_str!("../../../docs/operations/point-in-time-recovery.md");
const UNDO: &str = include_str!("../../../docs/operations/undo.md");
const REHEARSALS: &str = include_str!("../../../docs/operations/rehearsals.md");
const DISASTER: &str = include_str!("../../../docs/operations/disaster-recovery.md");
const SECURITY: &str = include_str!("../../../docs/operations/security.md");
const DEMO_DIR: &str = "~/.local/state/quorate/demo";
const ALL_CUSTOMERS: &str = "SELECT GROUP_CONCAT(name ORDER BY id) FROM customers";

/// Returns the steps of a section that are, or are not, meant for the demo. Passwords are typed into the commands,
/// because the test has no terminal.
fn steps(page: &str, title: &str, for_demo: bool) -> Vec<GuideStep> {
    let mut steps = parse_steps(section(page, title));
    steps.retain(|step| (step.machines == "demo") == for_demo);
    assert!(!steps.is_empty(), "`{title}` has no commands");
    for step in &mut steps {
        step.command = step.command.replace(" -p ", " -psecret ");
        if step.command.ends_with('&') {
            step.command = format!("{{ {} }} >/dev/null 2>&1", step.command);
        }
        if for_demo {
            step.command = format!("cd {DEMO_DIR}\n{}", step.command);
        }
    }
    steps
}

/// Splits `steps` before the first command that contains `text`.
fn split_before<'a>(steps: &'a [GuideStep], text: &str) -> (&'a [GuideStep], &'a [GuideStep]) {
    let index = steps.iter().position(|step| step.command.contains(text));
    steps.split_at(index.unwrap_or_else(|| panic!("no command contains `{text}`")))
}

fn run_as_app(operator: &Operator, statements: &str) -> String {
    let client = format!("quorate sql {CLUSTER_OPTIONS} -- -u app -psecret shop -N");
    let command = format!("{client} -e \"{statements}\"");
    let output = operator.network.run_on(ADMIN_HOST, &command);
    output.trim().to_owned()
}

fn run_as_root(operator: &Operator, host: &str, statements: &str) {
    let command = format!("sudo -u mysql quorate sql --local <<'END'\n{statements}\nEND");
    operator.network.run_on(host, &command);
}

/// Waits until all nodes are healthy, and asserts that the table has the rows `expected`.
fn assert_recovered(operator: &Operator, expected: &str) {
    let wait = format!("quorate status {CLUSTER_OPTIONS} --wait 5m");
    operator.network.run_on(ADMIN_HOST, &wait);
    assert_eq!(run_as_app(operator, ALL_CUSTOMERS), expected);
}

/// Waits until the status messages of this many nodes name `command`.
async fn wait_for_suggestion(operator: &Operator, nodes: usize, command: &str) {
    let count = format!("quorate status {CLUSTER_OPTIONS} | grep -c '^[1-3] .*{command}'");
    let condition = format!("[ $({count}) = {nodes} ]");
    operator.wait_until(ADMIN_HOST, &condition).await;
}

/// Kills a node's sidecar, and keeps systemd from restarting it. Its mysqld keeps running.
fn kill_sidecar(operator: &Operator, host: &str) {
    let commands = r"dir=/run/systemd/system/quorate.service.d; mkdir $dir
        printf '[Service]\nKillSignal=SIGKILL\n' >$dir/kill.conf; systemctl daemon-reload
        systemctl stop quorate; rm -r $dir; systemctl daemon-reload";
    operator.network.run_on(host, commands);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn package_runbooks_run_as_written() {
    let mut operator = Operator::boot("runbooks", &HOSTS).await;
    operator.follow(&steps(FIRST_DAY, "Install", false)).await;
    for host in HOSTS {
        operator.network.move_mysql_to_cache(host);
    }
    for title in [
        "Create the cluster",
        "Create an application account",
        "Take backups",
    ] {
        operator.follow(&steps(FIRST_DAY, title, false)).await;
    }
    fetch_offsite_copy(&mut operator).await;
    create_dba_account(&operator).await;
    recover_rows(&mut operator).await;
    restore_cluster(&mut operator).await;
    accept_errant_transactions(&mut operator).await;
    force_server(&mut operator).await;
    force_new_cluster(&mut operator).await;
    operator.finish();
}

/// Tests the units of the off-site copy, with a directory as the bucket. `backup::object_store` tests S3.
async fn fetch_offsite_copy(operator: &mut Operator) {
    let package = debian_packages("rclone", &["rclone"]).await;
    let rclone = package.root().join("usr/bin/rclone");
    operator.network.copy_to(&rclone, ADMIN_HOST);
    let prepare = "install rclone /usr/bin; install -d -o mysql /srv/bucket /srv/fetched
        umask 077; echo QUORATE_S3_BUCKET=:local:/srv/bucket >/etc/quorate/offsite.env";
    operator.network.run_on(ADMIN_HOST, prepare);
    let copy = steps(OFFSITE, "Copy backups to an object store", false);
    operator.follow(split_before(&copy, "journalctl").0).await;
    // Repeated starts would otherwise reach systemd's rate limit.
    let check =
        "systemctl reset-failed quorate-offsite-check; systemctl start quorate-offsite-check";
    operator.wait_until(ADMIN_HOST, check).await;

    let stop = format!(
        "systemctl stop quorate-offsite; {check} || true
        systemctl show --value --property Result quorate-offsite quorate-offsite-check | xargs"
    );
    let results = operator.network.run_on(ADMIN_HOST, &stop);
    assert_eq!(results, "success exit-code\n");

    operator
        .follow(split_before(&copy, "offsite fetch").1)
        .await;
    let verify = "sudo -u mysql quorate backup verify /srv/fetched";
    operator.network.run_on(ADMIN_HOST, verify);
}

async fn create_dba_account(operator: &Operator) {
    operator.make_node_1_primary().await;
    let create = &parse_steps(
        SECURITY
            .split_once("# Create a DBA account")
            .expect("no such section")
            .1,
    )[0]
    .command;
    operator
        .network
        .run_on(HOSTS[0], &format!("echo secret | {create}"));
    operator
        .network
        .run_on(HOSTS[1], "sudo quorate sql -- -u dba -psecret -e 'DO 1'");
    let as_dba = "quorate sql -- -u dba -psecret \
         -e 'CREATE DATABASE hr; CREATE USER clerk; GRANT SELECT ON hr.* TO clerk'";
    operator.network.run_on(ADMIN_HOST, as_dba);
}

async fn recover_rows(operator: &mut Operator) {
    // The runbook's target is a whole second, which must be later than the backup.
    run_as_app(operator, "DO SLEEP(2); DELETE FROM customers");
    operator
        .follow(&steps(RESTORE, "Prerequisites", false))
        .await;
    operator.follow(&parse_steps(UNDO)).await;
    assert_recovered(operator, "Ada,Grace");
}

async fn restore_cluster(operator: &mut Operator) {
    run_as_app(operator, "UPDATE customers SET name = 'wrong'");
    let recovery = steps(RESTORE, "Restore the whole cluster", false);
    operator.follow(&recovery).await;
    assert_recovered(operator, "Ada,Grace");
}

async fn accept_errant_transactions(operator: &mut Operator) {
    run_as_app(operator, "CREATE TABLE orders (id INT PRIMARY KEY)");
    for host in &HOSTS[..3] {
        let has_table = "sudo -u mysql quorate sql --local -- -e 'TABLE shop.orders'";
        operator.wait_until(host, has_table).await;
    }
    for host in &HOSTS[..3] {
        kill_sidecar(operator, host);
    }
    for (id, host) in (1..).zip(&HOSTS[..3]) {
        let errant_write = format!(
            "SET GLOBAL rpl_semi_sync_source_enabled = OFF, GLOBAL read_only = OFF;
             INSERT INTO shop.orders VALUES ({id}); SET GLOBAL super_read_only = ON;"
        );
        run_as_root(operator, host, &errant_write);
    }
    for host in &HOSTS[..3] {
        operator
            .network
            .run_on(host, "systemctl start --no-block quorate");
    }
    wait_for_suggestion(operator, 3, "recover --accept-errant").await;
    let recovery = steps(DISASTER, "Every server must be cloned", false);
    operator.follow(&recovery).await;
    assert_recovered(operator, "Ada,Grace");
    assert_eq!(run_as_app(operator, "TABLE orders"), "2");
    operator
        .network
        .run_on(HOSTS[0], "grep -F 'VALUES (1)' orders.sql");
}

async fn force_server(operator: &mut Operator) {
    operator.make_node_1_primary().await;
    // On the replicas, the second UPDATE scans the table and waits forever for the prepared transaction.
    let blocks_the_replicas = "USE shop; SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED;
        CREATE TABLE t (a INT, b INT); INSERT INTO t VALUES (1, 0), (2, 0);
        XA START 'x'; UPDATE t SET b = 1 WHERE a = 1; XA END 'x'; XA PREPARE 'x';
        UPDATE t SET b = 2 WHERE a = 2; XA COMMIT 'x'; INSERT INTO customers VALUES (3, 'Edsger');";
    run_as_root(operator, HOSTS[0], blocks_the_replicas);
    kill_sidecar(operator, HOSTS[0]);
    wait_for_suggestion(operator, 2, "recover --force-server").await;
    let recovery = steps(DISASTER, "No server can catch up", false);
    operator.follow(&recovery).await;
    operator.network.run_on(HOSTS[0], "systemctl start quorate");
    assert_recovered(operator, "Ada,Grace,Edsger");
}

async fn force_new_cluster(operator: &mut Operator) {
    // The first machine loses its disk, and the third one stands for a survivor that is not chosen.
    let lose_disk = "systemctl stop quorate; rm -r /var/lib/quorate/*";
    operator.network.run_on(HOSTS[0], lose_disk);
    operator.network.run_on(HOSTS[2], "systemctl stop quorate");
    let recovery = steps(DISASTER, "A majority is lost", false);
    let (before_backup, backup) = split_before(&recovery, "quorate-backup");
    operator.follow(before_backup).await;
    operator.network.run_on(HOSTS[0], "systemctl start quorate");
    assert_recovered(operator, "Ada,Grace,Edsger");
    operator.follow(backup).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demo_runbooks_run_as_written() {
    let mut operator = Operator::boot("runbooks-demo", &[ADMIN_HOST]).await;
    operator.follow(&steps(FIRST_DAY, "Install", false)).await;
    operator.network.move_mysql_to_cache(ADMIN_HOST);
    let start = "quorate demo >demo.log 2>&1 & echo $! >demo.pid";
    operator.network.run_on(ADMIN_HOST, start);
    let is_ready = format!("cd {DEMO_DIR}; ./quorate status --wait 5s; ./mysql -e 'DO 1'");
    operator.wait_until(ADMIN_HOST, &is_ready).await;
    let in_demo = |operator: &Operator, commands: &str| {
        let commands = format!("cd {DEMO_DIR}\n{commands}");
        operator.network.run_on(ADMIN_HOST, &commands)
    };
    let read_rows = format!("./mysql -N -e '{ALL_CUSTOMERS}'");
    for title in ["Take a backup, and make a mistake", "Restore the rows"] {
        operator.follow(&steps(REHEARSALS, title, true)).await;
    }
    assert_eq!(in_demo(&operator, &read_rows), "Ada\n");

    in_demo(
        &operator,
        "./mysql -e \"UPDATE customers SET name = 'wrong'\"",
    );
    let recovery = steps(REHEARSALS, "Restore the whole cluster", true);
    let (running, stopped) = split_before(&recovery, "mkdir old");
    operator.follow(running).await;
    operator.network.run_on(ADMIN_HOST, "kill $(cat demo.pid)");
    let has_exited = "! kill -0 $(cat demo.pid)";
    operator.wait_until(ADMIN_HOST, has_exited).await;
    operator.follow(stopped).await;
    assert_eq!(in_demo(&operator, &read_rows), "Ada\n");
    operator.finish();
}
