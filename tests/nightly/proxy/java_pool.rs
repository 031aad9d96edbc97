//! A Java connection pool loses no connection when the primary changes, and its transactions get no error other than
//! 1213.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_tests::{ClientScript, Cluster, Signal, assert_servers_equal, debian_packages};

use crate::BINARY;

const TIMEOUT: Duration = Duration::from_secs(30);
const PACKAGES: [&str; 3] = [
    "default-jdk-headless",
    "libhikaricp-java",
    "libmariadb-java",
];
const JARS: [&str; 4] = ["HikariCP", "mariadb-java-client", "slf4j-api", "slf4j-nop"];

#[tokio::test(flavor = "multi_thread")]
async fn pool_keeps_its_connections_across_primary_changes() {
    let mut java = java_command().await;
    let (cluster, certs) = Cluster::start_with_session_migration("java-pool", BINARY, "").await;
    let primary = cluster.wait_for_primary(TIMEOUT).await;
    cluster.wait_until_healthy(TIMEOUT).await;
    let client_node = cluster.others(primary)[0];
    let next = cluster.others(primary)[1];
    java.arg(cluster.node(client_node).ports.read_write.to_string());
    java.arg(certs.path().join("certs/ca.pem"));

    let mut pool = ClientScript::start(&mut java);
    cluster.switch_over(next).await;
    pool.send_line("again");
    pool.wait_until_ready();
    cluster.wait_until_healthy(2 * TIMEOUT).await;
    cluster.node(next).signal_mysqld(Signal::KILL);
    pool.send_line("again");
    pool.wait_until_ready();
    pool.finish();

    cluster.wait_until_healthy(2 * TIMEOUT).await;
    assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
    cluster.stop();
}

/// Returns the command that runs the Java client. The caller appends the port and the CA
/// certificate's path.
async fn java_command() -> Command {
    let tree = debian_packages("java", &PACKAGES).await;
    let jvm_dir = tree.root().join("usr/lib/jvm");
    redirect_symlinks(tree.root(), &jvm_dir);
    let jar_dir = tree.root().join("usr/share/java");
    let jars = JARS.map(|name| jar_dir.join(format!("{name}.jar")).display().to_string());
    let mut java = Command::new(jvm_dir.join("default-java/bin/java"));
    java.arg("--class-path").arg(jars.join(":"));
    java.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/connectors/by_java_pool.java"));
    java
}

/// Redirects the absolute symlinks under `dir` into the unpacked packages at `root`.
///
/// Debian's JDK finds its configuration through symlinks to `/etc`, which would otherwise resolve
/// to the host's.
fn redirect_symlinks(root: &Path, dir: &Path) {
    for entry in std::fs::read_dir(dir).expect("failed to list the directory") {
        let path = entry.expect("failed to read a directory entry").path();
        if let Ok(target) = std::fs::read_link(&path) {
            if let Ok(relative) = target.strip_prefix("/")
                && !target.starts_with(root)
            {
                std::fs::remove_file(&path).expect("failed to remove the symlink");
                std::os::unix::fs::symlink(root.join(relative), &path)
                    .expect("failed to create the symlink");
            }
        } else if path.is_dir() {
            redirect_symlinks(root, &path);
        }
    }
}
