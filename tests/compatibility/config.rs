//! Checks that the released keys and values of the node config, the secrets file, `proxy.toml`
//! and the `quorate follow` config files are still accepted.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use quorate_config::{Config, Secrets};
use quorate_tests::ReleasedList;
use toml::{Table, Value};

use crate::BINARY;

/// A config with only the keys that a witness requires. Other nodes also need `mysqld.port`.
const MINIMAL_CONFIG: &str = r#"
node = 1
dir = "n1"
secrets = "secrets.toml"
[listen]
read_write = "127.0.0.1:7010"
read_only = "127.0.0.1:7011"
feed = "127.0.0.1:7012"
grpc = "127.0.0.1:7013"
http = "127.0.0.1:7014"
gate = "127.0.0.1:7016"
[peers.2]
grpc = "127.0.0.1:7023"
gate = "127.0.0.1:7026"
"#;

/// Converts a list entry to TOML. Keys that require each other share an entry, separated by
/// semicolons.
fn to_toml(entry: &str) -> String {
    entry.replace("; ", "\n")
}

fn merge(base: &mut Table, overrides: Table) {
    for (key, value) in overrides {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(inner)), Value::Table(value)) => merge(inner, value),
            (_, value) => drop(base.insert(key, value)),
        }
    }
}

fn node_config_accepts(entry: &str) -> bool {
    let parse = |text: &str| text.parse::<Table>().expect("valid TOML");
    let mut config = parse(MINIMAL_CONFIG);
    if !entry.starts_with("witness = true") {
        merge(&mut config, parse("mysqld.port = 7015"));
    }
    merge(&mut config, parse(&to_toml(entry)));
    Config::parse(&config.to_string(), Path::new("/etc/quorate"))
        .inspect_err(|errors| println!("{entry}: {errors:?}"))
        .is_ok()
}

fn write_private(path: &Path, text: &str) {
    std::fs::write(path, text).expect("write the file");
    std::fs::set_permissions(path, Permissions::from_mode(0o600)).expect("set the file mode");
}

#[test]
fn released_node_config_is_accepted() {
    ReleasedList::load("config-node.txt").assert_all(node_config_accepts);
}

/// Guards the test of released config keys, which would prove nothing if the parser ignored unknown
/// keys.
#[test]
fn unknown_keys_are_rejected_in_every_table() {
    let list = ReleasedList::load("config-node.txt");
    for entry in list.entries() {
        let (key, _) = entry.split_once(" = ").expect("KEY = VALUE");
        let misspelled = format!("{entry}; {key}_unknown = 1");
        assert!(!node_config_accepts(&misspelled), "{misspelled}");
    }
}

#[test]
fn released_secrets_file_is_accepted() {
    let dir = tempfile::tempdir().expect("create a directory");
    let file = dir.path().join("secrets.toml");
    ReleasedList::load("config-secrets.txt").assert_all(|entry| {
        write_private(&file, &to_toml(entry));
        Secrets::load(&file).is_ok()
    });
}

/// `follow status` parses the source's file, then the follower's, and only then connects. The follower's file does not
/// exist, so the error names it exactly if the source's file was accepted.
#[test]
fn released_follow_files_are_accepted() {
    let dir = tempfile::tempdir().expect("create a directory");
    write_private(&dir.path().join("tls.pem"), "not parsed before connecting");
    let is_accepted = |entry: &str| {
        write_private(&dir.path().join("source.toml"), &to_toml(entry));
        let args = "follow status --source source.toml --follower absent.toml";
        let mut command = Command::new(BINARY);
        let output = command.args(args.split(' ')).current_dir(&dir).output();
        String::from_utf8_lossy(&output.expect("run quorate").stderr).contains("absent.toml")
    };
    assert!(!is_accepted("cluster.address = '127.0.0.1:1'; unknown = 1"));
    ReleasedList::load("config-follow.txt").assert_all(is_accepted);
}

/// The certificate does not exist, so `quorate proxy` exits before it connects to a node. Its error
/// names the config file only if that was rejected.
#[test]
fn released_proxy_config_is_accepted() {
    const REQUIRED: &str = "cert = 'absent.pem'; key = 'absent.pem'; nodes.1 = '127.0.0.1:1'";
    let dir = tempfile::tempdir().expect("create a directory");
    let is_accepted = |entry: &str| {
        let config = to_toml(&format!("{REQUIRED}; {entry}"));
        write_private(&dir.path().join("proxy.toml"), &config);
        let args = ["proxy", "--config", "proxy.toml"];
        let output = Command::new(BINARY).args(args).current_dir(&dir).output();
        !String::from_utf8_lossy(&output.expect("run quorate").stderr).contains("proxy.toml")
    };
    assert!(!is_accepted(
        "listen.read_write = '127.0.0.1:0'; unknown = 1"
    ));
    ReleasedList::load("config-proxy.txt").assert_all(is_accepted);
}
