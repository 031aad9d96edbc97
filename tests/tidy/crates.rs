//! Checks the dependencies between crates, the licences of third-party packages, and that CI runs
//! every test target.

use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

use super::{nothing, root};

/// The layer of each workspace crate, named without the `quorate-` prefix. A crate may depend only
/// on crates in lower layers.
const LAYERS: &[(&str, u8)] = &[
    ("types", 0),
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
    ("node", 4),
    ("quorate", 5),
    ("simulation", 6),
    ("tests", 6),
    ("benches", 7),
];

/// Third-party packages that only the listed crates may depend on.
const OWNED: &[(&str, &[&str])] = &[
    ("sled", &["storage"]),
    ("openraft", &["consensus"]),
    ("openraft-rt", &["consensus"]),
    ("openraft-rt-tokio", &["consensus"]),
    ("mysql_common", &["binlog", "mysql-wire"]),
    ("mysql_async", &["tests", "benches"]),
    ("clap", &["quorate", "benches", "simulation", "tests"]),
    ("rcgen", &["quorate", "simulation"]),
    ("turmoil", &["simulation"]),
    ("criterion", &["benches"]),
];

/// Restricted packages that any crate may still use as a dev-dependency.
const FREE_IN_TESTS: &[&str] = &["criterion", "rcgen", "turmoil"];

/// The permissive licences that third-party packages may use.
const LICENCES: &[&str] = &[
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
        .current_dir(root())
        .output()
        .expect("failed to run cargo metadata");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cargo metadata failed: {errors}");
    serde_json::from_slice(&output.stdout).expect("failed to parse the output of cargo metadata")
});

fn packages() -> impl Iterator<Item = &'static Value> {
    METADATA["packages"].as_array().into_iter().flatten()
}

fn text(value: &'static Value) -> &'static str {
    value.as_str().unwrap_or_default()
}

/// Returns the workspace's own packages, each with its name without the `quorate-` prefix.
fn ours() -> impl Iterator<Item = (&'static str, &'static Value)> {
    packages()
        .filter(|package| package["source"].is_null())
        .map(|package| (short(text(&package["name"])), package))
}

fn short(name: &str) -> &str {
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
    let mut findings = Vec::new();
    assert!(ours().count() > 10, "found too few workspace crates");
    for (name, package) in ours() {
        let Some(own) = layer(name) else {
            findings.push(format!(
                "{name}: the crate has no layer; assign one in this test and in the architecture guide"
            ));
            continue;
        };
        for dependency in dependencies(package).filter(|one| !one["path"].is_null()) {
            let used = short(text(&dependency["name"]));
            if layer(used).is_none_or(|used| used >= own) {
                findings.push(format!(
                    "{name} (layer {own}) depends on {used}, which is not in a lower layer"
                ));
            }
        }
    }
    nothing(&findings);
}

#[test]
fn packages_with_an_owner_are_named_by_it_only() {
    let mut findings = Vec::new();
    for (name, package) in ours() {
        for dependency in dependencies(package) {
            let used = text(&dependency["name"]);
            if dependency["kind"] == "dev" && FREE_IN_TESTS.contains(&used) {
                continue;
            }
            let owners = OWNED.iter().find(|(known, _)| *known == used);
            if owners.is_some_and(|(_, owners)| !owners.contains(&name)) {
                findings.push(format!("{name} depends on {used}, which is restricted to other crates"));
            }
        }
    }
    nothing(&findings);
}

#[test]
fn every_program_of_tests_is_in_a_tier() {
    let nightly = include_str!("../../.ci/stages");
    let mut findings = Vec::new();
    for (name, package) in ours() {
        let targets = package["targets"].as_array().into_iter().flatten();
        for target in targets.filter(|target| target["kind"][0] == "test") {
            let program = text(&target["name"]);
            let is_named = nightly.contains(&format!("--test {program} --profile long"));
            if target["test"] == is_named {
                findings.push(format!("{name}: test target `{program}` must run in exactly one of \
                     `cargo test` and the long tests"));
            }
        }
    }
    nothing(&findings);
}

#[test]
fn every_dependency_has_a_permissive_licence() {
    let mut findings = Vec::new();
    for package in packages().filter(|package| !package["source"].is_null()) {
        let licence = text(&package["license"]);
        if !permits(licence) {
            findings.push(format!("{}: licence `{licence}` is not allowed", text(&package["name"])));
        }
    }
    nothing(&findings);
}

/// Returns true if an SPDX licence expression is allowed: one alternative of each `OR`, and every
/// operand of each `AND`. Parentheses are supported only around the alternatives of an `AND`
/// operand.
fn permits(expression: &str) -> bool {
    let flat = expression.replace('/', " OR ");
    // "(A OR B) AND C" requires C and either A or B, so split at `AND` first if there are
    // parentheses.
    let any = |part: &str| {
        let part = part.trim().trim_start_matches('(').trim_end_matches(')');
        part.split(" OR ").any(|one| LICENCES.contains(&one.trim()))
    };
    if flat.contains('(') {
        return flat.split(" AND ").all(any);
    }
    flat.split(" OR ").any(|one| one.split(" AND ").all(any))
}

#[test]
fn licences_are_judged_by_their_expression() {
    for good in [
        "MIT",
        "MIT/Apache-2.0",
        "GPL-3.0 OR MIT",
        "(MIT OR GPL-2.0) AND Unicode-3.0",
    ] {
        assert!(permits(good), "{good}");
    }
    for bad in [
        "",
        "GPL-3.0",
        "MIT AND GPL-3.0",
        "(MIT OR ISC) AND LGPL-2.1",
    ] {
        assert!(!permits(bad), "{bad}");
    }
}
