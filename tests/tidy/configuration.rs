//! Checks that the manual documents exactly the config keys that the parser accepts.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_node::config::Config;

use super::{nothing, root};

const REFERENCE: &str = "docs/use/configuration.md";
const EXAMPLE: &str = "docs/use/install.md";

/// A key that does not exist. The parser's error for it lists the valid keys.
const UNKNOWN: &str = "no_such_key";

/// Returns the valid keys of a config table, or the top-level keys if `table` is empty. Returns no
/// keys if the table does not exist.
fn keys_of(table: &str) -> Vec<String> {
    let head = match table {
        "" => String::new(),
        table => format!("[{table}]\n"),
    };
    let text = format!("{head}{UNKNOWN} = 1\n");
    let findings = Config::parse(&text, Path::new("/")).expect_err("the parser accepted an unknown key");
    let said = format!("unknown field `{UNKNOWN}`, expected ");
    let expected = findings
        .iter()
        .find_map(|finding| finding.message.strip_prefix(said.as_str()));
    let names = quoted(expected.unwrap_or_default());
    names.map(str::to_owned).collect()
}

/// Returns every key that the parser accepts, in the manual's notation, such as `peers.N.grpc`.
fn known_keys() -> BTreeSet<String> {
    let mut known = BTreeSet::new();
    let mut open = keys_of("");
    while let Some(key) = open.pop() {
        // The key may be a table with named keys, or a table that is indexed by node ID.
        let tables = [key.clone(), format!("{key}.1")];
        let inner: Vec<String> = tables
            .iter()
            .flat_map(|table| {
                let keys = keys_of(table).into_iter();
                keys.map(move |name| format!("{table}.{name}"))
            })
            .collect();
        if inner.is_empty() {
            known.insert(key.replace(".1.", ".N."));
        }
        open.extend(inner);
    }
    known
}

/// Returns the text between each pair of backticks in a line.
fn quoted(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// Returns the config keys that a page mentions: those in the first column of its key tables, and
/// any backticked name that starts with one of `tables`. Code blocks are skipped.
fn named_keys<'a>(page: &'a str, tables: &BTreeSet<&str>) -> BTreeSet<&'a str> {
    let mut named = BTreeSet::new();
    let mut lists_keys = false;
    for line in page.split("```").step_by(2).flat_map(str::lines) {
        lists_keys = line.starts_with("| key |") || (lists_keys && line.starts_with('|'));
        if lists_keys {
            named.extend(quoted(line.split('|').nth(1).unwrap_or_default()));
        }
        let is_key = |text: &&str| {
            let table = text.split_once('.').map(|(table, _)| table);
            table.is_some_and(|table| tables.contains(table))
        };
        named.extend(quoted(line).filter(is_key));
    }
    named
}

fn page(name: &str) -> String {
    std::fs::read_to_string(root().join(name)).expect("failed to read the manual page")
}

#[test]
fn the_reference_names_every_key_and_no_other() {
    let (known, page) = (known_keys(), page(REFERENCE));
    let tables = known.iter().filter_map(|key| key.split_once('.'));
    let tables: BTreeSet<&str> = tables.map(|(table, _)| table).collect();
    let named = named_keys(&page, &tables);
    let missing = known.iter().filter(|key| !named.contains(key.as_str()));
    let mut findings: Vec<String> = missing
        .map(|key| format!("{REFERENCE}: config key `{key}` is not documented"))
        .collect();
    let wrong = named.iter().filter(|key| !known.contains(**key));
    findings.extend(wrong.map(|key| format!("{REFERENCE}: documented config key `{key}` does not exist")));
    nothing(&findings);
}

#[test]
fn the_example_is_accepted() {
    let page = page(EXAMPLE);
    let block = page.split("```toml\n").nth(1).expect("the page has no TOML example");
    let example = block.split("```").next().unwrap_or_default();
    let findings = Config::parse(example, Path::new("/"))
        .err()
        .unwrap_or_default();
    let findings: Vec<String> = findings.iter().map(ToString::to_string).collect();
    nothing(&findings);
}
