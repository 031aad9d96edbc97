//! Accounts that lock after one failed login are altered, renamed or dropped while their sessions
//! are open. Session migration must not try outdated credentials, which would lock the account.

use std::time::Duration;

use quorate_mysqld::Installation;
use quorate_tests::{Cluster, Sql, can_log_in, messages, mysql};
use quorate_types::NodeId;

use crate::PROGRAM;

const SOON: Duration = Duration::from_secs(30);
const SESSIONS: usize = 4;
const TERMS: &str = "FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME 1";

/// A change to an account whose initial password is `old`, and the expected effect on its sessions.
struct Change {
    user: &'static str,
    statements: &'static [&'static str],
    /// Whether the account's open sessions survive a switchover after the change.
    goes_on: bool,
    /// A statement that makes the account usable again, if the change locked its clients out.
    afterwards: Option<&'static str>,
    /// The user name and password that must work at the end of the test.
    right: (&'static str, &'static str),
}

const CHANGES: [Change; 11] = [
    Change {
        user: "untouched",
        statements: &[],
        goes_on: true,
        afterwards: None,
        right: ("untouched", "old"),
    },
    Change {
        user: "altered",
        statements: &["ALTER USER altered IDENTIFIED BY 'new'"],
        goes_on: false,
        afterwards: None,
        right: ("altered", "new"),
    },
    Change {
        user: "assigned",
        statements: &["SET PASSWORD FOR assigned = 'new'"],
        goes_on: false,
        afterwards: None,
        right: ("assigned", "new"),
    },
    Change {
        user: "dropped",
        statements: &[
            "DROP USER dropped",
            "CREATE USER dropped IDENTIFIED BY 'new' FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME 1",
        ],
        goes_on: false,
        afterwards: None,
        right: ("dropped", "new"),
    },
    Change {
        user: "renamed",
        statements: &[
            "RENAME USER renamed TO other",
            "CREATE USER renamed IDENTIFIED BY 'new' FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME 1",
        ],
        goes_on: false,
        afterwards: None,
        right: ("renamed", "new"),
    },
    Change {
        user: "shut",
        statements: &["ALTER USER shut ACCOUNT LOCK"],
        goes_on: false,
        afterwards: Some("ALTER USER shut ACCOUNT UNLOCK"),
        right: ("shut", "old"),
    },
    Change {
        user: "expired",
        statements: &["ALTER USER expired PASSWORD EXPIRE"],
        goes_on: false,
        afterwards: Some("ALTER USER expired IDENTIFIED BY 'new'"),
        right: ("expired", "new"),
    },
    Change {
        user: "retained",
        statements: &["ALTER USER retained IDENTIFIED BY 'new' RETAIN CURRENT PASSWORD"],
        goes_on: true,
        afterwards: None,
        right: ("retained", "new"),
    },
    Change {
        user: "discarded",
        statements: &[
            "ALTER USER discarded IDENTIFIED BY 'new' RETAIN CURRENT PASSWORD",
            "ALTER USER discarded DISCARD OLD PASSWORD",
        ],
        goes_on: false,
        afterwards: None,
        right: ("discarded", "new"),
    },
    Change {
        user: "replugged",
        statements: &["ALTER USER replugged IDENTIFIED WITH sha256_password BY 'old'"],
        goes_on: false,
        afterwards: None,
        right: ("replugged", "old"),
    },
    // The proxy connects to mysqld from the same host, so its clients now match this more specific
    // account.
    Change {
        user: "shadowed",
        statements: &[
            "CREATE USER shadowed@'127.0.0.1' IDENTIFIED BY 'new' FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME 1",
        ],
        goes_on: false,
        afterwards: None,
        right: ("shadowed", "new"),
    },
];

#[tokio::test(flavor = "multi_thread")]
async fn session_migration_never_locks_a_changed_account() {
    let mysql = mysql().await;
    let (cluster, _certs) =
        Cluster::start_with_session_migration("changed-accounts", PROGRAM, "").await;
    let primary = cluster.wait_for_primary(SOON).await;
    let [home, next] = cluster.others(primary)[..] else {
        panic!("expected a cluster of three nodes");
    };
    let ports = cluster.node(home).ports;
    let mut root = cluster.node(primary).root().await;
    let mut sessions = Vec::new();
    for change in &CHANGES {
        let user = change.user;
        let create = format!("CREATE USER {user} IDENTIFIED BY 'old' {TERMS}");
        root.run(&create).await.expect("failed to create the account");
        // The proxy learns the password from this TLS login. The sessions below do not use TLS.
        let shown = can_log_in(&mysql, (user, "old"), ports.read_write, "REQUIRED");
        assert!(shown, "{user}");
        for _ in 0..SESSIONS {
            let session = Sql::port_as(ports.read_write, user, Some("old"), None).await;
            sessions.push((change, session.expect(user)));
        }
    }
    cluster.wait_until_whole(SOON).await;

    for statement in CHANGES.iter().flat_map(|change| change.statements) {
        root.run(statement).await.expect(statement);
    }
    // A new login makes the proxy present all passwords that it knows to the replicas, which must
    // not lock an account.
    assert!(can_log_in(
        &mysql,
        ("app", "app"),
        ports.read_write,
        "REQUIRED"
    ));
    cluster.switch_over(next).await;
    let sessions = sessions.into_iter();
    let ends: Vec<_> = sessions
        .map(|(change, session)| tokio::spawn(goes_on_or_ends(change, session)))
        .collect();
    for end in ends {
        end.await.expect("a session was not migrated or closed as documented");
    }
    cluster.wait_until_whole(SOON).await;

    // After the flush, mysqld requires the cleartext password again, which clients without TLS do
    // not send.
    for node in cluster.nodes.values() {
        let flushed = node.root().await.run("FLUSH LOCAL PRIVILEGES").await;
        flushed.expect("failed to flush the password cache");
    }
    for port in [ports.read_write, ports.read_only] {
        assert!(can_log_in(&mysql, ("untouched", "old"), port, "DISABLED"));
    }
    who_is_right_gets_in(&cluster, &mysql, next).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

async fn goes_on_or_ends(change: &Change, mut session: Sql) {
    let answer = session.run("DO 1").await;
    assert_eq!(
        answer.is_ok(),
        change.goes_on,
        "{}: {answer:?}",
        change.user
    );
    if let Err(error) = answer {
        println!("{}: {error}", change.user);
        assert!(error.to_string().contains(messages::SESSION_NOT_MIGRATED));
    }
}

/// Asserts that the final credentials of each account work on every mysqld and through every proxy
/// port.
async fn who_is_right_gets_in(cluster: &Cluster, mysql: &Installation, primary: NodeId) {
    let mut root = cluster.node(primary).root().await;
    for statement in CHANGES.iter().filter_map(|change| change.afterwards) {
        root.run(statement).await.expect(statement);
    }
    cluster.wait_until_whole(SOON).await;
    for change in &CHANGES {
        for node in cluster.nodes.values() {
            let ports = node.ports;
            for port in [ports.mysql, ports.read_write, ports.read_only] {
                let gets_in = can_log_in(mysql, change.right, port, "REQUIRED");
                assert!(
                    gets_in,
                    "user {} cannot log in on port {port} of node {}",
                    change.user, node.id
                );
            }
        }
    }
}
