//! Whether the manual, the alert rules and the dashboard for Grafana speak of the same.

use std::collections::BTreeSet;

use super::{nothing, root};

const MANUAL: &str = "docs/use/monitor.md";
const RULES: &str = "docs/use/monitoring/alerts.yml";
const DASHBOARD: &str = "docs/use/monitoring/grafana.json";

fn text(name: &str) -> String {
    std::fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The name of each rule.
fn rules(text: &str) -> Vec<&str> {
    let lines = text.lines().map(str::trim);
    let names = lines.filter_map(|line| line.strip_prefix("- alert: "));
    names.collect()
}

/// The cells of the rows of the table with this head.
fn rows<'a>(page: &'a str, head: &str) -> Vec<Vec<&'a str>> {
    let lines = page.lines().skip_while(|line| !line.starts_with(head));
    let rows = lines.skip(2).take_while(|line| line.starts_with('|'));
    rows.map(|row| row.trim_matches('|').split(" | ").map(str::trim).collect())
        .collect()
}

/// What begins with `quorate_` in a text, without the endings of a histogram's parts.
fn metrics(text: &str) -> BTreeSet<String> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let metrics = words.filter(|word| word.starts_with("quorate_"));
    let whole = |word: &str| {
        let parts = ["_bucket", "_sum", "_count"];
        let part = parts.iter().find_map(|part| word.strip_suffix(part));
        part.unwrap_or(word).to_owned()
    };
    metrics.map(whole).collect()
}

#[test]
fn the_manual_names_the_alerts_that_the_rules_have() {
    let (file, manual) = (text(RULES), text(MANUAL));
    let rules = rules(&file);
    assert!(rules.len() > 10, "{rules:?}");
    let rows = rows(&manual, "| alert |");
    let said: Vec<&str> = rows.iter().map(|row| row[0].trim_matches('`')).collect();
    assert_eq!(said, rules);
}

#[test]
fn each_metric_that_is_looked_at_is_in_the_manual() {
    let manual = text(MANUAL);
    let table: String = rows(&manual, "| metric |").concat().concat();
    let known = metrics(&table);
    let mut findings = Vec::new();
    for name in [RULES, DASHBOARD] {
        let used = metrics(&text(name));
        assert!(used.len() > 10, "{name}: {used:?}");
        let unknown = used.difference(&known);
        findings.extend(unknown.map(|metric| format!("{MANUAL}: `{metric}` of {name} is missing")));
    }
    nothing(&findings);
}
