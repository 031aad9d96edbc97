//! Checks the scripts in `.ci`: the selection of long tests by changed files, and the summary of a
//! run.

use std::collections::BTreeSet;
use std::process::{Command, Output};

use super::files::text_files;
use super::{assert_no_violations, repo_root};

const FEATURE_TABLE: &str = include_str!("../../.ci/features");

fn run_bash(script: &str) -> Output {
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c", script]);
    // Under CI the scripts would wait for the build lock, which the enclosing run holds.
    let output = bash.env_remove("CI").current_dir(repo_root()).output();
    output.expect("failed to run bash")
}

fn all_features() -> BTreeSet<&'static str> {
    let lines = include_str!("../nightly/main.rs").lines();
    lines
        .filter_map(|line| line.strip_prefix("mod ")?.strip_suffix(';'))
        .collect()
}

#[test]
fn feature_table_names_existing_paths_and_features() {
    let (features, mut violations) = (all_features(), Vec::new());
    for line in FEATURE_TABLE.lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        if let Some(prefix) = words.next()
            && !text_files().any(|(path, _)| path.starts_with(prefix))
        {
            violations.push(format!(".ci/features: no file starts with `{prefix}`"));
        }
        for feature in words.filter(|feature| !features.contains(feature)) {
            violations.push(format!(".ci/features: `{feature}` is not a feature"));
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn changed_files_select_their_features() {
    let all = Vec::from_iter(all_features()).join(" ");
    for (paths, expected) in [
        ("crates/proxy/src/fresh/session.rs", "proxy"),
        (
            "crates/quorate/src/drill.rs tests/nightly/xa.rs",
            "demo failover xa",
        ),
        ("docs/operations/offsite-backups.md", "backup install"),
        ("docs/develop/glossary.md tests/e2e/xa.rs", ""),
        ("tests/nightly/removed_feature.rs", ""),
        ("crates/consensus/src/lib.rs", all.as_str()),
        ("crates/new/src/lib.rs", all.as_str()),
    ] {
        let output = run_bash(&format!("printf '%s\\n' {paths} | .ci/changed-features"));
        assert!(output.status.success(), "{paths}: {output:?}");
        let selected = String::from_utf8_lossy(&output.stdout).replace('\n', " ");
        assert_eq!(selected.trim(), expected, "{paths}");
    }
}

#[test]
fn run_fails_unless_every_required_stage_has_passed() {
    for (stages, passes) in [
        ("run first true; run second true", true),
        ("run first true; run second false", false),
        ("run first true", false),
    ] {
        let script =
            format!("source .ci/stages; require_stages first second; {stages}; print_summary");
        let output = run_bash(&script);
        assert_eq!(output.status.success(), passes, "{stages}: {output:?}");
    }
}
