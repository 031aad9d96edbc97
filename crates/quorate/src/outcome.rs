//! The `quorate outcome` command: looks up in the Raft log whether a connection's transactions were
//! accepted, for a client that lost its connection during a commit.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context, bail};
use chrono::{DateTime, Utc};
use quorate_types::{Epoch, Gtid};
use quorate_wire::v1::outcomes_client::OutcomesClient;
use quorate_wire::v1::{FoundTransaction, OutcomeReply, OutcomeRequest};

use crate::cluster::address::Address;
use crate::cluster::admin;
use crate::say::table::columns;
use crate::say::time::{from_ms, show_ms, to_ms};
use crate::store::moment::Moment;

/// Timeout for the lookup. The node may have to read gigabytes of its Raft log.
const ANSWER_MAX: Duration = Duration::from_secs(600);

/// Check whether a transaction committed after its client lost the connection.
///
/// Lists the accepted transactions of one connection. Any node can look them up, as long as its
/// Raft log reaches back far enough.
#[derive(Debug, clap::Args)]
pub(crate) struct OutcomeArgs {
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
    at: Address,
}

pub(crate) async fn run(args: &OutcomeArgs) -> anyhow::Result<()> {
    let since = args.since.as_deref().map(time).transpose()?;
    let request = OutcomeRequest {
        server: args.server.clone(),
        connection: args.connection,
        since_ms: since.map_or(0, to_ms),
    };
    let ask = async {
        let mut client = OutcomesClient::new(admin::channel(&args.at).await?);
        admin::answer(&args.at, client.outcome(request).await).await
    };
    let reply = tokio::time::timeout(ANSWER_MAX, ask).await;
    let reply = reply.context("the lookup timed out after 10 minutes: pass --since to search less \
         of the log")??;
    print!("{}", text(args.connection, &reply));
    Ok(())
}

fn time(text: &str) -> anyhow::Result<DateTime<Utc>> {
    match Moment::parse(text)? {
        (Moment::Time(at), _) => Ok(at),
        _ => bail!("--since takes a time, such as \"2026-12-21 10:30:00\""),
    }
}

/// Formats the lookup result, including whether it is final and which transactions it may miss.
fn text(connection: u32, reply: &OutcomeReply) -> String {
    let OutcomeReply { node, accepted, .. } = reply;
    let mut text = String::new();
    if accepted.is_empty() {
        let what = format!("No transaction of connection {connection} to node {node} was accepted");
        text += &match reply.goes_on {
            false => format!("{what}, and none will be: that server's epoch as primary has ended.\n"),
            true => format!(
                "{what} so far. Node {node} is the primary, so one may still be accepted: run this \
                 command again after the primary has changed.\n"
            ),
        };
    } else {
        text += &columns(["ACCEPTED", "COMMITTED", "EPOCH"], accepted.iter().map(row));
        if reply.left_out > 0 {
            let _ = writeln!(text, "{} more accepted transactions precede these and are not shown.", reply.left_out);
        }
        text += match reply.goes_on {
            false => "This list is final: that server's epoch as primary has ended.\n",
            true => "More may be accepted: that server is still the primary.\n",
        };
    }
    if reply.unnamed > 0 {
        let _ = writeln!(
            text,
            "{} accepted transactions do not record their connection ID and may belong to this \
             connection: check the affected rows.",
            reply.unnamed
        );
    }
    if let Some(since) = reply.log_since_ms {
        let _ = writeln!(
            text,
            "The Raft log only reaches back to {}: earlier commits were not checked.",
            show_ms(from_ms(since))
        );
    }
    text
}

fn row(one: &FoundTransaction) -> [String; 3] {
    let gtid = one.gtid.clone().and_then(|gtid| Gtid::try_from(gtid).ok());
    let epoch = one.epoch.map(|epoch| Epoch::from(epoch).to_string());
    [
        gtid.map_or("?".to_owned(), |gtid| gtid.to_string()),
        show_ms(from_ms(one.committed_ms)),
        epoch.unwrap_or_default(),
    ]
}

#[cfg(test)]
mod tests {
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
    fn nothing_found_is_final_only_when_the_epoch_is_over() {
        let over = OutcomeReply {
            node: 2,
            ..OutcomeReply::default()
        };
        let says = "No transaction of connection 17 to node 2 was accepted, and none will be: that \
             server's epoch as primary has ended.\n";
        assert_eq!(text(17, &over), says);
        let goes_on = OutcomeReply {
            goes_on: true,
            log_since_ms: Some(1_766_312_400_250),
            ..over
        };
        let said = text(17, &goes_on);
        assert!(
            said.contains("accepted so far. Node 2 is the primary"),
            "{said}"
        );
        assert!(
            said.contains("only reaches back to 2025-12-21 10:20:00.250 UTC"),
            "{said}"
        );
        assert!(!said.contains("none will be"), "{said}");
    }

    #[test]
    fn each_accepted_transaction_has_its_gtid_and_time() {
        let reply = OutcomeReply {
            accepted: vec![found(7), found(9)],
            left_out: 3,
            unnamed: 1,
            ..OutcomeReply::default()
        };
        let said = text(17, &reply);
        for part in [
            "00000001:7 ",
            "00000001:9 ",
            "10:20:00.250 UTC",
            "3 more",
            "may belong to this connection",
        ] {
            assert!(said.contains(part), "{part}: {said}");
        }
    }

    #[test]
    fn since_is_a_time() {
        assert!(time("2026-12-21 10:30:00").is_ok());
        let refused = time("30b06607-e52b-11f1-b1db-02fc00000001:7").unwrap_err();
        assert!(refused.to_string().contains("takes a time"), "{refused}");
    }
}
