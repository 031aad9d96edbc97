//! The recommended paths, with the manual's own commands: a new cluster with a proxy, and the adoption of a server on
//! which WordPress runs.

use std::path::Path;
use std::process::Command;

use quorate_tests::debian_packages;
use tokio::time::Instant;

use super::guide::{ADMIN_HOST, FIRST_DAY, GuideStep, HOSTS, Operator, parse_steps, section};
use crate::runtimes::wordpress;

const INSTALL: &str = include_str!("../../../docs/getting-started/install.md");
pub(super) const MIGRATION: &str = include_str!("../../../docs/operations/migration.md");
const RESTART: &str = include_str!("../../../docs/operations/stop-and-restart.md");
const SCHEMA_CHANGE: &str = include_str!("../../../docs/operations/online-schema-change.md");
const SECURITY: &str = include_str!("../../../docs/operations/security.md");
const UNDO: &str = include_str!("../../../docs/operations/undo.md");
const DB1: &str = HOSTS[0];
/// Runs a query with WordPress's account, through the socket that it uses.
const QUERY: &str = "MYSQL_PWD=blog mysql -S /run/mysqld/mysqld.sock -u wordpress wordpress -Ne";
/// The answers of a server that has kept its options and its time zone.
const BEHAVIOUR: &str = "SELECT FROM_UNIXTIME(1782900000), FROM_UNIXTIME(1767225600), @@global.sql_mode, \
    @@collation_server, @@max_allowed_packet, @@global.wait_timeout, @@sort_buffer_size, @@long_query_time, @@lc_time_names";

pub(super) fn steps(page: &str, title: &str) -> Vec<GuideStep> {
    parse_steps(section(page, title))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_through_a_proxy_takes_twelve_commands() {
    let hosts = [DB1, HOSTS[1], HOSTS[2], "app.example", ADMIN_HOST];
    let mut operator = Operator::boot("short-install", &hosts).await;
    operator.follow(&steps(FIRST_DAY, "Install")).await;
    let steps = steps(
        &INSTALL.replace("10.0.0.", "10.21.0."),
        "Start a cluster and a proxy",
    );
    assert!(steps.len() <= 12, "{steps:?}");
    operator.follow(&steps).await;
    let run = |host, commands| operator.network.run_on(host, commands);
    let edit = "echo '# edited' >>/etc/quorate/node.toml; quorate install node-1 --bootstrap";
    assert!(run(DB1, edit).contains("Kept /etc/quorate/node.toml"));
    run(HOSTS[1], "! quorate install node-2 --bootstrap");

    // An empty first node waits for its stopped peers, and then joins their cluster.
    let cluster_id = "quorate status --wait 3m --json | grep -o '\"cluster\":\"[0-9a-f]*'";
    let before = run(ADMIN_HOST, cluster_id);
    for host in &HOSTS[..3] {
        run(host, "systemctl stop quorate");
    }
    let reinstall = "rm -r /var/lib/quorate/*; quorate install node-1 --bootstrap";
    assert!(run(DB1, reinstall).contains("once all other nodes"));
    for host in &HOSTS[1..3] {
        run(host, "systemctl start --no-block quorate");
    }
    assert_eq!(run(ADMIN_HOST, cluster_id), before);
    operator.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adopted_wordpress_keeps_exact_rows_through_daily_work() {
    let mut operator = Operator::boot("journey", &HOSTS).await;
    operator.follow(&steps(FIRST_DAY, "Install")).await;
    start_old_server(&operator);
    install_wordpress(&operator).await;
    let on_db1 = |operator: &Operator, commands: &str| operator.network.run_on(DB1, commands);
    let behaviour = format!("{QUERY} '{BEHAVIOUR}'");
    let (before, config) = (
        on_db1(&operator, &behaviour),
        on_db1(&operator, "cat journey/wp-config.php"),
    );
    assert!(before.starts_with("2026-07-01 12:00:00"), "{before}");

    move_the_data(&mut operator).await;
    operator.follow(&steps(MIGRATION, "Verify")).await;
    assert_eq!(on_db1(&operator, &behaviour), before);
    on_db1(
        &operator,
        "(n=0; while [ ! -e stop ]; do n=$((n + 1)); ./php journey/request.php post-$n >>acked || true; done; touch stopped) \
         >/dev/null 2>&1 &",
    );
    Box::pin(do_daily_work(&mut operator)).await;
    // The account must also work when the proxy's own machine has the primary.
    operator.make_node_1_primary().await;
    operator.wait_until(DB1, "touch stop; ls stopped").await;

    assert_eq!(on_db1(&operator, &behaviour), before);
    assert_eq!(on_db1(&operator, "cat journey/wp-config.php"), config);
    let posts = "SELECT post_title FROM wp_posts WHERE post_content = \"Grüße 🌍\" ORDER BY ID";
    let stored = on_db1(
        &operator,
        &format!("{QUERY} '{posts}' --default-character-set=utf8mb4"),
    );
    let acked = on_db1(&operator, "grep '^post-\\|^early' acked");
    assert!(acked.lines().count() > 30, "{acked}");
    assert_eq!(stored, acked);
    on_db1(&operator, "quorate status --wait 3m; quorate verify");
    operator.network.reboot(DB1).await;
    operator.wait_until(DB1, &behaviour).await;

    on_db1(&operator, "quorate status --wait 3m");
    operator.make_node_1_primary().await;
    let page = MIGRATION.replace("-u root -p ", "-u root -psecret ");
    operator
        .follow(&steps(&page, "Return to standalone MySQL"))
        .await;
    assert_eq!(on_db1(&operator, &behaviour), before);
    on_db1(&operator, "./php journey/request.php post-0 >>acked");
    let stored = format!("{QUERY} '{posts}' --default-character-set=utf8mb4");
    assert_eq!(on_db1(&operator, &stored), acked + "post-0\n");
    operator.finish();
}

/// Inspects the old server on the first machine, and moves it into a cluster.
pub(super) async fn move_the_data(operator: &mut Operator) {
    let page = MIGRATION.replace("-u root -p <", "-u root -psecret <");
    operator.follow(&steps(&page, "Inspect the server")).await;
    let steps = steps(&page, "Move the data");
    let stop = steps
        .iter()
        .position(|it| it.command.contains("disable --now"));
    let (preparation, downtime) = steps.split_at(stop.expect("a step stops the server"));
    operator.follow(preparation).await;
    let started = Instant::now();
    operator.follow(downtime).await;
    println!("the downtime lasted at most {:.1?}", started.elapsed());
}

/// Creates a blog that has two posts.
async fn install_wordpress(operator: &Operator) {
    let php = wordpress().await;
    let tree = debian_packages("wordpress", &["php-cli", "php-mysql", "wordpress"]).await;
    operator.network.copy_to(tree.root(), DB1);
    let (root, php) = (tree.root().display(), command_line(&php));
    let script = format!(
        r#"mkdir -p "$(dirname {root})"; ln -s "$PWD/wordpress" {root}
        echo '#!/bin/sh
        exec {php} -d mysqli.default_socket=/run/mysqld/mysqld.sock "$@"' >php; chmod +x php
        ./php journey/request.php install
        for title in early-1 early-2; do ./php journey/request.php $title >>acked; done"#
    );
    operator.network.run_on(DB1, &script);
}

/// Starts a plain server in Berlin on the first machine, with a root password and an account for WordPress.
pub(super) fn start_old_server(operator: &Operator) {
    let network = &operator.network;
    network.copy_to(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/journey"),
        DB1,
    );
    let script = r#"ln -sf /usr/share/zoneinfo/Europe/Berlin /etc/localtime
        cp journey/my.cnf /etc; cp journey/mysql.service /etc/systemd/system
        install -d -o mysql -g mysql /var/lib/mysql
        mysqld --initialize-insecure; systemctl enable --now mysql
        mysql -S /run/mysqld/mysqld.sock -e "CREATE DATABASE wordpress;
            CREATE USER wordpress@localhost IDENTIFIED BY 'blog'; GRANT ALL ON wordpress.* TO wordpress@localhost;
            ALTER USER root@localhost IDENTIFIED BY 'secret'"
        printf '[client]\nsocket = /run/mysqld/mysqld.sock\n' >>/etc/my.cnf
        printf '[sql]\naddress = "/run/mysqld/mysqld.sock"\nuser = "root"\npassword = "secret"\n' >old.toml; chmod 600 old.toml"#;
    network.run_on(DB1, script);
    // The administrator works on this machine, and needs the key that all nodes accept.
    let key = network.run_on(ADMIN_HOST, "cat .ssh/id_ed25519");
    let install_key =
        "umask 77; cat >.ssh/id_ed25519; echo 'StrictHostKeyChecking accept-new' >.ssh/config";
    assert!(
        network
            .run_with_input(DB1, install_key, &key)
            .status
            .success()
    );
}

fn command_line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    words.join(" ")
}

/// Changes a table, crashes the primary, undoes a mistake and restarts the cluster.
async fn do_daily_work(operator: &mut Operator) {
    let dba = SECURITY.replace(
        "quorate account --dba",
        "quorate account --dba --user root --user-password-file /tmp/root",
    );
    let password = "install -o mysql -m 600 <(echo secret) /tmp/root";
    operator.network.run_on(DB1, password);
    operator
        .network
        .run_on(ADMIN_HOST, "scp -r db1.example:cluster .");
    operator.follow(&parse_steps(&dba)[..1]).await;
    let remote = "printf 'secret\\nother\\n' | quorate account --user dba";
    operator.network.run_on(
        ADMIN_HOST,
        &format!("{remote} --name shop --database shop; {remote} --dba --name deputy"),
    );
    operator.follow(&steps(FIRST_DAY, "Take backups")).await;

    let change = SCHEMA_CHANGE
        .replace("shop.orders", "wordpress.wp_posts")
        .replace(
            "MODIFY id BIGINT, ADD INDEX (customer)",
            "MODIFY menu_order BIGINT NOT NULL DEFAULT 0, ADD INDEX (post_modified)",
        );
    operator.follow(&steps(&change, "Steps")[1..2]).await;
    operator.make_node_1_primary().await;
    let crash = "cd /var/lib/quorate; kill -9 $(cat quorate.pid mysqld.pid)";
    operator.network.run_on(DB1, crash);
    operator
        .network
        .run_on(HOSTS[1], "quorate status --wait 3m");

    let mistake = "DELETE FROM wp_posts WHERE post_title LIKE \"early-%\"";
    operator
        .network
        .run_on(DB1, &format!("{QUERY} '{mistake}'"));
    let undo = UNDO.replace("shop.customers", "wordpress.wp_posts");
    let mut undo = parse_steps(&undo.replace("--user app", "--user dba"));
    undo.retain(|step| !step.command.contains("SELECT *"));
    operator.follow(&undo).await;
    operator
        .follow(&steps(RESTART, "Restart the cluster"))
        .await;
}
