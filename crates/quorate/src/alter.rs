//! The `quorate alter` command: starts an online schema change and reports its progress, or pauses,
//! resumes or cancels the running one.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_client::cluster::schema_change::format_schema_change;
use quorate_client::cluster::status::fetch;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::{ProgressMeter, ProgressTotal, ProgressUnit, print_step};
use quorate_client::output::time::elapsed_ms;
use quorate_wire::status_json::{SchemaChangeJson, StatusJson};
use quorate_wire::v1::AlterTableRequest;
use quorate_wire::v1::alter_table_request::Order;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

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
/// and then swaps the tables. Writes pause briefly for that, and replicas do not lag. After a
/// failover the new primary continues the change. Ctrl-C exits this command but does not cancel the
/// change.
#[derive(Debug, clap::Args)]
pub(crate) struct AlterArgs {
    /// The table to alter, including its schema.
    #[arg(long, value_name = "SCHEMA.TABLE", required_unless_present = "control")]
    pub(crate) table: Option<String>,
    /// The part of the `ALTER TABLE` statement after the table name, such as 'ADD COLUMN a INT, ADD
    /// INDEX (b)'.
    #[arg(
        value_name = "CHANGE",
        required_unless_present = "control",
        conflicts_with = "control"
    )]
    pub(crate) change: Option<String>,
    #[command(flatten)]
    pub(crate) control: AlterPauseResumeStopArgs,
    #[command(flatten)]
    pub(crate) at: NodeAddressArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Flags that control the running online schema change.
#[derive(Debug, clap::Args)]
#[group(id = "control", multiple = false, conflicts_with = "table")]
pub(crate) struct AlterPauseResumeStopArgs {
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

impl AlterPauseResumeStopArgs {
    fn requested_action(&self) -> Order {
        match self {
            Self { pause: true, .. } => Order::Pause,
            Self { resume: true, .. } => Order::Resume,
            Self { stop: true, .. } => Order::Stop,
            _ => Order::Start,
        }
    }
}

/// The result of `quorate alter`.
#[derive(Debug, Serialize)]
struct OnlineAlterReport {
    /// `start`, `pause`, `resume` or `stop`.
    action: &'static str,
    table: Option<String>,
    change: Option<String>,
    /// The node's response to the request.
    message: String,
    /// The id of the online schema change that the command waited for, if any.
    id: Option<u64>,
    copied_rows: Option<u64>,
    /// The reason why the schema change did not complete.
    error: Option<String>,
    duration_ms: u64,
}

fn action_name(action: Order) -> &'static str {
    match action {
        Order::Pause => "pause",
        Order::Resume => "resume",
        Order::Stop => "stop",
        _ => "start",
    }
}

pub(crate) async fn run(args: &AlterArgs) -> anyhow::Result<()> {
    let (address, action) = (&args.at, args.control.requested_action());
    let started = Instant::now();
    let (schema, table) = match &args.table {
        Some(name) => parse_table_name(name).context(
            "--table must be SCHEMA.TABLE; each name may be enclosed in backticks, as in SQL",
        )?,
        None => (String::new(), String::new()),
    };
    let request = AlterTableRequest {
        order: action.into(),
        schema,
        table,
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
    print_step(args.output, format_args!("{}.", reply.text));
    let finished = match reply.id {
        Some(id) => Some(wait_until_finished(address, id).await?),
        None => None,
    };
    let error = finished.as_ref().and_then(|change| change.ended.clone());
    let report = OnlineAlterReport {
        action: action_name(action),
        table: args.table.clone(),
        change: args.change.clone(),
        message: reply.text,
        id: reply.id,
        copied_rows: finished.as_ref().map(|change| change.rows),
        error: error.filter(|reason| !reason.is_empty()),
        duration_ms: elapsed_ms(started),
    };
    args.output.print(&report, |_| String::new())?;
    let Some(SchemaChangeJson { table, .. }) = finished else {
        return Ok(());
    };
    if let Some(reason) = report.error {
        bail!("schema change of {table} did not complete, and the table is unchanged: {reason}");
    }
    print_step(
        args.output,
        format_args!("Schema change of {table} completed."),
    );
    Ok(())
}

/// Splits `SCHEMA.TABLE` into its names. A name that does not start with a backtick is taken
/// literally, so the schema ends at the first dot and the table may contain any character.
fn parse_table_name(text: &str) -> Option<(String, String)> {
    let (schema, rest) = match text.strip_prefix('`') {
        Some(quoted) => read_quoted_name(quoted)?,
        None => {
            let (schema, rest) = text.split_at(text.find('.')?);
            (schema.to_owned(), rest)
        }
    };
    let table = rest.strip_prefix('.')?;
    let (table, rest) = match table.strip_prefix('`') {
        Some(quoted) => read_quoted_name(quoted)?,
        None => (table.to_owned(), ""),
    };
    (rest.is_empty() && !schema.is_empty() && !table.is_empty()).then_some((schema, table))
}

/// Reads a name up to its closing backtick, and returns it with the remaining text. Two backticks
/// stand for one.
fn read_quoted_name(mut text: &str) -> Option<(String, &str)> {
    let mut name = String::new();
    loop {
        let (part, rest) = text.split_once('`')?;
        name.push_str(part);
        let Some(rest) = rest.strip_prefix('`') else {
            return Some((name, rest));
        };
        name.push('`');
        text = rest;
    }
}

/// Polls the cluster status and prints progress until the schema change `id` completes or fails.
/// Returns its final state.
async fn wait_until_finished(
    address: &NodeAddressArgs,
    id: u64,
) -> anyhow::Result<SchemaChangeJson> {
    let mut progress = ProgressMeter::new(ProgressUnit::Rows);
    let mut last_seen = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let found = fetch(address).await.map(|status| find_change(&status, id));
        let reason = match found {
            Ok(Some(change)) if change.ended.is_some() => return Ok(change),
            Ok(Some(change)) => {
                last_seen = Instant::now();
                print_progress(&mut progress, &change);
                continue;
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

fn print_progress(progress: &mut ProgressMeter, change: &SchemaChangeJson) {
    let total = match change.rows_in_all.saturating_sub(change.rows) {
        // All rows have been copied.
        0 => return progress.report(|| format_schema_change(change)),
        // Once the copy has passed the estimated total, the node reports one row more than it has
        // copied.
        1 => ProgressTotal::Unknown,
        _ => ProgressTotal::Approximate(change.rows_in_all),
    };
    progress.update(change.rows, total, |amount| {
        format!(
            "schema change of {} {}: {amount}",
            change.table, change.doing
        )
    });
}

fn find_change(status: &StatusJson, id: u64) -> Option<SchemaChangeJson> {
    let mut changes = status
        .nodes
        .iter()
        .filter_map(|node| node.table_change.as_ref());
    changes.find(|change| change.id == id).cloned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn table_name_may_be_quoted_with_backticks() {
        for (text, schema, table) in [
            ("app.t", "app", "t"),
            ("app.a.b `c", "app", "a.b `c"),
            ("`app`.`t`", "app", "t"),
            ("`a.b`.t", "a.b", "t"),
            ("app.`ü``.```", "app", "ü`.`"),
            ("```a`.t", "`a", "t"),
        ] {
            let expected = (schema.to_owned(), table.to_owned());
            assert_eq!(parse_table_name(text), Some(expected), "{text}");
        }
        for text in [
            "t", "app.", ".t", "`app.t`", "`app.t", "`a`b.t", "app.`t", "app.`t`x", "``.t",
        ] {
            assert_eq!(parse_table_name(text), None, "{text}");
        }
    }

    #[test]
    fn json_fields_are_stable() {
        let actions = [Order::Start, Order::Pause, Order::Resume, Order::Stop];
        assert_eq!(
            actions.map(action_name),
            ["start", "pause", "resume", "stop"]
        );
        let report = OnlineAlterReport {
            action: "start",
            table: Some("app.t".to_owned()),
            change: Some("ADD a INT".to_owned()),
            message: "started".to_owned(),
            id: Some(3),
            copied_rows: Some(1000),
            error: None,
            duration_ms: 2500,
        };
        let expected = json!({
            "action": "start",
            "table": "app.t",
            "change": "ADD a INT",
            "message": "started",
            "id": 3,
            "copied_rows": 1000,
            "error": null,
            "duration_ms": 2500,
        });
        assert_eq!(json!(report), expected);
    }
}
