//! Extracts the commands from a page of the manual, and matches their actual output against the
//! output shown on the page.

use std::collections::BTreeMap;

/// Marks omitted output on the page, and matches any text.
const LEFT_OUT: &str = "…";

/// A command from the page with its expected output. The prompt names the machines to run it on.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) machines: String,
    pub(super) command: String,
    pub(super) output: Vec<String>,
}

/// Parses the steps in the page's `console` code blocks.
pub(super) fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let blocks = page.split("```console\n").skip(1);
    for line in blocks.flat_map(|rest| rest.split("```").next().unwrap_or_default().lines()) {
        let goes_on = steps.last().is_some_and(|step| {
            let command = step.command.lines().last().unwrap_or_default();
            step.output.is_empty() && command.ends_with(['\\', '|', '&'])
        });
        match (line.split_once("$ "), steps.last_mut()) {
            (_, Some(step)) if goes_on => {
                step.command.push('\n');
                step.command.push_str(line);
            }
            (Some((machines, command)), _) if is_prompt(machines) => steps.push(Step {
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

/// A map from the dates and times shown on the page to those that the commands printed in this run.
#[derive(Default)]
pub(super) struct Times(BTreeMap<String, String>);

impl Times {
    /// Checks that the lines of `page` appear in `said` in order, and records the actual dates and
    /// times. Numbers may differ, but words may not. Returns the first missing line as the error.
    pub(super) fn learn(&mut self, page: &[String], said: &str) -> Result<(), String> {
        let mut lines = said.lines();
        let mut learned = BTreeMap::new();
        for wanted in page.iter().filter(|line| !is_left_out(line)) {
            let found = lines.by_ref().find_map(|line| alike(wanted, line));
            learned.extend(found.ok_or_else(|| wanted.clone())?);
        }
        self.0.extend(learned);
        Ok(())
    }

    /// Returns `command` with the page's dates and times replaced by those of this run.
    pub(super) fn now(&self, command: &str) -> String {
        let is_part = |c: char| c.is_ascii_digit() || c == ':' || c == '-';
        let mut now = String::new();
        let mut rest = command;
        while let Some(begin) = rest.find(is_part) {
            let (before, from) = rest.split_at(begin);
            let end = from.find(|c| !is_part(c)).unwrap_or(from.len());
            let (word, after) = from.split_at(end);
            now += before;
            now += self.0.get(word).map_or(word, String::as_str);
            rest = after;
        }
        now + rest
    }
}

fn is_left_out(line: &str) -> bool {
    matches!(line.trim(), "" | LEFT_OUT)
}

/// Matches an output line against a line of the page, ignoring numbers and omitted text. On a
/// match, returns each date or time on the page paired with the actual one.
fn alike(page: &str, said: &str) -> Option<Vec<(String, String)>> {
    let mut words = said.split_whitespace();
    let mut times = Vec::new();
    for wanted in page.split_whitespace() {
        if wanted == LEFT_OUT {
            return Some(times);
        }
        let word = words.next()?;
        if let Some(beginning) = wanted.strip_suffix(LEFT_OUT) {
            if !shape(word).starts_with(&shape(beginning)) {
                return None;
            }
        } else if shape(wanted) != shape(word) {
            return None;
        } else if is_time(wanted) {
            times.push((wanted.to_owned(), word.to_owned()));
        }
    }
    words.next().is_none().then_some(times)
}

/// Replaces each run of digits in `word` with a single `0`.
fn shape(word: &str) -> String {
    let mut shape = String::new();
    for c in word.chars() {
        match c.is_ascii_digit() {
            true if shape.ends_with('0') => {}
            true => shape.push('0'),
            false => shape.push(c),
        }
    }
    shape
}

/// Returns whether `word` is a date or a time of day.
fn is_time(word: &str) -> bool {
    matches!(shape(word).as_str(), "0-0-0" | "0:0:0")
}

#[test]
fn a_page_is_read_and_compared() {
    let page = "# Day\n```console\ndb1$ a \\\n    b\nat 2026-12-21 10:00:05 …\n…\nnode 1 serves\n\n\
                backup$ c \"2026-12-21 10:00:05\" $ x\n```\ntext\n```toml\nx$ y\n```\n";
    let steps = steps(page);
    assert_eq!(steps.len(), 2, "{steps:?}");
    assert_eq!(steps[0].command, "a \\\n    b");
    assert_eq!(steps[1].machines, "backup");
    let mut times = Times::default();
    let lines = &steps[0].output;
    let said = "x\nat 2027-01-02 11:12:13 UTC\nmore\nnode 22  serves\n";
    assert_eq!(times.learn(lines, said), Ok(()));
    assert_eq!(
        times.now(&steps[1].command),
        "c \"2027-01-02 11:12:13\" $ x"
    );
    let other = said.replace("serves", "sleeps");
    assert_eq!(times.learn(lines, &other), Err("node 1 serves".to_owned()));
    assert!(times.learn(lines, "node 1 serves\nat 1-1-1 1:1:1").is_err());
}
