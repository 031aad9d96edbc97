//! Checks that the manual documents exactly the config keys that the parser accepts, with their
//! real defaults.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_config::Config;

use super::assert_no_violations;
use super::markdown::{backticked, first_column, read_file, table_rows};

const REFERENCE_PAGE: &str = "docs/reference/configuration.md";
const EXAMPLE_PAGE: &str = "docs/reference/configuration.md";

const KEY_TABLE_HEADER: &str = "| key | type | default | meaning |";

/// A config that has only the required keys, one per line.
const MINIMAL_CONFIG: &str = r#"
node = 1
dir = "node"
secrets = "secrets.toml"
listen.read_write = "127.0.0.1:7010"
listen.read_only = "127.0.0.1:7011"
listen.feed = "127.0.0.1:7012"
listen.grpc = "127.0.0.1:7013"
listen.http = "127.0.0.1:7014"
listen.gate = "127.0.0.1:7016"
mysqld.port = 7015
peers.2.grpc = "127.0.0.1:7023"
peers.2.gate = "127.0.0.1:7026"
"#;

/// A key that does not exist. The parser's error for it lists the valid keys.
const UNKNOWN_KEY: &str = "no_such_key";

/// Returns the valid keys of a config table, or the top-level keys if `table` is empty. Returns no
/// keys if the table does not exist.
fn table_keys(table: &str) -> Vec<String> {
    let header = match table {
        "" => String::new(),
        table => format!("[{table}]\n"),
    };
    let text = format!("{header}{UNKNOWN_KEY} = 1\n");
    let errors =
        Config::parse(&text, Path::new("/")).expect_err("the parser accepted an unknown key");
    let prefix = format!("unknown field `{UNKNOWN_KEY}`, expected ");
    let expected = errors
        .iter()
        .find_map(|error| error.message.strip_prefix(prefix.as_str()));
    let names = backticked(expected.unwrap_or_default());
    names.map(str::to_owned).collect()
}

/// Returns every key that the parser accepts, in the manual's notation, such as `peers.N.grpc`.
fn known_keys() -> BTreeSet<String> {
    let mut known = BTreeSet::new();
    let mut pending = table_keys("");
    while let Some(key) = pending.pop() {
        // The key may be a table with named keys, or a table that is indexed by node ID.
        let tables = [key.clone(), format!("{key}.1")];
        let inner: Vec<String> = tables
            .iter()
            .flat_map(|table| {
                let keys = table_keys(table).into_iter();
                keys.map(move |name| format!("{table}.{name}"))
            })
            .collect();
        if inner.is_empty() {
            known.insert(key.replace(".1.", ".N."));
        }
        pending.extend(inner);
    }
    known
}

/// Returns the config keys that a page mentions: those in the first column of its key tables, and
/// any backticked name that starts with one of `tables`. Code blocks are skipped.
fn documented_keys<'a>(page: &'a str, tables: &BTreeSet<&str>) -> BTreeSet<&'a str> {
    let mut documented = BTreeSet::new();
    let mut in_key_table = false;
    for line in page.split("```").step_by(2).flat_map(str::lines) {
        in_key_table = line.starts_with("| key |") || (in_key_table && line.starts_with('|'));
        if in_key_table {
            documented.extend(backticked(line.split('|').nth(1).unwrap_or_default()));
        }
        let is_key = |text: &&str| {
            let table = text.split_once('.').map(|(table, _)| table);
            table.is_some_and(|table| tables.contains(table))
        };
        documented.extend(backticked(line).filter(is_key));
    }
    documented
}

/// Parses a config and returns all its values as text, or `None` if it is invalid.
fn effective_values(text: &str) -> Option<String> {
    let mut config = Config::parse(text, Path::new("/")).ok()?;
    // The parser leaves this default to a method.
    config.flow_control.max_backlog = Some(config.flow_control.max_backlog());
    Some(format!("{config:?}"))
}

#[test]
fn reference_documents_exactly_the_known_keys() {
    let (known, page) = (known_keys(), read_file(REFERENCE_PAGE));
    let tables = known.iter().filter_map(|key| key.split_once('.'));
    let tables: BTreeSet<&str> = tables.map(|(table, _)| table).collect();
    let documented = documented_keys(&page, &tables);
    let missing = known
        .iter()
        .filter(|key| !documented.contains(key.as_str()));
    let mut violations: Vec<String> = missing
        .map(|key| format!("{REFERENCE_PAGE}: config key `{key}` is not documented"))
        .collect();
    let nonexistent = documented.iter().filter(|key| !known.contains(**key));
    violations.extend(
        nonexistent
            .map(|key| format!("{REFERENCE_PAGE}: documented config key `{key}` does not exist")),
    );
    assert_no_violations(&violations);
}

#[test]
fn every_key_has_a_type_a_default_and_a_meaning() {
    let page = read_file(REFERENCE_PAGE);
    let mut violations = Vec::new();
    for row in table_rows(&page, KEY_TABLE_HEADER) {
        if row.len() != 4 || row.contains(&"") {
            violations.push(format!("{REFERENCE_PAGE}: incomplete row {row:?}"));
        }
    }
    let described = first_column(&page, KEY_TABLE_HEADER);
    for key in known_keys().difference(&described) {
        violations.push(format!("{REFERENCE_PAGE}: config key `{key}` has no row"));
    }
    assert_no_violations(&violations);
}

/// A default that is a single TOML value in backticks must not change the config when it is set
/// explicitly. Defaults that depend on other keys or on the machine are in prose, and not checked.
#[test]
fn documented_defaults_are_the_real_ones() {
    let defaults = effective_values(MINIMAL_CONFIG).expect("the minimal config is invalid");
    let mut violations = Vec::new();
    let mut checked = 0;
    for row in table_rows(&read_file(REFERENCE_PAGE), KEY_TABLE_HEADER) {
        let (key, default) = (row[0].trim_matches('`').replace(".N.", ".2."), row[2]);
        let without_key = MINIMAL_CONFIG.replace(&format!("\n{key} = "), "\n# ");
        let is_required = effective_values(&without_key).is_none();
        let mut is_correct = is_required == (default == "required");
        let value = default.trim_matches('`');
        if format!("`{value}`") == default && !value.contains('`') {
            checked += 1;
            let explicit = effective_values(&format!("{MINIMAL_CONFIG}{key} = {value}\n"));
            is_correct &= explicit.as_ref() == Some(&defaults);
        }
        if !is_correct {
            violations.push(format!(
                "{REFERENCE_PAGE}: the default of `{key}` is not {default}"
            ));
        }
    }
    assert!(checked > 25, "found too few defaults in {REFERENCE_PAGE}");
    assert_no_violations(&violations);
}

#[test]
fn example_config_is_valid() {
    let page = read_file(EXAMPLE_PAGE);
    let block = page
        .split("```toml\n")
        .nth(1)
        .expect("the page has no TOML example");
    let example = block.split("```").next().unwrap_or_default();
    let errors = Config::parse(example, Path::new("/"))
        .err()
        .unwrap_or_default();
    let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
    assert_no_violations(&errors);
}
