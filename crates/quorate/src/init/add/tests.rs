//! Tests of `quorate init --add`.

use quorate_config::Secrets;
use quorate_net::port_certificate_problems;
use quorate_types::NodeId;

use super::*;
use crate::init::test_cluster;

fn make_cluster(hosts: &[&str]) -> (tempfile::TempDir, PathBuf) {
    let home = tempfile::tempdir().unwrap();
    let out = home.path().join("cluster");
    test_cluster(&out, hosts);
    (home, out)
}

/// Adds the hosts to the cluster directory, and returns the printed instructions.
fn add_hosts(out: &Path, hosts: &[&str], witness: Option<&str>) -> anyhow::Result<String> {
    let cluster = ClusterConfigDirectory::read(out)?;
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let machines = hosts::parse_joining_nodes(&hosts, witness, cluster.next_id, &cluster.hosts())?;
    add(out, &cluster, &machines)?;
    Ok(instructions::render(out, &cluster, &machines))
}

fn edit(file: &Path, old: &str, new: &str) {
    let text = std::fs::read_to_string(file).unwrap();
    assert!(text.contains(old), "{text}");
    std::fs::write(file, text.replace(old, new)).unwrap();
}

fn certificate_names(file: &Path) -> String {
    assert_eq!(port_certificate_problems(file), [] as [String; 0]);
    init_dir::certificate_names(file).unwrap().join(" ")
}

#[test]
fn new_node_inherits_existing_settings() {
    let (_home, out) = make_cluster(&["db1.example", "10.0.0.2", "db3.example"]);
    let last = out.join("node-3/node.toml");
    edit(
        &last,
        "buffer_pool = \"1G\"",
        "buffer_pool = \"7G\" # of 12",
    );
    edit(&last, ":7010\"", ":3306\"");
    let output = add_hosts(&out, &["db4.example", "10.0.0.5"], None).unwrap();

    let load = |id: u64| Config::load(&out.join(format!("node-{id}/node.toml"))).unwrap();
    let new = load(4);
    assert_eq!((new.node, new.peers.len()), (NodeId(4), 4));
    assert_eq!(new.mysqld.buffer_pool, 7 << 30);
    assert_eq!(new.listen.read_write.to_string(), "0.0.0.0:3306");
    assert_eq!(new.advertised.gate.to_string(), "db4.example:7016");
    assert_eq!(load(5).peers[&NodeId(4)], new.advertised);
    let text = std::fs::read_to_string(out.join("node-4/node.toml")).unwrap();
    assert!(text.starts_with("# Node 4, on db4.example."), "{text}");
    assert!(
        text.contains("\"7G\" # of 12\n") && text.contains("\n\n[peers.5]\n"),
        "{text}"
    );
    let tls = new.tls.unwrap();
    let faults = quorate_net::certificate_problems(&tls.ca, &tls.cert, &tls.key, NodeId(4));
    assert_eq!(faults, [] as [String; 0]);
    let secrets = |id: u64| Secrets::load(&load(id).secrets).unwrap();
    assert!(secrets(5) == secrets(1));

    for id in 1..=5 {
        let hosts = certificate_names(&load(id).applications.cert.unwrap());
        assert_eq!(
            hosts,
            "db1.example 10.0.0.2 db3.example db4.example 10.0.0.5"
        );
    }
    let before = certificate_names(&out.join("node-1/applications.pem.1"));
    assert_eq!(before, "db1.example 10.0.0.2 db3.example");
    assert!(out.join("node-1/applications-key.pem.1").exists());
    for part in [
        "--id 4 --grpc db4.example:7013 --gate db4.example:7016 --addr db1.example:7013",
        "node-2/applications-key.pem 10.0.0.2:\n",
        "sudo systemctl reload quorate",
        "\nPromote the new node to voter once",
    ] {
        assert!(output.contains(part), "{part} in\n{output}");
    }
}

fn peer_ids(out: &Path, node: u64) -> Vec<u64> {
    let config = Config::load(&out.join(format!("node-{node}/node.toml"))).unwrap();
    config.peers.keys().map(|id| id.0).collect()
}

#[test]
fn removed_node_keeps_its_id_but_is_not_counted() {
    for host in ["db4", "db3"] {
        let (_home, out) = make_cluster(&["db1", "db2", "db3"]);
        std::fs::remove_dir_all(out.join("node-3")).unwrap();
        let output = add_hosts(&out, &[host], None).unwrap();
        assert_eq!(peer_ids(&out, 4), [1, 2]);
        for part in ["[peers.3]", "to voter once it has caught up"] {
            assert!(output.contains(part), "{part} in\n{output}");
        }
    }
}

#[test]
fn node_with_only_a_certificate_is_counted() {
    let (_home, out) = make_cluster(&["db1", "db2", "db3"]);
    std::fs::rename(out.join("node-3/node-3.pem"), out.join("node-3.pem")).unwrap();
    std::fs::remove_dir_all(out.join("node-3")).unwrap();
    add_hosts(&out, &["db4"], None).unwrap();
    assert_eq!(peer_ids(&out, 4), [1, 2, 3]);
}

#[test]
fn adds_witness_to_server_nodes() {
    let (_home, out) = make_cluster(&["db1", "db2", "10.0.0.3"]);
    let output = add_hosts(&out, &[], Some("small")).unwrap();
    let config = Config::load(&out.join("node-4/node.toml")).unwrap();
    assert!(config.witness && config.applications.cert.unwrap().exists());
    assert!(
        output.contains("4 voters survive no more failures than 3"),
        "{output}"
    );
    // The next server node is based on a server's config, not on the witness's.
    add_hosts(&out, &["db5"], None).unwrap();
    let text = std::fs::read_to_string(out.join("node-5/node.toml")).unwrap();
    assert!(
        text.contains("\"0.0.0.0:7014\"") && !text.contains("\"10.0.0.3:7014"),
        "{text}"
    );
    assert!(!Config::load(&out.join("node-5/node.toml")).unwrap().witness);
}

#[test]
fn supports_legacy_mysqld_certificate() {
    let (_home, out) = make_cluster(&["db1", "db2", "db3"]);
    for id in 1..=3 {
        let node = out.join(format!("node-{id}"));
        let rename = |old: &str, new: &str| std::fs::rename(node.join(old), node.join(new));
        rename("applications.pem", "mysqld.pem").unwrap();
        rename("applications-key.pem", "mysqld-key.pem").unwrap();
        let file = node.join("node.toml");
        edit(
            &file,
            "cert = \"applications.pem\"\nkey = \"applications-key.pem\"\n",
            "",
        );
        edit(&file, "alter_table = \"online_or_plain\"\n", "");
        let extra = "port = 7015\nextra = [\n  \"--ssl-ca=/etc/quorate/ca.pem\",\n  \
                     \"--ssl-cert=/etc/quorate/mysqld.pem\",\n  \"--ssl-key=/etc/quorate/mysqld-key.pem\",\n]";
        edit(&file, "port = 7015", extra);
    }
    let output = add_hosts(&out, &["db4"], None).unwrap();
    for id in 1..=4 {
        assert_eq!(
            certificate_names(&out.join(format!("node-{id}/mysqld.pem"))),
            "db1 db2 db3 db4"
        );
    }
    assert!(
        output.contains("rm mysqld.pem mysqld-key.pem && sudo systemctl restart"),
        "{output}"
    );
}

#[test]
fn failed_add_changes_nothing() {
    let (_home, out) = make_cluster(&["db1", "db2", "db3"]);
    let refused = |hosts: &[&str]| format!("{:#}", add_hosts(&out, hosts, None).unwrap_err());
    for (hosts, expected) in [
        (&["DB2"][..], "`db2` is node 2 already"),
        (&["db4", "db4"], "named twice"),
        (&["db4:7013"], "has a port"),
        (&["a b"], "neither a host name"),
    ] {
        let error = refused(hosts);
        assert!(error.contains(expected), "{error}");
    }
    let secrets = out.join("node-2/secrets.toml");
    std::fs::remove_file(&secrets).unwrap();
    assert!(refused(&["db4"]).contains("node-2/secrets.toml"));
    Secrets::generate().unwrap().save(&secrets).unwrap();
    assert!(refused(&["db4"]).contains("differ"));
    std::fs::copy(out.join("node-1/secrets.toml"), &secrets).unwrap();
    std::fs::remove_file(out.join("ca-key.pem")).unwrap();
    assert!(refused(&["db4"]).contains("ca-key.pem"));
    assert!(!out.join("node-4").exists() && !out.join("node-1/applications.pem.1").exists());

    let empty = tempfile::tempdir().unwrap();
    let error = add_hosts(empty.path(), &["db4"], None)
        .unwrap_err()
        .to_string();
    assert!(error.contains("--out"), "{error}");
}

#[test]
fn lists_new_and_replaced_files() {
    let (_home, out) = make_cluster(&["db1", "db2", "db3"]);
    let cluster = ClusterConfigDirectory::read(&out).unwrap();
    let hosts = ["db4".to_owned()];
    let machines = hosts::parse_joining_nodes(&hosts, None, cluster.next_id, &cluster.hosts());
    let files = add(&out, &cluster, &machines.unwrap()).unwrap();
    assert!(
        files.iter().all(|file| out.join(file).is_file()),
        "{files:?}"
    );
    for name in [
        "node-4/node.toml",
        "node-4/secrets.toml",
        "node-1/applications.pem",
    ] {
        assert!(files.contains(&name.into()), "{name} in {files:?}");
    }
}
