//! Tests for parsing and validating the config file and the secrets file.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::{
    Config, ConfigProblem, FlowControlConfig, PeerConfig, Secrets, SecretsError, TimingConfig,
};

/// A minimal valid config file.
pub(crate) const VALID_CONFIG: &str = concat!("\n", include_str!("valid_config.toml"));

fn problems(text: &str) -> Vec<ConfigProblem> {
    Config::parse(text, Path::new("/demo")).expect_err("the config should be invalid")
}

fn line_of(text: &str, needle: &str) -> usize {
    text.lines()
        .position(|line| line.contains(needle))
        .expect("the text should contain the needle")
        + 1
}

#[test]
fn minimal_config_uses_defaults() {
    let config = Config::parse(VALID_CONFIG, Path::new("/demo")).unwrap();
    assert_eq!(config.dir, Path::new("/demo/n1"));
    assert_eq!(config.mysqld.socket, Path::new("/demo/n1/mysql.sock"));
    assert_eq!(config.secrets, Path::new("/demo/secrets.toml"));
    assert_eq!(config.timing, TimingConfig::default());
    assert_eq!(config.mysqld.buffer_pool, 128 << 20);
    assert!(config.read_only.fall_back_to_primary);
}

/// Loads the same file by a relative and by an absolute path. The manual's example uses a relative
/// one.
#[test]
fn resolves_relative_paths_against_config_dir() {
    let home = tempfile::tempdir_in(".").unwrap();
    let dir = home.path().canonicalize().unwrap();
    let text = VALID_CONFIG.replace(
        "port = 7015\n",
        "port = 7015\nsocket = \"s/mysql.sock\"\nbinary = \"bin/mysqld\"\n\
         start = [\"./start\", \"./now\"]\nstop = [\"systemctl\"]\n",
    );
    let text = text + "[tls]\nca = \"ca\"\ncert = \"cert\"\nkey = \"key\"\n[log]\nfile = \"log\"\n";
    std::fs::write(dir.join("node.toml"), text).unwrap();
    let here = std::env::current_dir().unwrap().canonicalize().unwrap();
    let relative = dir.strip_prefix(&here).unwrap().join("node.toml");
    for file in [&relative, &dir.join("node.toml")] {
        let config = Config::load(file).unwrap();
        let tls = config.tls.clone().unwrap();
        let service = config.service_manager().unwrap();
        let paths = [
            (config.dir, "n1"),
            (config.secrets, "secrets.toml"),
            (config.mysqld.socket, "s/mysql.sock"),
            (config.mysqld.binary.unwrap(), "bin/mysqld"),
            (service.start[0].clone().into(), "./start"),
            (tls.ca, "ca"),
            (tls.cert, "cert"),
            (tls.key, "key"),
            (config.log.file.unwrap(), "log"),
        ];
        for (path, name) in paths {
            assert_eq!(path, dir.join(name), "{}", file.display());
        }
        assert_eq!(
            service.start[1], "./now",
            "arguments must not be resolved as paths"
        );
        assert_eq!(service.stop, Some(vec!["systemctl".to_owned()]));
    }
    let parent = super::absolute_parent_dir(Path::new("node.toml")).unwrap();
    assert_eq!(parent, here);
}

#[test]
fn requires_mysqld_section_unless_witness() {
    let without = VALID_CONFIG.replace("[mysqld]\nport = 7015\n", "");
    let found = problems(&without);
    assert_eq!(found[0].key, "mysqld");
    assert!(found[0].message.contains("is missing"), "{found:?}");
    let config = Config::parse(&format!("witness = true\n{without}"), Path::new("/demo")).unwrap();
    assert!(config.witness && config.mysql_address().is_empty());
    let found = problems(&format!("witness = true\n{VALID_CONFIG}"));
    assert_eq!(found[0].key, "mysqld");
    let config = Config::parse(
        &format!("learner = true\n{VALID_CONFIG}"),
        Path::new("/demo"),
    )
    .unwrap();
    assert!(config.learner && !config.witness);
    assert_eq!(config.mysql_address(), "127.0.0.1:7015");
}

#[test]
fn validates_service_manager_commands() {
    let with =
        |lines: &str| VALID_CONFIG.replace("port = 7015\n", &format!("port = 7015\n{lines}"));
    let text = with("start = [\"systemctl\", \"start\", \"db\"]\nkill = [\"true\"]\n");
    let config = Config::parse(&text, Path::new("/demo")).unwrap();
    let manager = config
        .service_manager()
        .expect("a service manager is configured");
    assert_eq!(manager.start, ["systemctl", "start", "db"]);
    assert_eq!(manager.request_file, Path::new("/demo/n1/mysqld.order"));
    assert_eq!(
        (manager.stop, manager.kill),
        (None, Some(vec!["true".to_owned()]))
    );
    for (lines, key) in [
        ("start = []\n", "mysqld.start"),
        ("start = [\"true\"]\nstop = []\n", "mysqld.stop"),
        ("kill = [\"true\"]\n", "mysqld.kill"),
    ] {
        let text = with(lines);
        let found = problems(&text);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].key, key);
        let line = line_of(&text, key.trim_start_matches("mysqld."));
        assert_eq!(
            found[0].position.map(|(line, _)| line),
            Some(line),
            "{found:?}"
        );
    }
    let config = Config::parse(VALID_CONFIG, Path::new("/demo")).unwrap();
    assert_eq!(config.service_manager(), None);
}

#[test]
fn rejects_invalid_retention_limits() {
    let found = |lines: &str| {
        let text = format!("{VALID_CONFIG}[retention]\n{lines}");
        match Config::parse(&text, Path::new("/demo")) {
            Ok(config) => Ok(config.retention),
            Err(problems) => Err(problems[0].to_string()),
        }
    };
    let small = found("log_bytes = 1048576\nlog_age_s = 60\nbudget_bytes = 8388608\n").unwrap();
    assert_eq!(small.log_age, std::time::Duration::from_secs(60));
    assert_eq!(small.transaction_bytes_max(), 1 << 20);
    assert_eq!(found("").unwrap().transaction_bytes_max(), 2 << 30);
    for (lines, expected) in [
        ("log_bytes = 1000\n", "at least 1 MiB"),
        ("budget_bytes = 1000\nlog_bytes = 0\n", "at least 8 MiB"),
        ("log_bytes = 9663676416\n", "at most half"),
        ("log_bytes = 0\nlog_age_s = 0\n", "would never be purged"),
    ] {
        let problem = found(lines).unwrap_err();
        assert!(problem.contains(expected), "{problem}");
    }
    // An age limit alone is sufficient.
    assert!(found("log_bytes = 0\n").is_ok());
}

#[test]
fn consistency_check_is_enabled_by_default() {
    let seconds = std::time::Duration::from_secs;
    let config = Config::parse(VALID_CONFIG, Path::new("/demo")).unwrap();
    assert_eq!(config.verify.every, seconds(60));
    let text = format!("{VALID_CONFIG}[verify]\nduty_percent = 0\n");
    assert!(Config::parse(&text, Path::new("/demo")).is_err());
    assert_eq!(config.verify.table_max, seconds(3600));
    let text = format!("{VALID_CONFIG}[verify]\nevery_s = 86400\n");
    let config = Config::parse(&text, Path::new("/demo")).unwrap();
    assert_eq!(config.verify.every, seconds(86400));
    assert_eq!(config.verify.table_max, seconds(3600));
    let text = format!("{VALID_CONFIG}[verify]\ntable_max_s = 0\n");
    assert!(Config::parse(&text, Path::new("/demo")).is_err());
}

#[test]
fn flow_control_has_defaults_and_bounded_delay() {
    let config = Config::parse(VALID_CONFIG, Path::new("/demo")).unwrap();
    assert_eq!(config.flow_control, FlowControlConfig::default());
    let text = format!("{VALID_CONFIG}[flow_control]\nmax_behind_transactions = 0\n");
    let config = Config::parse(&text, Path::new("/demo")).unwrap();
    assert_eq!(config.flow_control.max_behind_transactions, 0);
    let text = format!("{VALID_CONFIG}[flow_control]\ndelay_max_ms = 1001\n");
    assert!(Config::parse(&text, Path::new("/demo")).is_err());
}

#[test]
fn ignores_own_peer_entry_and_applies_dial_override() {
    let config = Config::parse(VALID_CONFIG, Path::new("/demo")).unwrap();
    assert_eq!(config.peers.len(), 1);
    let peer = config.peers.values().next().unwrap();
    assert_eq!(peer.dial_grpc().to_string(), "127.0.0.1:9001");
    assert_eq!(peer.dial_gate().to_string(), "127.0.0.1:7026");
}

#[test]
fn wildcard_listener_advertises_own_peer_entry() {
    let reached = |text: &str| {
        let config = Config::parse(text, Path::new("/demo")).unwrap();
        let PeerConfig { grpc, gate, dial } = config.advertised;
        assert_eq!(dial, None);
        (grpc.to_string(), gate.to_string())
    };
    let named = VALID_CONFIG.replace(
        "[peers.1]\ngrpc = \"127.0.0.1:7013\"",
        "[peers.1]\ngrpc = \"db1.example:7013\"",
    );
    assert_ne!(named, VALID_CONFIG);
    let pair = |grpc: &str, gate: &str| (grpc.to_owned(), gate.to_owned());
    assert_eq!(reached(&named), pair("127.0.0.1:7013", "127.0.0.1:7016"));
    let tls = "[tls]\nca = \"ca\"\ncert = \"cert\"\nkey = \"key\"\n";
    let open = named.replacen("grpc = \"127.0.0.1:7013\"", "grpc = \"0.0.0.0:7013\"", 1) + tls;
    assert_eq!(reached(&open), pair("db1.example:7013", "127.0.0.1:7016"));
    let unnamed = open.replace("[peers.1]", "[peers.3]");
    assert_eq!(reached(&unnamed), pair("0.0.0.0:7013", "127.0.0.1:7016"));
}

#[test]
fn reports_position_of_unknown_key() {
    let text = VALID_CONFIG.replace("port = 7015", "port = 7015\n  prot = 7016");
    let found = problems(&text);
    assert_eq!(found[0].position, Some((line_of(&text, "prot"), 3)));
    assert!(found[0].message.contains("prot"), "{found:?}");
}

#[test]
fn reports_line_of_type_and_syntax_errors() {
    let text = VALID_CONFIG.replace("port = 7015", "port = \"many\"");
    assert_eq!(
        problems(&text)[0].position.unwrap().0,
        line_of(&text, "many")
    );
    let text = VALID_CONFIG.replace("port = 7015", "port = = 7015");
    assert_eq!(
        problems(&text)[0].position.unwrap().0,
        line_of(&text, "= =")
    );
}

#[test]
fn reports_all_invalid_values_at_once() {
    let text = VALID_CONFIG
        .replace("node = 1", "node = 0")
        .replace("feed = \"127.0.0.1:7012\"", "feed = \"0.0.0.0:7012\"")
        .replace("http = \"127.0.0.1:7014\"", "http = \"127.0.0.1:7013\"")
        .replace("127.0.0.1:7026", "7026")
        .replace(
            "port = 7015",
            "port = 7010\nextra = [\"--loose-gtid_mode=OFF\"]",
        )
        + "[timing]\nelection_min_ms = 60\nelection_max_ms = 60\n\
           quorum_loss_probe_ms = 119\n[log]\nfilter = \"a=b=c\"\n";
    let found = problems(&text);
    let positions: Vec<(&str, usize)> = found
        .iter()
        .map(|problem| {
            (
                problem.key.as_str(),
                problem.position.expect("has a position").0,
            )
        })
        .collect();
    for (key, needle) in [
        ("node", "node = 0"),
        ("listen.feed", "feed ="),
        ("listen.http", "http ="),
        ("peers.2.gate", "\"7026\""),
        ("mysqld.port", "port = 7010"),
        ("mysqld.extra", "extra"),
        ("timing.election_min_ms", "election_min_ms"),
        ("timing.election_max_ms", "election_max_ms"),
        ("timing.quorum_loss_probe_ms", "quorum_loss_probe_ms"),
        ("log.filter", "filter"),
    ] {
        assert!(
            positions.contains(&(key, line_of(&text, needle))),
            "{key}: {found:#?}"
        );
    }
}

/// Checks that no kind of error hides the other errors in the file.
#[test]
fn reports_unknown_missing_and_mistyped_keys_at_once() {
    let text = VALID_CONFIG
        .replace("node = 1", "node = \"one\"\nbogus = 3")
        .replace("feed = \"127.0.0.1:7012\"\n", "")
        .replace(
            "port = 7015",
            "prt = 7015\nbuffer_pool = \"much\"\nextra = [5]",
        )
        .replace("gate = \"127.0.0.1:7026\"", "gate = \"7026\"")
        + "[timing]\nheartbeat_ms = true\nelection_min_ms = 9000\n";
    let found = problems(&text);
    let messages: Vec<String> = found.iter().map(ToString::to_string).collect();
    let line = |needle| format!("line {}, ", line_of(&text, needle));
    for (position, expected) in [
        (line("\"one\""), "expected u64"),
        (line("bogus"), "unknown field `bogus`"),
        (line("[listen]"), "missing field `feed`"),
        (line("prt = 7015"), "unknown field `prt`"),
        (line("[mysqld]"), "missing field `port`"),
        (line("buffer_pool"), "a size such as"),
        (line("extra"), "expected a string"),
        (line("\"7026\""), "must be HOST:PORT"),
        (line("heartbeat_ms"), "whole milliseconds"),
        (line("[timing]"), "greater than election_min_ms"),
    ] {
        let named = |text: &&String| text.starts_with(&position) && text.contains(expected);
        assert!(
            messages.iter().any(|text| named(&text)),
            "{position}{expected}: {messages:#?}"
        );
    }
    let broken = VALID_CONFIG
        .replace("node = 1", "node = = 1")
        .replace("7015", "7015 x");
    let messages: Vec<String> = problems(&broken).iter().map(ToString::to_string).collect();
    for position in [line_of(&broken, "node = ="), line_of(&broken, "7015 x")] {
        let named = |text: &String| text.starts_with(&format!("line {position}, "));
        assert!(messages.iter().any(named), "{position}: {messages:#?}");
    }
    for (missing, names) in [("[listen]", "listen"), ("dir = \"n1\"", "dir")] {
        let found = problems(&VALID_CONFIG.replace(missing, ""));
        assert!(
            found
                .iter()
                .any(|problem| problem.message.contains(&format!("`{names}`"))),
            "{found:?}"
        );
    }
}

#[test]
fn only_application_ports_may_be_public_without_tls() {
    let open = VALID_CONFIG.replace("127.0.0.1:7010", "0.0.0.0:7010");
    Config::parse(&open, Path::new("/demo")).unwrap();
    for port in ["7012", "7013", "7014", "7016", "7023", "7026"] {
        let address = format!("127.0.0.1:{port}");
        let open = VALID_CONFIG.replace(&address, &format!("10.0.0.1:{port}"));
        assert!(problems(&open)[0].message.contains("[tls]"));
        let tls = "[tls]\nca = \"ca.pem\"\ncert = \"c.pem\"\nkey = \"k.pem\"\n";
        Config::parse(&(open + tls), Path::new("/demo")).unwrap();
    }
}

#[test]
fn rejects_managed_mysqld_options_in_any_spelling() {
    for option in [
        "--innodb-flush-log-at-trx-commit=0",
        "--innodb_flush_log_at_trx_commit=0",
        "--loose-gtid_mode=OFF",
        "--skip-log-bin",
        "--rpl_semi_sync_source_enabled=1",
        "port=1",
    ] {
        let text = VALID_CONFIG.replace(
            "port = 7015",
            &format!("port = 7015\nextra = [\"{option}\"]"),
        );
        assert_eq!(problems(&text)[0].key, "mysqld.extra", "{option}");
    }
    let text = VALID_CONFIG.replace(
        "port = 7015",
        "port = 7015\nextra = [\"--max-connections=50\"]",
    );
    Config::parse(&text, Path::new("/demo")).unwrap();
}

#[test]
fn rejects_too_long_socket_path() {
    let text = VALID_CONFIG.replace("dir = \"n1\"", &format!("dir = \"{}\"", "d".repeat(110)));
    assert_eq!(problems(&text)[0].key, "dir");
}

#[test]
fn secrets_round_trip_and_require_private_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secrets.toml");
    let secrets = Secrets::generate().unwrap();
    assert_ne!(secrets.control, secrets.feed);
    secrets.save(&file).unwrap();
    assert_eq!(Secrets::load(&file).unwrap(), secrets);
    assert!(matches!(
        secrets.save(&file),
        Err(SecretsError::Write { .. })
    ));

    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
    let error = Secrets::load(&file).unwrap_err();
    assert!(error.to_string().contains("0640"), "{error}");
}

#[test]
fn secrets_errors_do_not_leak_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secrets.toml");
    Secrets::generate().unwrap().save(&file).unwrap();
    std::fs::write(&file, "control = \"hunter2\"\nhunter3 = 1\n").unwrap();
    let error = Secrets::load(&file).unwrap_err();
    let output = format!("{error} {error:?}");
    assert!(!output.contains("hunter"), "{output}");
    assert!(output.contains("line: "), "{output}");
}

#[test]
fn secrets_errors_name_the_invalid_line() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secrets.toml");
    Secrets::generate().unwrap().save(&file).unwrap();
    let too_long = format!("feed = \"{}\"", "x".repeat(33));
    for (line, expected) in [
        ("feed = \"\"", "secrets.toml, line 3: "),
        (&too_long, "secrets.toml, line 3: "),
        ("feed = 1", "secrets.toml, line 3: "),
        ("", "secrets.toml: "),
    ] {
        let text = format!("control = \"a\"\ncapture = \"b\"\n{line}\nclone = \"c\"\n");
        std::fs::write(&file, text).unwrap();
        let error = Secrets::load(&file).unwrap_err().to_string();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(128))]
    #[test]
    fn parser_never_panics(text in "(\\PC|[\\[\\]=\"\n.{}]){0,80}") {
        let _ = Config::parse(&text, Path::new("/demo"));
        let _ = Config::parse(&format!("{VALID_CONFIG}\n{text}"), Path::new("/demo"));
    }
}

#[test]
fn split_port_requires_certificate_and_session_migration() {
    let with = |address: &str, applications: &str| {
        let lines = format!("[listen]\nread_write_split = \"{address}\"\n");
        let text = VALID_CONFIG.replace("[listen]\n", &lines);
        let text = format!("{text}\n[applications]\n{applications}");
        Config::parse(&text, Path::new("/demo"))
    };
    let files = "cert = \"a.pem\"\nkey = \"a-key.pem\"\n";
    let config = with("0.0.0.0:7018", files).unwrap();
    let split = config.listen.read_write_split;
    assert_eq!(split, Some("0.0.0.0:7018".parse().unwrap()));
    let keeps_none = format!("{files}migrate_sessions = false\n");
    for (address, applications, expected) in [
        ("127.0.0.1:7018", "", "requires `applications.cert`"),
        (
            "127.0.0.1:7018",
            &*keeps_none,
            "`applications.migrate_sessions` must not be false",
        ),
        ("127.0.0.1:7010", files, "`listen.read_write` already uses"),
        ("7018", files, "must be HOST:PORT"),
    ] {
        let found = with(address, applications).unwrap_err();
        let text = found.iter().map(ToString::to_string).collect::<String>();
        assert!(text.contains(expected), "{address}: {text}");
    }
}

#[test]
fn health_port_may_be_public_without_tls() {
    let with = |address: &str| {
        let lines = format!("[listen]\nhealth = \"{address}\"\n");
        Config::parse(
            &VALID_CONFIG.replace("[listen]\n", &lines),
            Path::new("/demo"),
        )
    };
    let config = with("0.0.0.0:7017").unwrap();
    assert_eq!(config.listen.health, Some("0.0.0.0:7017".parse().unwrap()));
    for (address, expected) in [
        ("127.0.0.1:7010", "`listen.read_write` already uses"),
        ("0.0.0.0:7015", "`listen.health` already uses"),
        ("7017", "must be HOST:PORT"),
    ] {
        let found = with(address).unwrap_err();
        let text = found.iter().map(ToString::to_string).collect::<String>();
        assert!(text.contains(expected), "{address}: {text}");
    }
}
