//! `quorate demo` runs a program under faults.

use quorate_tests::DemoSandbox;

use crate::BINARY;

/// Sends inserts until one fails, and then repeats that one. Its other processes try to outlive it.
const BLIND_RETRY: &str = r#"
setsid sleep 600 >/dev/null 2>&1 &
env -i sleep 600 >/dev/null 2>&1 &
sql() { "$QUORATE" tool mysql -- --no-defaults -u "$MYSQL_USER" "$MYSQL_DATABASE"; }
failed=$(seq 100000 | sed 's/.*/INSERT INTO t (n) VALUES (&);/' | sql 2>&1 | sed -n 's/.* at line \([0-9]*\).*/\1/p')
echo "INSERT INTO t (n) VALUES ($failed)" | sql
"#;

#[tokio::test]
async fn crash_exposes_a_blind_retry() {
    let sandbox = DemoSandbox::new(BINARY).await;
    std::fs::write(
        sandbox.path().join("schema.sql"),
        "CREATE TABLE t (id SERIAL PRIMARY KEY, n INT);",
    )
    .unwrap();
    let mut demo = sandbox.demo(&[
        "--faults=crash",
        "--schema=schema.sql",
        "--junit=out/result.xml",
    ]);
    demo.args(["--invariant", "SELECT COUNT(*) = MAX(n) FROM t"]);
    demo.args(["--invariant", "SELECT COUNT(*) = MAX(n) + 1 FROM t"]);
    let output = demo.args(["--", "sh", "-c", BLIND_RETRY]).output().unwrap();
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    let xml = std::fs::read_to_string(sandbox.path().join("out/result.xml")).unwrap();
    assert!(xml.contains(r#"tests="5" failures="1""#), "{xml}");
    assert!(xml.contains(r#"MAX(n) FROM t"><failure"#), "{xml}");
    assert!(xml.contains("and MAX(n) is "), "{xml}");
    assert!(sandbox.leftovers().is_empty(), "{:?}", sandbox.leftovers());
}
