//! Extracts the commands from a page of the manual, and matches their actual output against the
//! output shown on the page.

use std::collections::BTreeMap;

/// Marks omitted output on the page, and matches any text.
const ELLIPSIS: &str = "…";

/// A command from the page with its expected output. The prompt names the machines to run it on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GuideStep {
    pub(crate) machines: String,
    pub(crate) command: String,
    pub(crate) output: Vec<String>,
}

/// Returns the text from the heading `## {title}` up to the next heading of that level.
pub(crate) fn section<'a>(page: &'a str, title: &str) -> &'a str {
    let (_, rest) = page
        .split_once(&format!("\n## {title}\n"))
        .unwrap_or_else(|| panic!("the page has no section `{title}`"));
    rest.split("\n## ").next().unwrap_or_default()
}

/// Parses the steps in the page's `console` code blocks, which may be indented.
pub(crate) fn parse_steps(page: &str) -> Vec<GuideStep> {
    let mut steps: Vec<GuideStep> = Vec::new();
    let blocks = page.split("```console\n").skip(1);
    for line in blocks.flat_map(|rest| rest.split("```").next().unwrap_or_default().lines()) {
        let line = line.trim_start();
        let is_continuation = steps.last().is_some_and(|step| {
            let command = step.command.lines().last().unwrap_or_default();
            step.output.is_empty() && (command.ends_with(['\\', '|']) || command.ends_with("&&"))
        });
        match (line.split_once("$ "), steps.last_mut()) {
            (_, Some(step)) if is_continuation => {
                step.command.push('\n');
                step.command.push_str(line);
            }
            (Some((machines, command)), _) if is_prompt(machines) => steps.push(GuideStep {
                machines: machines.to_owned(),
                command: command.to_owned(),
                output: Vec::new(),
            }),
            (_, Some(step)) => step.output.push(line.to_owned()),
            (_, None) => panic!("output line `{line}` does not follow a command"),
        }
    }
    steps
}

fn is_prompt(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric())
}

/// A map from the dates, times and GTIDs shown on the page to those that the commands printed in this run.
#[derive(Default)]
pub(crate) struct TimestampMap(BTreeMap<String, String>);

impl TimestampMap {
    /// Checks that the lines of `page` appear in `output` in order, and records the actual dates and
    /// times. Numbers may differ, but words may not. Returns the first missing line as the error.
    pub(crate) fn match_output(&mut self, page: &[String], output: &str) -> Result<(), String> {
        let mut lines = output.lines();
        let mut learned = BTreeMap::new();
        for expected in page.iter().filter(|line| !is_omitted(line)) {
            let found = lines.by_ref().find_map(|line| match_line(expected, line));
            learned.extend(found.ok_or_else(|| expected.clone())?);
        }
        self.0.extend(learned);
        Ok(())
    }

    /// Returns `command` with the page's dates and times replaced by those of this run.
    pub(crate) fn substitute(&self, command: &str) -> String {
        let is_time_char = |c: char| c.is_ascii_hexdigit() || c == ':' || c == '-';
        let mut result = String::new();
        let mut rest = command;
        while let Some(start) = rest.find(is_time_char) {
            let (before, from) = rest.split_at(start);
            let end = from.find(|c| !is_time_char(c)).unwrap_or(from.len());
            let (word, after) = from.split_at(end);
            result += before;
            result += self.0.get(word).map_or(word, String::as_str);
            rest = after;
        }
        result + rest
    }
}

fn is_omitted(line: &str) -> bool {
    matches!(line.trim(), "" | ELLIPSIS)
}

/// Matches an output line against a line of the page, ignoring numbers and omitted text. On a
/// match, returns each date or time on the page paired with the actual one.
fn match_line(page: &str, output: &str) -> Option<Vec<(String, String)>> {
    let mut words = output.split_whitespace();
    let mut times = Vec::new();
    for expected in page.split_whitespace() {
        if expected == ELLIPSIS {
            return Some(times);
        }
        let word = words.next()?;
        if let Some(prefix) = expected.strip_suffix(ELLIPSIS) {
            if !mask_numbers(word).starts_with(&mask_numbers(prefix)) {
                return None;
            }
        } else if [expected, word]
            .iter()
            .all(|text| text.parse::<quorate_types::Gtid>().is_ok())
        {
            times.push((expected.to_owned(), word.to_owned()));
        } else if mask_numbers(expected) != mask_numbers(word) {
            return None;
        } else if is_time(expected) {
            times.push((expected.to_owned(), word.to_owned()));
        }
    }
    words.next().is_none().then_some(times)
}

/// Replaces each run of digits in `word` with a single `0`.
fn mask_numbers(word: &str) -> String {
    let mut masked = String::new();
    for c in word.chars() {
        match c.is_ascii_digit() {
            true if masked.ends_with('0') => {}
            true => masked.push('0'),
            false => masked.push(c),
        }
    }
    masked
}

/// Returns whether `word` is a date or a time of day.
fn is_time(word: &str) -> bool {
    matches!(mask_numbers(word).as_str(), "0-0-0" | "0:0:0")
}

#[test]
fn parses_steps_and_matches_output() {
    let page = "# Day\n```console\ndb1$ a \\\n    b\nat 2026-12-21 10:00:05 …\n…\nnode 1 serves\n\n\
                backup$ c \"2026-12-21 10:00:05\" $ x\n```\ntext\n```toml\nx$ y\n```\n";
    let steps = parse_steps(page);
    assert_eq!(steps.len(), 2, "{steps:?}");
    assert_eq!(steps[0].command, "a \\\nb");
    assert_eq!(steps[1].machines, "backup");
    let mut times = TimestampMap::default();
    let lines = &steps[0].output;
    let output = "x\nat 2027-01-02 11:12:13 UTC\nmore\nnode 22  serves\n";
    assert_eq!(times.match_output(lines, output), Ok(()));
    assert_eq!(
        times.substitute(&steps[1].command),
        "c \"2027-01-02 11:12:13\" $ x"
    );
    let other = output.replace("serves", "sleeps");
    assert_eq!(
        times.match_output(lines, &other),
        Err("node 1 serves".to_owned())
    );
    assert!(
        times
            .match_output(lines, "node 1 serves\nat 1-1-1 1:1:1")
            .is_err()
    );
}
