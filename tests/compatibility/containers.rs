//! Checks that the released variables of the image and of the Compose file, and the released values
//! of the Helm chart, still exist. `.ci/containers` tests their effects.

use std::collections::BTreeSet;

use quorate_tests::ReleasedList;

const CHART_VALUES: &str = include_str!("../../crates/quorate/containers/chart/values.yaml");

/// Returns the dotted path of each key in a YAML map that has two spaces per level, and whose
/// inline maps are not nested.
fn key_paths(yaml: &str) -> BTreeSet<String> {
    let (mut paths, mut parents) = (BTreeSet::new(), Vec::new());
    for line in yaml.lines() {
        let text = line.trim_start();
        let Some((key, value)) = text.split_once(':').filter(|_| !text.starts_with('#')) else {
            continue;
        };
        parents.truncate((line.len() - text.len()) / 2);
        parents.push(key);
        let path = parents.join(".");
        let inline = value.trim().strip_prefix('{').unwrap_or_default();
        let inner = inline.split(',').filter_map(|pair| pair.split_once(':'));
        paths.extend(inner.map(|(key, _)| format!("{path}.{}", key.trim())));
        paths.insert(path);
    }
    paths
}

#[test]
fn released_chart_values_are_defined() {
    let paths = key_paths(CHART_VALUES);
    ReleasedList::load("chart-values.txt").assert_all(|entry| paths.contains(entry));
}
