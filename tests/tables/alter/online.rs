//! Runs the schema change of a case on the cluster, under concurrent writes and failovers.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_tests::{Cluster, eventually};
use quorate_types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use crate::case::Case;
use crate::session::{Response, Session, create_case, without_temporary_names};
use crate::writes::{JOURNAL, Write, Writer};

pub(super) const TIMEOUT: Duration = Duration::from_secs(55);
/// The time after which a node's status certainly shows a change that has started.
const STATUS_DELAY: Duration = Duration::from_millis(150);
/// Part of the error with which Quorate refuses a change, at its start or during the copy.
pub(super) const REFUSAL: &str = "cannot be altered online";
const ROWS_READ: &str = "SHOW GLOBAL STATUS LIKE 'Innodb_rows_read'";
/// Stands for the error of a change whose code is unknown, because only its message is reported.
pub(super) const UNKNOWN_CODE: u16 = u16::MAX;

/// The result of an `ALTER TABLE`, as its client sees it.
#[derive(Default)]
pub(super) struct AlterResult {
    pub(super) response: Response,
    /// The rows of `SHOW WARNINGS`, if the client can get them.
    pub(super) warnings: Option<Vec<Vec<String>>>,
    pub(super) duration: Duration,
}

/// Sends the statement of a case to a port.
pub(super) async fn send_alter(
    port: u16,
    schema: &str,
    case: &Case,
    expects_failover: bool,
) -> anyhow::Result<AlterResult> {
    let settings = if expects_failover {
        // Stopping the clock pins the session, and a failover stops the change of a pinned session.
        case.set_sql_with_running_clock(&case.alter_settings)
    } else {
        case.set_sql(&case.alter_settings)
    };
    let mut session = Session::client(port)
        .await?
        .enter(schema, &settings)
        .await?;
    let started = Instant::now();
    let response = session.attempt(&case.alter_sql()).await?;
    let duration = started.elapsed();
    let mut warnings = session.run("SHOW WARNINGS").await?;
    for row in &mut warnings {
        row[2] = without_temporary_names(&row[2]);
    }
    warnings.sort();
    Ok(AlterResult {
        response,
        warnings: Some(warnings),
        duration,
    })
}

/// The record of one change on the cluster.
pub(super) struct ClusterRun {
    pub(super) result: AlterResult,
    pub(super) writes: Vec<Write>,
    /// Whether an online schema change started, and was not refused later.
    pub(super) is_online: bool,
    pub(super) had_failover: bool,
    /// The number of rows that InnoDB read meanwhile.
    pub(super) rows_read: u64,
}

pub(super) struct ClusterUnderTest {
    pub(super) cluster: Cluster,
    pub(super) primary: NodeId,
}

impl ClusterUnderTest {
    pub(super) fn socket(&self) -> PathBuf {
        self.cluster.node(self.primary).socket()
    }

    pub(super) fn primary_port(&self) -> u16 {
        self.cluster.node(self.primary).ports.read_write
    }

    pub(super) async fn wait_until_healthy(&mut self) {
        self.cluster.wait_until_healthy(TIMEOUT * 3).await;
        self.primary = self.cluster.wait_for_primary(TIMEOUT).await;
    }

    /// Returns the node that clients use. It survives the primary, if there are several nodes.
    fn entry_node(&self) -> NodeId {
        let others = self.cluster.others(self.primary);
        others.first().copied().unwrap_or(self.primary)
    }

    /// Returns `None` if the case runs without a failover. These character sets pin a session.
    fn kill_after_ms(&self, case: &Case) -> Option<u64> {
        let is_pinned = matches!(&*case.charset, "gbk" | "sjis");
        case.kill_after_ms
            .filter(|_| self.cluster.nodes.len() > 1 && !is_pinned)
    }

    /// Creates the tables of a case, and runs its change.
    pub(super) async fn run(&mut self, schema: &str, case: &Case) -> anyhow::Result<ClusterRun> {
        if let Some(error) = create_case(&self.socket(), schema, case).await? {
            anyhow::bail!("only the cluster rejected the table: {error}");
        }
        let mut root = Session::root(&self.socket()).await?;
        inflate_statistics(&mut root, schema, case).await?;
        let kill_after = self.kill_after_ms(case);
        let writer = Writer {
            case,
            schema,
            port: self.cluster.node(self.entry_node()).ports.read_write,
            expects_failover: kill_after.is_some(),
        };
        let (connection, is_done) = (writer.connect().await?, Cell::new(false));
        let rows_read_before = root.number(ROWS_READ).await?;
        let change = async {
            let result = timeout(TIMEOUT, self.start_change(schema, case)).await;
            is_done.set(true);
            result.context("the change did not finish")
        };
        let (result, writes, had_failover) = tokio::join!(
            Box::pin(change),
            Box::pin(writer.run(connection, &is_done)),
            Box::pin(self.kill_primary(schema, kill_after, &is_done))
        );
        if had_failover {
            return Box::pin(self.finish_after_failover(schema, writes?)).await;
        }
        Ok(ClusterRun {
            result: result??,
            writes: writes?,
            rows_read: root.number(ROWS_READ).await? - rows_read_before,
            is_online: self.ran_online(schema).await?,
            had_failover,
        })
    }

    async fn start_change(&self, schema: &str, case: &Case) -> anyhow::Result<AlterResult> {
        let node = self.entry_node();
        if !case.uses_command {
            let port = self.cluster.node(node).ports.read_write;
            return send_alter(port, schema, case, self.kill_after_ms(case).is_some()).await;
        }
        let (table, started) = (
            format!("{schema}.{}", case.table.name.trim_matches('`')),
            Instant::now(),
        );
        let args = ["alter", "--table", &table, &case.alter_clauses()];
        let error = self.cluster.run_command(node, &args).await.err();
        Ok(AlterResult {
            response: error.map_or_else(Response::default, |text| {
                Response::error(UNKNOWN_CODE, &text)
            }),
            warnings: None,
            duration: started.elapsed(),
        })
    }

    /// Returns the primary's status of the online schema change in `schema`, or null.
    async fn change_status(&self, schema: &str) -> Option<serde_json::Value> {
        let status = self.cluster.node(self.primary).status().await?;
        let change = &status.node(self.primary)["table_change"];
        let is_ours = change["table"]
            .as_str()
            .is_some_and(|table| table.contains(schema));
        Some(if is_ours {
            change.clone()
        } else {
            serde_json::Value::Null
        })
    }

    /// Asks the status, because released versions do not tell the client how its statement ran.
    async fn ran_online(&self, schema: &str) -> anyhow::Result<bool> {
        let started = Instant::now();
        loop {
            let is_current = started.elapsed() > STATUS_DELAY;
            match self.change_status(schema).await {
                Some(change) if is_current && change.is_null() => return Ok(false),
                Some(change) if change["ended"].is_string() => {
                    return Ok(!change["ended"].to_string().contains(REFUSAL));
                }
                _ => ensure!(started.elapsed() < TIMEOUT, "failed to get the status"),
            }
            sleep(STATUS_DELAY / 3).await;
        }
    }

    /// Kills the primary during the change, and returns whether it did.
    async fn kill_primary(
        &self,
        schema: &str,
        after_ms: Option<u64>,
        is_done: &Cell<bool>,
    ) -> bool {
        let Some(after_ms) = after_ms else {
            return false;
        };
        // Wait for the start: a request that the primary has not recorded would be lost with it.
        while !is_done.get()
            && self
                .change_status(schema)
                .await
                .is_none_or(|it| it.is_null())
        {
            sleep(Duration::from_millis(10)).await;
        }
        sleep(Duration::from_millis(after_ms)).await;
        if !is_done.get() {
            let node = self.cluster.node(self.primary);
            node.signal(quorate_tests::Signal::KILL);
            node.try_signal_mysqld(quorate_tests::Signal::KILL);
        }
        !is_done.get()
    }

    /// Restarts the killed node, and finds out how the change and the writes ended. The change
    /// continues even if its client has lost the connection.
    async fn finish_after_failover(
        &mut self,
        schema: &str,
        mut writes: Vec<Write>,
    ) -> anyhow::Result<ClusterRun> {
        self.cluster.kill_node(self.primary).await;
        self.cluster.node_mut(self.primary).start(false);
        self.wait_until_healthy().await;
        let mut error = None;
        let has_ended = eventually(TIMEOUT, async || {
            let change = self.change_status(schema).await.unwrap_or_default();
            error = change["ended"].as_str().map(str::to_owned);
            error.is_some()
        });
        ensure!(
            has_ended.await,
            "the change did not finish after a failover"
        );
        let sql = format!("SELECT number FROM {JOURNAL} WHERE name = '{schema}'");
        let committed = Session::root(&self.socket())
            .await?
            .run(&sql)
            .await?
            .concat();
        writes.retain(|write| committed.contains(&write.number.to_string()));
        let error = error.filter(|text| !text.is_empty());
        Ok(ClusterRun {
            result: AlterResult {
                response: error.map_or_else(Response::default, |text| {
                    Response::error(UNKNOWN_CODE, &text)
                }),
                ..AlterResult::default()
            },
            writes,
            is_online: true,
            had_failover: true,
            rows_read: 0,
        })
    }
}

/// Makes the tables look large, so that the port changes them online, and their rows look long, so
/// that a few of them fill a chunk of 4 MiB. Quorate takes both from InnoDB's persistent statistics,
/// which an administrator may edit. A table without such statistics gets a plain `ALTER TABLE`.
pub(super) async fn inflate_statistics(
    root: &mut Session,
    schema: &str,
    case: &Case,
) -> anyhow::Result<()> {
    const CHUNKS: u64 = 64;
    const PAGES_PER_CHUNK: u64 = 256;
    let update = format!(
        "UPDATE mysql.innodb_table_stats SET n_rows = {}, clustered_index_size = {} \
         WHERE database_name = '{schema}'",
        CHUNKS * case.chunk_rows,
        CHUNKS * PAGES_PER_CHUNK,
    );
    root.run(&update).await?;
    root.run(&format!("FLUSH LOCAL TABLES {schema}.{}", case.table.name))
        .await?;
    Ok(())
}
