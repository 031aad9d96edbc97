//! The `quorate verify` command: runs a consistency check that compares the replicas' tables with
//! the primary's, and prints the mismatches.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::bail;
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::{
    ProgressReporter, ProgressTotal, ProgressUnit, format_progress,
};
use quorate_wire::v1::{VerifyReply, VerifyRequest};
use serde::Serialize;
use tokio::time::{Instant, timeout};

/// How often progress is updated while no result arrives, as during the comparison of a large table.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The share of the data that must have been read before the time left is estimated. The time for
/// small tables consists of fixed costs, and says little about large ones.
const ESTIMATE_MIN_PERCENT: u64 = 5;

#[derive(Debug, clap::Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    pub(crate) at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(args: &VerifyArgs) -> anyhow::Result<()> {
    let address = &args.at;
    let mut client = admin::connect(address).await?;
    let to_error = |status: tonic::Status| admin::status_error(address, &status);
    let mut replies = admin::check_response(address, client.verify(VerifyRequest {}).await).await?;
    let mut report = VerifyReport::default();
    let mut progress = VerifyProgress::default();
    let (started, mut reporter) = (Instant::now(), ProgressReporter::new());
    loop {
        reporter.report(|| progress.format(started.elapsed()));
        let Ok(reply) = timeout(PROGRESS_POLL_INTERVAL, replies.message()).await else {
            continue;
        };
        let Some(reply) = reply.map_err(to_error)? else {
            break;
        };
        progress.record(&reply, started.elapsed());
        // The check can take hours, so the text output shows each problem as soon as it is found.
        if let Some(problem) = report.record(reply)
            && !args.output.json
        {
            println!("{}", problem.format());
        }
    }
    args.output.print(&report, VerifyReport::format_totals)?;
    report.ensure_all_equal()
}

/// The progress of the check, as of the latest result.
#[derive(Default)]
struct VerifyProgress {
    tables: BTreeSet<String>,
    done_bytes: u64,
    /// 0 if the nodes do not report it.
    total_bytes: u64,
    /// The time from the start of the check to the latest result.
    done_after: Duration,
}

impl VerifyProgress {
    fn record(&mut self, reply: &VerifyReply, elapsed: Duration) {
        if !reply.table.is_empty() {
            self.tables.insert(reply.table.clone());
        }
        self.done_bytes = reply.done_bytes;
        self.total_bytes = reply.total_bytes;
        self.done_after = elapsed;
    }

    fn format(&self, elapsed: Duration) -> String {
        let (tables, seconds) = (self.tables.len(), elapsed.as_secs());
        let noun = if tables == 1 { "table" } else { "tables" };
        let checked = format!("checked {tables} {noun} in {seconds} s");
        if self.total_bytes == 0 {
            let per_minute = tables as f64 * 60.0 / elapsed.as_secs_f64().max(1.0);
            return format!("{checked} ({per_minute:.1} per minute)");
        }
        // Progress arrives only at the end of a table. The rate is therefore measured up to the
        // latest result; otherwise it would appear to fall while a large table is being read.
        let rate = self.done_bytes as f64 / self.done_after.as_secs_f64().max(1.0);
        let has_sample = self.done_bytes >= self.total_bytes / 100 * ESTIMATE_MIN_PERCENT;
        let (total, rate) = (
            ProgressTotal::Approximate(self.total_bytes),
            has_sample.then_some(rate),
        );
        let amount = format_progress(ProgressUnit::Bytes, self.done_bytes, total, rate);
        format!("{checked}: {amount}")
    }
}

/// The result of `quorate verify`. Each count has one entry for each pair of a replica and a table.
#[derive(Default, Serialize)]
struct VerifyReport {
    equal: u64,
    different: u64,
    not_compared: u64,
    problems: Vec<TableVerificationFailure>,
}

/// A replica's table that differs from the primary's or could not be compared.
#[derive(Serialize)]
struct TableVerificationFailure {
    node: u64,
    /// `None` if none of the node's tables could be compared.
    table: Option<String>,
    result: TableVerificationFailureKind,
    message: String,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum TableVerificationFailureKind {
    Different,
    NotCompared,
}

impl VerifyReport {
    /// Adds the result of one comparison, and returns it if it is a problem.
    fn record(&mut self, reply: VerifyReply) -> Option<&TableVerificationFailure> {
        let (count, problem) = match (reply.compared, reply.wrong.is_empty()) {
            (true, true) => (&mut self.equal, None),
            (true, false) => (
                &mut self.different,
                Some(TableVerificationFailureKind::Different),
            ),
            (false, _) => (
                &mut self.not_compared,
                Some(TableVerificationFailureKind::NotCompared),
            ),
        };
        *count += 1;
        self.problems.push(TableVerificationFailure {
            node: reply.node,
            table: Some(reply.table).filter(|table| !table.is_empty()),
            result: problem?,
            message: reply.wrong,
        });
        self.problems.last()
    }

    fn format_totals(&self) -> String {
        format!(
            "{} equal, {} different, {} not compared\n",
            self.equal, self.different, self.not_compared
        )
    }

    /// Fails unless every table was compared and matches the primary.
    fn ensure_all_equal(&self) -> anyhow::Result<()> {
        match (self.different, self.not_compared) {
            (0, 0) => Ok(()),
            (0, 1) => bail!("1 table or node could not be compared: run `quorate verify` again"),
            (0, skipped) => bail!(
                "{skipped} tables or nodes could not be compared: run `quorate \
                 verify` again"
            ),
            (1, _) => bail!("1 replica table differs from the primary"),
            (different, _) => bail!("{different} replica tables differ from the primary"),
        }
    }
}

impl TableVerificationFailure {
    fn format(&self) -> String {
        let Self { node, message, .. } = self;
        match &self.table {
            None => format!("node {node}: {message}"),
            Some(table) => format!("node {node}, {table}: {message}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn reply(table: &str, compared: bool, problem: &str) -> VerifyReply {
        VerifyReply {
            node: 2,
            table: table.to_owned(),
            compared,
            wrong: problem.to_owned(),
            ..VerifyReply::default()
        }
    }

    fn report_of(replies: &[VerifyReply]) -> VerifyReport {
        let mut report = VerifyReport::default();
        for reply in replies {
            report.record(reply.clone());
        }
        report
    }

    fn error_for(replies: &[VerifyReply]) -> Option<String> {
        let result = report_of(replies).ensure_all_equal();
        result.err().map(|error| error.to_string())
    }

    #[test]
    fn succeeds_only_if_all_tables_match() {
        let equal = reply("app.t", true, "");
        let differs = reply("app.t", true, "it holds 1 rows, 7; the primary 2 rows, 9");
        let skipped = reply("app.t", false, "not compared: it lags");
        assert_eq!(error_for(&[]), None);
        assert_eq!(error_for(std::slice::from_ref(&equal)), None);
        let error = error_for(&[equal.clone(), differs.clone(), skipped.clone()]);
        assert!(error.is_some_and(|error| error.starts_with("1 replica table differs")));
        let error = error_for(&[equal, skipped]);
        assert!(
            error.is_some_and(|error| error.starts_with("1 table or node could not be compared"))
        );
    }

    #[test]
    fn reports_only_problems_as_text_and_json() {
        let report = report_of(&[
            reply("app.a", true, ""),
            reply("", false, "not compared: down"),
            reply("app.t", true, "no such table"),
        ]);
        let lines: Vec<String> = report
            .problems
            .iter()
            .map(TableVerificationFailure::format)
            .collect();
        assert_eq!(
            lines,
            ["node 2: not compared: down", "node 2, app.t: no such table"]
        );
        assert_eq!(
            report.format_totals(),
            "1 equal, 1 different, 1 not compared\n"
        );
        let expected = json!({
            "equal": 1, "different": 1, "not_compared": 1,
            "problems": [
                {"node": 2, "table": null, "result": "not_compared", "message": "not compared: down"},
                {"node": 2, "table": "app.t", "result": "different", "message": "no such table"},
            ],
        });
        assert_eq!(json!(report), expected);
    }

    /// Returns the progress line after 120 s, if the only result arrived after 100 s.
    fn progress_line(done_mib: u64, total_mib: u64) -> String {
        let result = VerifyReply {
            done_bytes: done_mib << 20,
            total_bytes: total_mib << 20,
            ..reply("app.t", true, "")
        };
        let mut progress = VerifyProgress::default();
        progress.record(&result, Duration::from_secs(100));
        progress.format(Duration::from_secs(120))
    }

    #[test]
    fn progress_estimates_time_left_after_enough_data() {
        assert_eq!(
            progress_line(200, 800),
            "checked 1 table in 120 s: 200 MiB of about 800 MiB (25%), 2 MiB/s, about 5 min left"
        );
        assert_eq!(
            progress_line(8, 800),
            "checked 1 table in 120 s: 8 MiB of about 800 MiB (1%)"
        );
    }

    #[test]
    fn progress_counts_tables_if_nodes_report_no_total() {
        assert_eq!(
            progress_line(0, 0),
            "checked 1 table in 120 s (0.5 per minute)"
        );
    }
}
