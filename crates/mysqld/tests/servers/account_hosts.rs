//! The preflight check warns about accounts whose host part behaves unexpectedly at the application ports,
//! and the gate gets the hosts of all accounts.

use quorate_mysql_wire::{ConnectOptions, Connection};
use quorate_mysqld::{AdminSession, InternalAccountPasswords, PreflightFinding, Severity};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_types::Secret;

use crate::fixture::{ServerFixture, run};

const LOOPBACK_HOSTS: [&str; 6] = [
    "127.0.0.1",
    "127.%",
    "127.0.0._",
    "%.1",
    "127.0.0.0/8",
    "127.0.0.0/255.255.255.0",
];
const OTHER_HOSTS: [&str; 4] = ["127.0.0.9", "10.0.%", "10.0.0.0/8", "::1"];

async fn warnings(root: &mut AdminSession) -> Vec<PreflightFinding> {
    let mut findings = root.preflight(false).await.expect("check the server");
    findings.retain(|finding| finding.severity == Severity::Warning);
    findings
}

/// Creates an account and drops it again. Returns whether a client on loopback could log in, as the gate does, and the
/// advice of the warning that named the account.
async fn try_host(
    fixture: &ServerFixture,
    root: &mut AdminSession,
    host: &str,
) -> (bool, Option<String>) {
    let account = format!("'maint'@'{host}'");
    run(root, &format!("CREATE USER {account}")).await;
    let endpoint = Endpoint::Tcp(format!("127.0.0.1:{}", fixture.settings.port));
    let io = TokioNet.connect(&endpoint).await.expect("connect");
    let options = ConnectOptions {
        user: "maint".into(),
        ..ConnectOptions::default()
    };
    let logged_in = Connection::connect(io, &options).await.is_ok();
    let mut warnings = warnings(root).await.into_iter();
    let warning = warnings.find(|warning| warning.problem.contains(&account));
    run(root, &format!("DROP USER {account}")).await;
    (logged_in, warning.map(|warning| warning.advice))
}

#[tokio::test]
async fn preflight_warns_about_host_restricted_accounts() {
    let fixture = ServerFixture::new().await;
    let locked = "CREATE USER locked@'127.0.0.1' ACCOUNT LOCK";
    let (process, mut root) = fixture.start_writable(&[locked]).await;
    let password = || Secret::new("password".into());
    let accounts = InternalAccountPasswords {
        control: password(),
        capture: password(),
        clone: password(),
        feed: password(),
    };
    accounts
        .restore(&mut root)
        .await
        .expect("create our accounts");
    assert_eq!(warnings(&mut root).await, []);

    assert_eq!(try_host(&fixture, &mut root, "%").await, (true, None));
    let (logged_in, advice) = try_host(&fixture, &mut root, "localhost").await;
    assert!(!logged_in && advice.is_some());
    let (_, open) = try_host(&fixture, &mut root, LOOPBACK_HOSTS[0]).await;
    let (_, unreachable) = try_host(&fixture, &mut root, OTHER_HOSTS[0]).await;
    assert!(open.is_some() && unreachable.is_some() && open != unreachable);
    for host in LOOPBACK_HOSTS {
        let result = try_host(&fixture, &mut root, host).await;
        assert_eq!(result, (true, open.clone()), "{host}");
    }
    for host in OTHER_HOSTS {
        let result = try_host(&fixture, &mut root, host).await;
        assert_eq!(result, (false, unreachable.clone()), "{host}");
    }
    let (logged_in, advice) = try_host(&fixture, &mut root, "db.example").await;
    assert!(!logged_in && advice.is_some());

    // The warnings list every account, and become notes when host restrictions are enforced.
    let accounts: Vec<_> = (0..60).map(|n| format!("'u{n}'@'127.0.0.1'")).collect();
    run(&mut root, &format!("CREATE USER {}", accounts.join(", "))).await;
    for (enforces_hosts, severity) in [(false, Severity::Warning), (true, Severity::Info)] {
        let findings = root.preflight(enforces_hosts).await.expect("check");
        for account in &accounts {
            let naming = findings.iter().find(|one| one.problem.contains(account));
            assert_eq!(naming.map(|one| one.severity), Some(severity), "{account}");
        }
    }
    fixture.kill(&process).await;
}

#[tokio::test]
async fn lists_the_accounts_that_logins_use() {
    let fixture = ServerFixture::new().await;
    let statements = [
        "CREATE USER app@'%', App@'%', ''@'10.1.%', 'a''@''b'@'10.%', deleted@'127.%'",
        "DELETE FROM mysql.user WHERE User = 'deleted'",
    ];
    let (process, mut root) = fixture.start_writable(&statements).await;
    let listed = root.account_hosts().await.expect("list the accounts");
    for (user, host) in [
        ("app", "%"),
        ("App", "%"),
        ("", "10.1.%"),
        ("a'@'b", "10.%"),
        ("deleted", "127.%"),
    ] {
        let account = (user.to_owned(), host.to_owned());
        assert!(listed.contains(&account), "{account:?} in {listed:?}");
    }
    fixture.kill(&process).await;
}
