//! The manual's retry functions are those that the bank test runs.

use crate::assert_no_violations;
use crate::markdown::read_file;

const PROGRAMS: [&str; 8] = [
    "Bank.java",
    "bank.go",
    "bank.js",
    "bank.php",
    "bank.py",
    "bank.rb",
    "bank_doctrine.php",
    "bank_wordpress.php",
];

fn without_indentation(code: &str) -> String {
    code.lines().map(str::trim).collect()
}

#[test]
fn retry_functions_are_quoted_from_the_bank_clients() {
    let programs = PROGRAMS.map(|name| read_file(&format!("tests/clients/bank/{name}")));
    let programs = without_indentation(&programs.concat());
    let page = read_file("docs/applications/frameworks.md");
    let blocks = page.split("```").skip(1).step_by(2);
    let blocks: Vec<_> = blocks.filter_map(|block| block.split_once('\n')).collect();
    assert!(blocks.len() >= PROGRAMS.len());
    let untested = blocks
        .iter()
        .filter(|(_, code)| !programs.contains(&without_indentation(code)));
    let violations: Vec<_> = untested
        .map(|(_, code)| format!("no bank client contains:\n{code}"))
        .collect();
    assert_no_violations(&violations);
}
