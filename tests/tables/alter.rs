//! `--mode alter`: runs a schema change on a cluster and on the reference server, and compares the
//! results and the costs.

mod online;
mod responses;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_tests::{
    Cluster, ClusterOptions, assert_servers_equal, client_port_tls_config, eventually,
};

use self::online::{
    AlterResult, ClusterRun, ClusterUnderTest, REFUSAL, TIMEOUT, UNKNOWN_CODE, inflate_statistics,
    send_alter,
};
use self::responses::compare_results;
use crate::case::{Case, Change, Column, Table};
use crate::compare::{Difference, Servers, compare_case, compare_tables};
use crate::generator::LARGE_ROWS;
use crate::reference_server::ReferenceServer;
use crate::report::{Outcome, Verdict};
use crate::session::{CREATE_ACCOUNT, Session, create_case, drop_schema, row_session, schema_name};
use crate::writes::{JOURNAL, Write, replay};

/// A change fails if it costs this many times as much as that of a simple table.
const COST_FACTOR: u32 = 10;
/// The number of measurements that must all exceed the limit.
const MEASUREMENTS: usize = 3;
/// The nodes may warn that a change falls back to MySQL, and at a restart about a privilege of the test's account.
const EXPECTED_WARNINGS: [&str; 2] = ["plain ALTER TABLE", "SESSION_VARIABLES_ADMIN"];

/// The cost of an online schema change.
#[derive(Clone, Copy, Debug)]
struct Cost {
    duration: Duration,
    /// The duration of the same change on the reference server.
    plain_duration: Duration,
    rows_read: u64,
}

pub(crate) struct AlterTestbed {
    reference: ReferenceServer,
    subject: ClusterUnderTest,
    executions: u64,
    /// The cost for a simple table, by the number of its chunks.
    simple_costs: BTreeMap<u64, Cost>,
    _certs: tempfile::TempDir,
}

impl AlterTestbed {
    pub(crate) async fn start(name: &str, binary: &str, nodes: u64) -> anyhow::Result<Self> {
        let certs = tempfile::tempdir()?;
        let ports = client_port_tls_config(&certs.path().join("ports"), binary);
        let options = ClusterOptions {
            nodes,
            // Released versions know `online_or_plain` only by this name.
            config: ports + "alter_table = \"online_or_plain\"\n" + force_copy_config(binary),
            mysqld_extra: vec![
                "--binlog_row_value_options=PARTIAL_JSON".to_owned(),
                "--innodb_stats_auto_recalc=OFF".to_owned(),
            ],
            relays: false,
            ..ClusterOptions::default()
        };
        let cluster = Cluster::start(name, binary, options).await;
        let primary = cluster.wait_for_primary(TIMEOUT).await;
        let mut root = cluster.node(primary).root().await;
        root.run_all(&CREATE_ACCOUNT).await;
        let journal = format!(
            "CREATE TABLE {JOURNAL} (name CHAR(20), number CHAR(20), PRIMARY KEY (name, number))"
        );
        root.run_all(&["CREATE DATABASE case_journal", &journal])
            .await;
        Ok(Self {
            reference: start_reference(&cluster, 0).await?,
            subject: ClusterUnderTest { cluster, primary },
            executions: 0,
            simple_costs: BTreeMap::new(),
            _certs: certs,
        })
    }

    /// Runs a case. If it cannot be completed, restores the servers and tries once more, because a
    /// busy machine can cost the primary its lease.
    pub(crate) async fn check(&mut self, case: &Case) -> anyhow::Result<Verdict> {
        let mut last_error = String::new();
        for _ in 0..2 {
            match Box::pin(self.compare_result_and_cost(case)).await {
                Ok(verdict) => return Ok(verdict),
                Err(error) => last_error = format!("{error:#}"),
            }
            println!("interrupted: {last_error}");
            self.subject.wait_until_healthy().await;
            let (cluster, primary) = (&self.subject.cluster, self.subject.primary);
            // This fails if no change is running.
            let _ = cluster.run_command(primary, &["alter", "--stop"]).await;
            if Session::root(&self.reference.socket).await.is_err() {
                println!("this case crashes MySQL itself:\n{case}");
                self.reference = start_reference(cluster, self.executions).await?;
                return Ok(Verdict::new(Outcome::Skipped(2013), None));
            }
        }
        let difference = Difference::new("no result", "a response", last_error);
        Ok(Verdict::new(Outcome::Aborted, [difference]))
    }

    async fn compare_result_and_cost(&mut self, case: &Case) -> anyhow::Result<Verdict> {
        let (mut verdict, cost) = self.execute(case).await?;
        let is_online = verdict.outcome == Outcome::Online;
        if case.writes.is_some() && cost.is_none() && !verdict.differences.is_empty() {
            // MySQL's own in-place ALTER TABLE depends on the timing of concurrent writes.
            let quiet = Case {
                writes: None,
                ..case.clone()
            };
            return Ok(self.execute(&quiet).await?.0);
        }
        // Failovers and lagging replicas would dominate the cost.
        if let Some(cost) = cost.filter(|_| is_online && self.subject.cluster.nodes.len() == 1) {
            verdict
                .differences
                .extend(self.check_cost(case, cost).await?);
        }
        Ok(verdict)
    }

    /// Runs a case once, in a new schema. Also returns the cost, if an online change started.
    async fn execute(&mut self, case: &Case) -> anyhow::Result<(Verdict, Option<Cost>)> {
        self.executions += 1;
        let schema = schema_name(self.executions);
        if let Some(error) = create_case(&self.reference.socket, &schema, case).await? {
            drop_schema(&self.reference.socket, &schema).await?;
            return Ok((Verdict::new(Outcome::Skipped(error.code), None), None));
        }
        let run = Box::pin(self.subject.run(&schema, case)).await?;
        // `quorate alter` never falls back to a plain `ALTER TABLE`. After a failover, the test does not know whether
        // the port did.
        if (case.uses_command || run.had_failover) && run.result.response.message.contains(REFUSAL)
        {
            drop_schema(&self.reference.socket, &schema).await?;
            drop_schema(&self.subject.socket(), &schema).await?;
            return Ok((Verdict::new(Outcome::Skipped(1846), None), None));
        }
        let (expected, mut differences) = Box::pin(self.run_reference(&schema, case, &run)).await?;
        let outcome = match (expected.response.code, run.result.response.code) {
            (0, 0) if run.is_online => Outcome::Online,
            (0, 0) => Outcome::Plain,
            (0, _) | (_, 0) => Outcome::Aborted,
            (code, _) => Outcome::FailedAlike(code),
        };
        let socket = self.subject.socket();
        let servers = Servers {
            expected: &self.reference.socket,
            actual: &socket,
            actual_port: Some(self.subject.primary_port()),
            // A repeated cutover adds the guard column again, and drops it again.
            row_versions_max: if run.had_failover { 3 } else { 1 },
        };
        if run.had_failover {
            // The counter is not replicated for rolled-back inserts.
            let reset = format!("ALTER TABLE {} AUTO_INCREMENT = 1", case.table.name);
            for socket in [servers.expected, servers.actual] {
                row_session(socket, &schema, case)
                    .await?
                    .attempt(&reset)
                    .await?;
            }
        }
        match outcome {
            Outcome::Aborted => differences.clear(),
            Outcome::Online => {
                differences.extend(Box::pin(compare_case(servers, &schema, case)).await?)
            }
            _ => differences.extend(Box::pin(compare_tables(servers, &schema)).await?),
        }
        differences.extend(compare_results(case, &expected, &run));
        tokio::try_join!(
            drop_schema(servers.expected, &schema),
            drop_schema(servers.actual, &schema)
        )?;
        let cost = run.is_online.then_some(Cost {
            duration: run.result.duration,
            plain_duration: expected.duration,
            rows_read: run.rows_read,
        });
        Ok((Verdict::new(outcome, differences), cost))
    }

    /// Repeats the cluster's history on the reference server.
    async fn run_reference(
        &self,
        schema: &str,
        case: &Case,
        run: &ClusterRun,
    ) -> anyhow::Result<(AlterResult, Vec<Difference>)> {
        let (socket, writes) = (&self.reference.socket, &run.writes[..]);
        if run.result.response.is_ok() || !run.is_online {
            let before = writes.iter().take_while(|it| !it.is_after_change).count();
            return self
                .replay_with_change(schema, case, writes.split_at(before))
                .await;
        }
        // The copy may have met a row that was later deleted. Its error is right if MySQL fails
        // alike at any point of the history.
        let code = run.result.response.code;
        let mut before = 0;
        loop {
            let replayed = self
                .replay_with_change(schema, case, writes.split_at(before))
                .await?;
            let response = &replayed.0.response;
            let is_alike = response.code == code || code == UNKNOWN_CODE && !response.is_ok();
            if is_alike || before == writes.len() {
                return Ok(replayed);
            }
            // Only a write that succeeded can make a difference.
            let unchanged = writes[before..]
                .iter()
                .take_while(|it| !it.has_effect())
                .count();
            before = writes.len().min(before + unchanged + 1);
            drop_schema(socket, schema).await?;
            create_case(socket, schema, case).await?;
        }
    }

    async fn replay_with_change(
        &self,
        schema: &str,
        case: &Case,
        (before, after): (&[Write], &[Write]),
    ) -> anyhow::Result<(AlterResult, Vec<Difference>)> {
        let mut session = row_session(&self.reference.socket, schema, case).await?;
        // MySQL reserves `AUTO_INCREMENT` values by the estimated number of rows.
        inflate_statistics(&mut session, schema, case).await?;
        let first = replay(&mut session, before).await?;
        let result = send_alter(self.reference.port, schema, case, false).await?;
        let second = replay(&mut session, after).await?;
        Ok((result, Vec::from_iter(first.or(second))))
    }

    /// Compares the cost of a change with that for a simple table with as many chunks. Measures
    /// both again before it reports a difference.
    async fn check_cost(
        &mut self,
        case: &Case,
        mut cost: Cost,
    ) -> anyhow::Result<Option<Difference>> {
        let chunks = case.rows / case.chunk_rows;
        let mut difference = None;
        for measurement in 0..MEASUREMENTS {
            if measurement > 0 {
                let Some(again) = self.execute(case).await?.1 else {
                    return Ok(None);
                };
                cost = again;
            }
            if measurement > 0 || !self.simple_costs.contains_key(&chunks) {
                let Some(simple) = self.execute(&simple_case(case)).await?.1 else {
                    anyhow::bail!("a simple table was not changed online");
                };
                self.simple_costs.insert(chunks, simple);
            }
            difference = compare_costs(case, cost, self.simple_costs[&chunks]);
            if difference.is_none() {
                break;
            }
        }
        Ok(difference)
    }

    /// Checks what the run has left in the cluster, and stops it.
    pub(crate) async fn finish(self, checks_logs: bool) -> anyhow::Result<()> {
        let sql = "SELECT TABLE_NAME FROM information_schema.TABLES \
                   WHERE TABLE_SCHEMA LIKE 'quorate%' AND TABLE_NAME NOT IN ('quorate_note', 'quorate_alter_swap')";
        let mut root = Session::root(&self.subject.socket()).await?;
        let is_clean = eventually(TIMEOUT, async || {
            root.run(sql).await.is_ok_and(|rows| rows.is_empty())
        });
        anyhow::ensure!(
            is_clean.await,
            "shadow tables are left: {:?}",
            root.run(sql).await?
        );
        let cluster = self.subject.cluster;
        assert_servers_equal(&cluster.sockets(), TIMEOUT).await;
        let lines = cluster.unexpected_log_lines(&EXPECTED_WARNINGS);
        anyhow::ensure!(
            lines.is_empty() || !checks_logs,
            "unexpected log lines: {lines:#?}"
        );
        drop(self.reference);
        cluster.stop();
        Ok(())
    }
}

pub(crate) async fn start_reference(
    cluster: &Cluster,
    number: u64,
) -> anyhow::Result<ReferenceServer> {
    let server = ReferenceServer::start(&cluster.dir.join(format!("bare{number}"))).await;
    let mut root = Session::root(&server.socket).await?;
    root.run("SET GLOBAL sync_binlog = 0, innodb_flush_log_at_trx_commit = 0")
        .await?;
    root.run("SET GLOBAL innodb_stats_auto_recalc = OFF")
        .await?;
    for sql in CREATE_ACCOUNT {
        root.run(sql).await?;
    }
    Ok(server)
}

/// Returns the rebuild of a table of two integers, with the rows and chunks of `case`.
fn simple_case(case: &Case) -> Case {
    Case {
        charset: "utf8mb4".to_owned(),
        table: Table {
            name: "simple".to_owned(),
            key_columns: vec![Column::integer("id")],
            columns: vec![Column::integer("value")],
            key: Some("PRIMARY KEY (id)".to_owned()),
            ..Table::default()
        },
        rows: case.rows,
        chunk_rows: case.chunk_rows,
        changes: vec![Change::Clause("FORCE".to_owned())],
        ..Case::default()
    }
}

fn compare_costs(case: &Case, cost: Cost, simple: Cost) -> Option<Difference> {
    // The counter does not depend on the machine's load, but fixed costs dominate it in a small
    // table.
    let rows_max = simple.rows_read * u64::from(COST_FACTOR);
    if case.rows >= LARGE_ROWS && cost.rows_read > rows_max {
        return Some(Difference::new(
            "cost: rows read",
            format!("at most {rows_max}"),
            cost.rows_read,
        ));
    }
    // Many indexes or partitions slow down MySQL too, which is not Quorate's fault.
    let limit = (simple.duration + cost.plain_duration) * COST_FACTOR;
    let (expected, actual) = (
        format!("at most {limit:.2?}"),
        format!("{:.2?}", cost.duration),
    );
    (cost.duration > limit).then(|| Difference::new("cost: duration", expected, actual))
}

/// Returns the setting with which quick changes are copied too. Released versions always copy, and reject the key.
fn force_copy_config(binary: &str) -> &'static str {
    let is_own = std::env::current_exe().is_ok_and(|own| own == std::path::Path::new(binary));
    match is_own {
        true => "plain_alter_max_ms = 0\n",
        false => "",
    }
}
