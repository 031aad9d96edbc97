//! Tests the manual's rotation procedures under write load: SIGHUP loads a new CA and new
//! certificates, and a rolling restart changes the passwords.

use std::path::Path;
use std::time::Duration;

use quorate_config::Secrets;
use quorate_net::ClusterTls;
use quorate_tests::{
    Cluster, ClusterOptions, RowWriter, Signal, assert_rows_survived, assert_servers_equal,
    generate_certs, load_node_tls, messages,
};
use quorate_types::NodeId;

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(20);
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_and_passwords_rotate_under_load() {
    let options = ClusterOptions {
        certs: true,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::start("routine", BINARY, options).await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut root = cluster.node(primary).root().await;
    root.run(RowWriter::CREATE_TABLE)
        .await
        .expect("create the table");
    let writer = RowWriter::start_throttled(cluster.read_write_ports(), 3);

    let (before, after) = rotate_ca(&mut cluster).await;
    for id in NODES {
        let node = cluster.node(id);
        let get_health = async |tls: &ClusterTls| node.http_get_as(Some(tls), "/healthz").await;
        assert!(
            get_health(&after).await.is_some(),
            "node {id} rejects the new certificate"
        );
        assert!(
            get_health(&before).await.is_none(),
            "node {id} still accepts the old certificate"
        );
    }
    // Restart a node, so that connections between nodes are established with the new certificates.
    cluster.kill_node(primary).await;
    cluster.node_mut(primary).start(false);
    cluster.wait_until_healthy(Duration::from_secs(60)).await;

    rotate_passwords(&mut cluster).await;
    let outcomes = writer.finish().await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    assert_rows_survived(&cluster.sockets(), &outcomes, &outcomes.acknowledged).await;
    let expected = [messages::CERTIFICATES_NOT_RELOADED];
    let unexpected = cluster.unexpected_log_lines(&expected);
    assert_eq!(unexpected, [] as [String; 0]);
    cluster.stop();
}

/// Replaces the CA and all node certificates without a restart. Returns the first node's old and
/// new TLS configuration.
async fn rotate_ca(cluster: &mut Cluster) -> (ClusterTls, ClusterTls) {
    let (old, new) = (cluster.dir.join("certs"), cluster.dir.join("new"));
    let before = load_node_tls(&old, NODES[0]);
    generate_certs(&new, BINARY, 3);
    let read = |dir: &Path, name: &str| std::fs::read(dir.join(name)).expect("read a file");
    let write =
        |name: &str, bytes: &[u8]| std::fs::write(old.join(name), bytes).expect("write a file");
    let certificate = |id: NodeId| [format!("node-{id}.pem"), format!("node-{id}-key.pem")];

    // A certificate from a CA that is not trusted yet is refused, and the node keeps running with
    // the old one.
    let original = certificate(NODES[0]).map(|name| read(&old, &name));
    for name in certificate(NODES[0]) {
        write(&name, &read(&new, &name));
    }
    cluster.node(NODES[0]).signal(Signal::HUP);
    cluster.node(NODES[0]).wait_for_log("tls.ca").await;
    for (name, bytes) in certificate(NODES[0]).iter().zip(&original) {
        write(name, bytes);
    }

    let both = [read(&old, "ca.pem"), read(&new, "ca.pem")].concat();
    write("ca.pem", &both);
    reload(cluster, 1).await;
    for name in NODES.iter().flat_map(|id| certificate(*id)) {
        write(&name, &read(&new, &name));
    }
    reload(cluster, 2).await;
    write("ca.pem", &read(&new, "ca.pem"));
    reload(cluster, 3).await;
    for id in NODES {
        cluster.node_mut(id).tls = Some(load_node_tls(&old, id));
    }
    cluster.wait_until_healthy(TIMEOUT).await;
    (before, load_node_tls(&old, NODES[0]))
}

/// Sends SIGHUP to all nodes, and waits until each one has logged `count` successful certificate
/// reloads in total.
async fn reload(cluster: &Cluster, count: usize) {
    for id in NODES {
        cluster.node(id).signal(Signal::HUP);
    }
    for id in NODES {
        let log = cluster.node(id).log();
        let reloaded = quorate_tests::eventually(TIMEOUT, async || {
            let text = std::fs::read_to_string(&log).unwrap_or_default();
            text.matches(messages::CERTIFICATES_RELOADED).count() == count
        });
        assert!(reloaded.await, "node {id} did not reload its certificates");
    }
}

/// Rotates the passwords with the commands from the manual, and checks that steps are refused if
/// they are run too early.
async fn rotate_passwords(cluster: &mut Cluster) {
    let certs = cluster.dir.join("certs");
    copy_secrets_per_node(cluster, &certs);
    let old = Secrets::load(&certs.join("secrets.toml")).expect("read the old secrets");
    let out = path_string(&certs);
    run_passwords(&["new", "--out", &out])
        .await
        .expect("generate new passwords");
    let new = certs.join("secrets.toml");
    assert!(Secrets::load(&new).expect("read the new secrets") != old);

    let primary = cluster.wait_for_primary(TIMEOUT).await;
    let mut order = cluster.others(primary);
    let error = use_passwords(cluster, order[0], &new)
        .await
        .expect_err("the primary must get the new passwords first");
    assert!(error.contains(&format!("node {primary}")), "{error}");
    order.push(primary);
    for id in order.iter().rev() {
        // Retry, because a replica may not have applied the password change yet.
        let installed = quorate_tests::eventually(TIMEOUT, async || {
            use_passwords(cluster, *id, &new).await.is_ok()
        });
        assert!(
            installed.await,
            "node {id} does not accept the new passwords: {:?}",
            use_passwords(cluster, *id, &new).await
        );
    }
    // A second rotation would invalidate the passwords that the nodes are still running with.
    run_passwords(&["new", "--out", &out])
        .await
        .expect("generate new passwords");
    let second = use_passwords(cluster, primary, &new)
        .await
        .expect_err("a second rotation is refused during the first");
    assert!(second.contains("drop-old"), "{second}");
    let error = drop_old(cluster, primary)
        .await
        .expect_err("drop-old is refused before the restarts");
    assert_eq!(
        error.matches(messages::USES_OLD_PASSWORDS).count(),
        3,
        "{error}"
    );

    let restart = cluster.run_command(primary, &["restart"]).await;
    restart.expect("restart all nodes");
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    drop_old(cluster, primary)
        .await
        .expect("drop the old passwords");
    let again = drop_old(cluster, primary)
        .await
        .expect("drop-old is idempotent");
    assert!(again.contains(messages::NO_OLD_PASSWORDS), "{again}");
    // From here on, only the new passwords work, so each restart tests them.
    for id in NODES {
        cluster.kill_node(id).await;
        cluster.node_mut(id).start(false);
        cluster.wait_until_healthy(Duration::from_secs(60)).await;
    }
}

/// Gives each node its own copy of the secrets file, which the test cluster shares by default.
fn copy_secrets_per_node(cluster: &Cluster, certs: &Path) {
    for id in NODES {
        let node = cluster.node(id);
        let secrets_file = node.dir.join("secrets.toml");
        std::fs::copy(certs.join("secrets.toml"), &secrets_file).expect("copy the secrets");
        let config = std::fs::read_to_string(node.config()).expect("read the config");
        let shared = format!("secrets = {:?}", certs.join("secrets.toml"));
        assert!(config.contains(&shared), "{config}");
        let config = config.replace(&shared, &format!("secrets = {secrets_file:?}"));
        std::fs::write(node.config(), config).expect("write the config");
    }
}

fn path_string(path: &Path) -> String {
    path.to_str().expect("the path is UTF-8").to_owned()
}

async fn use_passwords(cluster: &Cluster, id: NodeId, file: &Path) -> Result<String, String> {
    let config = path_string(&cluster.node(id).config());
    run_passwords(&["use", &path_string(file), "--config", &config]).await
}

async fn drop_old(cluster: &Cluster, id: NodeId) -> Result<String, String> {
    let mut args = vec![
        "drop-old".to_owned(),
        "--config".to_owned(),
        path_string(&cluster.node(id).config()),
    ];
    for id in NODES {
        let port = cluster.node(id).ports.feed;
        args.extend(["--feed".to_owned(), format!("{id}=127.0.0.1:{port}")]);
    }
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    run_passwords(&args).await
}

/// Runs `quorate passwords`, and returns its standard output on success or its standard error on
/// failure.
async fn run_passwords(args: &[&str]) -> Result<String, String> {
    let mut command = tokio::process::Command::new(BINARY);
    let output = command
        .arg("passwords")
        .args(args)
        .output()
        .await
        .expect("run the command");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(text(&output.stderr)),
    }
}
