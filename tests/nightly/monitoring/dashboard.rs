//! Tests that the built-in dashboard shows charts from the first seconds on, with correct tiles,
//! axes and legends for histories of ten seconds, a minute and a day.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

const PAGE: &str = "../crates/node/src/http/dashboard.html";
const RENDER_SCRIPT: &str = "clients/dashboard/look.js";

#[test]
fn charts_have_correct_axes_and_legends() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    for (seconds, times) in [
        (10, &["11:59:20", "11:59:40"][..]),
        (60, &["11:59:20", "11:59:40"]),
        (86_400, &["18:00", "00:00", "06:00"]),
    ] {
        let mut node = Command::new("node");
        node.env("TZ", "UTC").arg(dir.join(RENDER_SCRIPT));
        let output = node.arg(dir.join(PAGE)).arg(seconds.to_string()).output();
        let output = output.expect("run Node.js: apt-get install nodejs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        let mut charts: Value = serde_json::from_slice(&output.stdout).expect(&stderr);
        for chart in charts
            .as_array_mut()
            .expect("the output is a list of charts")
        {
            chart["now"] =
                leading_quantity(chart["now"].as_str().expect("the chart has a caption")).into();
        }
        let chart = |now: &str, lines: &[u32], legend: &[&str]| json!({"now": now, "times": times, "lines": lines, "legend": legend});
        let expected = json!([
            chart("1.9 ms", &[1], &[]),
            chart("50", &[1], &[]),
            chart("0.3 s", &[1, 1], &["node 1", "node 2"]),
        ]);
        assert_eq!(charts, expected, "after {seconds} s");
    }
}

/// Returns the number at the start of a caption, with its unit if that is a unit of time.
fn leading_quantity(caption: &str) -> String {
    let mut words = caption.split([' ', ',']);
    let number = words.next().unwrap_or_default();
    match words.next() {
        Some(unit @ ("ms" | "s")) => format!("{number} {unit}"),
        _ => number.to_owned(),
    }
}
