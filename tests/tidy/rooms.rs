//! Checks that the top-level modules of each crate have no dependency cycles. A top-level module is
//! one that `lib.rs` declares, together with its submodules.

use std::collections::{BTreeMap, BTreeSet};

use super::files::texts;
use super::nothing;

/// A crate's module dependency graph. Maps each top-level module to the top-level modules that it
/// uses, each with one file that contains such a use.
type Uses = BTreeMap<String, BTreeMap<String, String>>;

#[test]
fn rooms_of_a_crate_do_not_use_each_other_in_circles() {
    let mut findings = Vec::new();
    let mut crates = 0;
    let libraries = texts().filter(|(name, _)| name.ends_with("/src/lib.rs"));
    for (name, library) in libraries {
        crates += 1;
        let uses = uses(name.trim_end_matches("/lib.rs"), library);
        for (room, used) in &uses {
            let circle = used
                .iter()
                .filter(|(used, _)| reaches(&uses, used).contains(room));
            findings.extend(circle.map(|(used, file)| {
                format!(
                    "dependency cycle: {file} uses `{used}`, which depends on `{room}`; move the \
                     shared code into a module that depends on neither"
                )
            }));
        }
    }
    assert!(crates > 10, "found too few library crates");
    nothing(&findings);
}

/// Returns all top-level modules that `room` depends on, directly or transitively.
fn reaches<'a>(uses: &'a Uses, room: &str) -> BTreeSet<&'a String> {
    let mut reached = BTreeSet::new();
    let mut open: Vec<&String> = uses
        .get(room)
        .into_iter()
        .flat_map(BTreeMap::keys)
        .collect();
    while let Some(next) = open.pop() {
        if reached.insert(next) {
            open.extend(uses.get(next).into_iter().flat_map(BTreeMap::keys));
        }
    }
    reached
}

/// Builds the dependency graph of the crate in the directory `source`, whose `lib.rs` has the text
/// `library`.
fn uses(source: &str, library: &str) -> Uses {
    let homes = homes(library);
    let mut uses: Uses = BTreeMap::new();
    for (file, text) in
        texts().filter(|(file, _)| file.starts_with(source) && file.ends_with(".rs"))
    {
        let path = file[source.len() + 1..]
            .trim_end_matches(".rs")
            .trim_end_matches("/mod");
        let modules: Vec<&str> = path.split('/').collect();
        let own = modules[0];
        // Test code may use any module.
        let is_test = modules
            .iter()
            .any(|name| ["tests", "testing"].contains(name));
        if is_test || homes.get(own).is_none_or(|home| home != own) {
            continue;
        }
        for name in top_names(&without_tests(text), modules.len()) {
            if let Some(home) = homes.get(name).filter(|home| *home != own) {
                let users = uses.entry(own.to_owned()).or_default();
                users.entry(home.clone()).or_insert_with(|| file.to_owned());
            }
        }
    }
    uses
}

/// Maps each name in the crate root to the top-level module that defines it. The names are the
/// modules themselves and the items that `lib.rs` re-exports from them.
fn homes(library: &str) -> BTreeMap<String, String> {
    let mut homes = BTreeMap::new();
    let mut is_test = false;
    for line in library.lines() {
        let line = line
            .trim_start_matches("pub ")
            .trim_start_matches("pub(crate) ");
        if let Some(room) = line
            .strip_prefix("mod ")
            .and_then(|rest| rest.strip_suffix(';'))
            && !is_test
        {
            homes.insert(room.to_owned(), room.to_owned());
        }
        is_test = line == "#[cfg(test)]";
    }
    for made_public in library.split("\npub use ").skip(1) {
        let path = made_public.split(';').next().unwrap_or_default();
        let mut names = words(path);
        if let Some(room) = names.next().filter(|room| homes.contains_key(*room)) {
            for name in names {
                homes
                    .entry(name.to_owned())
                    .or_insert_with(|| room.to_owned());
            }
        }
    }
    homes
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
fn top_names(code: &str, depth: usize) -> Vec<&str> {
    let from_below = "super::".repeat(depth);
    let mut names = Vec::new();
    for start in ["crate::", from_below.as_str()] {
        for (at, _) in code.match_indices(start) {
            // Skip `$crate::` in macros, and matches in the middle of a longer path.
            if code[..at].ends_with(['$', ':']) {
                continue;
            }
            let rest = &code[at + start.len()..];
            match rest.strip_prefix('{') {
                Some(group) => names.extend(first_words(group)),
                None => names.extend(words(rest).next()),
            }
        }
    }
    names
}

/// Returns the first identifier of each entry in a `use` group. The text starts after the opening
/// brace, as in `a::{b, c}, d}`.
fn first_words(group: &str) -> Vec<&str> {
    let (mut depth, mut begin, mut entries) = (0, 0, Vec::new());
    for (at, letter) in group.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            ',' | '}' if depth == 0 => {
                entries.extend(words(&group[begin..at]).next());
                begin = at + 1;
                if letter == '}' {
                    break;
                }
            }
            _ => {}
        }
    }
    entries
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    text.split(move |letter| !is_part(letter))
        .filter(|word| !word.is_empty())
}

#[test]
fn what_a_file_uses_of_its_crate_is_found() {
    let code =
        "use crate::{a, b::{c, d}, e};\nfn f() { crate::g::h(); super::super::i::j(); super::k() }";
    assert_eq!(top_names(code, 2), ["a", "b", "e", "g", "i"]);
    let homes = homes("mod a;\n#[cfg(test)]\nmod b;\n\npub use a::c::{D, E};\npub use x::F;\n");
    let known: Vec<_> = homes
        .iter()
        .map(|(name, room)| (name.as_str(), room.as_str()))
        .collect();
    assert_eq!(known, [("D", "a"), ("E", "a"), ("a", "a"), ("c", "a")]);
}
