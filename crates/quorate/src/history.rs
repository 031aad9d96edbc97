//! `quorate history`: lists the failovers and other events of the last weeks.

use std::time::Duration;

use anyhow::Context;
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_client::cluster::status_text::describe_failover;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::table::format_table;
use quorate_client::output::time::{duration_ms, format_time, from_unix_ms, now, to_unix_ms};
use quorate_node::http::{HistoryEvent, HistoryEventKind};
use quorate_types::parse_duration;
use quorate_wire::v1::HistoryRequest;
use serde::Serialize;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// List past failovers, outages, switchovers, membership changes and warnings.
///
/// Each failover and each period without a primary has its cause and its write pause. The node collects the events that
/// it has missed from the nodes that it can reach.
#[derive(Debug, clap::Args)]
pub(crate) struct HistoryArgs {
    /// How far to look back, such as 12h or 90d.
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = |text: &str| parse_duration(text).context("must be a duration such as 12h or 7d"))]
    since: Duration,
    /// Also list the changes of roles and health that the responding node saw.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct HistoryReport {
    events: Vec<HistoryEvent>,
    missing_nodes: Vec<u64>,
    dropped_until_ms: Option<u64>,
}

impl HistoryReport {
    fn format(&self) -> String {
        let rows = self.events.iter().map(|event| {
            let by = event
                .by
                .as_ref()
                .map(|by| format!(" ({by})"))
                .unwrap_or_default();
            let details = describe_failover(
                event.cause.as_deref(),
                event.write_pause_ms,
                event.is_estimated,
            );
            [
                format_time(from_unix_ms(event.at_ms)),
                match event.kind {
                    HistoryEventKind::Order => "request".to_owned(),
                    kind => kind.name(),
                },
                format!("{}{by}{details}", event.what).replace(char::is_control, " "),
            ]
        });
        let mut text = match self.events.is_empty() {
            true => "No events in this period.\n".to_owned(),
            false => format_table(["TIME", "KIND", "EVENT"], rows),
        };
        for node in &self.missing_nodes {
            text +=
                &format!("The list may be incomplete, because node {node} could not be asked.\n");
        }
        if let Some(until) = self.dropped_until_ms.map(from_unix_ms).map(format_time) {
            text += &format!(
                "The list is incomplete before {until}, because old events were dropped.\n"
            );
        }
        text
    }
}

pub(crate) async fn run(args: &HistoryArgs) -> anyhow::Result<()> {
    let call = admin::call(&args.at, async |client| {
        client.history(HistoryRequest { asks_peers: true }).await
    });
    let reply = tokio::time::timeout(RESPONSE_TIMEOUT, call)
        .await
        .with_context(|| format!("{} did not respond", args.at.addr))??;
    let since_ms = to_unix_ms(now()).saturating_sub(duration_ms(args.since));
    let events = reply
        .events
        .into_iter()
        .filter_map(HistoryEvent::from_entry);
    let end_ms = |event: &HistoryEvent| {
        let pause_ms = event.write_pause_ms.unwrap_or_default();
        event.at_ms.saturating_add(pause_ms)
    };
    let events = events
        .filter(|event| end_ms(event) >= since_ms && (args.all || event.kind.is_major()))
        .collect();
    let report = HistoryReport {
        events,
        missing_nodes: reply.missing_nodes,
        dropped_until_ms: reply
            .dropped_until_ms
            .filter(|until_ms| *until_ms > since_ms),
    };
    args.output.print(&report, HistoryReport::format)
}
