//! Formats the cluster status as text, for `quorate status` and the support bundle.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quorate_wire::status_json::{NodeJson, StatusJson};

use crate::cluster::schema_change::format_schema_change;
use crate::output::size::format_size;
use crate::output::table::format_table;
use crate::output::time::{format_time, from_unix_ms};

pub fn render_status(status: &StatusJson) -> String {
    let mut text = String::new();
    let describe_holder = |id: Option<u64>, is_active: fn(&NodeJson) -> bool| {
        let Some(id) = id else {
            return "none".to_owned();
        };
        match status.nodes.iter().find(|node| node.id == id) {
            Some(node) if is_active(node) => format!("node {id}"),
            Some(node) if node.role == "promoting" => format!("none (promoting node {id})"),
            _ => format!("none (last was node {id})"),
        }
    };
    let cluster = if status.cluster.is_empty() {
        "none yet"
    } else {
        &status.cluster
    };
    let name = match status.name.as_str() {
        "" => String::new(),
        name => format!(" ({name})"),
    };
    let epoch = status.epoch.as_deref().unwrap_or("none");
    // Writing to a String cannot fail.
    let _ = writeln!(
        text,
        "cluster {cluster}{name}   primary: {}   leader: {}   term {}   epoch {epoch}   committed {}",
        describe_holder(status.primary, |node| node.role == "primary"),
        describe_holder(status.leader, |node| node.role != "down"),
        status.term,
        status.committed.index
    );
    if !status.summary.is_empty() {
        let _ = writeln!(text, "{}", status.summary);
    }
    text.push('\n');
    text += &format_node_table(status);
    append_node_details(status, &mut text);
    for (kind, last) in [
        ("failover", &status.last_failover),
        ("outage", &status.last_outage),
    ] {
        let Some(last) = last else { continue };
        let details = describe_failover(
            last.cause.as_deref(),
            last.write_pause_ms,
            last.is_estimated,
        );
        let _ = writeln!(
            text,
            "last {kind} at {}: {}{details}",
            format_time(from_unix_ms(last.at_ms)),
            last.what
        );
    }
    append_versions_and_backup(status, &mut text);
    append_proxy_table(status, &mut text);
    append_log_table(status, &mut text);
    text
}

fn append_proxy_table(status: &StatusJson, text: &mut String) {
    if status.proxies.is_empty() {
        return;
    }
    let or_dash =
        |count: Option<u64>| count.map_or_else(|| "-".to_owned(), |count| count.to_string());
    let rows = status.proxies.iter().map(|proxy| {
        [
            proxy.address.clone(),
            proxy.version.as_deref().unwrap_or("unknown").to_owned(),
            or_dash(proxy.sessions),
        ]
    });
    text.push('\n');
    *text += &format_table(["PROXY", "VERSION", "SESSIONS"], rows);
    for proxy in &status.proxies {
        append_pinned_sessions(
            &format!("proxy {}", proxy.address),
            &proxy.pinned_sessions,
            text,
        );
    }
}

fn append_pinned_sessions(owner: &str, counts: &BTreeMap<String, u64>, text: &mut String) {
    for (reason, count) in counts {
        let noun = if *count == 1 { "session" } else { "sessions" };
        let _ = writeln!(
            text,
            "{owner} has {count} pinned {noun} that a switchover would close: {reason}"
        );
    }
}

/// Returns the text that follows the description of a failover.
pub fn describe_failover(
    cause: Option<&str>,
    write_pause_ms: Option<u64>,
    is_estimated: bool,
) -> String {
    let note = if is_estimated {
        " (start and duration are estimated)"
    } else {
        ""
    };
    let pause =
        write_pause_ms.map(|ms| format!("; writes paused for {:.1} s{note}", ms as f64 / 1000.0));
    pause
        .into_iter()
        .chain(cause.map(|cause| format!("; cause: {cause}")))
        .collect()
}

fn format_node_table(status: &StatusJson) -> String {
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let rows = status.nodes.iter().map(|node| {
        let connections = node.connections.zip(node.connections_max);
        [
            node.id.to_string(),
            node.role.clone(),
            if node.healthy { "yes" } else { "no" }.to_owned(),
            node.raft.to_string(),
            format_lag(node),
            or_dash(Some(node.read_write.clone()).filter(|address| !address.is_empty())),
            match node.version.as_str() {
                "" => "unknown".to_owned(),
                version => version.to_owned(),
            },
            or_dash(Some(node.host.clone()).filter(|host| !host.is_empty())),
            or_dash(connections.map(|(open, max)| format!("{open}/{max}"))),
            or_dash(node.disk_free_bytes.map(format_size)),
            format_notes(node),
        ]
    });
    let header = [
        "NODE",
        "ROLE",
        "HEALTHY",
        "RAFT",
        "LAG",
        "READ-WRITE",
        "VERSION",
        "HOST",
        "CLIENTS",
        "DISK FREE",
        "",
    ];
    format_table(header, rows)
}

/// Returns the node's placement, unless it is the default, and its status message.
fn format_notes(node: &NodeJson) -> String {
    let notes = [
        node.drained.then(|| "drained".to_owned()),
        node.reporting.then(|| "reporting replica".to_owned()),
        node.priority.map(|priority| format!("priority {priority}")),
        Some(node.message.clone()).filter(|message| !message.is_empty()),
    ];
    Vec::from_iter(notes.into_iter().flatten()).join("; ")
}

/// Appends per-node details that do not fit in the table: mismatched tables, pinned sessions,
/// online schema changes and discarded transactions.
fn append_node_details(status: &StatusJson, text: &mut String) {
    for node in &status.nodes {
        if !node.differs.is_empty() {
            let (id, tables) = (node.id, node.differs.join(", "));
            let _ = writeln!(text, "node {id} differs from the primary in {tables}");
        }
        // The message of a healthy node includes its warnings.
        for warning in node
            .warnings
            .iter()
            .filter(|warning| !node.message.contains(&warning.text))
        {
            let _ = writeln!(text, "node {}: {}", node.id, warning.text);
        }
        append_pinned_sessions(&format!("node {}", node.id), &node.bound_sessions, text);
        if let Some(change) = &node.table_change {
            let _ = writeln!(text, "{}", format_schema_change(change));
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

/// Appends the nodes with an older version, the age of the last
/// backup, and the recovery window.
fn append_versions_and_backup(status: &StatusJson, text: &mut String) {
    for held_up in &status.held_up {
        let _ = writeln!(text, "{}", held_up.why);
    }
    if status.node.is_none() {
        return;
    }
    let _ = match status.backup_age_s {
        Some(seconds) => writeln!(
            text,
            "the last complete backup is {} old",
            format_age(seconds)
        ),
        None => writeln!(
            text,
            "no complete backup by `quorate backup` has been recorded"
        ),
    };
    if let Some((from, to)) = status.restorable_from_age_s.zip(status.archive_age_s) {
        let (from, to) = (format_age(from), format_age(to));
        let _ = writeln!(
            text,
            "point-in-time recovery is possible from {from} ago to {to} ago"
        );
    }
}

/// Formats a server's replication lag: in transactions, and also in time from one second up. The
/// lag of an unreachable node is unknown.
fn format_lag(node: &NodeJson) -> String {
    match node.role.as_str() {
        "down" => "unknown".to_owned(),
        _ if node.lag_ms < 1000 => node.lag_transactions.to_string(),
        _ => format!(
            "{}, {}",
            node.lag_transactions,
            format_age(node.lag_ms / 1000)
        ),
    }
}

/// Appends a table with the size of each node's Raft log, and the reasons why the log cannot be
/// purged further.
fn append_log_table(status: &StatusJson, text: &mut String) {
    let logs = status.nodes.iter().filter_map(|node| {
        let log = node.log.as_ref()?;
        let percent = log.bytes / (log.budget_bytes / 100).max(1);
        Some([
            node.id.to_string(),
            format!("{}-{}", log.first, log.last),
            format_size(log.bytes),
            format!("{percent} %"),
            format_size(log.disk_bytes),
            format_age(log.age_s),
            if log.full {
                "full, rejecting writes"
            } else {
                ""
            }
            .to_owned(),
        ])
    });
    let rows: Vec<_> = logs.collect();
    if rows.is_empty() {
        return;
    }
    text.push('\n');
    let header = ["LOG", "ENTRIES", "BYTES", "BUDGET", "FILES", "AGE", ""];
    text.push_str(&format_table(header, rows.into_iter()));
    let retention = &status.retention;
    if retention.wanted > retention.purged {
        let _ = writeln!(
            text,
            "log purged up to entry {}, purge target is {}",
            retention.purged, retention.wanted
        );
    }
    for holder in &retention.held_by {
        let _ = writeln!(
            text,
            "log retained for node {}, which {}",
            holder.id, holder.why
        );
    }
}

fn format_age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {

    use quorate_wire::status_json::{
        NodeJson, OutdatedNodeJson, PurgeBlockerJson, RaftLogJson, RaftRoleJson, RetentionJson,
        StatusJson,
    };

    use super::render_status;

    #[test]
    fn shows_primary_and_unhealthy_reason() {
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
                    raft: RaftRoleJson::Learner,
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
        let text = render_status(&status);
        assert!(
            text.contains("primary: none (last was node 2)   leader: node 1 "),
            "{text}"
        );
        assert!(text.contains("\nwrites wait\n"), "{text}");
        for row in [
            "1     repairing  no       learner   7, 4 s   -           0.2.0    -     -        -          waits for a donor",
            "2     down       no       follower  unknown  -           unknown  -     -        -",
        ] {
            assert!(text.lines().any(|line| line == row), "{text}");
        }
    }

    #[test]
    fn shows_outdated_nodes_and_backup_age() {
        let node = |id, version: &str| NodeJson {
            id,
            version: version.to_owned(),
            ..NodeJson::default()
        };
        let mut status = StatusJson {
            node: Some(1),
            nodes: vec![node(1, "0.6.0"), node(2, "0.5.0")],
            held_up: vec![OutdatedNodeJson {
                id: 2,
                features: Vec::new(),
                why: "node 2 blocks: backups".to_owned(),
            }],
            ..StatusJson::default()
        };
        let assert_has_line = |status: &StatusJson, wanted: &str| {
            let text = render_status(status);
            assert!(text.lines().any(|line| line == wanted), "{wanted}: {text}");
        };
        assert_has_line(&status, "node 2 blocks: backups");
        assert_has_line(
            &status,
            "no complete backup by `quorate backup` has been recorded",
        );
        status.backup_age_s = Some(3 * 3600);
        assert_has_line(&status, "the last complete backup is 3 h old");
        (status.restorable_from_age_s, status.archive_age_s) = (Some(6 * 86_400), Some(40));
        let window = "point-in-time recovery is possible from 6 d ago to 40 s ago";
        assert_has_line(&status, window);
    }

    #[test]
    fn shows_log_size_and_retention_holders() {
        let status = StatusJson {
            nodes: vec![NodeJson {
                id: 1,
                log: Some(RaftLogJson {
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
                held_by: vec![PurgeBlockerJson {
                    id: 3,
                    why: "is down".to_owned(),
                }],
            },
            ..StatusJson::default()
        };
        let text = render_status(&status);
        for line in [
            "1    5-900    85 MiB  85 %    3.0 GiB  2 h  full, rejecting writes",
            "log purged up to entry 4, purge target is 800",
            "log retained for node 3, which is down",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}: {text}");
        }
    }
}
