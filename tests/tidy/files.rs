//! Checks the repository's files: their length, names and contents, and the links in the
//! documentation.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use super::{nothing, root};

const LINES_MAX: usize = 800;
const MAIN_LINES_MAX: usize = 40;
const README_LINES_MAX: usize = 150;

/// The files and directories allowed in the repository root. Names that start with a dot are also
/// allowed.
const TOP: &[&str] = &[
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "benches",
    "crates",
    "docs",
    "proto",
    "simulation",
    "tests",
];

/// File and module names that are banned because they do not describe their contents.
const EMPTY_NAMES: &[&str] = &["common", "helper", "helpers", "manager", "util", "utils"];

/// Markers of unfinished work and debugging code. They are split up so that this file does not
/// match them.
const LEFTOVERS: &[&str] = &[
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("todo", "!("),
    concat!("unimplemented", "!("),
    concat!("dbg", "!("),
];

/// Prefixes of absolute paths that are specific to one developer's machine.
const FOREIGN_PATHS: &[&str] = &[
    concat!("/wo", "rk/"),
    concat!("/ro", "ot/"),
    concat!("/ho", "me/"),
];

/// All tracked files and all untracked files that are not ignored, each with its contents if they
/// are valid UTF-8.
static FILES: LazyLock<Vec<(String, Option<String>)>> = LazyLock::new(|| {
    let output = Command::new("git")
        .args([
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ])
        .current_dir(root())
        .output()
        .expect("failed to run git ls-files");
    assert!(output.status.success(), "git ls-files failed: {output:?}");
    let mut names: Vec<String> = output
        .stdout
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
        .map(|name| String::from_utf8_lossy(name).into_owned())
        .filter(|name| root().join(name).is_file())
        .collect();
    names.sort();
    assert!(names.len() > 20, "found too few files in the repository");
    let read = |name: &String| std::fs::read_to_string(root().join(name)).ok();
    names
        .into_iter()
        .map(|name| (name.clone(), read(&name)))
        .collect()
});

/// Returns the path and contents of every text file in the repository.
pub(super) fn texts() -> impl Iterator<Item = (&'static str, &'static str)> {
    FILES
        .iter()
        .filter_map(|(name, text)| Some((name.as_str(), text.as_deref()?)))
}

fn sources() -> impl Iterator<Item = (&'static str, &'static str)> {
    texts().filter(|(name, _)| {
        [".rs", ".proto", ".toml", ".html", ".ci/run"]
            .iter()
            .any(|end| name.ends_with(end))
            && !name.contains("/generated/")
    })
}

fn documents() -> impl Iterator<Item = (&'static str, &'static str)> {
    texts().filter(|(name, _)| {
        *name == "README.md" || (name.starts_with("docs/") && name.ends_with(".md"))
    })
}

#[test]
fn files_are_short_enough_to_read() {
    let mut findings = Vec::new();
    for (name, text) in sources() {
        let lines = text.lines().count();
        let most = if name.ends_with("/src/main.rs") {
            MAIN_LINES_MAX
        } else {
            LINES_MAX
        };
        if lines > most {
            findings.push(format!("{name}: {lines} lines exceed the limit of {most}"));
        }
    }
    for (name, text) in texts().filter(|(name, _)| *name == "README.md") {
        let lines = text.lines().count();
        if lines > README_LINES_MAX {
            findings.push(format!("{name}: {lines} lines exceed the limit of {README_LINES_MAX}"));
        }
    }
    nothing(&findings);
}

#[test]
fn nothing_has_an_empty_name() {
    let mut findings = Vec::new();
    for (name, _) in FILES.iter() {
        let parts = Path::new(name).iter().filter_map(|part| part.to_str());
        for part in parts.map(|part| part.split('.').next().unwrap_or_default()) {
            if EMPTY_NAMES.contains(&part) {
                findings.push(format!("{name}: `{part}` is too generic; name it after its contents"));
            }
        }
    }
    for (name, text) in sources().filter(|(name, _)| name.ends_with(".rs")) {
        for (number, line) in (1..).zip(text.lines()) {
            let words = line
                .trim()
                .trim_start_matches("pub(crate) ")
                .trim_start_matches("pub ");
            let module = words
                .strip_prefix("mod ")
                .map(|rest| rest.trim_end_matches([';', '{', ' ']));
            if module.is_some_and(|module| EMPTY_NAMES.contains(&module)) {
                findings.push(format!("{name}:{number}: {}", line.trim()));
            }
        }
    }
    nothing(&findings);
}

#[test]
fn nothing_is_left_over_in_code() {
    nothing(&lines_with(sources(), LEFTOVERS));
}

#[test]
fn no_path_of_one_machine_is_in_the_tree() {
    nothing(&lines_with(texts(), FOREIGN_PATHS));
}

fn lines_with<'a>(files: impl Iterator<Item = (&'a str, &'a str)>, banned: &[&str]) -> Vec<String> {
    let mut findings = Vec::new();
    for (name, text) in files {
        for (number, line) in (1..).zip(text.lines()) {
            for word in banned.iter().filter(|word| line.contains(**word)) {
                findings.push(format!("{name}:{number}: contains the banned text `{word}`"));
            }
        }
    }
    findings
}

#[test]
fn the_top_has_only_what_belongs_there() {
    let mut findings = Vec::new();
    for (name, _) in FILES.iter() {
        let top = name.split('/').next().unwrap_or_default();
        if !top.starts_with('.') && !TOP.contains(&top) {
            findings.push(format!("{name}: `{top}` is not allowed in the repository root; expected \
                 one of {TOP:?}"));
        }
    }
    nothing(&findings);
}

#[test]
fn documents_name_paths_that_exist() {
    let mut findings = Vec::new();
    for (name, text) in documents() {
        for (number, line) in (1..).zip(text.lines()) {
            for quoted in line.split('`').skip(1).step_by(2) {
                if is_repository_path(quoted) && !root().join(quoted).exists() {
                    findings.push(format!("{name}:{number}: `{quoted}` does not exist"));
                }
            }
            for link in links(line) {
                if !leads_somewhere(name, link) {
                    findings.push(format!("{name}:{number}: broken link `{link}`"));
                }
            }
        }
    }
    nothing(&findings);
}

/// Returns true if backticked text is a path in this repository: it starts with a top-level
/// directory and contains no wildcard or placeholder.
fn is_repository_path(quoted: &str) -> bool {
    let pattern = [' ', '*', '<', '{', '…', '$', ':'];
    let folder = quoted.split_once('/').map(|(folder, _)| folder);
    folder.is_some_and(|folder| TOP.contains(&folder) || folder == ".ci")
        && !quoted.contains(pattern)
}

/// Returns the targets of the relative Markdown links in a line.
fn links(line: &str) -> impl Iterator<Item = &str> {
    line.split("](")
        .skip(1)
        .filter_map(|rest| rest.split_once(')'))
        .map(|(target, _)| target)
        .filter(|target| !target.contains("://"))
}

/// Returns true if a link on `page` points to an existing file and, if it has an anchor, to a
/// heading in that file.
pub(super) fn leads_somewhere(page: &str, link: &str) -> bool {
    let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
    let path = match file {
        "" => root().join(page),
        file => root().join(page).with_file_name(file),
    };
    if wanted.is_empty() {
        return path.exists();
    }
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let mut headings = text.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| anchor(heading) == wanted)
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase();
    let words = words.replace(' ', "-");
    words.replace(
        |letter: char| !letter.is_alphanumeric() && !"-_".contains(letter),
        "",
    )
}

#[test]
fn paths_and_links_are_recognised() {
    assert!(is_repository_path("crates/node/src/lib.rs"));
    assert!(!is_repository_path("crates/<name>/src/"));
    assert!(!is_repository_path("DIR/n1/mysql.sock"));
    let found: Vec<&str> = links("see [a](b.md#c), [d](https://e.example/) and [f](#g)").collect();
    assert_eq!(found, ["b.md#c", "#g"]);
    assert_eq!(anchor("### 4.3 The node's gate"), "43-the-nodes-gate");
    assert!(leads_somewhere("README.md", "#how-it-works"));
    assert!(!leads_somewhere("README.md", "docs/use/limits.md#nothing"));
}
