//! Generates `docs/reference/cli.md` from the command line definition, and checks that the page is
//! up to date.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, Command};

use super::groups::{GROUPS, wrap};
use super::{definition, examples};

const LINE_WIDTH: usize = 120;
/// An option that this many commands describe in the same words is explained only once.
const COMMON_OPTION_USES: usize = 8;
const INTRODUCTION: &str = "\
# Command reference

<!-- Generated. To update: QUORATE_UPDATE_DOCS=1 cargo test --workspace --lib command_line::reference -->

This page has the same text as `quorate help COMMAND` and the man pages. [Scripting](scripting.md) explains how commands
find the cluster without `--addr` (`QUORATE_ADDR`, `QUORATE_CERTS` and `QUORATE_CLIENT_CONFIG`), their output and their
exit codes.
";

#[test]
fn page_is_up_to_date() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli.md");
    let page = render_page();
    if std::env::var_os("QUORATE_UPDATE_DOCS").is_some_and(|value| value == "1") {
        std::fs::write(&file, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(&file).is_ok_and(|text| text == page),
        "docs/reference/cli.md is stale: run this test with QUORATE_UPDATE_DOCS=1"
    );
}

fn render_page() -> String {
    let mut root = definition();
    root.build();
    let command = |name: &str| root.find_subcommand(name).unwrap();
    let mut page = format!("{INTRODUCTION}\n| task | commands |\n|---|---|\n");
    for (heading, names) in GROUPS {
        let links = names
            .iter()
            .map(|name| format!("[`{name}`](#quorate-{name})"));
        let links = links.collect::<Vec<_>>().join(", ");
        writeln!(page, "| {heading} | {links} |").unwrap();
    }
    let mut common = BTreeMap::new();
    count_rows(&root, &mut common);
    common.retain(|_, uses| *uses >= COMMON_OPTION_USES);
    page.push_str("\n## Common options\n\nEach command lists those that it accepts.\n");
    append_table(&mut page, common.keys().cloned().collect());
    for (heading, names) in GROUPS {
        writeln!(page, "\n## {heading}").unwrap();
        for name in *names {
            append_command(&mut page, command(name), name, &common);
        }
    }
    page
}

fn append_command(
    page: &mut String,
    command: &Command,
    name: &str,
    common: &BTreeMap<String, usize>,
) {
    let level = "#".repeat(2 + name.split(' ').count());
    writeln!(page, "\n{level} quorate {name}").unwrap();
    let about = command.get_long_about().or(command.get_about()).unwrap();
    for paragraph in sentence(&about.to_string()).split("\n\n") {
        writeln!(
            page,
            "\n{}",
            wrap(&escape(paragraph), LINE_WIDTH).join("\n")
        )
        .unwrap();
    }
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").lines().map(str::trim);
    writeln!(
        page,
        "\n```text\n{}\n```",
        usage.collect::<Vec<_>>().join("\n")
    )
    .unwrap();

    let (shared, mut own): (Vec<_>, Vec<_>) =
        visible_arguments(command).partition(|arg| common.contains_key(&table_row(arg)));
    own.sort_by_key(|arg| !arg.is_positional());
    append_table(page, own.into_iter().map(table_row).collect());
    if !shared.is_empty() {
        let names: Vec<_> = shared
            .iter()
            .map(|arg| format!("`--{}`", arg.get_long().unwrap()))
            .collect();
        writeln!(
            page,
            "\n[Common options](#common-options): {}.",
            names.join(", ")
        )
        .unwrap();
    }
    let script = examples::script(name);
    if !script.is_empty() {
        writeln!(page, "\n```sh\n{script}```").unwrap();
    }
    for child in command.get_subcommands() {
        if !child.is_hide_set() && child.get_name() != "help" {
            append_command(page, child, &format!("{name} {}", child.get_name()), common);
        }
    }
}

fn visible_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && arg.get_id() != "help")
}

fn count_rows(command: &Command, uses: &mut BTreeMap<String, usize>) {
    for arg in visible_arguments(command).filter(|arg| !arg.is_positional()) {
        *uses.entry(table_row(arg)).or_default() += 1;
    }
    for child in command
        .get_subcommands()
        .filter(|child| !child.is_hide_set())
    {
        count_rows(child, uses);
    }
}

fn append_table(page: &mut String, rows: Vec<String>) {
    if !rows.is_empty() {
        page.push_str("\n| argument | description |\n|---|---|\n");
        page.extend(rows);
    }
}

fn table_row(arg: &Arg) -> String {
    let cells = [format!("`{arg}`"), describe(arg)].map(|cell| cell.replace('|', "\\|"));
    format!("| {} |\n", cells.join(" | "))
}

/// Returns an argument's help on one line, with its values, default and environment variable.
fn describe(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).unwrap().to_string();
    let mut parts = vec![escape(&sentence(&help))];
    if arg.get_action().takes_values() {
        let mut names = Vec::new();
        for value in arg.get_possible_values() {
            let name = format!("`{}`", value.get_name());
            match value.get_help() {
                Some(help) => {
                    parts.push(format!("{name}: {}", escape(&sentence(&help.to_string()))))
                }
                None => names.push(name),
            }
        }
        if !names.is_empty() {
            parts.push(format!("Values: {}.", names.join(", ")));
        }
        let defaults = arg
            .get_default_values()
            .iter()
            .filter(|value| !value.is_empty());
        parts.extend(defaults.map(|value| format!("Default: `{}`.", value.display())));
    }
    let variable = arg.get_env();
    parts.extend(variable.map(|name| format!("Environment variable: `{}`.", name.display())));
    parts
        .join(" ")
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

/// Restores the final period, which clap removes from a short help text.
fn sentence(text: &str) -> String {
    format!("{}.", text.trim_end().trim_end_matches('.'))
}

/// Escapes the characters that Markdown would interpret outside code spans.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in text.chars() {
        is_code ^= character == '`';
        if !is_code && "<*$".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
