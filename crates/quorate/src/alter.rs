//! The `quorate alter` command: starts an online schema change and reports its progress, or pauses,
//! resumes or cancels the running one.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use quorate_node::http::{SchemaChangeJson, StatusJson};
use quorate_wire::v1::AlterTableRequest;
use quorate_wire::v1::alter_table_request::Order;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::address::NodeAddressArgs;
use crate::cluster::admin;
use crate::cluster::schema_change::format_schema_change;
use crate::cluster::status::fetch;
use crate::output::progress::ProgressReporter;

/// Timeout for the `AlterTable` request. It is long because the node alters a small table before it
/// responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(130);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to keep polling while the status does not show the change, because the queried node or
/// the primary is unavailable.
const STATUS_OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Run an online schema change on a large table.
///
/// The primary creates a shadow table, copies the rows in small batches while tracking all writes,
/// and then swaps the tables. Writes pause briefly (at most 5 s), and replicas do not lag. After a
/// failover the new primary continues the change. Ctrl-C exits this command but does not cancel the
/// change.
#[derive(Debug, clap::Args)]
pub(crate) struct AlterArgs {
    /// The table to alter, including its schema.
    #[arg(long, value_name = "SCHEMA.TABLE", required_unless_present = "order")]
    pub(crate) table: Option<String>,
    /// The part of the `ALTER TABLE` statement after the table name, such as 'ADD COLUMN a INT, ADD
    /// INDEX (b)'.
    #[arg(
        value_name = "CHANGE",
        required_unless_present = "order",
        conflicts_with = "order"
    )]
    pub(crate) change: Option<String>,
    #[command(flatten)]
    pub(crate) order: AlterControlArgs,
    #[command(flatten)]
    pub(crate) at: NodeAddressArgs,
}

/// Flags that control the running online schema change.
#[derive(Debug, clap::Args)]
#[group(id = "order", multiple = false, conflicts_with = "table")]
pub(crate) struct AlterControlArgs {
    /// Pause copying rows until `--resume`. The change stays paused after a failover.
    #[arg(long)]
    pub(crate) pause: bool,
    /// Resume a paused schema change.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Cancel the running schema change and leave the table unchanged.
    #[arg(long)]
    pub(crate) stop: bool,
}

impl AlterControlArgs {
    fn requested_action(&self) -> Order {
        match self {
            Self { pause: true, .. } => Order::Pause,
            Self { resume: true, .. } => Order::Resume,
            Self { stop: true, .. } => Order::Stop,
            _ => Order::Start,
        }
    }
}

pub(crate) async fn run(args: &AlterArgs) -> anyhow::Result<()> {
    let address = &args.at;
    let (schema, table) = match &args.table {
        Some(name) => name
            .split_once('.')
            .context("--table must include the schema: use SCHEMA.TABLE")?,
        None => ("", ""),
    };
    let request = AlterTableRequest {
        order: args.order.requested_action().into(),
        schema: schema.to_owned(),
        table: table.to_owned(),
        change: args.change.clone().unwrap_or_default(),
        by: Some(admin::requester()),
    };
    let response = admin::call(address, async |client| client.alter_table(request).await);
    let reply = timeout(RESPONSE_TIMEOUT, response).await.context(
        "timed out waiting for the node to respond: run `quorate status` to check the \
             state of the schema change",
    )??;
    if !reply.accepted {
        bail!("request rejected: {}", reply.text);
    }
    println!("{}.", reply.text);
    match reply.id {
        Some(id) => wait_for_completion(address, id).await,
        None => Ok(()),
    }
}

/// Polls the cluster status and prints progress until the schema change `id` completes or fails.
async fn wait_for_completion(address: &NodeAddressArgs, id: u64) -> anyhow::Result<()> {
    let mut progress = ProgressReporter::new();
    let mut last_seen = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let found = fetch(address).await.map(|status| find_change(&status, id));
        let reason = match found {
            Ok(Some(change)) => {
                last_seen = Instant::now();
                match &change.ended {
                    None => {
                        progress.report(|| format_schema_change(&change));
                        continue;
                    }
                    Some(reason) if reason.is_empty() => {
                        println!("Schema change of {} completed.", change.table);
                        return Ok(());
                    }
                    Some(reason) => bail!(
                        "schema change of {} did not complete, and the table is \
                         unchanged: {reason}",
                        change.table
                    ),
                }
            }
            Ok(None) => anyhow!("no primary reports this schema change"),
            Err(error) => error,
        };
        if last_seen.elapsed() > STATUS_OUTAGE_TIMEOUT {
            return Err(reason.context(
                "failed to get the progress of the schema change, which may \
                 still be running (check `quorate status`)",
            ));
        }
    }
}

fn find_change(status: &StatusJson, id: u64) -> Option<SchemaChangeJson> {
    let mut changes = status
        .nodes
        .iter()
        .filter_map(|node| node.table_change.as_ref());
    changes.find(|change| change.id == id).cloned()
}
