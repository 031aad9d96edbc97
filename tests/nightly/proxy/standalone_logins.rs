//! A standalone proxy admits the clients that a plain server admits, and no others.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use mysql_async::prelude::Queryable;
use mysql_async::{ChangeUserOpts, Conn, OptsBuilder};
use quorate_mysql_wire::{CACHING_SHA2, Credential, HandshakeResponse, log_in_as_client};
use quorate_net::{Endpoint, Net, TokioNet};
use quorate_tests::{Signal, SqlClient, SqlError, assert_servers_equal, can_log_in, mysql};
use quorate_types::Secret;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::standalone::start_cluster;
use crate::runtimes::runtime;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn drivers_without_key_retrieval_log_in_after_a_restart() {
    let (mut node, mysql) = (runtime("javascript").await, mysql().await);
    let cluster = start_cluster("proxy-default-drivers").await;
    cluster.cache_app_password().await;
    let mut proxy = cluster.start_proxy().await;
    let url = format!("mysql://app:app@127.0.0.1:{}", proxy.read_write);
    node.args([
        "-e",
        "require('mysql2/promise').createConnection(process.argv[1]).then(c => c.end())",
        &url,
    ]);
    // Without the key, every client is asked for its password.
    assert!(!node.output().unwrap().status.success());
    let config = std::fs::read_to_string(&proxy.config_file).unwrap();
    std::fs::write(
        &proxy.config_file,
        format!("admit_without_migration = true\n{config}"),
    )
    .unwrap();
    proxy.signal(Signal::TERM);
    proxy.restart_after_exit().await;
    assert!(node.status().unwrap().success());

    // This client refuses only because of its options, which the proxy learns from one failure.
    let log_in = || can_log_in(&mysql, ("app", "app"), proxy.read_write, "DISABLED");
    assert_eq!([log_in(), log_in()], [false, true]);
    let mut other_driver = proxy.connect().await;
    cluster
        .switch_over(cluster.others(cluster.wait_for_primary(TIMEOUT).await)[0])
        .await;
    other_driver.run_all(&["DO 1"]).await;
    cluster.stop();
}

/// Logs in with the first pair of user and password, and changes to the others. Returns the account or the error code.
async fn log_in_on(socket: &Path, accounts: &[(&str, &str)]) -> Result<Option<String>, u16> {
    let attempt = async {
        let login = OptsBuilder::default()
            .socket(socket.to_str())
            .user(Some(accounts[0].0))
            .pass(Some(accounts[0].1));
        let mut client = Conn::new(login).await?;
        for &(user, password) in &accounts[1..] {
            let other = ChangeUserOpts::new()
                .with_user(Some(user.to_owned()))
                .with_pass(Some(password.to_owned()));
            client.change_user(other).await?;
        }
        // This fails in a transaction.
        client.query_drop("SET TRANSACTION READ ONLY").await?;
        client.query_first("SELECT CURRENT_USER()").await
    };
    attempt.await.map_err(|error| match SqlError::from(error) {
        SqlError::Server { code, .. } => code,
        other @ SqlError::Unknown(_) => panic!("{accounts:?}: {other}"),
    })
}

/// Sends `COM_CHANGE_USER` to an account with `REQUIRE SSL` directly behind an unknown command.
async fn check_pipelined_change_of_user(socket: &Path) {
    let login = HandshakeResponse {
        // Protocol 4.1, secure connection and authentication plugins.
        capabilities: 1 << 9 | 1 << 15 | 1 << 19,
        collation: 45,
        user: "blank".to_owned(),
        auth: Bytes::new(),
        database: None,
        plugin: CACHING_SHA2.to_owned(),
        attributes: Vec::new(),
    };
    let io = TokioNet
        .connect(&Endpoint::Unix(socket.to_owned()))
        .await
        .expect("connect");
    let session = log_in_as_client(io, &login, Credential::Password(Secret::default()), None);
    let mut io = session.await.expect("log in").0.into_io().0;
    let change = b"\x11blank_tls\0\0\0\x2d\0caching_sha2_password\0";
    let commands = [
        &[1, 0, 0, 0, 0x1d, change.len() as u8, 0, 0, 0],
        &change[..],
    ]
    .concat();
    io.write_all(&commands).await.expect("send the commands");
    let mut codes = Vec::new();
    while codes.len() < 2 {
        let header = io.read_u32_le().await.expect("read a header");
        let mut payload = vec![0; header as usize & 0xff_ffff];
        io.read_exact(&mut payload).await.expect("read a packet");
        match payload[..] {
            [0xff, low, high, ..] => codes.push(u16::from_le_bytes([low, high])),
            [0xfe, ..] => io
                .write_all(&[0, 0, 0, 2])
                .await
                .expect("send an empty password"),
            _ => panic!("the server has accepted the command: {payload:?}"),
        }
    }
    assert_eq!(codes, [1047, 1045]);
}

#[tokio::test]
async fn socket_is_a_secure_transport_but_no_tls() {
    const APP: (&str, &str) = ("app", "app");
    let cluster = start_cluster("proxy-secure-socket").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let (proxy, idle_proxy) = (cluster.start_proxy().await, cluster.start_proxy().await);
    let mut earlier = idle_proxy.connect_to_socket("app", "app").await.unwrap();
    let mut root = cluster.node(primary).root().await;
    root.run_all(&[
        "CREATE USER other IDENTIFIED BY 'x', blank",
        "CREATE USER tls IDENTIFIED BY 'x', blank_tls REQUIRE SSL",
        "CREATE USER certified IDENTIFIED BY 'x' REQUIRE X509",
    ])
    .await;
    for node in cluster.nodes.values() {
        node.root()
            .await
            .run_all(&["SET GLOBAL require_secure_transport = ON, autocommit = 0"])
            .await;
    }
    for account in [
        ("tls", "x"),
        APP,
        ("other", "x"),
        ("other", "y"),
        ("blank", ""),
        ("tls", "x"),
        ("certified", "x"),
    ] {
        for accounts in [&[account][..], &[APP, account]] {
            let expected = log_in_on(&cluster.node(primary).socket(), accounts).await;
            root.run_all(&["FLUSH PRIVILEGES"]).await;
            // The second login finds the password in mysqld's cache.
            for _ in 0..2 {
                assert_eq!(
                    log_in_on(&proxy.socket, accounts).await,
                    expected,
                    "{accounts:?}"
                );
            }
        }
    }
    assert!(matches!(
        SqlClient::connect(proxy.read_write).await,
        Err(SqlError::Server { code: 3159, .. })
    ));

    check_pipelined_change_of_user(&proxy.socket).await;
    let fresh = cluster.start_proxy().await;
    let login = OptsBuilder::default()
        .socket(fresh.socket.to_str())
        .user(Some("blank"))
        .db_name(Some("app"));
    let refusal = Conn::new(login).await.map_err(SqlError::from);
    assert!(matches!(refusal, Err(SqlError::Server { code: 1044, .. })));

    let mut kept = proxy.connect_to_socket("app", "app").await.unwrap();
    let mut restricted = proxy.connect_to_socket("other", "x").await.unwrap();
    root.run_all(&["ALTER USER other REQUIRE SSL"]).await;
    cluster.switch_over(cluster.others(primary)[0]).await;
    for sql in [&mut earlier, &mut kept] {
        assert_eq!(sql.value("SELECT @@read_only").await.as_deref(), Ok("0"));
    }
    assert!(restricted.run("DO 1").await.is_err());
    cluster.stop();
}

#[tokio::test]
async fn only_the_kept_password_is_tried_after_a_rotation() {
    let cluster = start_cluster("proxy-rotation").await;
    let (proxy, primary) = (
        cluster.start_proxy().await,
        cluster.wait_for_primary(TIMEOUT).await,
    );
    let mut root = cluster.node(primary).root().await;
    root.run_all(&["ALTER USER app FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME 1"])
        .await;
    // In the second rotation, a password that the proxy has identified before is the discarded one.
    for (old, new) in [("app", "new"), ("new", "newer")] {
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let mut root = cluster.node(primary).root().await;
        let rotate = format!("ALTER USER app IDENTIFIED BY '{new}' RETAIN CURRENT PASSWORD");
        root.run_all(&[&rotate]).await;
        let mut sessions = Vec::new();
        for password in [old, new, old, new] {
            let mut sql = proxy.connect_to_socket("app", password).await.unwrap();
            sql.run_all(&["DO 1"]).await;
            sessions.push((password, sql));
        }
        root.run_all(&["ALTER USER app DISCARD OLD PASSWORD"]).await;
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        cluster.switch_over(cluster.others(primary)[0]).await;
        for (password, mut sql) in sessions {
            assert_eq!(sql.run("DO 1").await.is_ok(), password == new);
        }
        let login = proxy.connect_to_socket("app", new).await;
        assert!(login.is_ok(), "the account is locked");
    }
    cluster.stop();
}
