//! Checks that the HTTP reference lists exactly the paths, JSON fields and hook variables that the
//! source code defines.
//!
//! The check reads the source and not a response, because a response omits most optional fields.

use std::collections::{BTreeMap, BTreeSet};

use super::assert_no_violations;
use super::markdown::{differences, first_column, read_file, sections};
use super::messages::{product_code, product_sources};

const PAGE: &str = "docs/reference/http-api.md";

const HEALTH_PROBES: &str = "crates/node/src/announce/probe.rs";
const HISTORY: &str = "crates/node/src/history/json.rs";
const HOOKS: &str = "crates/node/src/announce/hooks.rs";
const OUTCOME: &str = "crates/node/src/outcome/service.rs";
const STATUS: &str = "crates/wire/src/status_json.rs";

/// Each JSON document: the title of its section, and the file and name of its struct.
const DOCUMENTS: [(&str, &str, &str); 5] = [
    ("Status", STATUS, "StatusJson"),
    ("History", HISTORY, "HistoryJson"),
    ("Live samples", HISTORY, "LiveSamplesJson"),
    ("Commit outcome", OUTCOME, "CommitOutcomeJson"),
    ("Webhook", HOOKS, "PrimaryChangeEvent"),
];

/// The JSON name and the Rust type of each field, by struct name.
type StructFields<'a> = BTreeMap<&'a str, Vec<(&'a str, &'a str)>>;

/// Returns the string literals that directly follow `prefix`.
fn literals_after(code: &str, prefix: &str) -> BTreeSet<String> {
    let rests = code.split(prefix).skip(1);
    let literals = rests.filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next());
    literals.map(str::to_owned).collect()
}

fn parse_structs(code: &str) -> StructFields<'_> {
    let mut structs = StructFields::new();
    for definition in code.split("struct ").skip(1) {
        let Some((name, rest)) = definition.split_once(" {\n") else {
            continue;
        };
        let mut renamed = None;
        for line in rest.lines().take_while(|line| *line != "}") {
            if let Some((_, rest)) = line.split_once("rename = \"") {
                renamed = rest.split('"').next();
            } else if let Some((field, rust_type)) = line.split_once(": ") {
                let field = field.rsplit(' ').next().unwrap_or_default();
                let field = renamed.take().unwrap_or(field);
                structs.entry(name).or_default().push((field, rust_type));
            }
        }
    }
    structs
}

/// Returns the fields of a struct and of the structs in it, in the manual's notation, such as
/// `nodes[].log.first`.
fn field_paths(structs: &StructFields<'_>, name: &str) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for (field, rust_type) in structs.get(name).into_iter().flatten() {
        paths.insert((*field).to_owned());
        let brackets = if rust_type.contains("Vec<") { "[]" } else { "" };
        let type_names = rust_type.split(|character: char| !character.is_alphanumeric());
        let inner = type_names.flat_map(|name| field_paths(structs, name));
        paths.extend(inner.map(|inner| format!("{field}{brackets}.{inner}")));
    }
    paths
}

fn section(title: &str) -> String {
    let page = read_file(PAGE);
    let found = sections(&page).find(|(found, _)| *found == title);
    let (_, text) = found.unwrap_or_else(|| panic!("{PAGE} has no section `{title}`"));
    text.to_owned()
}

#[test]
fn reference_lists_exactly_the_routes() {
    let code: String = product_sources().map(product_code).collect();
    let documented = first_column(&section("The HTTP port"), "| path |");
    let routes = literals_after(&code, ".route(");
    assert_no_violations(&differences(PAGE, "path", &documented, &routes));
}

#[test]
fn reference_lists_exactly_the_health_checks() {
    let code = product_code(&read_file(HEALTH_PROBES));
    let arms = code.lines().filter_map(|line| line.split_once("\" => "));
    let paths = arms.map(|(pattern, _)| pattern.trim_start_matches('"').to_owned());
    let documented = first_column(&section("The health port"), "| path |");
    assert_no_violations(&differences(PAGE, "path", &documented, &paths.collect()));
}

#[test]
fn reference_lists_exactly_the_json_fields() {
    let mut violations = Vec::new();
    for (title, file, root) in DOCUMENTS {
        let code = product_code(&read_file(file));
        let fields = field_paths(&parse_structs(&code), root);
        let documented = first_column(&section(title), "| field |");
        let noun = format!("{root} field");
        violations.extend(differences(PAGE, &noun, &documented, &fields));
    }
    assert_no_violations(&violations);
}

#[test]
fn reference_lists_exactly_the_event_kinds() {
    let code = product_code(&read_file(HISTORY));
    let lines = code
        .lines()
        .skip_while(|line| !line.contains("enum HistoryEventKind"));
    let variants = lines.skip(1).take_while(|line| *line != "}");
    let kinds = variants.map(|variant| variant.trim_end_matches(',').to_lowercase());
    let documented = first_column(&section("History"), "| kind |");
    let violations = differences(PAGE, "event kind", &documented, &kinds.collect());
    assert_no_violations(&violations);
}

#[test]
fn reference_lists_exactly_the_hook_variables() {
    let variables = literals_after(&product_code(&read_file(HOOKS)), ".env(");
    let documented = first_column(&section("Hook command"), "| variable |");
    assert_no_violations(&differences(PAGE, "variable", &documented, &variables));
}

#[test]
fn finds_nested_and_renamed_fields() {
    let code = "pub struct Outer {\npub all: Vec<Inner>,\n}\n\
                struct Inner {\n#[serde(rename = \"final\")]\nis_final: bool,\nid: u64,\n}\n";
    let paths = field_paths(&parse_structs(code), "Outer");
    assert!(paths.iter().eq(["all", "all[].final", "all[].id"]));
}
