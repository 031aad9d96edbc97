//! The `quorate alter` command: starts an online schema change and reports its progress, or pauses,
//! resumes or cancels the running one.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use quorate_node::http::{StatusJson, TableChangeJson};
use quorate_wire::v1::AlterTableRequest;
use quorate_wire::v1::alter_table_request::Order;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::address::Address;
use crate::cluster::admin;
use crate::cluster::status::fetch;
use crate::cluster::table_change::line;
use crate::say::progress::Progress;

/// Timeout for the `AlterTable` request. It is long because the node alters a small table before it
/// responds.
const ANSWER_WAIT: Duration = Duration::from_secs(130);
const LOOK: Duration = Duration::from_millis(500);
/// How long to keep polling while the status does not show the change, because the queried node or
/// the primary is unavailable.
const AWAY_MAX: Duration = Duration::from_secs(60);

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
    pub(crate) order: OrderArgs,
    #[command(flatten)]
    pub(crate) at: Address,
}

/// Flags that control the running online schema change.
#[derive(Debug, clap::Args)]
#[group(id = "order", multiple = false, conflicts_with = "table")]
pub(crate) struct OrderArgs {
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

impl OrderArgs {
    fn order(&self) -> Order {
        match self {
            Self { pause: true, .. } => Order::Pause,
            Self { resume: true, .. } => Order::Resume,
            Self { stop: true, .. } => Order::Stop,
            _ => Order::Start,
        }
    }
}

pub(crate) async fn run(args: &AlterArgs) -> anyhow::Result<()> {
    let at = &args.at;
    let (schema, table) = match &args.table {
        Some(name) => name
            .split_once('.')
            .context("--table must include the schema: use SCHEMA.TABLE")?,
        None => ("", ""),
    };
    let request = AlterTableRequest {
        order: args.order.order().into(),
        schema: schema.to_owned(),
        table: table.to_owned(),
        change: args.change.clone().unwrap_or_default(),
        by: Some(admin::ordered_by()),
    };
    let ask = admin::ask(at, async |client| client.alter_table(request).await);
    let reply = timeout(ANSWER_WAIT, ask)
        .await
        .context("timed out waiting for the node to respond: run `quorate status` to check the \
             state of the schema change")??;
    if !reply.accepted {
        bail!("request rejected: {}", reply.text);
    }
    println!("{}.", reply.text);
    match reply.id {
        Some(id) => follow(at, id).await,
        None => Ok(()),
    }
}

/// Polls the cluster status and prints progress until the schema change `id` completes or fails.
async fn follow(at: &Address, id: u64) -> anyhow::Result<()> {
    let mut progress = Progress::new();
    let mut seen = Instant::now();
    loop {
        sleep(LOOK).await;
        let found = fetch(at).await.map(|status| find(&status, id));
        let why = match found {
            Ok(Some(change)) => {
                seen = Instant::now();
                match &change.ended {
                    None => {
                        progress.say(|| line(&change));
                        continue;
                    }
                    Some(why) if why.is_empty() => {
                        println!("Schema change of {} completed.", change.table);
                        return Ok(());
                    }
                    Some(why) => bail!("schema change of {} did not complete, and the table is \
                         unchanged: {why}", change.table),
                }
            }
            Ok(None) => anyhow!("no primary reports this schema change"),
            Err(error) => error,
        };
        if seen.elapsed() > AWAY_MAX {
            return Err(why.context("failed to get the progress of the schema change, which may \
                 still be running (check `quorate status`)"));
        }
    }
}

fn find(status: &StatusJson, id: u64) -> Option<TableChangeJson> {
    let mut changes = status
        .nodes
        .iter()
        .filter_map(|node| node.table_change.as_ref());
    changes.find(|change| change.id == id).cloned()
}
