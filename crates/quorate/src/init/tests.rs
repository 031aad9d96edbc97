//! Tests of `quorate init`.

use std::os::unix::fs::PermissionsExt;

use quorate_config::Config;
use quorate_net::certificate_problems;
use quorate_types::NodeId;

use super::*;

fn parse(hosts: &[&str], witness: Option<&str>) -> anyhow::Result<Vec<NodeIdHostAndRole>> {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    hosts::parse_new_cluster(&hosts, witness)
}

fn plan(machines: &[NodeIdHostAndRole], prometheus: bool) -> ClusterPlan<'_> {
    ClusterPlan {
        machines,
        prometheus,
        ..ClusterPlan::default()
    }
}

#[test]
fn generates_valid_files_for_every_node() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("new/cluster");
    let hosts = ["db1.example", "10.0.0.2", "[2001:DB8::3]"];
    generate(&out, &plan(&parse(&hosts, None).unwrap(), false)).unwrap();
    for id in 1..=3 {
        let node = out.join(format!("node-{id}"));
        let config = Config::load(&node.join("node.toml")).unwrap();
        assert_eq!(config.node, NodeId(id));
        assert_eq!(config.peers.len(), 2);
        let tls = config.tls.unwrap();
        let faults = certificate_problems(&tls.ca, &tls.cert, &tls.key, NodeId(id));
        assert_eq!(faults, [] as [String; 0]);
        let secrets = Secrets::load(&config.secrets).unwrap();
        let first = Secrets::load(&out.join("node-1/secrets.toml")).unwrap();
        assert!(
            secrets == first,
            "the secrets must be identical on all nodes"
        );
        let mode = node
            .join("applications-key.pem")
            .metadata()
            .unwrap()
            .permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
    }
    let listen = |id: u64| {
        let config = Config::load(&out.join(format!("node-{id}/node.toml"))).unwrap();
        (
            config.listen.read_write.to_string(),
            config.listen.grpc.to_string(),
        )
    };
    let pair = |first: &str, second: &str| (first.to_owned(), second.to_owned());
    assert_eq!(listen(1), pair("0.0.0.0:7010", "0.0.0.0:7013"));
    assert_eq!(listen(2), pair("0.0.0.0:7010", "10.0.0.2:7013"));
    assert_eq!(listen(3), pair("[::]:7010", "[2001:db8::3]:7013"));
    let mode = out.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn two_servers_get_witness() {
    let dir = tempfile::tempdir().unwrap();
    let machines = parse(&["db1", "db2"], Some("small")).unwrap();
    generate(dir.path(), &plan(&machines, false)).unwrap();
    let witness = dir.path().join("node-3");
    let config = Config::load(&witness.join("node.toml")).unwrap();
    assert!(config.witness);
    assert!(config.applications.cert.unwrap().exists());

    let args = |hosts: &[&str]| InitArgs {
        name: None,
        hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
        add: Vec::new(),
        add_witness: None,
        witness: None,
        priority: Vec::new(),
        prometheus: false,
        proxy: Vec::new(),
        from: None,
        time_zone: None,
        out: PathBuf::new(),
        output: OutputArgs::default(),
    };
    let answer = |question: &str| {
        let is_first = question.contains("separated");
        Ok(if is_first { "db1, db2" } else { "small" }.to_owned())
    };
    let (hosts, witness) = prompt_for_missing(&args(&[]), answer).unwrap();
    assert_eq!((hosts.len(), witness.as_deref()), (2, Some("small")));
    let never_prompts = |question: &str| -> anyhow::Result<String> { panic!("{question}") };
    let (hosts, witness) = prompt_for_missing(&args(&["a", "b", "c"]), never_prompts).unwrap();
    assert_eq!((hosts.len(), witness), (3, None));
}

#[test]
fn reports_all_host_errors_at_once() {
    for (hosts, witness, expected) in [
        (&["a", "b", "A."][..], None, &["`a` is named twice"][..]),
        (&["a", "b", "c", "d"], None, &["no more failures than 3"]),
        (&["a", "b", "c"], Some("d"), &["leave the witness out"]),
        (&["a", "b"], None, &["--witness"]),
        (&["a"], Some("b"), &["one more machine with --hosts"]),
        (&[], None, &["--hosts"]),
        (
            &["localhost", "127.0.0.2", "::"],
            None,
            &["`localhost` is", "`127.0.0.2` is", "`::` is"],
        ),
        (
            &["a:7013", "root@b", "10.0.0.256"],
            None,
            &["has a port", "`root@b`", "`10.0.0.256`"],
        ),
        (&["a", "", "-rf"], None, &["empty", "`-rf` is neither"]),
        (
            &["2001:db8::1", "[2001:db8:0::1]", "c"],
            None,
            &["`2001:db8::1` is named twice"],
        ),
        (
            &["a\nb", "b\"", "c"],
            None,
            &["is neither a host name", "`b\"` is neither"],
        ),
    ] {
        let error = parse(hosts, witness).unwrap_err().to_string();
        for part in expected {
            assert!(error.contains(part), "{hosts:?}: {error}");
        }
    }
}

#[test]
fn rejects_nonempty_dir_and_cleans_up_on_failure() {
    let dir = tempfile::tempdir().unwrap();
    let user_file = dir.path().join("precious");
    std::fs::write(&user_file, "data").unwrap();
    let error = ensure_empty(dir.path()).unwrap_err().to_string();
    assert!(error.contains("is not empty"), "{error}");
    assert!(
        ensure_empty(&user_file).is_err(),
        "a regular file must be rejected"
    );

    // Block the creation of the last node's directory.
    let machines = parse(&["a", "b", "c"], None).unwrap();
    std::fs::write(dir.path().join("node-3"), "").unwrap();
    assert!(generate(dir.path(), &plan(&machines, false)).is_err());
    assert!(!dir.path().join("ca-key.pem").exists());
    assert!(!dir.path().join("node-1").exists());
    assert_eq!(std::fs::read(&user_file).unwrap(), b"data");
}

#[test]
fn instructions_cover_every_machine() {
    let machines = parse(&["db1", "2001:db8::2", "db3"], None).unwrap();
    let text = instructions::render(Path::new("my cluster"), &plan(&machines, false));
    for line in [
        "  scp -r 'my cluster/node-1' db1:",
        "  scp -r 'my cluster/node-2' '[2001:db8::2]:'",
        "  sudo quorate install node-3",
        "  quorate status --addr db1:7013 --certs 'my cluster' --wait 60m",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
    }
    assert_eq!(text.matches("--bootstrap").count(), 1);
}

#[test]
fn manual_matches_generated_config() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let page = std::fs::read_to_string(page).unwrap();
    let machines = parse(&["10.0.0.1", "10.0.0.2", "10.0.0.3"], None).unwrap();
    let text = node_config::render(&machines[0], &plan(&machines, false));
    let lines = text.split_inclusive('\n');
    let text: String = lines.filter(|line| !line.starts_with('#')).collect();
    assert!(page.contains(&format!("```toml\n{text}```\n")), "{text}");
}

#[test]
fn cluster_is_named_after_its_servers() {
    for (hosts, name) in [
        (["db1.example", "db2.example"], "db1-db2.example"),
        (
            ["db.east.example", "db.west.example"],
            "db.east.example-db.west.example",
        ),
        (["10.0.0.1", "10.0.0.2"], "10.0.0.1-10.0.0.2"),
        (["db1", "2001:db8::2"], "db1-2001_db8__2"),
    ] {
        let machines = parse(&hosts, Some("witness")).unwrap();
        assert_eq!(plan(&machines, false).name(), name);
    }
}

#[test]
fn generates_prometheus_and_backup_files() {
    let dir = tempfile::tempdir().unwrap();
    let machines = parse(&["db1", "2001:db8::2"], Some("small")).unwrap();
    generate(dir.path(), &plan(&machines, true)).unwrap();
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
    let servers = "\nNODES=db1:7013,[2001:db8::2]:7013\n";
    let backup = read("backup/backup.env");
    assert!(
        backup.contains(servers) && backup.contains("\nKEEP=14d\n"),
        "{backup}"
    );
    let targets = [
        "- \"db1:7014\"",
        "- \"[2001:db8::2]:7014\"",
        "- \"small:7014\"",
    ];
    let prometheus = read("prometheus/prometheus.yml");
    for target in targets {
        assert!(prometheus.contains(target), "{prometheus}");
    }
    for name in [
        "alerts.yml",
        "ca.pem",
        "monitoring.pem",
        "monitoring-key.pem",
    ] {
        assert!(prometheus.contains(name) && !read(&format!("prometheus/{name}")).is_empty());
    }
    let config = Config::load(&dir.path().join("node-2/node.toml")).unwrap();
    assert_eq!(config.listen.http.to_string(), "[2001:db8::2]:7014");
    let config = Config::load(&dir.path().join("node-1/node.toml")).unwrap();
    assert_eq!(config.advertised.grpc.to_string(), "db1:7013");
}

#[test]
fn prepared_proxy_needs_no_edit_of_the_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let machines = parse(&["db1", "db2", "db3"], None).unwrap();
    let plan = ClusterPlan {
        proxies: &["shop".to_owned()],
        ..plan(&machines, false)
    };
    generate(dir.path(), &plan).unwrap();
    let config = Config::load(&dir.path().join("node-2/node.toml")).unwrap();
    assert_eq!(config.listen.proxies.unwrap().port(), Some(7019));
    assert!(config.tls.unwrap().proxy_ca.unwrap().exists());
    let files = list_files(dir.path()).unwrap();
    for file in ["ca.pem", "node-3/secrets.toml", "proxy-shop/proxy.toml"] {
        assert!(files.contains(&file.into()), "{file}");
    }
    assert!(instructions::render(dir.path(), &plan).contains("quorate install proxy-shop"));
}
