//! Accounts that lock after one failed login are altered, renamed or dropped while their sessions
//! are open. Session migration must not try outdated credentials, which would lock the account.

use std::time::Duration;

use quorate_mysqld::MysqlInstallation;
use quorate_tests::{Cluster, SqlClient, can_log_in, messages, mysql};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const SESSIONS: usize = 4;
const LOCKOUT_POLICY: &str = "FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME 1";

/// A change to an account whose initial password is `old`, and the expected effect on its sessions.
struct AccountChange {
    user: &'static str,
    statements: &'static [&'static str],
    /// Whether the account's open sessions survive a switchover after the change.
    sessions_survive: bool,
    /// A statement that makes the account usable again, if the change locked its clients out.
    restore_access: Option<&'static str>,
    /// The user name and password that must work at the end of the test.
    final_login: (&'static str, &'static str),
}

const CHANGES: [AccountChange; 14] = [
    AccountChange {
        user: "untouched",
        statements: &[],
        sessions_survive: true,
        restore_access: None,
        final_login: ("untouched", "old"),
    },
    AccountChange {
        user: "altered",
        statements: &["ALTER USER altered IDENTIFIED BY 'new'"],
        sessions_survive: false,
        restore_access: None,
        final_login: ("altered", "new"),
    },
    AccountChange {
        user: "assigned",
        statements: &["SET PASSWORD FOR assigned = 'new'"],
        sessions_survive: false,
        restore_access: None,
        final_login: ("assigned", "new"),
    },
    AccountChange {
        user: "dropped",
        statements: &[
            "DROP USER dropped",
            "CREATE USER dropped IDENTIFIED BY 'new' FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME 1",
        ],
        sessions_survive: false,
        restore_access: None,
        final_login: ("dropped", "new"),
    },
    AccountChange {
        user: "renamed",
        statements: &[
            "RENAME USER renamed TO other",
            "CREATE USER renamed IDENTIFIED BY 'new' FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME 1",
        ],
        sessions_survive: false,
        restore_access: None,
        final_login: ("renamed", "new"),
    },
    AccountChange {
        user: "shut",
        statements: &["ALTER USER shut ACCOUNT LOCK"],
        sessions_survive: false,
        restore_access: Some("ALTER USER shut ACCOUNT UNLOCK"),
        final_login: ("shut", "old"),
    },
    AccountChange {
        user: "expired",
        statements: &["ALTER USER expired PASSWORD EXPIRE"],
        sessions_survive: false,
        restore_access: Some("ALTER USER expired IDENTIFIED BY 'new'"),
        final_login: ("expired", "new"),
    },
    AccountChange {
        user: "retained",
        statements: &["ALTER USER retained IDENTIFIED BY 'new' RETAIN CURRENT PASSWORD"],
        sessions_survive: true,
        restore_access: None,
        final_login: ("retained", "new"),
    },
    AccountChange {
        user: "discarded",
        statements: &[
            "ALTER USER discarded IDENTIFIED BY 'new' RETAIN CURRENT PASSWORD",
            "ALTER USER discarded DISCARD OLD PASSWORD",
        ],
        sessions_survive: false,
        restore_access: None,
        final_login: ("discarded", "new"),
    },
    AccountChange {
        user: "replugged",
        statements: &["ALTER USER replugged IDENTIFIED WITH sha256_password BY 'old'"],
        sessions_survive: false,
        restore_access: None,
        final_login: ("replugged", "old"),
    },
    AccountChange {
        user: "recreated",
        statements: &[
            "DROP USER recreated",
            "CREATE USER recreated IDENTIFIED BY 'old'",
        ],
        sessions_survive: false,
        restore_access: None,
        final_login: ("recreated", "old"),
    },
    AccountChange {
        user: "moved",
        statements: &["RENAME USER moved TO moved@'127.%'"],
        sessions_survive: false,
        restore_access: None,
        final_login: ("moved", "old"),
    },
    AccountChange {
        user: "secured",
        statements: &["ALTER USER secured REQUIRE SSL"],
        sessions_survive: false,
        restore_access: None,
        final_login: ("secured", "old"),
    },
    // The proxy connects to mysqld from loopback, so its clients now match this more specific
    // account.
    AccountChange {
        user: "shadowed",
        statements: &[
            "CREATE USER shadowed@'127.%' IDENTIFIED BY 'new' FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME 1",
        ],
        sessions_survive: false,
        restore_access: None,
        final_login: ("shadowed", "new"),
    },
];

#[tokio::test(flavor = "multi_thread")]
async fn session_migration_never_locks_a_changed_account() {
    let mysql = mysql().await;
    let (cluster, _certs) =
        Cluster::start_with_session_migration("changed-accounts", BINARY, "").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let [client_node, next] = cluster.others(primary)[..] else {
        panic!("expected a cluster of three nodes");
    };
    let ports = cluster.node(client_node).ports;
    let mut root = cluster.node(primary).root().await;
    let mut sessions = Vec::new();
    for change in &CHANGES {
        let user = change.user;
        let create = format!("CREATE USER {user} IDENTIFIED BY 'old' {LOCKOUT_POLICY}");
        root.run(&create)
            .await
            .expect("failed to create the account");
        // The proxy learns the password from this TLS login. The sessions below do not use TLS.
        let logged_in = can_log_in(&mysql, (user, "old"), ports.read_write, "REQUIRED");
        assert!(logged_in, "{user}");
        for _ in 0..SESSIONS {
            let session = SqlClient::connect_as(ports.read_write, user, Some("old"), None).await;
            let mut session = session.expect(user);
            session.run("DO 1").await.expect(user);
            sessions.push((change, session));
        }
    }
    cluster.wait_until_healthy(TIMEOUT).await;

    for statement in CHANGES.iter().flat_map(|change| change.statements) {
        root.run(statement).await.expect(statement);
    }
    // A new login makes the proxy present all passwords that it knows to the replicas, which must
    // not lock an account. The proxy learns the new passwords, but must not use them for sessions
    // that logged in with the old ones (A47).
    for user in ["altered", "dropped", "discarded", "retained"] {
        assert!(can_log_in(
            &mysql,
            (user, "new"),
            ports.read_write,
            "REQUIRED"
        ));
    }
    cluster.switch_over(next).await;
    let sessions = sessions.into_iter();
    let checks: Vec<_> = sessions
        .map(|(change, session)| tokio::spawn(assert_migrated_or_closed(change, session)))
        .collect();
    for check in checks {
        check
            .await
            .expect("a session was not migrated or closed as documented");
    }
    cluster.wait_until_healthy(TIMEOUT).await;

    // After the flush, mysqld requires the cleartext password again, which clients without TLS do
    // not send.
    for node in cluster.nodes.values() {
        let flushed = node.root().await.run("FLUSH LOCAL PRIVILEGES").await;
        flushed.expect("failed to flush the password cache");
    }
    for port in [ports.read_write, ports.read_only] {
        assert!(can_log_in(&mysql, ("untouched", "old"), port, "DISABLED"));
    }
    assert_final_logins_work(&cluster, &mysql, next).await;
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}

async fn assert_migrated_or_closed(change: &AccountChange, mut session: SqlClient) {
    let result = session.run("DO 1").await;
    assert_eq!(
        result.is_ok(),
        change.sessions_survive,
        "{}: {result:?}",
        change.user
    );
    if let Err(error) = result {
        println!("{}: {error}", change.user);
        assert!(error.to_string().contains(messages::SESSION_NOT_MIGRATED));
    }
}

/// Asserts that the final credentials of each account work on every mysqld and through every proxy
/// port.
async fn assert_final_logins_work(cluster: &Cluster, mysql: &MysqlInstallation, primary: NodeId) {
    let mut root = cluster.node(primary).root().await;
    for statement in CHANGES.iter().filter_map(|change| change.restore_access) {
        root.run(statement).await.expect(statement);
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    for change in &CHANGES {
        for node in cluster.nodes.values() {
            let ports = node.ports;
            for port in [ports.mysql, ports.read_write, ports.read_only] {
                let logged_in = can_log_in(mysql, change.final_login, port, "REQUIRED");
                assert!(
                    logged_in,
                    "user {} cannot log in on port {port} of node {}",
                    change.user, node.id
                );
            }
        }
    }
}
