//! Checks that sibling modules do not depend on each other in a cycle, at any depth of any crate,
//! and that the safety core depends on no feature.
//!
//! A module counts together with its submodules. A parent and its submodules may use each other, but
//! a name that the parent only imports or re-exports counts for the module that defines it.

use std::collections::{BTreeMap, BTreeSet};

use super::assert_no_violations;
use super::files::text_files;

/// The longest chain of re-exports that is followed.
const REEXPORTS_MAX: u32 = 8;

const NODE_CRATE: &str = "crates/node";
/// The node's safety core, and the utilities that it may use. They count and record, but decide nothing.
const CORE_MODULES: &[&str] = &[
    "core",
    "clock",
    "connection_counter",
    "history",
    "metrics",
    "rpc",
    "tasks",
];
/// The crates of features that the node depends on.
const FEATURE_CRATES: &[&str] = &["quorate_schema_change"];

/// The directory of a crate, followed by the names of the nested modules.
type ModulePath<'a> = Vec<&'a str>;

/// Maps each module to the siblings that it uses, each with one file that contains such a use.
type SiblingGraph<'a> = BTreeMap<ModulePath<'a>, BTreeMap<ModulePath<'a>, &'a str>>;

/// A path in the source code.
struct Reference<'a> {
    /// The last segment, or the name after `as`.
    name: &'a str,
    segments: Vec<&'a str>,
}

/// The references in one source file.
struct Module<'a> {
    file: &'a str,
    imports: Vec<Reference<'a>>,
    /// The paths outside `use` declarations that start with `crate`, `super`, `self` or a feature's crate.
    inline_paths: Vec<Reference<'a>>,
}

type Modules<'a> = BTreeMap<ModulePath<'a>, Module<'a>>;

#[test]
fn sibling_modules_have_no_cycles() {
    let modules = parse_modules(text_files());
    let crates = modules.keys().filter(|path| path.len() == 1).count();
    assert!(crates > 10, "found too few library crates");
    let cycles = find_cycles(&modules).into_iter();
    let violations: Vec<String> = cycles
        .map(|(file, module, used)| {
            format!(
                "dependency cycle: {file} uses `{used}`, which depends on `{module}`; move the \
                 shared code into a module that depends on neither"
            )
        })
        .collect();
    assert_no_violations(&violations);
}

#[test]
fn safety_core_imports_no_feature() {
    let modules = parse_modules(text_files());
    assert!(modules.contains_key(&vec![NODE_CRATE, "core", "jobs", "promote"]));
    assert_no_violations(&find_feature_imports(&modules));
}

/// Describes each use of a feature by the node's safety core, or by a utility that the core may use.
fn find_feature_imports(modules: &Modules<'_>) -> Vec<String> {
    let is_core =
        |path: &[&str]| matches!(path, [NODE_CRATE, top, ..] if CORE_MODULES.contains(top));
    let mut violations = Vec::new();
    for (path, module) in modules.iter().filter(|(path, _)| is_core(path)) {
        for reference in module.imports.iter().chain(&module.inline_paths) {
            let is_allowed = match resolve(modules, path.clone(), &reference.segments, 0) {
                Some(used) => is_core(&used),
                None => !FEATURE_CRATES.contains(&reference.segments[0]),
            };
            if !is_allowed {
                violations.push(format!(
                    "{} uses the feature `{}`; call it through a hook in core/hooks.rs",
                    module.file,
                    reference.segments.join("::")
                ));
            }
        }
    }
    violations
}

#[test]
fn finds_features_in_the_core() {
    for (code, is_rejected) in [
        ("use crate::clock::Clock; use quorate_types::Epoch;", false),
        ("use crate::{clock::Clock, verify::start};", true),
        ("fn f() { super::verify::start() }", true),
        ("use quorate_schema_change::start;", true),
        ("fn f() { quorate_schema_change::start() }", true),
    ] {
        let files = [
            ("crates/node/src/lib.rs", ""),
            ("crates/node/src/clock.rs", ""),
            ("crates/node/src/verify.rs", ""),
            ("crates/node/src/core.rs", code),
        ];
        let violations = find_feature_imports(&parse_modules(files.into_iter()));
        assert_eq!(violations.len(), usize::from(is_rejected), "{code}");
    }
}

/// Returns each dependency that is part of a cycle: the file, its module, and the sibling that it
/// uses.
fn find_cycles<'a>(modules: &Modules<'a>) -> Vec<(&'a str, &'a str, &'a str)> {
    let graph = build_graph(modules);
    let mut cycles = Vec::new();
    for (module, siblings) in &graph {
        for (sibling, file) in siblings {
            if depends_on(&graph, sibling, module) {
                cycles.push((*file, module[module.len() - 1], sibling[sibling.len() - 1]));
            }
        }
    }
    cycles
}

/// Returns whether `from` depends on `to`, directly or transitively.
fn depends_on<'a>(graph: &SiblingGraph<'a>, from: &[&'a str], to: &[&'a str]) -> bool {
    let mut reached = BTreeSet::new();
    let mut pending = vec![from.to_vec()];
    while let Some(next) = pending.pop() {
        if let Some(used) = graph.get(&next)
            && reached.insert(next)
        {
            pending.extend(used.keys().cloned());
        }
    }
    reached.contains(to)
}

fn build_graph<'a>(modules: &Modules<'a>) -> SiblingGraph<'a> {
    let mut graph = SiblingGraph::new();
    for (path, module) in modules {
        for reference in module.imports.iter().chain(&module.inline_paths) {
            let Some(used) = resolve(modules, path.clone(), &reference.segments, 0) else {
                continue;
            };
            // The paths do not diverge if one module contains the other.
            if let Some(depth) = path.iter().zip(&used).position(|(a, b)| a != b) {
                let siblings = graph.entry(path[..=depth].to_vec()).or_default();
                siblings.insert(used[..=depth].to_vec(), module.file);
            }
        }
    }
    graph
}

/// Returns the module that defines what `segments` names in the module `current`, or `None` if
/// another crate does.
fn resolve<'a>(
    modules: &Modules<'a>,
    mut current: ModulePath<'a>,
    segments: &[&'a str],
    reexports: u32,
) -> Option<ModulePath<'a>> {
    for (index, segment) in segments.iter().copied().enumerate() {
        let mut child = current.clone();
        child.push(segment);
        match segment {
            "crate" => current.truncate(1),
            "super" => current.truncate((current.len() - 1).max(1)),
            "self" => {}
            _ if modules.contains_key(&child) => current = child,
            _ if index == 0 || reexports > REEXPORTS_MAX => return None,
            _ => {
                let imports = &modules.get(&current)?.imports;
                return match imports.iter().find(|import| import.name == segment) {
                    Some(import) => resolve(modules, current, &import.segments, reexports + 1),
                    None => Some(current),
                };
            }
        }
    }
    Some(current)
}

/// Parses the files in `src` directories, except for test code, which may use any module.
fn parse_modules<'a>(files: impl Iterator<Item = (&'a str, &'a str)>) -> Modules<'a> {
    let mut modules = Modules::new();
    for (file, text) in files {
        let source = file.strip_suffix(".rs");
        let Some((crate_dir, names)) = source.and_then(|source| source.split_once("/src/")) else {
            continue;
        };
        let mut path = vec![crate_dir];
        path.extend(
            names
                .split('/')
                .filter(|name| *name != "lib" && *name != "mod"),
        );
        if !path.contains(&"tests") && !path.contains(&"testing") {
            modules.insert(path, parse_module(file, text));
        }
    }
    modules
}

fn parse_module<'a>(file: &'a str, text: &'a str) -> Module<'a> {
    let (mut imports, mut inline_paths) = (Vec::new(), Vec::new());
    let all_tokens = tokenize(text);
    let mut tokens = all_tokens.as_slice();
    loop {
        tokens = match tokens {
            [] | ["mod", "tests", "{", ..] => break,
            ["use", _, "::", ..] => parse_path(&tokens[1..], Vec::new(), &mut imports),
            ["crate" | "super" | "self", "::", ..] => {
                parse_path(tokens, Vec::new(), &mut inline_paths)
            }
            [name, "::", ..] if FEATURE_CRATES.contains(name) => {
                parse_path(tokens, Vec::new(), &mut inline_paths)
            }
            [_, rest @ ..] => rest,
        };
    }
    Module {
        file,
        imports,
        inline_paths,
    }
}

/// Parses a path or a `use` tree that continues `segments`, and returns the tokens after it.
fn parse_path<'t, 'a>(
    tokens: &'t [&'a str],
    mut segments: Vec<&'a str>,
    found: &mut Vec<Reference<'a>>,
) -> &'t [&'a str] {
    let (last, name, rest) = match tokens {
        [] => return tokens,
        ["}", rest @ ..] => return rest,
        ["{" | ",", entries @ ..] => {
            return match entries {
                ["}", rest @ ..] => rest,
                _ => parse_path(
                    parse_path(entries, segments.clone(), found),
                    segments,
                    found,
                ),
            };
        }
        [segment, "::", rest @ ..] => {
            segments.push(*segment);
            return parse_path(rest, segments, found);
        }
        [last, "as", alias, rest @ ..] => (*last, *alias, rest),
        [last, rest @ ..] => (*last, *last, rest),
    };
    segments.push(last);
    found.push(Reference { name, segments });
    rest
}

/// Splits source code into words, `::` and single characters. Comment lines are left out.
fn tokenize(text: &str) -> Vec<&str> {
    let ends_word = |character: char| !character.is_alphanumeric() && !"_$".contains(character);
    let mut tokens = Vec::new();
    let lines = text.lines().map(str::trim_start);
    for mut line in lines.filter(|line| !line.starts_with("//")) {
        while let Some(first) = line.chars().next() {
            let length = match line.find(ends_word) {
                Some(0) if line.starts_with("::") => 2,
                Some(0) => first.len_utf8(),
                end => end.unwrap_or(line.len()),
            };
            tokens.push(&line[..length]);
            line = line[length..].trim_start();
        }
    }
    tokens
}

#[test]
fn finds_cycles_in_nested_modules_and_through_reexports() {
    let files = [
        ("x/src/lib.rs", "pub use a::b::B as Renamed;"),
        ("x/src/a.rs", "use self::c::C; struct Shared;"),
        ("x/src/a/b.rs", "use super::{d::{D, E,}, C, Shared};"),
        ("x/src/a/c.rs", "fn f() { crate::Renamed::new() }"),
        ("x/src/a/d.rs", "// super::b\nmod tests { use super::b; }"),
        ("x/src/a/d/tests.rs", "use crate::a::b::B;"),
        ("x/src/e.rs", "use crate::a::Shared; use std::a::b;"),
    ];
    assert_eq!(
        find_cycles(&parse_modules(files.into_iter())),
        [("x/src/a/b.rs", "b", "c"), ("x/src/a/c.rs", "c", "b")]
    );
}
