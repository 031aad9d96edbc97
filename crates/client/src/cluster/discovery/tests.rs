//! Tests of the search order. They use temporary directories, and connect to no address.

use tempfile::TempDir;

use super::*;

const TLS_SECTION: &str = "[tls]\nca = \"a.crt\"\ncert = \"b.crt\"\nkey = \"c.key\"\n\
    [peers.1]\ngrpc = \"db1.example:7013\"\ngate = \"db1.example:7016\"\n\
    [peers.2]\ngrpc = \"db2.example:7013\"\ngate = \"db2.example:7016\"\n";

fn empty_machine() -> (TempDir, ClusterDiscoverySources) {
    let root = tempfile::tempdir().unwrap();
    let search = ClusterDiscoverySources {
        current_dir: Some(root.path().join("current")),
        user_dir: Some(root.path().join("user")),
        system_dir: root.path().join("etc"),
        default_demo_dir: Some(root.path().join("demo")),
        ..ClusterDiscoverySources::default()
    };
    (root, search)
}

fn write(root: &TempDir, name: &str, text: &str) -> PathBuf {
    let file = root.path().join(name);
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(&file, text).unwrap();
    file
}

fn node_config(grpc: &str) -> String {
    format!(
        "node = 1\ndir = \"/data\"\nsecrets = \"s\"\n[listen]\nread_write = \"127.0.0.1:7010\"\n\
         read_only = \"127.0.0.1:7011\"\nfeed = \"127.0.0.1:7012\"\ngrpc = \"{grpc}\"\n\
         http = \"127.0.0.1:7014\"\ngate = \"127.0.0.1:7016\"\n[mysqld]\nport = 7015\n"
    )
}

/// Writes a demo with one node, and returns the PID file that makes it appear to be running.
fn write_demo(root: &TempDir, dir: &str, grpc: &str) -> PathBuf {
    write(root, &format!("{dir}/quorate-demo"), "");
    write(root, &format!("{dir}/n1/node.toml"), &node_config(grpc));
    let pid = std::process::id().to_string();
    write(root, &format!("{dir}/n1/quorate.pid"), &pid)
}

fn addresses(search: &ClusterDiscoverySources) -> Vec<String> {
    let found = search.find().unwrap();
    found.addresses.iter().map(Endpoint::to_string).collect()
}

fn error(search: &ClusterDiscoverySources) -> String {
    format!("{:#}", search.find().unwrap_err())
}

#[test]
fn each_source_overrides_the_later_ones() {
    let (root, mut search) = empty_machine();
    write_demo(&root, "demo", "127.0.0.1:1");
    assert_eq!(addresses(&search), ["127.0.0.1:1"]);
    write(&root, "etc/node.toml", &node_config("127.0.0.1:2"));
    assert_eq!(addresses(&search), ["127.0.0.1:2"]);
    write(&root, "etc/client.toml", "addr = 'a:3, b:3'");
    assert_eq!(addresses(&search), ["a:3", "b:3"]);
    write(&root, "user/client.toml", "addr = ['a:4', 'b:4']");
    assert_eq!(addresses(&search), ["a:4", "b:4"]);
    write_demo(&root, "current", "127.0.0.1:5");
    assert_eq!(addresses(&search), ["127.0.0.1:5"]);
    search.current_dir = Some(root.path().join("current/n1"));
    assert_eq!(addresses(&search), ["127.0.0.1:5"]);
    search.env_client_config = Some(write(&root, "other.toml", "addr = 'a:6'"));
    assert_eq!(addresses(&search), ["a:6"]);
    search.env_addr = Some("a:7,b:7".to_owned());
    assert_eq!(addresses(&search), ["a:7", "b:7"]);
}

#[test]
fn error_lists_every_place_that_was_tried() {
    let (root, search) = empty_machine();
    std::fs::remove_file(write_demo(&root, "demo", "127.0.0.1:1")).unwrap();
    let error = error(&search);
    for place in [
        "user/client.toml",
        "etc/client.toml",
        "etc/node.toml",
        "demo",
    ] {
        let path = root.path().join(place);
        assert!(error.contains(path.to_str().unwrap()), "{error}");
    }
    assert!(error.contains("QUORATE_ADDR") && error.contains("--addr"));
}

#[test]
fn broken_source_does_not_fall_through_to_another_cluster() {
    let (root, mut search) = empty_machine();
    write_demo(&root, "demo", "127.0.0.1:1");
    write(&root, "etc/node.toml", "node = 'one'");
    assert!(error(&search).contains("quorate check"));
    for text in [
        "addr =",
        "addr = 'a:x'",
        "addr = []",
        "certs = 'c'",
        "addr = 'a:1'\ncert = 'c'",
    ] {
        write(&root, "user/client.toml", text);
        assert!(error(&search).contains("user/client.toml"), "{text}");
    }
    write(&root, "user/client.toml", "addr = 'a:1'");
    std::fs::remove_file(write_demo(&root, "current", "127.0.0.1:5")).unwrap();
    assert!(error(&search).contains("not running"));
    search.env_client_config = Some(root.path().join("missing.toml"));
    assert!(error(&search).contains("missing.toml"));
    search.env_addr = Some("a:1,".to_owned());
    assert!(error(&search).contains("QUORATE_ADDR"));
}

#[test]
fn wildcard_node_is_reached_on_loopback_with_its_own_certificate() {
    let (root, search) = empty_machine();
    for (listen, expected) in [
        ("0.0.0.0:7013", "127.0.0.1:7013"),
        ("[::]:7013", "[::1]:7013"),
    ] {
        let file = write(&root, "etc/node.toml", &(node_config(listen) + TLS_SECTION));
        assert_eq!(addresses(&search), [expected, "db2.example:7013"]);
        let mut found = search.find().unwrap();
        assert_eq!(found.certs, Some(file));
        found.exclude_peers();
        assert_eq!(found.addresses, [expected.parse().unwrap()]);
    }
}

#[test]
fn certificates_stay_with_their_cluster() {
    let (root, mut search) = empty_machine();
    let explicit = ["a:1".parse().unwrap()];
    write(&root, "user/client.toml", "addr = 'a:1'\ncerts = 'prod'");
    assert_eq!(
        search.find().unwrap().certs,
        Some(root.path().join("user/prod"))
    );
    assert_eq!(search.certs_for(&explicit), None);
    search.env_addr = Some("b:1".to_owned());
    assert_eq!(search.find().unwrap().certs, None);

    search.env_certs = Some("from-env".into());
    assert_eq!(search.find().unwrap().certs, search.env_certs);
    assert_eq!(search.certs_for(&explicit), None);
    for env_addr in [Some("b:1,a:1".to_owned()), None] {
        search.env_addr = env_addr;
        assert_eq!(search.certs_for(&explicit), search.env_certs.as_deref());
    }
    write_demo(&root, "current", "127.0.0.1:5");
    assert_eq!(search.find().unwrap().certs, None);
}

#[test]
fn directory_of_init_is_the_last_source() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, host| {
        std::fs::create_dir(dir.path().join(name)).unwrap();
        std::fs::write(
            dir.path().join(name).join("client.toml"),
            format!("addr = '{host}'\ncerts = '.'"),
        )
        .unwrap();
    };
    let search = ClusterDiscoverySources {
        current_dir: Some(dir.path().into()),
        system_dir: dir.path().join("etc"),
        ..Default::default()
    };
    for (name, host) in [("cluster", "new"), ("etc", "old")] {
        write(name, host);
        let addresses = search.find().unwrap().addresses;
        assert_eq!(addresses[0].to_string(), format!("{host}:7013"));
        assert_eq!(search.init_certs_for(&addresses).is_some(), host == "new");
    }
}
