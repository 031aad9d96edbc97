//! `quorate status`: prints the cluster status as a table or as JSON.

mod wait;

use std::fmt::Write as _;
use std::io::{IsTerminal, Write as _};
use std::time::Duration;

use quorate_node::http::{NodeJson, StatusJson};
use quorate_types::NodeView;

use crate::cluster::address::Address;
use crate::cluster::status::fetch;
use crate::cluster::table_change::line;
use crate::say::size::size;
use crate::say::table::columns;

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Show the cluster's nodes with their roles, health and replication lag.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) at: Address,
    /// Print the status as one line of JSON. The fields are stable, so scripts can rely on them.
    #[arg(long)]
    pub(crate) json: bool,
    /// Refresh the status every second until Ctrl-C.
    #[arg(long)]
    pub(crate) watch: bool,
    /// First wait up to this long, such as 10m, for all nodes to be healthy. The exit code is 1 on
    /// timeout. Useful during a rolling restart.
    #[arg(long, value_name = "TIME", value_parser = crate::say::time::duration, conflicts_with = "watch")]
    pub(crate) wait: Option<Duration>,
}

pub(crate) async fn run(args: StatusArgs) -> anyhow::Result<()> {
    if let Some(longest) = args.wait {
        wait::until_whole(&args.at, longest).await?;
    }
    loop {
        let text = match fetch(&args.at).await {
            Ok(status) if args.json => serde_json::to_string(&status)? + "\n",
            Ok(status) => table(&status),
            // In watch mode, keep polling until the node is reachable again.
            Err(error) if args.watch => {
                eprintln!("quorate: {error:#}");
                String::new()
            }
            Err(error) => return Err(error),
        };
        let mut out = std::io::stdout().lock();
        if args.watch && !args.json && out.is_terminal() {
            // Clear the screen and move the cursor to the top.
            write!(out, "\x1b[2J\x1b[H")?;
        }
        out.write_all(text.as_bytes())?;
        out.flush()?;
        drop(out);
        if !args.watch {
            return Ok(());
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

fn table(status: &StatusJson) -> String {
    let mut text = String::new();
    let with = |id: Option<u64>, serves: fn(&NodeJson) -> bool| {
        let Some(id) = id else {
            return "none".to_owned();
        };
        match status.nodes.iter().find(|node| node.id == id) {
            Some(node) if serves(node) => format!("node {id}"),
            Some(node) if node.role == "promoting" => format!("none (promoting node {id})"),
            _ => format!("none (last was node {id})"),
        }
    };
    let cluster = if status.cluster.is_empty() {
        "none yet"
    } else {
        &status.cluster
    };
    let epoch = status.epoch.as_deref().unwrap_or("none");
    // Writing to a String cannot fail.
    let _ = writeln!(
        text,
        "cluster {cluster}   primary: {}   leader: {}   term {}   epoch {epoch}   committed {}",
        with(status.primary, |node| node.role == "primary"),
        with(status.leader, |node| node.role != "down"),
        status.term,
        status.committed.index
    );
    if !status.summary.is_empty() {
        let _ = writeln!(text, "{}", status.summary);
    }
    text.push('\n');
    let rows = status.nodes.iter().map(|node| {
        [
            node.id.to_string(),
            node.role.clone(),
            if node.healthy { "yes" } else { "no" }.to_owned(),
            node.raft.to_string(),
            lag(node),
            node.mysql.clone(),
            match node.version.as_str() {
                "" => "unknown".to_owned(),
                version => version.to_owned(),
            },
            node.message.clone(),
        ]
    });
    let head = [
        "NODE", "ROLE", "HEALTHY", "RAFT", "LAG", "MYSQLD", "VERSION", "",
    ];
    let mut text = text + &columns(head, rows);
    what_is_to_know(status, &mut text);
    what_is_missing(status, &mut text);
    log_table(status, &mut text);
    text
}

/// Appends per-node details that do not fit in the table: mismatched tables, pinned sessions,
/// online schema changes and discarded transactions.
fn what_is_to_know(status: &StatusJson, text: &mut String) {
    for node in &status.nodes {
        if !node.differs.is_empty() {
            let (id, tables) = (node.id, node.differs.join(", "));
            let _ = writeln!(text, "node {id} differs from the primary in {tables}");
        }
        for (reason, count) in &node.bound_sessions {
            let of = if *count == 1 { "session" } else { "sessions" };
            let _ = writeln!(
                text,
                "node {} has {count} pinned {of} that a switchover would close: {reason}",
                node.id
            );
        }
        if let Some(change) = &node.table_change {
            let _ = writeln!(text, "{}", line(change));
        }
        for cut in &node.kept_cuts {
            let (id, name, bytes) = (node.id, &cut.name, cut.bytes);
            let _ = writeln!(
                text,
                "node {id} keeps {bytes} bytes of transactions that a repair discarded from its \
                 binlog, in cut/{name}"
            );
        }
    }
}

/// Appends the features that are blocked by nodes with an older version, and the age of the last
/// backup.
fn what_is_missing(status: &StatusJson, text: &mut String) {
    for held_up in &status.held_up {
        let _ = writeln!(text, "{}", held_up.why);
    }
    let Some(by) = status.node else { return };
    let own = status.nodes.iter().find(|node| node.id == by);
    let is_oldest = own.is_some_and(|own| own.version == NodeView::OLDEST_PROGRAM);
    let _ = match status.backup_age_s {
        _ if is_oldest => writeln!(
            text,
            "node {by} is too old to report the other nodes' versions or the last backup; query a \
             node with a newer version"
        ),
        Some(seconds) => writeln!(text, "the last complete backup is {} old", age(seconds)),
        None => writeln!(text, "no complete backup by `quorate backup` has been recorded"),
    };
}

/// Formats a server's replication lag: in transactions, and also in time from one second up. The
/// lag of an unreachable node is unknown.
fn lag(node: &NodeJson) -> String {
    match node.role.as_str() {
        "down" => "unknown".to_owned(),
        _ if node.lag_ms < 1000 => node.lag_transactions.to_string(),
        _ => format!("{}, {}", node.lag_transactions, age(node.lag_ms / 1000)),
    }
}

/// Appends a table with the size of each node's Raft log, and the reasons why the log cannot be
/// purged further.
fn log_table(status: &StatusJson, text: &mut String) {
    let logs = status.nodes.iter().filter_map(|node| {
        let log = node.log.as_ref()?;
        let percent = log.bytes / (log.budget_bytes / 100).max(1);
        Some([
            node.id.to_string(),
            format!("{}-{}", log.first, log.last),
            size(log.bytes),
            format!("{percent} %"),
            size(log.disk_bytes),
            age(log.age_s),
            if log.full { "full, rejecting writes" } else { "" }.to_owned(),
        ])
    });
    let rows: Vec<_> = logs.collect();
    if rows.is_empty() {
        return;
    }
    text.push('\n');
    let head = ["LOG", "ENTRIES", "BYTES", "BUDGET", "FILES", "AGE", ""];
    text.push_str(&columns(head, rows.into_iter()));
    let retention = &status.retention;
    if retention.wanted > retention.purged {
        let _ = writeln!(
            text,
            "log purged up to entry {}, purge target is {}",
            retention.purged, retention.wanted
        );
    }
    for holder in &retention.held_by {
        let _ = writeln!(text, "log retained for node {}, which {}", holder.id, holder.why);
    }
}

fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use quorate_node::http::{
        HeldUpJson, HolderJson, LogJson, NodeJson, RaftJson, RetentionJson, StatusJson,
    };
    use quorate_types::NodeView;

    use super::table;

    #[test]
    fn the_table_names_the_primary_and_why_a_node_is_not_healthy() {
        let status = StatusJson {
            primary: Some(2),
            leader: Some(1),
            summary: "writes wait".to_owned(),
            nodes: vec![
                NodeJson {
                    id: 1,
                    role: "repairing".to_owned(),
                    message: "waits for a donor".to_owned(),
                    mysql: "127.0.0.1:7015".to_owned(),
                    raft: RaftJson::Learner,
                    version: "0.2.0".to_owned(),
                    lag_transactions: 7,
                    lag_ms: 4200,
                    ..NodeJson::default()
                },
                NodeJson {
                    id: 2,
                    role: "down".to_owned(),
                    ..NodeJson::default()
                },
            ],
            ..StatusJson::default()
        };
        let text = table(&status);
        assert!(
            text.contains("primary: none (last was node 2)   leader: node 1 "),
            "{text}"
        );
        assert!(text.contains("\nwrites wait\n"), "{text}");
        for row in [
            "1     repairing  no       learner   7, 4 s   127.0.0.1:7015  0.2.0    waits for a donor",
            "2     down       no       follower  unknown                  unknown",
        ] {
            assert!(text.lines().any(|line| line == row), "{text}");
        }
    }

    #[test]
    fn what_waits_for_an_update_and_the_age_of_the_backup_are_said() {
        let node = |id, version: &str| NodeJson {
            id,
            version: version.to_owned(),
            ..NodeJson::default()
        };
        let mut status = StatusJson {
            node: Some(1),
            nodes: vec![node(1, "0.2.0"), node(2, NodeView::OLDEST_PROGRAM)],
            held_up: vec![HeldUpJson {
                id: 2,
                features: Vec::new(),
                why: "node 2 blocks: backups".to_owned(),
            }],
            ..StatusJson::default()
        };
        let has = |status: &StatusJson, wanted: &str| {
            let text = table(status);
            assert!(text.lines().any(|line| line == wanted), "{wanted}: {text}");
        };
        has(&status, "node 2 blocks: backups");
        has(&status, "no complete backup by `quorate backup` has been recorded");
        status.backup_age_s = Some(3 * 3600);
        has(&status, "the last complete backup is 3 h old");
        status.node = Some(2);
        assert!(table(&status).contains("query a node with a newer version"));
    }

    #[test]
    fn the_log_is_shown_with_who_holds_it() {
        let status = StatusJson {
            nodes: vec![NodeJson {
                id: 1,
                log: Some(LogJson {
                    first: 5,
                    last: 900,
                    bytes: 85 << 20,
                    disk_bytes: 3 << 30,
                    budget_bytes: 100 << 20,
                    age_s: 7300,
                    full: true,
                }),
                ..NodeJson::default()
            }],
            retention: RetentionJson {
                purged: 4,
                wanted: 800,
                held_by: vec![HolderJson {
                    id: 3,
                    why: "is down".to_owned(),
                }],
            },
            ..StatusJson::default()
        };
        let text = table(&status);
        for line in [
            "1    5-900    85 MiB  85 %    3.0 GiB  2 h  full, rejecting writes",
            "log purged up to entry 4, purge target is 800",
            "log retained for node 3, which is down",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}: {text}");
        }
    }
}
