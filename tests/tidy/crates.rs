//! Checks the dependencies between crates, the licences of third-party packages, and that CI runs
//! every test target.

use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

use super::{assert_no_violations, repo_root};

/// The layer of each workspace crate, named without the `quorate-` prefix. A crate may depend only
/// on crates in lower layers.
const LAYERS: &[(&str, u8)] = &[
    ("types", 0),
    ("sql", 0),
    ("binlog", 1),
    ("role", 1),
    ("wire", 1),
    ("net", 1),
    ("mysql-wire", 2),
    ("storage", 2),
    ("consensus", 3),
    ("replication", 3),
    ("mysqld", 3),
    ("proxy", 3),
    ("config", 4),
    ("client", 5),
    ("schema-change", 5),
    ("node", 6),
    ("backup", 6),
    ("migration", 6),
    ("standalone-proxy", 6),
    ("quorate", 7),
    ("simulation", 8),
    ("tests", 8),
    ("benches", 9),
];

/// Third-party packages that only the listed crates may depend on.
const RESTRICTED_PACKAGES: &[(&str, &[&str])] = &[
    ("sled", &["storage"]),
    ("openraft", &["consensus"]),
    ("openraft-rt", &["consensus"]),
    ("openraft-rt-tokio", &["consensus"]),
    ("mysql_common", &["binlog", "mysql-wire"]),
    ("mysql_async", &["tests", "benches"]),
    (
        "clap",
        &[
            "client",
            "backup",
            "migration",
            "quorate",
            "benches",
            "simulation",
            "tests",
        ],
    ),
    ("rcgen", &["client", "simulation"]),
    ("turmoil", &["simulation"]),
    ("criterion", &["benches"]),
];

/// Restricted packages that any crate may still use as a dev-dependency.
const ALLOWED_DEV_DEPENDENCIES: &[&str] = &["criterion", "rcgen", "turmoil"];

/// The permissive licences that third-party packages may use.
const ALLOWED_LICENCES: &[&str] = &[
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CC0-1.0",
    "CDLA-Permissive-2.0",
    "ISC",
    "MIT",
    "MIT-0",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
];

/// The output of `cargo metadata`, which describes every package, including third-party
/// dependencies.
static METADATA: LazyLock<Value> = LazyLock::new(|| {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version=1", "--locked"])
        .current_dir(repo_root())
        .output()
        .expect("failed to run cargo metadata");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cargo metadata failed: {stderr}");
    serde_json::from_slice(&output.stdout).expect("failed to parse the output of cargo metadata")
});

fn packages() -> impl Iterator<Item = &'static Value> {
    METADATA["packages"].as_array().into_iter().flatten()
}

fn as_text(value: &'static Value) -> &'static str {
    value.as_str().unwrap_or_default()
}

/// Returns the workspace's own packages, each with its name without the `quorate-` prefix.
fn workspace_packages() -> impl Iterator<Item = (&'static str, &'static Value)> {
    packages()
        .filter(|package| package["source"].is_null())
        .map(|package| (short_name(as_text(&package["name"])), package))
}

fn short_name(name: &str) -> &str {
    name.strip_prefix("quorate-").unwrap_or(name)
}

fn layer(name: &str) -> Option<u8> {
    LAYERS
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, layer)| *layer)
}

fn dependencies(package: &'static Value) -> impl Iterator<Item = &'static Value> {
    package["dependencies"].as_array().into_iter().flatten()
}

#[test]
fn crates_use_lower_layers_only() {
    let mut violations = Vec::new();
    assert!(
        workspace_packages().count() > 10,
        "found too few workspace crates"
    );
    for (name, package) in workspace_packages() {
        let Some(own_layer) = layer(name) else {
            violations.push(format!(
                "{name}: the crate has no layer; assign one in this test and in the architecture guide"
            ));
            continue;
        };
        for dependency in dependencies(package).filter(|one| !one["path"].is_null()) {
            let used = short_name(as_text(&dependency["name"]));
            if layer(used).is_none_or(|used| used >= own_layer) {
                violations.push(format!(
                    "{name} (layer {own_layer}) depends on {used}, which is not in a lower layer"
                ));
            }
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn restricted_packages_stay_in_their_crates() {
    let mut violations = Vec::new();
    for (name, package) in workspace_packages() {
        for dependency in dependencies(package) {
            let used = as_text(&dependency["name"]);
            if dependency["kind"] == "dev" && ALLOWED_DEV_DEPENDENCIES.contains(&used) {
                continue;
            }
            let owners = RESTRICTED_PACKAGES.iter().find(|(known, _)| *known == used);
            if owners.is_some_and(|(_, owners)| !owners.contains(&name)) {
                violations.push(format!(
                    "{name} depends on {used}, which is restricted to other crates"
                ));
            }
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn every_test_target_is_in_one_tier() {
    let nightly = include_str!("../../.ci/nightly");
    let mut violations = Vec::new();
    for (name, package) in workspace_packages() {
        let targets = package["targets"].as_array().into_iter().flatten();
        for target in targets.filter(|target| target["kind"][0] == "test") {
            let target_name = as_text(&target["name"]);
            let is_long_test = nightly.contains(&format!("--test {target_name} --profile long"));
            if target["test"] == is_long_test {
                violations.push(format!(
                    "{name}: test target `{target_name}` must run in exactly one of \
                     `cargo test` and the long tests"
                ));
            }
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn dependencies_have_permissive_licences() {
    let mut violations = Vec::new();
    for package in packages().filter(|package| !package["source"].is_null()) {
        let licence = as_text(&package["license"]);
        if !is_licence_allowed(licence) {
            violations.push(format!(
                "{}: licence `{licence}` is not allowed",
                as_text(&package["name"])
            ));
        }
    }
    assert_no_violations(&violations);
}

/// Returns true if an SPDX licence expression is allowed: one alternative of each `OR`, and every
/// operand of each `AND`. Parentheses are supported only around the alternatives of an `AND`
/// operand.
fn is_licence_allowed(expression: &str) -> bool {
    let normalized = expression.replace('/', " OR ");
    // "(A OR B) AND C" requires C and either A or B, so split at `AND` first if there are
    // parentheses.
    let any_allowed = |part: &str| {
        let part = part.trim().trim_start_matches('(').trim_end_matches(')');
        part.split(" OR ")
            .any(|operand| ALLOWED_LICENCES.contains(&operand.trim()))
    };
    if normalized.contains('(') {
        return normalized.split(" AND ").all(any_allowed);
    }
    normalized
        .split(" OR ")
        .any(|operand| operand.split(" AND ").all(any_allowed))
}

#[test]
fn evaluates_licence_expressions() {
    for allowed in [
        "MIT",
        "MIT/Apache-2.0",
        "GPL-3.0 OR MIT",
        "(MIT OR GPL-2.0) AND Unicode-3.0",
    ] {
        assert!(is_licence_allowed(allowed), "{allowed}");
    }
    for disallowed in [
        "",
        "GPL-3.0",
        "MIT AND GPL-3.0",
        "(MIT OR ISC) AND LGPL-2.1",
    ] {
        assert!(!is_licence_allowed(disallowed), "{disallowed}");
    }
}
