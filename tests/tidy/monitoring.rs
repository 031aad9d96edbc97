//! Checks that the alert rules and the Grafana dashboard refer only to metrics and manual pages
//! that exist.

use std::collections::BTreeSet;

use super::files::{leads_somewhere, texts};
use super::{nothing, root};

const RULES: &str = "docs/use/monitoring/alerts.yml";
const DASHBOARD: &str = "docs/use/monitoring/grafana.json";

/// The suffixes that the metrics library appends to a registered name: first the unit, then the
/// sample type.
const ENDINGS: [&str; 6] = ["_bucket", "_sum", "_count", "_total", "_seconds", "_bytes"];

fn text(name: &str) -> String {
    std::fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("failed to read {name}: {error}"))
}

/// Returns the identifiers in `text` that start with `quorate_`, without their unit and type
/// suffixes.
fn metrics(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let metrics = words.filter(|word| word.starts_with("quorate_"));
    let bare = |word| {
        let endings = ENDINGS.iter();
        endings.fold(word, |word: &str, end| {
            word.strip_suffix(end).unwrap_or(word)
        })
    };
    metrics.map(bare).collect()
}

#[test]
fn each_alert_names_the_page_with_its_remedy() {
    let file = text(RULES);
    let rules: Vec<&str> = file.split("- alert: ").skip(1).collect();
    assert!(rules.len() > 10, "found too few alert rules: {rules:?}");
    let mut findings = Vec::new();
    for rule in rules {
        let mut lines = rule.lines().map(str::trim);
        let name = lines.next().unwrap_or_default();
        let page = lines.find_map(|line| line.strip_prefix("manual: "));
        if !page.is_some_and(|page| leads_somewhere("README.md", page)) {
            findings.push(format!("{RULES}: alert {name} has a missing or broken manual link: {page:?}"));
        }
    }
    nothing(&findings);
}

#[test]
fn each_metric_that_is_looked_at_is_registered() {
    let registers =
        texts().filter(|(name, _)| name.starts_with("crates/") && name.ends_with(".rs"));
    let known: BTreeSet<&str> = registers.flat_map(|(_, text)| metrics(text)).collect();
    let mut findings = Vec::new();
    for name in [RULES, DASHBOARD] {
        let text = text(name);
        let used = metrics(&text);
        assert!(used.len() > 10, "{name}: found too few metrics: {used:?}");
        let unknown = used.difference(&known);
        findings.extend(unknown.map(|metric| format!("{name}: no crate registers the metric `{metric}`")));
    }
    nothing(&findings);
}
