//! Checks that the top-level modules of each crate have no dependency cycles. A top-level module is
//! one that `lib.rs` declares, together with its submodules.

use std::collections::{BTreeMap, BTreeSet};

use super::assert_no_violations;
use super::files::text_files;

/// A crate's module dependency graph. Maps each top-level module to the top-level modules that it
/// uses, each with one file that contains such a use.
type ModuleGraph = BTreeMap<String, BTreeMap<String, String>>;

#[test]
fn top_level_modules_have_no_cycles() {
    let mut violations = Vec::new();
    let mut crates = 0;
    let libraries = text_files().filter(|(name, _)| name.ends_with("/src/lib.rs"));
    for (name, lib_rs) in libraries {
        crates += 1;
        let graph = build_graph(name.trim_end_matches("/lib.rs"), lib_rs);
        for (module, used) in &graph {
            let cycles = used
                .iter()
                .filter(|(used, _)| transitive_dependencies(&graph, used).contains(module));
            violations.extend(cycles.map(|(used, file)| {
                format!(
                    "dependency cycle: {file} uses `{used}`, which depends on `{module}`; move the \
                     shared code into a module that depends on neither"
                )
            }));
        }
    }
    assert!(crates > 10, "found too few library crates");
    assert_no_violations(&violations);
}

/// Returns all top-level modules that `module` depends on, directly or transitively.
fn transitive_dependencies<'a>(graph: &'a ModuleGraph, module: &str) -> BTreeSet<&'a String> {
    let mut reached = BTreeSet::new();
    let mut pending: Vec<&String> = graph
        .get(module)
        .into_iter()
        .flat_map(BTreeMap::keys)
        .collect();
    while let Some(next) = pending.pop() {
        if reached.insert(next) {
            pending.extend(graph.get(next).into_iter().flat_map(BTreeMap::keys));
        }
    }
    reached
}

/// Builds the dependency graph of the crate in the directory `src_dir`, whose `lib.rs` has the text
/// `lib_rs`.
fn build_graph(src_dir: &str, lib_rs: &str) -> ModuleGraph {
    let owners = defining_modules(lib_rs);
    let mut graph: ModuleGraph = BTreeMap::new();
    for (file, text) in
        text_files().filter(|(file, _)| file.starts_with(src_dir) && file.ends_with(".rs"))
    {
        let path = file[src_dir.len() + 1..]
            .trim_end_matches(".rs")
            .trim_end_matches("/mod");
        let modules: Vec<&str> = path.split('/').collect();
        let current = modules[0];
        // Test code may use any module.
        let is_test = modules
            .iter()
            .any(|name| ["tests", "testing"].contains(name));
        if is_test || owners.get(current).is_none_or(|owner| owner != current) {
            continue;
        }
        for name in crate_root_names(&without_tests(text), modules.len()) {
            if let Some(owner) = owners.get(name).filter(|owner| *owner != current) {
                let dependencies = graph.entry(current.to_owned()).or_default();
                dependencies
                    .entry(owner.clone())
                    .or_insert_with(|| file.to_owned());
            }
        }
    }
    graph
}

/// Maps each name in the crate root to the top-level module that defines it. The names are the
/// modules themselves and the items that `lib.rs` re-exports from them.
fn defining_modules(lib_rs: &str) -> BTreeMap<String, String> {
    let mut owners = BTreeMap::new();
    let mut is_test = false;
    for line in lib_rs.lines() {
        let line = line
            .trim_start_matches("pub ")
            .trim_start_matches("pub(crate) ");
        if let Some(module) = line
            .strip_prefix("mod ")
            .and_then(|rest| rest.strip_suffix(';'))
            && !is_test
        {
            owners.insert(module.to_owned(), module.to_owned());
        }
        is_test = line == "#[cfg(test)]";
    }
    for reexport in lib_rs.split("\npub use ").skip(1) {
        let path = reexport.split(';').next().unwrap_or_default();
        let mut names = identifiers(path);
        if let Some(module) = names.next().filter(|module| owners.contains_key(*module)) {
            for name in names {
                owners
                    .entry(name.to_owned())
                    .or_insert_with(|| module.to_owned());
            }
        }
    }
    owners
}

/// Returns the source code without comment lines and without the trailing test module.
fn without_tests(text: &str) -> String {
    let end = text
        .find("\n#[cfg(test)]\nmod tests {")
        .unwrap_or(text.len());
    let lines = text[..end].lines();
    let code = lines.filter(|line| !line.trim_start().starts_with("//"));
    code.map(|line| format!("{line}\n")).collect()
}

/// Returns the crate-root names that `code` refers to through `crate::` or `super::`. `depth` is
/// the nesting depth of its module.
fn crate_root_names(code: &str, depth: usize) -> Vec<&str> {
    let super_prefix = "super::".repeat(depth);
    let mut names = Vec::new();
    for start in ["crate::", super_prefix.as_str()] {
        for (offset, _) in code.match_indices(start) {
            // Skip `$crate::` in macros, and matches in the middle of a longer path.
            if code[..offset].ends_with(['$', ':']) {
                continue;
            }
            let rest = &code[offset + start.len()..];
            match rest.strip_prefix('{') {
                Some(group) => names.extend(first_identifiers(group)),
                None => names.extend(identifiers(rest).next()),
            }
        }
    }
    names
}

/// Returns the first identifier of each entry in a `use` group. The text starts after the opening
/// brace, as in `a::{b, c}, d}`.
fn first_identifiers(group: &str) -> Vec<&str> {
    let (mut depth, mut begin, mut entries) = (0, 0, Vec::new());
    for (offset, character) in group.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            ',' | '}' if depth == 0 => {
                entries.extend(identifiers(&group[begin..offset]).next());
                begin = offset + 1;
                if character == '}' {
                    break;
                }
            }
            _ => {}
        }
    }
    entries
}

fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    let is_identifier_char =
        |character: char| character.is_ascii_alphanumeric() || character == '_';
    text.split(move |character| !is_identifier_char(character))
        .filter(|word| !word.is_empty())
}

#[test]
fn finds_crate_root_names_and_their_modules() {
    let code =
        "use crate::{a, b::{c, d}, e};\nfn f() { crate::g::h(); super::super::i::j(); super::k() }";
    assert_eq!(crate_root_names(code, 2), ["a", "b", "e", "g", "i"]);
    let owners =
        defining_modules("mod a;\n#[cfg(test)]\nmod b;\n\npub use a::c::{D, E};\npub use x::F;\n");
    let known: Vec<_> = owners
        .iter()
        .map(|(name, module)| (name.as_str(), module.as_str()))
        .collect();
    assert_eq!(known, [("D", "a"), ("E", "a"), ("a", "a"), ("c", "a")]);
}
