//! Tests of the help's completeness, and of which command lines search for a cluster.

use super::examples::{EXAMPLES, script};
use super::groups::GROUPS;
use super::*;

fn words(line: &str) -> Vec<OsString> {
    line.split(' ').map(OsString::from).collect()
}

/// Returns the full names of the visible commands below `command` that have no subcommands.
fn leaf_names(command: &clap::Command) -> Vec<String> {
    let mut names = Vec::new();
    for child in command
        .get_subcommands()
        .filter(|child| !child.is_hide_set())
    {
        let (name, below) = (child.get_name(), leaf_names(child));
        if below.is_empty() {
            names.push(name.to_owned());
        }
        names.extend(below.iter().map(|leaf| format!("{name} {leaf}")));
    }
    names
}

#[test]
fn every_visible_command_is_in_one_group() {
    let root = Args::command();
    let visible = root.get_subcommands().filter(|child| !child.is_hide_set());
    let mut visible: Vec<_> = visible.map(clap::Command::get_name).collect();
    let mut grouped: Vec<_> = GROUPS
        .iter()
        .flat_map(|(_, names)| *names)
        .copied()
        .collect();
    visible.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, visible);
}

#[test]
fn every_visible_command_has_an_example() {
    let mut missing = leaf_names(&Args::command());
    missing.retain(|name| script(name).is_empty());
    assert!(missing.is_empty(), "commands without examples: {missing:?}");
}

#[test]
fn every_example_parses_as_its_command() {
    let mut failures = Vec::new();
    for (name, _, line) in EXAMPLES {
        // Text in single quotes is one word.
        let parts = line.split('\'').enumerate();
        let words = parts.flat_map(|(index, part)| match index % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
        let words = words.skip_while(|word| *word != "quorate");
        match ParsedCommandLine::new(&words.map(OsString::from).collect::<Vec<_>>()) {
            Ok(parsed) if parsed.path().join(" ") == *name => {}
            Ok(_) => failures.push(format!("{line}: not an example of `{name}`")),
            Err(error) => failures.push(format!("{line}: {}", error.kind())),
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn cluster_is_searched_for_only_if_a_node_is_needed() {
    for (line, needs_address, takes_list) in [
        ("quorate status", true, false),
        ("quorate status --certs c", true, false),
        ("quorate status --addr a:1", false, false),
        ("quorate members remove --id 1", true, false),
        ("quorate alter --table a.t -- FORCE", true, false),
        ("quorate recover --accept-errant 1", true, false),
        (
            "quorate recover --force-new-cluster --config c",
            false,
            false,
        ),
        ("quorate binlog inspect n1", false, false),
        ("quorate archive --out b", true, true),
        ("quorate backup create b", true, true),
        ("quorate backup verify b", false, true),
        ("quorate backup list b", false, false),
        ("quorate check --config c", false, false),
    ] {
        let parsed = ParsedCommandLine::new(&words(line)).unwrap();
        assert_eq!(parsed.needs_address, needs_address, "{line}");
        assert_eq!(parsed.takes_address_list(), takes_list, "{line}");
    }
}

#[test]
fn peer_stands_in_for_the_local_node_only_in_harmless_commands() {
    for (line, may_use_peer) in [
        ("quorate status", true),
        ("quorate backup create b", true),
        ("quorate status --wait 1m", false),
        ("quorate members remove --id 1", false),
        ("quorate recover --accept-errant 1", false),
    ] {
        let parsed = ParsedCommandLine::new(&words(line)).unwrap();
        assert_eq!(parsed.may_use_peer(), may_use_peer, "{line}");
    }
}

#[test]
fn errors_do_not_ask_for_an_address() {
    for line in [
        "quorate members remove",
        "quorate archive",
        "quorate status --x",
    ] {
        let error = ParsedCommandLine::new(&words(line)).err().unwrap();
        assert_eq!(error.exit_code(), 2, "{line}");
        assert!(!error.to_string().contains("--addr"), "{error}");
    }
}
