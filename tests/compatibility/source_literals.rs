//! Checks the released metric names, label values and file names that appear only after a fault or
//! in a special configuration.
//!
//! Provoking each of these states would take minutes. This check is weaker: it only proves that the name is still in
//! the crate's code, outside comments and tests.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_tests::ReleasedList;

/// Pairs of a released crate and a crate that has since taken over some of its code.
const MOVED_CODE: &[(&str, &str)] = &[
    ("mysqld", "migration"),
    ("mysqld", "schema-change"),
    ("node", "config"),
    ("node", "mysqld"),
    ("node", "schema-change"),
    ("node", "wire"),
    ("quorate", "backup"),
    ("quorate", "client"),
    ("quorate", "migration"),
];

/// Returns the Rust code under `path`, without comment lines and test modules.
pub(crate) fn production_code(path: &Path) -> String {
    let stem = path.file_stem().unwrap_or_default();
    if stem == "tests" || stem == "testing" {
        return String::new();
    }
    if path.is_dir() {
        let entries = path.read_dir().expect("list the sources");
        let paths = entries.map(|entry| entry.expect("list the sources").path());
        return paths.map(|path| production_code(&path)).collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return String::new();
    }
    let text = std::fs::read_to_string(path).expect("read the source file");
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    let code = lines.filter(|line| !line.trim_start().starts_with("//"));
    code.collect()
}

#[test]
fn rarely_visible_names_are_in_the_code() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates");
    let mut code_by_crate = BTreeMap::new();
    ReleasedList::load("source-literals.txt").assert_all(|entry| {
        let parts: Vec<&str> = entry.splitn(3, ' ').collect();
        let [_kind, name, literal] = parts[..] else {
            panic!("expected KIND CRATE LITERAL, found `{entry}`");
        };
        code_by_crate
            .entry(name.to_owned())
            .or_insert_with(|| {
                let moved_to = MOVED_CODE.iter().filter(|(from, _)| *from == name);
                let names = moved_to.map(|(_, to)| *to).chain([name]);
                let code = names.map(|name| production_code(&crates.join(name).join("src")));
                code.collect::<String>()
            })
            .contains(literal)
    });
}
