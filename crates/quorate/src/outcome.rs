//! The `quorate outcome` command: looks up in the Raft log whether a connection's transactions were
//! accepted, for a client that lost its connection during a commit.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context, bail};
use chrono::{DateTime, Utc};
use quorate_backup::RestoreTarget;
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::table::format_table;
use quorate_client::output::time::{format_time_ms, from_unix_ms, to_unix_ms};
use quorate_types::{Epoch, Gtid};
use quorate_wire::v1::outcomes_client::OutcomesClient;
use quorate_wire::v1::{FoundTransaction, OutcomeReply, OutcomeRequest};
use serde::Serialize;

/// Timeout for the lookup. The node may have to read gigabytes of its Raft log.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

/// Check whether a transaction committed after its client lost the connection.
///
/// Lists the accepted transactions of one connection. Any node can look them up, as long as its
/// Raft log reaches back far enough.
#[derive(Debug, clap::Args)]
pub(crate) struct CommitStatusLookupArgs {
    /// The server that the client was connected to: its @@server_uuid or its node ID.
    #[arg(long, value_name = "UUID|NODE")]
    server: String,
    /// The connection's ID on that server, as returned by CONNECTION_ID().
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u32).range(1..))]
    connection: u32,
    /// Ignore transactions committed before this time, such as "2026-12-21 10:30:00". This speeds
    /// up the search of a large log.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    #[command(flatten)]
    at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(args: &CommitStatusLookupArgs) -> anyhow::Result<()> {
    let since = args.since.as_deref().map(parse_since).transpose()?;
    let request = OutcomeRequest {
        server: args.server.clone(),
        connection: args.connection,
        since_ms: since.map_or(0, to_unix_ms),
    };
    let lookup = async {
        let mut client = OutcomesClient::new(admin::open_channel(&args.at).await?);
        admin::check_response(&args.at, client.outcome(request).await).await
    };
    let reply = tokio::time::timeout(RESPONSE_TIMEOUT, lookup).await;
    let reply = reply.context(
        "the lookup timed out after 10 minutes: pass --since to search less \
         of the log",
    )??;
    let report = CommitStatusLookupReport::new(args.connection, &reply);
    args.output.print(&report, format_outcome)
}

fn parse_since(text: &str) -> anyhow::Result<DateTime<Utc>> {
    match RestoreTarget::parse(text)? {
        (RestoreTarget::Time(at), _) => Ok(at),
        _ => bail!("--since takes a time, such as \"2026-12-21 10:30:00\""),
    }
}

/// The accepted transactions of one connection, and the limits of the lookup.
#[derive(Serialize)]
struct CommitStatusLookupReport {
    node: u64,
    connection: u32,
    /// The most recent accepted transactions, oldest first.
    accepted: Vec<AcceptedTransaction>,
    /// Whether the server's epoch has ended, so that no more transactions can be accepted.
    #[serde(rename = "final")]
    is_final: bool,
    /// The number of accepted transactions that precede those in `accepted`.
    omitted_transactions: u64,
    /// The number of the server's accepted transactions that record no connection ID of that server.
    unattributed_transactions: u64,
    /// Whether a listed transaction may belong to another connection that had the same ID.
    id_may_be_reused: bool,
    /// The time of the oldest commit in the log, if the log does not cover the requested period.
    log_starts_at: Option<DateTime<Utc>>,
}

#[derive(Serialize)]
struct AcceptedTransaction {
    gtid: Option<String>,
    committed_at: DateTime<Utc>,
    epoch: Option<String>,
}

impl CommitStatusLookupReport {
    fn new(connection: u32, reply: &OutcomeReply) -> Self {
        Self {
            node: reply.node,
            connection,
            accepted: reply
                .accepted
                .iter()
                .map(AcceptedTransaction::new)
                .collect(),
            is_final: !reply.goes_on,
            omitted_transactions: reply.left_out,
            unattributed_transactions: reply.unnamed,
            id_may_be_reused: reply.id_may_be_reused,
            log_starts_at: reply.log_since_ms.map(from_unix_ms),
        }
    }
}

impl AcceptedTransaction {
    fn new(found: &FoundTransaction) -> Self {
        let gtid = found
            .gtid
            .clone()
            .and_then(|gtid| Gtid::try_from(gtid).ok());
        Self {
            gtid: gtid.map(|gtid| gtid.to_string()),
            committed_at: from_unix_ms(found.committed_ms),
            epoch: found.epoch.map(|epoch| Epoch::from(epoch).to_string()),
        }
    }

    fn row(&self) -> [String; 3] {
        [
            self.gtid.as_deref().unwrap_or("?").to_owned(),
            format_time_ms(self.committed_at),
            self.epoch.clone().unwrap_or_default(),
        ]
    }
}

/// Formats the lookup result, including whether it is final and which transactions it may miss.
fn format_outcome(report: &CommitStatusLookupReport) -> String {
    let CommitStatusLookupReport {
        node,
        connection,
        accepted,
        ..
    } = report;
    let mut text = String::new();
    if accepted.is_empty() {
        let prefix =
            format!("No transaction of connection {connection} to node {node} was accepted");
        text += &match report.is_final {
            _ if report.unattributed_transactions > 0 => {
                format!("The outcome for connection {connection} to node {node} is unknown.\n")
            }
            true => {
                format!("{prefix}, and none will be: that server's epoch as primary has ended.\n")
            }
            false => format!(
                "{prefix} so far. Node {node} is the primary, so one may still be accepted: run this \
                 command again after the primary has changed.\n"
            ),
        };
    } else {
        text += &format_table(
            ["ACCEPTED", "COMMITTED", "EPOCH"],
            accepted.iter().map(AcceptedTransaction::row),
        );
        if report.omitted_transactions > 0 {
            let _ = writeln!(
                text,
                "{} more accepted transactions precede these and are not shown.",
                report.omitted_transactions
            );
        }
        text += match report.is_final {
            true => "This list is final: that server's epoch as primary has ended.\n",
            false => "More may be accepted: that server is still the primary.\n",
        };
    }
    if report.id_may_be_reused {
        text += "Connection IDs start over when a server restarts, so these may belong to another \
                 connection: compare their times with that of the lost commit.\n";
    }
    if report.unattributed_transactions > 0 {
        let _ = writeln!(
            text,
            "{} accepted transactions do not record their connection ID and may belong to this \
             connection: check the affected rows.",
            report.unattributed_transactions
        );
    }
    if let Some(since) = report.log_starts_at {
        let _ = writeln!(
            text,
            "The Raft log only reaches back to {}: earlier commits were not checked.",
            format_time_ms(since)
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(sequence: u64) -> FoundTransaction {
        let gtid = format!("30b06607-e52b-11f1-b1db-02fc00000001:{sequence}");
        FoundTransaction {
            gtid: Some(gtid.parse::<Gtid>().unwrap().into()),
            committed_ms: 1_766_312_400_250,
            ..FoundTransaction::default()
        }
    }

    #[test]
    fn empty_result_is_final_only_after_epoch_ends() {
        let ended = OutcomeReply {
            node: 2,
            ..OutcomeReply::default()
        };
        let expected = "No transaction of connection 17 to node 2 was accepted, and none will be: that \
             server's epoch as primary has ended.\n";
        assert_eq!(
            format_outcome(&CommitStatusLookupReport::new(17, &ended)),
            expected
        );
        let still_primary = OutcomeReply {
            goes_on: true,
            log_since_ms: Some(1_766_312_400_250),
            ..ended
        };
        let output = format_outcome(&CommitStatusLookupReport::new(17, &still_primary));
        assert!(
            output.contains("accepted so far. Node 2 is the primary"),
            "{output}"
        );
        assert!(
            output.contains("only reaches back to 2025-12-21 10:20:00.250 UTC"),
            "{output}"
        );
        assert!(!output.contains("none will be"), "{output}");
    }

    #[test]
    fn unattributed_transactions_make_empty_result_unknown() {
        let reply = OutcomeReply {
            unnamed: 1,
            ..OutcomeReply::default()
        };
        let output = format_outcome(&CommitStatusLookupReport::new(17, &reply));
        assert!(
            output.contains("is unknown") && !output.contains("none will be"),
            "{output}"
        );
    }

    #[test]
    fn lists_gtid_and_commit_time() {
        let reply = OutcomeReply {
            accepted: vec![found(7), found(9)],
            left_out: 3,
            unnamed: 1,
            ..OutcomeReply::default()
        };
        let output = format_outcome(&CommitStatusLookupReport::new(17, &reply));
        for part in [
            "00000001:7 ",
            "00000001:9 ",
            "10:20:00.250 UTC",
            "3 more",
            "may belong to this connection",
        ] {
            assert!(output.contains(part), "{part}: {output}");
        }
    }

    #[test]
    fn since_rejects_gtid() {
        assert!(parse_since("2026-12-21 10:30:00").is_ok());
        let error = parse_since("30b06607-e52b-11f1-b1db-02fc00000001:7").unwrap_err();
        assert!(error.to_string().contains("takes a time"), "{error}");
    }

    #[test]
    fn report_as_json() {
        let reply = OutcomeReply {
            node: 2,
            accepted: vec![found(7)],
            left_out: 3,
            goes_on: true,
            unnamed: 1,
            log_since_ms: Some(1_766_312_400_000),
            id_may_be_reused: true,
        };
        let expected = json!({
            "node": 2, "connection": 17, "final": false,
            "accepted": [{
                "gtid": "30b06607-e52b-11f1-b1db-02fc00000001:7",
                "committed_at": "2025-12-21T10:20:00.250Z",
                "epoch": null,
            }],
            "omitted_transactions": 3, "unattributed_transactions": 1, "id_may_be_reused": true,
            "log_starts_at": "2025-12-21T10:20:00Z",
        });
        assert_eq!(json!(CommitStatusLookupReport::new(17, &reply)), expected);
    }
}
