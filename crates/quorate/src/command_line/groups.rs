//! Groups the commands by task in the top-level help.

use std::fmt::Write as _;

use clap::Command;

/// The width to which the list of commands is wrapped. clap does not wrap a help template.
const LINE_WIDTH: usize = 80;

/// The headings with their commands, in the order of the help and of the reference page.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    (
        "Getting started",
        &["demo", "init", "install", "account", "sql"],
    ),
    ("Running nodes", &["node", "check", "mysqld", "log"]),
    ("Running proxies", &["add-proxy", "proxy"]),
    (
        "Cluster administration",
        &[
            "status",
            "history",
            "sessions",
            "restart",
            "settings",
            "switchover",
            "add-node",
            "members",
            "alter",
        ],
    ),
    (
        "Backup and recovery",
        &[
            "backup",
            "archive",
            "restore",
            "restore-rows",
            "recover",
            "tool",
        ],
    ),
    ("Migration", &["load", "follow"]),
    ("Security", &["certs", "passwords"]),
    (
        "Testing and troubleshooting",
        &["verify", "drill", "outcome", "binlog", "support-bundle"],
    ),
];

/// Replaces the flat list of commands in the help of `root` with one list per group.
pub(super) fn apply(root: Command) -> Command {
    let (header, literal) = (
        root.get_styles().get_header(),
        root.get_styles().get_literal(),
    );
    let names = GROUPS.iter().flat_map(|(_, names)| names.iter());
    let name_width = names.map(|name| name.len()).max().unwrap_or_default();
    let indent = " ".repeat(name_width + 4);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string);
            let lines = wrap(&about.unwrap_or_default(), LINE_WIDTH - indent.len());
            let about = lines.join(&format!("\n{indent}"));
            let name = command.get_name();
            let _ = writeln!(
                template,
                "  {literal}{name:name_width$}{literal:#}  {about}"
            );
        }
    }
    let _ = write!(
        template,
        "\n{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    root.help_template(template)
        .after_help("Run `quorate help COMMAND` for the options and examples of a command.")
}

/// Breaks `text` at spaces into lines of at most `width` characters, where its words allow that.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}
