//! Runs the manual's pages on routine administration under continuous writes, on machines with host names and TLS.

use super::guide::{ADMIN_HOST, FIRST_DAY, GuideStep, Operator, parse_steps, section};

const SETTINGS: &str = include_str!("../../../docs/operations/change-settings.md");
const RESTART: &str = include_str!("../../../docs/operations/stop-and-restart.md");
const REPLACE: &str = include_str!("../../../docs/operations/replace-node.md");
const MEMBERSHIP: &str = include_str!("../../../docs/operations/membership.md");
const UNDO: &str = include_str!("../../../docs/operations/undo.md");
const HOSTS: [&str; 6] = [
    "db1.example",
    "db2.example",
    "db3.example",
    "db4.example",
    "db5.example",
    ADMIN_HOST,
];
const AS_APP: &str = "-- -u app -psecret shop -N -e";
const LOSE_MACHINE: &str =
    "systemctl disable --now quorate; rm -r /var/lib/quorate/* /etc/quorate/*";

fn steps(page: &str, title: &str) -> Vec<GuideStep> {
    parse_steps(section(page, title))
}

fn admin(operator: &Operator, commands: &str) -> String {
    operator.network.run_on(ADMIN_HOST, commands)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_run_as_written_and_lose_no_write() {
    let mut operator = Operator::boot("routine-tasks", &HOSTS).await;
    for title in [
        "Install",
        "Create the cluster",
        "Create an application account",
        "Take backups",
    ] {
        operator.follow(&steps(FIRST_DAY, title)).await;
    }
    admin(
        &operator,
        &format!(
            r#"quorate sql {AS_APP} 'CREATE TABLE written (id INT PRIMARY KEY)'
            (while [ ! -e stop ]; do
                id=$((${{id:-0}} + 1)); quorate sql {AS_APP} "INSERT INTO written VALUES ($id)" && echo $id >>acked; sleep 0.2
            done; touch stopped) >/dev/null 2>&1 &"#
        ),
    );
    operator
        .follow(&steps(SETTINGS, "Show or change a setting"))
        .await;
    for host in &HOSTS[..3] {
        let edit = r#"sed -i -e '/^node =/a auto_bootstrap = true' -e '/^port =/a extra = ["--back-log=77"]' /etc/quorate/node.toml"#;
        operator.network.run_on(host, edit);
    }
    operator
        .follow(&steps(RESTART, "Restart the cluster"))
        .await;
    admin(
        &operator,
        &format!(
            "quorate settings set wait_timeout 777; quorate sql {AS_APP} 'DELETE FROM customers'"
        ),
    );
    operator.follow(&parse_steps(UNDO)).await;

    let fingerprint = "cat /var/lib/quorate/quorate.pid; sha256sum /etc/quorate/*";
    let before = operator.network.run_on(HOSTS[0], fingerprint);
    replace_and_add_nodes(&mut operator).await;
    assert_eq!(operator.network.run_on(HOSTS[0], fingerprint), before);
    rejoin_with_outdated_peers(&operator);

    operator
        .wait_until(ADMIN_HOST, "touch stop; ls stopped")
        .await;
    let stored = admin(&operator, &format!("quorate sql {AS_APP} 'TABLE written'"));
    let acked = admin(&operator, "cat acked");
    let lost: Vec<_> = acked
        .lines()
        .filter(|id| !stored.lines().any(|row| row == *id))
        .collect();
    assert!(
        lost.is_empty() && acked.lines().count() > 50,
        "lost {lost:?} of {acked}"
    );
    admin(
        &operator,
        "quorate verify; quorate history | grep 'node 4 became a voter'",
    );
    operator.finish();
}

async fn replace_and_add_nodes(operator: &mut Operator) {
    for refused in [
        "db2.example",
        "db4.example --replace 2",
        "db4.example --replace 9",
    ] {
        admin(
            operator,
            &format!("! quorate add-node {refused} && [ ! -e cluster/node-4 ]"),
        );
    }
    operator.network.run_on(HOSTS[2], LOSE_MACHINE);
    operator.follow(&steps(REPLACE, "Same address")).await;
    operator.follow(&steps(REPLACE, "Verify")).await;

    operator.network.run_on(HOSTS[2], LOSE_MACHINE);
    let replacement = steps(REPLACE, "New address");
    // The first command can be repeated.
    operator.follow(&replacement[..1]).await;
    operator.follow(&replacement[..2]).await;
    operator.network.run_on(
        HOSTS[3],
        "sudo quorate install node-4 --no-start && sudo -u mysql timeout 60 quorate node --bootstrap 2>&1 | grep join_only",
    );
    operator.follow(&replacement[2..]).await;
    operator.follow(&steps(REPLACE, "Verify")).await;

    let addition = steps(&MEMBERSHIP.replace('4', "5"), "Add a node");
    assert_eq!((replacement.len(), addition.len()), (3, 3));
    operator.follow(&addition).await;
    operator.follow(&steps(MEMBERSHIP, "Verify")).await;
    operator.follow(&steps(MEMBERSHIP, "Remove a node")).await;
    let query = format!(
        "quorate sql --addr db5.example {AS_APP} 'SELECT @@server_id, @@back_log, @@global.wait_timeout'"
    );
    // If the removed node was the primary, node 5 may have succeeded it.
    if !admin(operator, &query).starts_with("5\t") {
        admin(operator, "quorate switchover --to 5");
    }
    let output = admin(operator, &query);
    assert!(output.ends_with("5\t77\t777\n"), "{output}");
}

/// Node 1 may bootstrap automatically, and none of the peers in its file exists any more.
fn rejoin_with_outdated_peers(operator: &Operator) {
    operator.network.run_on(
        HOSTS[0],
        "systemctl stop quorate; cd /var/lib/quorate; rm -r raft mysql; systemctl start quorate",
    );
    admin(operator, "quorate status --addr db5.example --wait 3m");
}
