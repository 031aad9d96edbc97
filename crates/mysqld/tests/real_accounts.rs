//! Checks that the node predicts which of several matching accounts, and thus which password, a
//! real mysqld chooses for a client of the gate.

mod story;

use quorate_mysql_wire::{ConnectOptions, Connection};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_types::Secret;
use story::Story;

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
const FOR_OTHERS: [&str; 6] = [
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
async fn a_clients_account_is_the_one_that_the_server_takes() {
    let story = Story::begin().await;
    let (_process, mut root) = story.writable(&[]).await;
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
    let endpoint = Endpoint::Tcp(format!("127.0.0.1:{}", story.settings.port));
    let mut order = Vec::new();
    loop {
        let account = root.client_account(USER).await.expect("look up the client's account");
        if account.plugin.is_empty() {
            break;
        }
        assert_eq!(account.obstacle, None);
        let is_its = |(user, host): &(&str, &str)| account.has(&password(user, host));
        let at = accounts.iter().position(is_its).expect("the password must match a test account");
        let (user, host) = accounts.remove(at);
        let options = ConnectOptions {
            user: USER.to_owned(),
            password: password(user, host),
            ..ConnectOptions::default()
        };
        let io = TokioNet.connect(&endpoint).await.expect("connect");
        let session = Connection::connect(io, &options).await;
        let mut session = session.unwrap_or_else(|error| panic!("{user}@{host}: {error}"));
        let taken = session.query("SELECT CURRENT_USER()").await.expect("query the current user");
        assert_eq!(taken.scalar(), Some(format!("{user}@{host}")));
        order.push(format!("{user}@{host}"));
        let sql = format!("DROP USER '{user}'@'{host}'");
        root.run("drop the account", &sql).await.expect(&sql);
    }
    println!("{}", order.join("\n"));
    let mut for_others: Vec<_> = accounts.iter().map(|(_, host)| *host).collect();
    for_others.sort_unstable();
    for_others.dedup();
    assert_eq!(for_others, FOR_OTHERS);
}
