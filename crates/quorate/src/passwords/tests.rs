//! Tests of `quorate passwords`.

use serde_json::json;

use super::*;

#[test]
fn new_updates_all_nodes_and_keeps_old_files() {
    let home = tempfile::tempdir().unwrap();
    let out = home.path().join("cluster");
    crate::init::test_cluster(&out, &["db1", "db2", "2001:db8::3"]);
    let load = |name: &str| Secrets::load(&out.join(name)).unwrap();
    let old = load("node-1/secrets.toml");
    let report = write_new_secrets(&out).unwrap();
    let generated = load("node-1/secrets.toml");
    assert!(generated != old && load("node-3/secrets.toml") == generated);
    assert!(load("node-2/secrets.toml.1") == old);

    let output = instructions::render(&out, Some(&ClusterConfigDirectory::read(&out).unwrap()));
    let files = [1, 2, 3].map(|id| format!("node-{id}/secrets.toml"));
    let expected = json!({"dir": out, "files": files, "instructions": output});
    assert_eq!(json!(report), expected);
    assert!(!output.contains(generated.control.expose()));
    for part in [
        "node-3/secrets.toml '[2001:db8::3]:'\n",
        "sudo quorate restart",
    ] {
        assert!(output.contains(part), "{part} in\n{output}");
    }
    let error = write_new_secrets(home.path()).unwrap_err().to_string();
    assert!(error.contains("--out"), "{error}");
}

#[test]
fn passwords_satisfy_mysql_policy() {
    let (one, other) = (generate_secrets().unwrap(), generate_secrets().unwrap());
    assert!(one.control != other.control && one.control != one.feed);
    let text = one.clone.expose();
    assert_eq!(text.len(), 32);
    let kinds: [fn(&char) -> bool; 4] = [
        char::is_ascii_uppercase,
        char::is_ascii_lowercase,
        char::is_ascii_digit,
        char::is_ascii_punctuation,
    ];
    assert!(
        kinds.iter().all(|kind| text.chars().any(|c| kind(&c))),
        "{text}"
    );
}

#[test]
fn parses_feed_argument() {
    let (id, endpoint) = feed_check::parse_feed_arg("2=db2.example:7012").unwrap();
    assert_eq!(
        (id, endpoint.to_string()),
        (2, "db2.example:7012".to_owned())
    );
    for invalid in ["db2.example:7012", "x=db2:1", "2=db2"] {
        assert!(feed_check::parse_feed_arg(invalid).is_err(), "{invalid}");
    }
}

#[test]
fn use_and_drop_old_reports_as_json() {
    let installed = InstallPasswordsReport {
        secrets_file: "/s.toml".into(),
        file_changed: true,
        mysql_changed: true,
    };
    assert_eq!(installed.format().lines().count(), 2);
    let expected = json!({"secrets_file": "/s.toml", "file_changed": true, "mysql_changed": true});
    assert_eq!(json!(installed), expected);
    let dropped = DropOldPasswordsReport {
        dropped: true,
        unchecked_nodes: vec![3],
    };
    assert_eq!(
        json!(dropped),
        json!({"dropped": true, "unchecked_nodes": [3]})
    );
}
