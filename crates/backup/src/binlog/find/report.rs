//! The result of `quorate binlog find`, as JSON and as text.

use chrono::{DateTime, Utc};
use quorate_client::output::table::format_table;
use quorate_client::output::time::format_time;
use serde::Serialize;

use super::ranking::{FoundTransaction, OmittedCounts, RUN_PAUSE_MAX, RowCounts, Selection};
use super::unsearched::UnsearchedPeriod;

#[derive(Serialize)]
struct ListedRun {
    first_gtid: String,
    first_committed_at: DateTime<Utc>,
    last_gtid: String,
    last_committed_at: DateTime<Utc>,
    transactions: u64,
    #[serde(flatten)]
    rows: RowCounts,
    statement: Option<String>,
    may_begin_earlier: bool,
    connection_began_with: Option<String>,
}

impl ListedRun {
    fn to_row(&self) -> [String; 3] {
        let mut change = describe(self.rows, self.statement.as_deref());
        if self.transactions > 1 {
            let until = format_time(self.last_committed_at);
            change += &format!(" in {} transactions, until {until}", self.transactions);
        }
        if let Some(gtid) = self
            .connection_began_with
            .as_ref()
            .filter(|_| self.transactions > 1)
        {
            change += &format!("; its connection began such changes with {gtid}");
        }
        [
            format_time(self.first_committed_at),
            self.first_gtid.clone(),
            change,
        ]
    }
}

#[derive(Serialize)]
pub(super) struct FindReport {
    transactions: Vec<FoundTransaction>,
    runs: Vec<ListedRun>,
    total: u64,
    left_out: OmittedCounts,
    unsearched: Vec<UnsearchedPeriod>,
    archive_complete_until: Option<DateTime<Utc>>,
}

impl FindReport {
    pub(super) fn new(
        selection: Selection,
        since: DateTime<Utc>,
        unsearched: Vec<UnsearchedPeriod>,
        archive_complete_until: Option<DateTime<Utc>>,
    ) -> Self {
        let runs = selection.runs.into_iter().map(|run| ListedRun {
            may_begin_earlier: run.count > 1 && run.first.committed_at - since <= RUN_PAUSE_MAX,
            first_gtid: run.first.gtid,
            first_committed_at: run.first.committed_at,
            last_gtid: run.last.gtid,
            last_committed_at: run.last.committed_at,
            transactions: run.count,
            connection_began_with: run.connection_began_with,
            rows: run.rows,
            statement: run.first.statement,
        });
        Self {
            transactions: selection.transactions,
            runs: runs.collect(),
            total: selection.total,
            left_out: selection.left_out,
            unsearched,
            archive_complete_until,
        }
    }

    pub(super) fn format(&self) -> String {
        let mut text = self.format_changes();
        if self.runs.iter().any(|run| run.may_begin_earlier) {
            text += "Similar transactions may precede this period: try an earlier --since.\n";
        }
        for period in &self.unsearched {
            text += &format!("Not searched: {period}.\n");
        }
        let end = self.archive_complete_until.map(format_time);
        text.extend(end.map(|end| format!("The archive reaches {end}.\n")));
        text
    }

    fn format_changes(&self) -> String {
        const HEADER: [&str; 3] = ["TIME", "GTID", "CHANGE"];
        if self.total == 0 {
            return "No archived transaction changed this table in the period. Its name is case-sensitive.\n".to_owned();
        }
        if self.total == self.transactions.len() as u64 {
            let rows = self.transactions.iter().map(|found| {
                let change = describe(found.rows, found.statement.as_deref());
                [format_time(found.committed_at), found.gtid.clone(), change]
            });
            return format_table(HEADER, rows);
        }
        let mut text = format_table(HEADER, self.runs.iter().map(ListedRun::to_row));
        if self.runs.iter().any(|run| run.transactions > 1) {
            text += "Similar transactions are one entry, with the first one's GTID. ";
        }
        let OmittedCounts { transactions, rows } = self.left_out;
        if transactions > 0 {
            let rows = describe(rows, None);
            text += &format!(
                "Left out: {transactions} of {} transactions ({rows}). ",
                self.total
            );
        }
        text + "To list individual transactions, narrow --since and --until, or raise --limit.\n"
    }
}

fn describe(rows: RowCounts, statement: Option<&str>) -> String {
    let counts = [
        (rows.deleted, "deleted"),
        (rows.updated, "updated"),
        (rows.inserted, "inserted"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let changes = counts.map(|(count, verb)| format!("{count} {verb}"));
    let statement = statement.map(|text| text.replace(char::is_control, " "));
    let parts: Vec<_> = changes.chain(statement).collect();
    match parts.is_empty() {
        true => "no counted rows".to_owned(),
        false => parts.join(", "),
    }
}
