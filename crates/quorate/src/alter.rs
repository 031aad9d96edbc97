//! `quorate alter`.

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

/// A small table is changed before the answer.
const ANSWER_WAIT: Duration = Duration::from_secs(130);
const LOOK: Duration = Duration::from_millis(500);
/// So long the node that is asked, or the primary, may be away.
const AWAY_MAX: Duration = Duration::from_secs(60);

/// Change a large table while it is in use.
///
/// The primary makes a new table beside it, copies the rows in small steps, follows all writes, and then puts it
/// in the old one's place. Writes pause for a moment (5 s at most), replicas do not lag, and the next primary goes on
/// where the last one was. Ctrl-C ends this command, not the change.
#[derive(Debug, clap::Args)]
pub(crate) struct AlterArgs {
    /// The table, with its schema.
    #[arg(long, value_name = "SCHEMA.TABLE", required_unless_present = "order")]
    pub(crate) table: Option<String>,
    /// What stands behind `ALTER TABLE` and the name, such as 'ADD COLUMN a INT, ADD INDEX (b)'.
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

/// For the change that is under way.
#[derive(Debug, clap::Args)]
#[group(id = "order", multiple = false, conflicts_with = "table")]
pub(crate) struct OrderArgs {
    /// Copy no more rows until `--resume`, also under another primary.
    #[arg(long)]
    pub(crate) pause: bool,
    /// Go on.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Leave the table as it was.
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
            .context("the table needs its schema: SCHEMA.TABLE")?,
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
        .context("no answer: ask `quorate status` what came of it")??;
    if !reply.accepted {
        bail!("refused: {}", reply.text);
    }
    println!("{}.", reply.text);
    match reply.id {
        Some(id) => follow(at, id).await,
        None => Ok(()),
    }
}

/// Returns when the change has ended.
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
                        println!("{} is changed.", change.table);
                        return Ok(());
                    }
                    Some(why) => bail!("{} stays as it was: {why}", change.table),
                }
            }
            Ok(None) => anyhow!("no primary tells of it"),
            Err(error) => error,
        };
        if seen.elapsed() > AWAY_MAX {
            return Err(why.context("the change may go on: ask `quorate status`"));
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
