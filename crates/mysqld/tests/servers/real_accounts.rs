//! Checks that the node predicts which of several matching accounts, and thus which password, a
//! real mysqld chooses for a client of the gate.

use quorate_mysql_wire::{ConnectOptions, Connection};
use quorate_mysqld::ClientHost;
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_types::Secret;

use crate::fixture::ServerFixture;

const USER: &str = "a_b";
/// The host patterns of the test accounts, deliberately unsorted.
const HOSTS: [&str; 19] = [
    "%",
    "127.%",
    "localhost",
    "127.0.0.0/255.0.0.0",
    "127.0.0.1",
    "127.0.0.0/8",
    "10.0.%",
    "127.0.%",
    "127.0.0.0/255.255.0.0",
    "127.0.0.0/24",
    "127.0.0.2",
    "%.1",
    "127.0.0._",
    "10.0.0.0/8",
    "0.0.0.0/0",
    "127.0.0.1/32",
    "1%",
    "127.0.0.1/255.255.255.255",
    "db.example",
];

/// The host patterns that must never match a loopback client. The server does not resolve host
/// names.
const UNMATCHED_HOSTS: [&str; 6] = [
    "0.0.0.0/0",
    "10.0.%",
    "10.0.0.0/8",
    "127.0.0.2",
    "db.example",
    "localhost",
];

fn password(user: &str, host: &str) -> Secret {
    Secret::new(format!("{user} from {host}"))
}

#[tokio::test]
#[ignore = "long tier"]
async fn predicts_account_that_mysqld_chooses() {
    let fixture = ServerFixture::new().await;
    let (_process, mut root) = fixture.start_writable(&[]).await;
    let mut accounts = Vec::new();
    for (number, host) in HOSTS.iter().enumerate() {
        // Every other host also gets an anonymous account, which matches any user name.
        let users = [Some(USER), (number % 2 == 0).then_some("")];
        for user in users.into_iter().flatten() {
            let password = password(user, host);
            let sql = format!(
                "CREATE USER '{user}'@'{host}' IDENTIFIED BY '{}'",
                password.expose()
            );
            root.run("create an account", &sql).await.expect(&sql);
            accounts.push((user, *host));
        }
    }
    let endpoint = Endpoint::Tcp(format!("127.0.0.1:{}", fixture.settings.port));
    let mut order = Vec::new();
    loop {
        let account = root
            .user_accounts(USER)
            .await
            .expect("look up the client's account")
            .for_client(ClientHost::LOOPBACK);
        if account.plugin.is_empty() {
            break;
        }
        assert_eq!(account.denial_reason, None);
        let has_password =
            |(user, host): &(&str, &str)| account.matches_password(&password(user, host));
        let index = accounts
            .iter()
            .position(has_password)
            .expect("the password must match a test account");
        let (user, host) = accounts.remove(index);
        let options = ConnectOptions {
            user: USER.to_owned(),
            password: password(user, host),
            ..ConnectOptions::default()
        };
        let io = TokioNet.connect(&endpoint).await.expect("connect");
        let session = Connection::connect(io, &options).await;
        let mut session = session.unwrap_or_else(|error| panic!("{user}@{host}: {error}"));
        let current_user = session
            .query("SELECT CURRENT_USER()")
            .await
            .expect("query the current user");
        assert_eq!(current_user.scalar(), Some(format!("{user}@{host}")));
        order.push(format!("{user}@{host}"));
        let sql = format!("DROP USER '{user}'@'{host}'");
        root.run("drop the account", &sql).await.expect(&sql);
    }
    println!("{}", order.join("\n"));
    let mut unmatched: Vec<_> = accounts.iter().map(|(_, host)| *host).collect();
    unmatched.sort_unstable();
    unmatched.dedup();
    assert_eq!(unmatched, UNMATCHED_HOSTS);
}
