//! Tests that a node keeps working when its standard error is a pipe that is never read, as with a
//! hung log collector.

use std::fs::Permissions;
use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// Far longer than a node takes to start or exit on any machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls `found` until it returns a value, and panics after `TIMEOUT`.
fn wait_until<T>(condition: &str, mut found: impl FnMut() -> Option<T>) -> T {
    for _ in 0..TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() {
        if let Some(found) = found() {
            return found;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    panic!("timed out after {TIMEOUT:?} waiting until {condition}");
}

/// Returns a pipe whose buffer is completely full, and the number of bytes in it.
fn full_pipe() -> (PipeReader, PipeWriter, usize) {
    let (reader, mut writer) = std::io::pipe().expect("create a pipe");
    let size = rustix::pipe::fcntl_getpipe_size(&writer).expect("read the pipe size");
    writer.write_all(&vec![b'.'; size]).expect("fill the pipe");
    (reader, writer, size)
}

/// Returns a free port on a loopback address derived from the PID, so that no other process takes
/// it.
fn free_address() -> SocketAddr {
    let [.., high, low] = std::process::id().to_be_bytes();
    let listener =
        TcpListener::bind((Ipv4Addr::new(127, 1, high, low), 0)).expect("bind a free port");
    listener.local_addr().expect("read the bound address")
}

/// Starts a witness that waits for its cluster, so that the test needs no mysqld.
fn start_node(root: &Path, http: SocketAddr, peer: &TcpListener, stderr: PipeWriter) -> Child {
    let secrets = root.join("secrets.toml");
    let keys = ["control", "capture", "feed", "clone"];
    let text: String = keys
        .iter()
        .map(|key| format!("{key} = \"password\"\n"))
        .collect();
    std::fs::write(&secrets, text).expect("write the secrets");
    std::fs::set_permissions(&secrets, Permissions::from_mode(0o600))
        .expect("restrict the secrets file");
    // The node restricts this directory at startup, and logs that.
    let dir = root.join("n1");
    std::fs::create_dir(&dir).expect("create the node directory");
    std::fs::set_permissions(&dir, Permissions::from_mode(0o755))
        .expect("make the directory world-readable");
    let peer = peer.local_addr().expect("read the peer address");
    let listen = ["read_write", "read_only", "feed", "grpc", "gate"];
    let listen: String = listen
        .iter()
        .map(|name| format!("{name} = \"127.0.0.1:0\"\n"))
        .collect();
    let text = format!(
        "node = 1\ndir = \"n1\"\nsecrets = \"secrets.toml\"\nwitness = true\n\
         [listen]\nhttp = \"{http}\"\n{listen}[peers.2]\ngrpc = \"{peer}\"\ngate = \"{peer}\"\n"
    );
    std::fs::write(root.join("node.toml"), text).expect("write the configuration");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    let command = command
        .args(["node", "--config"])
        .arg(root.join("node.toml"));
    command.stderr(stderr).spawn().expect("start the node")
}

fn fetch_health(http: SocketAddr) -> Option<String> {
    let mut http = TcpStream::connect(http).ok()?;
    let request = b"GET /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    http.write_all(request).ok()?;
    let mut response = String::new();
    http.read_to_string(&mut response).ok()?;
    Some(response)
}

fn stop_node(mut node: Child) {
    kill_process(Pid::from_child(&node), Signal::TERM).expect("signal the node");
    let status = wait_until("the node exits", || {
        node.try_wait().expect("poll the node process")
    });
    assert!(status.success(), "{status}");
}

#[test]
fn node_serves_and_exits_with_blocked_stderr() {
    let root = tempfile::tempdir().unwrap();
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let (_unread, writer, _) = full_pipe();
    let http = free_address();
    let node = start_node(root.path(), http, &peer, writer);
    let response = wait_until("the node responds", || fetch_health(http));
    assert!(response.contains("not in a cluster yet"), "{response}");
    stop_node(node);
}

#[test]
fn logs_are_delivered_once_stderr_is_read() {
    let root = tempfile::tempdir().unwrap();
    let peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let (mut reader, writer, filler_len) = full_pipe();
    let http = free_address();
    let node = start_node(root.path(), http, &peer, writer);
    wait_until("the node responds", || fetch_health(http));
    reader.read_exact(&mut vec![0; filler_len]).unwrap();
    let mut line = String::new();
    BufReader::new(&reader).read_line(&mut line).unwrap();
    assert!(line.contains("starting the node"), "{line}");
    stop_node(node);
}
