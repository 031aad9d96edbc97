//! `quorate follow`, and the files that describe its sides.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use quorate_node::config::Secrets;

use crate::alone::Alone;
use crate::cluster::Cluster;

/// Makes the account that the files name.
pub const ADMIN: [&str; 2] = [
    "CREATE USER admin IDENTIFIED BY 'it''s \"admin\"'",
    "GRANT ALL ON *.* TO admin WITH GRANT OPTION",
];

/// Runs `quorate follow` in this folder; what it printed, if it succeeded.
///
/// # Errors
/// All that it printed.
///
/// # Panics
/// If it cannot be run, or does not end.
pub async fn follow(program: &str, dir: &Path, words: &str) -> Result<String, String> {
    let mut command = tokio::process::Command::new(program);
    command
        .arg("follow")
        .args(words.split(' '))
        .current_dir(dir);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(Duration::from_secs(1200), output).await;
    let output = output
        .expect("it ends")
        .expect("run the program under test");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("$ quorate follow {words}\n{text}");
    match output.status.success() {
        true => Ok(text),
        false => Err(text),
    }
}

/// # Panics
/// If the file cannot be written.
pub fn write_side(file: PathBuf, text: &str) {
    std::fs::write(&file, text).expect("write the file of a side");
    let private = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(file, private).expect("make it private");
}

fn sql(port: u16) -> String {
    format!(
        "[sql]\naddress = '127.0.0.1:{port}'\nuser = 'admin'\npassword = \"it's \\\"admin\\\"\"\n"
    )
}

impl Alone {
    #[must_use]
    pub fn side(&self) -> String {
        sql(self.port)
    }
}

impl Cluster {
    /// With each port as `way` gives it, which may be that of a relay.
    ///
    /// # Panics
    /// If its secrets cannot be read.
    pub async fn side(&self, mut way: impl AsyncFnMut(u16) -> u16) -> String {
        let (mut nodes, mut feeds) = (Vec::new(), Vec::new());
        for node in self.nodes.values() {
            nodes.push(format!("127.0.0.1:{}", way(node.ports.grpc).await));
            feeds.push(format!("127.0.0.1:{}", way(node.ports.feed).await));
        }
        let secrets = Secrets::load(&self.dir.join("secrets.toml")).expect("read the secrets");
        format!(
            "{}[cluster]\naddress = {nodes:?}\n[binlog]\naddress = {feeds:?}\npassword = {:?}\n",
            sql(way(self.read_write_ports()[0]).await),
            secrets.feed.expose()
        )
    }
}
