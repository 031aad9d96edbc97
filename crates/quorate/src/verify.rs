//! The `quorate verify` command: runs a consistency check that compares the replicas' tables with
//! the primary's, and prints the mismatches.

use anyhow::bail;
use quorate_wire::v1::{VerifyReply, VerifyRequest};

use crate::cluster::address::NodeAddressArgs;
use crate::cluster::admin;

pub(crate) async fn run(address: &NodeAddressArgs) -> anyhow::Result<()> {
    let mut client = admin::connect(address).await?;
    let to_error = |status: tonic::Status| admin::status_error(address, &status);
    let mut outcomes =
        admin::check_response(address, client.verify(VerifyRequest {}).await).await?;
    let mut totals = VerifyTotals::default();
    while let Some(outcome) = outcomes.message().await.map_err(to_error)? {
        totals.record(&outcome);
        if let Some(line) = format_problem(&outcome) {
            println!("{line}");
        }
    }
    let VerifyTotals {
        equal,
        different,
        skipped,
    } = totals;
    println!("{equal} equal, {different} different, {skipped} not compared");
    totals.ensure_all_equal()
}

/// Numbers of replica tables that matched, differed or could not be compared.
#[derive(Clone, Copy, Default)]
struct VerifyTotals {
    equal: u64,
    different: u64,
    skipped: u64,
}

impl VerifyTotals {
    fn record(&mut self, outcome: &VerifyReply) {
        match (outcome.compared, outcome.wrong.is_empty()) {
            (true, true) => self.equal += 1,
            (true, false) => self.different += 1,
            (false, _) => self.skipped += 1,
        }
    }

    /// Fails unless every table was compared and matches the primary.
    fn ensure_all_equal(self) -> anyhow::Result<()> {
        match (self.different, self.skipped) {
            (0, 0) => Ok(()),
            (0, skipped) => bail!(
                "{skipped} tables or nodes could not be compared: run `quorate \
                 verify` again"
            ),
            (different, _) => bail!("{different} replica tables differ from the primary"),
        }
    }
}

/// Returns the output line for a table or node that differs or was skipped, or `None` if it
/// matches.
fn format_problem(outcome: &VerifyReply) -> Option<String> {
    let (node, problem) = (outcome.node, &outcome.wrong);
    match outcome.table.as_str() {
        _ if problem.is_empty() => None,
        "" => Some(format!("node {node}: {problem}")),
        table => Some(format!("node {node}, {table}: {problem}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(table: &str, compared: bool, problem: &str) -> VerifyReply {
        VerifyReply {
            node: 2,
            table: table.to_owned(),
            compared,
            wrong: problem.to_owned(),
        }
    }

    fn error_for(replies: &[VerifyReply]) -> Option<String> {
        let mut totals = VerifyTotals::default();
        for reply in replies {
            totals.record(reply);
        }
        totals
            .ensure_all_equal()
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn succeeds_only_if_all_tables_match() {
        let equal = reply("app.t", true, "");
        let differs = reply("app.t", true, "it holds 1 rows, 7; the primary 2 rows, 9");
        let skipped = reply("app.t", false, "not compared: it lags");
        assert_eq!(error_for(&[]), None);
        assert_eq!(error_for(std::slice::from_ref(&equal)), None);
        let error = error_for(&[equal.clone(), differs.clone(), skipped.clone()]);
        assert!(error.is_some_and(|error| error.starts_with("1 replica tables differ")));
        let error = error_for(&[equal, skipped]);
        assert!(
            error.is_some_and(|error| error.starts_with("1 tables or nodes could not be compared"))
        );
    }

    #[test]
    fn reports_only_problems_by_node_and_table() {
        assert_eq!(format_problem(&reply("app.t", true, "")), None);
        let all = format_problem(&reply("", false, "not compared: it is down"));
        assert_eq!(all.as_deref(), Some("node 2: not compared: it is down"));
        let one = format_problem(&reply("app.t", true, "it has no such table"));
        assert_eq!(one.as_deref(), Some("node 2, app.t: it has no such table"));
    }
}
