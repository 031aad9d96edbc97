//! The commands of a page of the manual, and whether a program said what stands below them there.

use std::collections::BTreeMap;

/// Stands for anything that was left out.
const LEFT_OUT: &str = "…";

/// A command with its output. Its prompt names the machines.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) machines: String,
    pub(super) command: String,
    pub(super) output: Vec<String>,
}

/// What is in blocks of the language `console`.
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
            (_, None) => panic!("`{line}` is below no command"),
        }
    }
    steps
}

fn is_prompt(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric())
}

/// What the page says for one moment, number or name, and what it was this time.
#[derive(Default)]
pub(super) struct Times(BTreeMap<String, String>);

impl Times {
    /// Whether all lines of the page came, in their order. Numbers may be others, words may not. Remembers the
    /// dates and times that came in place of the page's.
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

    /// A command of the page, for today.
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

/// The pairs of times, if the lines differ in numbers only, up to where something was left out.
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

/// A word with each of its numbers as one sign.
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

/// A date or a time of day.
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
