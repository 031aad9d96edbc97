//! Checks that each alert has a runbook, and that the alert rules, the runbooks and the Grafana
//! dashboard refer only to metrics that exist.

use std::collections::BTreeSet;

use super::assert_no_violations;
use super::markdown::{differences, read_file, sections};
use super::metrics;

const ALERT_RULES: &str = "docs/monitoring/alerts.yml";
const DASHBOARD: &str = "docs/monitoring/grafana.json";
const OVERVIEW: &str = "docs/monitoring/grafana-overview.json";
const RUNBOOKS: &str = "docs/troubleshooting/alerts.md";

/// The paragraphs that every runbook has.
const RUNBOOK_PARTS: [&str; 4] = ["**Meaning.**", "**Impact.**", "**Diagnose.**", "**Fix.**"];

/// Returns the name and the text of each alert rule.
fn rules(file: &str) -> Vec<(&str, &str)> {
    let rules = file.split("- alert: ").skip(1);
    let rules: Vec<_> = rules.filter_map(|rule| rule.split_once('\n')).collect();
    assert!(rules.len() > 10, "found too few alert rules: {rules:?}");
    rules
}

/// Returns the identifiers in `text` that start with `quorate_`.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words =
        text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    words.filter(|word| word.starts_with("quorate_")).collect()
}

#[test]
fn alerts_link_to_their_runbooks() {
    let mut violations = Vec::new();
    for (name, rule) in rules(&read_file(ALERT_RULES)) {
        let expected = format!("manual: {RUNBOOKS}#{}", name.to_lowercase());
        if !rule.lines().any(|line| line.trim() == expected) {
            violations.push(format!(
                "{ALERT_RULES}: alert {name} needs the annotation `{expected}`"
            ));
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn each_alert_has_a_runbook_and_each_runbook_an_alert() {
    let (file, page) = (read_file(ALERT_RULES), read_file(RUNBOOKS));
    let alerts = rules(&file).into_iter().map(|(name, _)| name.to_owned());
    let titles = sections(&page).map(|(title, _)| title.to_owned());
    let mut violations = differences(RUNBOOKS, "alert", &titles.collect(), &alerts.collect());
    for (title, text) in sections(&page) {
        let missing = RUNBOOK_PARTS.iter().filter(|part| !text.contains(**part));
        violations.extend(missing.map(|part| format!("{RUNBOOKS}: {title} has no {part}")));
    }
    assert_no_violations(&violations);
}

/// The checks in `metrics.rs` tie the reference to the source code.
#[test]
fn referenced_metrics_exist() {
    let known = metrics::documented_samples();
    let mut violations = Vec::new();
    for name in [ALERT_RULES, DASHBOARD, OVERVIEW, RUNBOOKS] {
        let text = read_file(name);
        let used = metric_names(&text);
        assert!(!used.is_empty(), "{name}: found no metrics");
        let exists = |metric: &str| {
            known.contains_key(metric) || known.contains_key(&format!("{metric}_bucket"))
        };
        let unknown = used.into_iter().filter(|metric| !exists(metric));
        violations.extend(
            unknown.map(|metric| format!("{name}: {} has no metric `{metric}`", metrics::PAGE)),
        );
    }
    assert_no_violations(&violations);
}
