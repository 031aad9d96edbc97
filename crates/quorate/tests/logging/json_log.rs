//! Tests that `quorate node --log-format json` writes only JSON lines, including its fatal error.

use std::fs::Permissions;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use quorate_config::Secrets;
use serde_json::Value;

/// Runs a witness that logs a message and then fails, because its HTTP port is in use. `log` is
/// appended to its config file. Returns its standard error.
fn run_failing_node(root: &Path, log: &str, select_format: impl FnOnce(&mut Command)) -> String {
    let secrets = Secrets::generate().expect("generate the secrets");
    secrets
        .save(&root.join("secrets.toml"))
        .expect("write the secrets");
    // The node restricts this directory at startup, and logs that.
    let dir = root.join("n1");
    std::fs::create_dir(&dir).expect("create the node directory");
    std::fs::set_permissions(&dir, Permissions::from_mode(0o755)).expect("relax its permissions");
    let occupied = TcpListener::bind("127.0.0.1:0").expect("bind a port");
    let taken = occupied.local_addr().expect("read the bound address");
    let listen = ["read_write", "read_only", "feed", "grpc", "gate"];
    let listen = listen
        .map(|name| format!("{name} = \"127.0.0.1:0\"\n"))
        .concat();
    let text = format!(
        "node = 1\ndir = \"n1\"\nsecrets = \"secrets.toml\"\nwitness = true\n\
         [listen]\nhttp = \"{taken}\"\n{listen}[peers.2]\ngrpc = \"{taken}\"\ngate = \"{taken}\"\n{log}"
    );
    let config = root.join("node.toml");
    std::fs::write(&config, text).expect("write the configuration");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    select_format(command.args(["node", "--config"]).arg(config));
    let output = command.output().expect("run the node");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn select_by_flag(command: &mut Command) {
    command.args(["--log-format", "json"]);
}

/// Parses a log, and checks that it ends with the only fatal error, whose text contains `cause`.
fn parse_log(text: &str, cause: &str) -> Vec<Value> {
    let parse = |line| serde_json::from_str::<Value>(line).expect(line);
    let lines: Vec<Value> = text.lines().map(parse).collect();
    for line in &lines {
        let timestamp = line["timestamp"].as_str().unwrap_or_default();
        assert!(
            chrono::DateTime::parse_from_rfc3339(timestamp).is_ok(),
            "{line}"
        );
        assert!(line["message"].is_string(), "{line}");
    }
    let first_error = lines.iter().position(|line| line["level"] == "ERROR");
    let first_error = first_error.expect(text);
    assert_eq!(first_error, lines.len() - 1, "{text}");
    let error = lines[first_error]["error"].as_str();
    assert!(error.is_some_and(|error| error.contains(cause)), "{text}");
    lines
}

#[test]
fn stderr_has_messages_and_fatal_error() {
    let root = tempfile::tempdir().unwrap();
    let lines = parse_log(&run_failing_node(root.path(), "", select_by_flag), "in use");
    assert_eq!(lines[0]["level"], "INFO");
    assert_eq!(lines[0]["version"], env!("QUORATE_VERSION_AND_COMMIT"));
    assert_eq!(lines[1]["dir"], root.path().join("n1").to_str().unwrap());
}

#[test]
fn environment_selects_json_for_log_file() {
    let root = tempfile::tempdir().unwrap();
    let stderr = run_failing_node(root.path(), "[log]\nfile = \"log\"\n", |command| {
        command.env("QUORATE_LOG_FORMAT", "json");
    });
    assert_eq!(parse_log(&stderr, "in use").len(), 1);
    let file = std::fs::read_to_string(root.path().join("log")).unwrap();
    assert_eq!(parse_log(&file, "in use")[0]["level"], "INFO");
}

#[test]
fn invalid_config_is_reported_on_one_line() {
    let root = tempfile::tempdir().unwrap();
    let stderr = run_failing_node(root.path(), "[log]\nunknown = 1\n", select_by_flag);
    assert_eq!(parse_log(&stderr, "invalid config file").len(), 1);
}
