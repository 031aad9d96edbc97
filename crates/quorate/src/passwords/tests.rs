//! Tests of `quorate passwords`.

use super::*;

#[test]
fn all_folders_get_the_same_new_passwords_and_keep_the_old() {
    let home = tempfile::tempdir().unwrap();
    let out = home.path().join("cluster");
    crate::init::test_cluster(&out, &["db1", "db2", "2001:db8::3"]);
    let load = |name: &str| Secrets::load(&out.join(name)).unwrap();
    let old = load("node-1/secrets.toml");
    new(&out).unwrap();
    let drawn = load("node-1/secrets.toml");
    assert!(drawn != old && load("node-3/secrets.toml") == drawn);
    assert!(load("node-2/secrets.toml.1") == old);

    let said = steps::text(&out, Some(&Known::read(&out).unwrap()));
    for part in [
        "node-3/secrets.toml '[2001:db8::3]:'\n",
        "--addr db2:7013 --certs /etc/quorate",
    ] {
        assert!(said.contains(part), "{part} in\n{said}");
    }
    let missing = new(home.path()).unwrap_err().to_string();
    assert!(missing.contains("--out"), "{missing}");
}

#[test]
fn a_password_is_what_policies_ask_for() {
    let (one, other) = (draw().unwrap(), draw().unwrap());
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
fn a_feed_is_named_with_its_node() {
    let (id, at) = feeds::named("2=db2.example:7012").unwrap();
    assert_eq!((id, at.to_string()), (2, "db2.example:7012".to_owned()));
    for wrong in ["db2.example:7012", "x=db2:1", "2=db2"] {
        assert!(feeds::named(wrong).is_err(), "{wrong}");
    }
}
