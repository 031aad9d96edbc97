//! Runs `quorate follow`, and generates the config files that describe its source and its follower.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use quorate_config::Secrets;

use crate::cluster::Cluster;
use crate::standalone_server::StandaloneServer;

/// The statements that create the `admin` account, which the generated config files use.
pub const CREATE_ADMIN_SQL: [&str; 2] = [
    "CREATE USER admin IDENTIFIED BY 'it''s \"admin\"'",
    "GRANT ALL ON *.* TO admin WITH GRANT OPTION",
];

/// Runs `quorate follow` in `dir` with the space-separated arguments `args`. Returns its standard
/// output, followed by its standard error.
///
/// # Errors
/// If the command fails. The error contains the same output.
///
/// # Panics
/// If the command cannot be started or times out.
pub async fn run_follow(binary: &str, dir: &Path, args: &str) -> Result<String, String> {
    let mut command = tokio::process::Command::new(binary);
    command.arg("follow").args(args.split(' ')).current_dir(dir);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(Duration::from_secs(1200), output).await;
    let output = output
        .expect("`quorate follow` timed out")
        .expect("failed to run quorate");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("$ quorate follow {args}\n{text}");
    match output.status.success() {
        true => Ok(text),
        false => Err(text),
    }
}

/// Writes a config file for `quorate follow` that only its owner can read.
///
/// # Panics
/// If the file cannot be written.
pub fn write_follow_config(file: PathBuf, text: &str) {
    std::fs::write(&file, text).expect("failed to write the follow config file");
    let permissions = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(file, permissions).expect("failed to set the file permissions");
}

fn sql_section(port: u16) -> String {
    format!(
        "[sql]\naddress = '127.0.0.1:{port}'\nuser = 'admin'\npassword = \"it's \\\"admin\\\"\"\n"
    )
}

impl StandaloneServer {
    /// Returns the `quorate follow` config that describes this server.
    #[must_use]
    pub fn follow_config(&self) -> String {
        sql_section(self.port)
    }
}

impl Cluster {
    /// Writes `server.toml` and `cluster.toml`, the `quorate follow` configs of both sides, into the cluster's directory.
    pub async fn write_follow_configs(&self, server: &StandaloneServer) {
        write_follow_config(self.dir.join("server.toml"), &server.follow_config());
        let config = self.follow_config(async |port| port).await;
        write_follow_config(self.dir.join("cluster.toml"), &config);
    }

    /// Copies the server of `server.toml` into the first node, and starts the prepared cluster as its follower.
    ///
    /// # Panics
    /// If the copy fails, or the cluster does not become healthy.
    pub async fn copy_server_and_start(&mut self) {
        let first = self
            .nodes
            .values()
            .next()
            .expect("the cluster has no nodes");
        let copy = format!(
            "copy --source server.toml --config {}",
            first.config().display()
        );
        let copied = run_follow(&self.binary, &self.dir, &copy).await;
        copied.expect("the initial copy failed");
        self.start_all().await;
    }

    /// Returns the `quorate follow` config that describes this cluster. Every port is passed
    /// through `map_port`, which can substitute the port of a relay.
    ///
    /// # Panics
    /// If the cluster's secrets file cannot be read.
    pub async fn follow_config(&self, mut map_port: impl AsyncFnMut(u16) -> u16) -> String {
        let (mut nodes, mut feeds) = (Vec::new(), Vec::new());
        for node in self.nodes.values() {
            nodes.push(format!("127.0.0.1:{}", map_port(node.ports.grpc).await));
            feeds.push(format!("127.0.0.1:{}", map_port(node.ports.feed).await));
        }
        let secrets =
            Secrets::load(&self.dir.join("secrets.toml")).expect("failed to read the secrets file");
        format!(
            "{}[cluster]\naddress = {nodes:?}\n[binlog]\naddress = {feeds:?}\npassword = {:?}\n",
            sql_section(map_port(self.read_write_ports()[0]).await),
            secrets.feed.expose()
        )
    }
}
