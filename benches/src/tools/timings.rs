//! Runs and times the commands of the `tools` benchmark, and prints the results.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use tokio::time::Instant;

/// The work and the size of its input.
pub(super) type Case<'a> = (&'static str, &'a str);

type ResultsByTool = BTreeMap<String, f64>;

/// The results by case, in the order of their first measurement, and then by tool.
#[derive(Default)]
pub(super) struct Timings(Vec<((&'static str, String), ResultsByTool)>);

impl Timings {
    pub(super) fn record(&mut self, (work, size): Case<'_>, tool: &str, value: f64) {
        eprintln!("{work}, {size}, {tool}: {value:.2}");
        let (case, result) = ((work, size.to_owned()), (tool.to_owned(), value));
        match self.0.iter_mut().find(|(known, _)| *known == case) {
            Some((_, results)) => results.extend([result]),
            None => self.0.push((case, [result].into())),
        }
    }

    pub(super) async fn time<T>(
        &mut self,
        case: Case<'_>,
        tool: &str,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let started = Instant::now();
        let result = Box::pin(work)
            .await
            .with_context(|| format!("{case:?} with {tool}"))?;
        self.record(case, tool, started.elapsed().as_secs_f64());
        Ok(result)
    }

    /// Returns a table with a column for each of `programs`, whose cells have the ratio to the best peer.
    pub(super) fn format(&self, programs: &[String]) -> String {
        let mut rows: Vec<_> = self.0.iter().collect();
        rows.sort_by_key(|((work, _), _)| *work);
        let mut text = format!("| work | input | best peer | {} |\n", programs.join(" | "));
        text += &format!("|---|---|---|{}\n", "--:|".repeat(programs.len()));
        for ((work, size), results) in rows {
            let peers = results.iter().filter(|(tool, _)| !programs.contains(tool));
            let best = peers.min_by(|one, other| one.1.total_cmp(other.1));
            let cells = programs
                .iter()
                .map(|program| match (results.get(program), best) {
                    (Some(own), Some((_, best))) => format!("{own:.2} ({:.2})", own / best),
                    (Some(own), None) => format!("{own:.2}"),
                    (None, _) => String::new(),
                });
            let peer = best
                .map(|(tool, value)| format!("{tool}: {value:.2}"))
                .unwrap_or_default();
            text += &format!(
                "| {work} | {size} | {peer} | {} |\n",
                Vec::from_iter(cells).join(" | ")
            );
        }
        text
    }
}

/// Runs a command line in `dir`, and returns its output. Clients log in with the password of `app`.
pub(super) async fn shell(dir: &Path, line: &str) -> anyhow::Result<String> {
    let mut command = tokio::process::Command::new("bash");
    command
        .args(["-o", "pipefail", "-c", line])
        .current_dir(dir)
        .env("MYSQL_PWD", "app");
    let output = command
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(
        output.status.success(),
        "`{line}` failed: {text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(text)
}

/// Returns the size of a command's output in MiB.
pub(super) async fn output_mib(dir: &Path, line: &str) -> anyhow::Result<f64> {
    let bytes: f64 = shell(dir, &format!("{line} | wc -c"))
        .await?
        .trim()
        .parse()?;
    Ok(bytes / f64::from(1 << 20))
}
