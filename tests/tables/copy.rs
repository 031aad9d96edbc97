//! `--mode copy`: copies the tables of many cases with one `quorate follow copy`, under concurrent
//! writes, and compares the follower with the source.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Context;
use quorate_tests::{
    CREATE_ADMIN_SQL, Cluster, ClusterOptions, StandaloneServer, mysql, write_follow_config,
};
use quorate_types::SplitMix64;

use crate::case::Case;
use crate::compare::{Difference, Servers, compare_case};
use crate::report::{Outcome, Verdict};
use crate::session::{Session, create_case, drop_schema, row_session, schema_name};
use crate::writes::random_write;

const TIMEOUT: Duration = Duration::from_secs(300);
const WRITE_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct CopyTestbed {
    source: StandaloneServer,
    follower: StandaloneServer,
    /// Provides the directory and the machine-wide lock. Its node is never started.
    cluster: Cluster,
    binary: String,
    executions: u64,
}

/// A case whose tables exist on the source.
struct CreatedCase<'a> {
    index: usize,
    schema: String,
    case: &'a Case,
}

impl CopyTestbed {
    pub(crate) async fn start(name: &str, binary: &str) -> anyhow::Result<Self> {
        let options = ClusterOptions {
            nodes: 1,
            relays: false,
            ..ClusterOptions::default()
        };
        let cluster = Cluster::prepare(name, binary, options).await;
        let start = async |name: &str, id| {
            let mut installation = mysql().await;
            // The copy refuses a source that performs cascades outside InnoDB.
            let native = "--loose-innodb-native-foreign-keys=ON";
            installation.options.push(native.into());
            let datadir = cluster.dir.join(name);
            let server = StandaloneServer::create_with(installation, &datadir, id).await;
            server
                .run("SET GLOBAL sync_binlog = 0, innodb_flush_log_at_trx_commit = 0")
                .await;
            for sql in CREATE_ADMIN_SQL {
                server.run(sql).await;
            }
            write_follow_config(
                cluster.dir.join(format!("{name}.toml")),
                &server.follow_config(),
            );
            server
        };
        let (source, follower) =
            tokio::join!(Box::pin(start("source", 5)), Box::pin(start("follower", 6)));
        let testbed = Self {
            source,
            follower,
            cluster,
            binary: binary.to_owned(),
            executions: 0,
        };
        testbed.empty_follower().await?;
        Ok(testbed)
    }

    /// Returns a verdict for each case. If the copy fails, repeats it without the cases that its
    /// error names, or with half of the cases at a time if it names none.
    pub(crate) async fn check(&mut self, cases: &[Case]) -> anyhow::Result<Vec<Verdict>> {
        let mut verdicts = Vec::new();
        let mut batches = vec![Vec::from_iter(0..cases.len())];
        while let Some(batch) = batches.pop() {
            let mut created = Vec::new();
            for index in batch {
                self.executions += 1;
                let (schema, case) = (schema_name(self.executions), &cases[index]);
                match self.create(&schema, case).await? {
                    Some(code) => {
                        verdicts.push((index, Verdict::new(Outcome::Skipped(code), None)))
                    }
                    None => created.push(CreatedCase {
                        index,
                        schema,
                        case,
                    }),
                }
            }
            let unexplained = Box::pin(self.check_created(created, &mut verdicts)).await?;
            let halves = unexplained.chunks(unexplained.len().div_ceil(2).max(1));
            batches.extend(halves.map(<[usize]>::to_vec));
        }
        verdicts.sort_by_key(|(index, _)| *index);
        Ok(verdicts.into_iter().map(|(_, verdict)| verdict).collect())
    }

    /// Creates and alters the tables of a case on the source. Returns the error code if MySQL
    /// rejects a definition.
    async fn create(&self, schema: &str, case: &Case) -> anyhow::Result<Option<u16>> {
        let socket = &self.source.socket;
        if let Some(error) = create_case(socket, schema, case).await? {
            drop_schema(socket, schema).await?;
            return Ok(Some(error.code));
        }
        // Some definitions arise only from an ALTER TABLE. It does not matter if this one fails.
        let settings = case.set_sql(&case.alter_settings);
        let mut session = Session::root(socket)
            .await?
            .enter(schema, &settings)
            .await?;
        session.attempt(&case.alter_sql()).await?;
        Ok(None)
    }

    /// Copies, compares and drops the cases. Returns those that remain without a verdict.
    async fn check_created(
        &self,
        mut created: Vec<CreatedCase<'_>>,
        verdicts: &mut Vec<(usize, Verdict)>,
    ) -> anyhow::Result<Vec<usize>> {
        let mut unexplained = Vec::new();
        while !created.is_empty() {
            let error = Box::pin(self.copy_under_writes(&created)).await?;
            self.stop_following().await?;
            let is_named =
                |it: &CreatedCase<'_>| error.as_ref().is_some_and(|text| text.contains(&it.schema));
            let (is_alone, names_any) = (created.len() == 1, created.iter().any(is_named));
            for it in std::mem::take(&mut created) {
                match &error {
                    None => verdicts.push((it.index, self.compare(&it).await?)),
                    Some(text) if is_alone || is_named(&it) => {
                        let difference = command_failure("copy", text, &it.schema);
                        verdicts.push((it.index, Verdict::new(Outcome::Aborted, [difference])));
                    }
                    Some(_) if names_any => {
                        created.push(it);
                        continue;
                    }
                    Some(_) => unexplained.push(it.index),
                }
                drop_schema(&self.source.socket, &it.schema).await?;
            }
            self.empty_follower().await?;
        }
        Ok(unexplained)
    }

    async fn compare(&self, created: &CreatedCase<'_>) -> anyhow::Result<Verdict> {
        let servers = Servers {
            expected: &self.source.socket,
            actual: &self.follower.socket,
            actual_port: None,
            row_versions_max: 0,
        };
        let (schema, case) = (&created.schema, created.case);
        if case.writes.is_some() {
            // The counter is not replicated for inserts that failed.
            let reset = format!("ALTER TABLE {} AUTO_INCREMENT = 1", case.table.name);
            for socket in [servers.expected, servers.actual] {
                row_session(socket, schema, case)
                    .await?
                    .attempt(&reset)
                    .await?;
            }
        }
        let mut differences = Box::pin(compare_case(servers, schema, case)).await?;
        if !differences.is_empty() {
            let sql = "SELECT CHARACTER_SET_NAME, DEFAULT_COLLATE_NAME \
                       FROM information_schema.CHARACTER_SETS";
            let defaults = Session::root(servers.expected).await?.run(sql).await?;
            differences.retain(|it| !only_names_default_collation(it, &defaults));
            differences.retain(|it| !is_stale_on_source(it, case));
        }
        Ok(Verdict::new(Outcome::Copied, differences))
    }

    /// Runs the copy and waits until the follower has caught up. Returns the error if either fails.
    async fn copy_under_writes(
        &self,
        created: &[CreatedCase<'_>],
    ) -> anyhow::Result<Option<String>> {
        let is_done = Cell::new(false);
        let copy = async {
            let output = tokio::process::Command::new(&self.binary)
                .args("follow copy --source source.toml --follower follower.toml".split(' '))
                .current_dir(&self.cluster.dir)
                .kill_on_drop(true)
                .output();
            let output = tokio::time::timeout(TIMEOUT, output).await;
            is_done.set(true);
            output
        };
        let (output, written) = tokio::join!(copy, self.write_until(created, &is_done));
        written?;
        let Ok(output) = output else {
            return Ok(Some("the copy did not finish".to_owned()));
        };
        let output = output.context("failed to run quorate")?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr);
            // Notes name tables too, but not those that made the copy fail.
            let lines = text.lines().filter(|line| !line.starts_with("note:"));
            return Ok(Some(lines.collect::<Vec<_>>().join("\n")));
        }
        self.wait_for_follower().await
    }

    async fn write_until(
        &self,
        created: &[CreatedCase<'_>],
        is_done: &Cell<bool>,
    ) -> anyhow::Result<()> {
        let mut writers = Vec::new();
        for CreatedCase { schema, case, .. } in created {
            if let Some(seed) = case.writes {
                let session = row_session(&self.source.socket, schema, case).await?;
                writers.push((session, *case, SplitMix64::new(seed)));
            }
        }
        for turn in (0..writers.len()).cycle().take_while(|_| !is_done.get()) {
            let (session, case, random) = &mut writers[turn];
            session.attempt(&random_write(case, random)).await?;
            tokio::time::sleep(WRITE_PAUSE).await;
        }
        Ok(())
    }

    /// Waits until the follower has the source's transactions, or returns its replication error.
    async fn wait_for_follower(&self) -> anyhow::Result<Option<String>> {
        let executed = self.source.gtid_executed().await;
        let mut session = Session::root(&self.follower.socket).await?;
        let errors = "SELECT LAST_ERROR_MESSAGE FROM performance_schema.\
                      replication_applier_status_by_worker WHERE LAST_ERROR_NUMBER <> 0";
        for _ in 0..TIMEOUT.as_secs() {
            let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{executed}', 1)");
            if session.number(&wait).await? == 0 {
                return Ok(None);
            }
            if let Some(error) = session.run(errors).await?.concat().pop() {
                return Ok(Some(error));
            }
        }
        Ok(Some("the follower did not catch up".to_owned()))
    }

    async fn stop_following(&self) -> anyhow::Result<()> {
        let mut session = Session::root(&self.follower.socket).await?;
        for sql in [
            "STOP REPLICA",
            "RESET REPLICA ALL",
            "RESET PERSIST",
            "SET GLOBAL read_only = OFF, innodb_strict_mode = ON",
        ] {
            session.run(sql).await?;
        }
        Ok(())
    }

    /// Removes everything that a copy has left on the follower, including its record of progress.
    async fn empty_follower(&self) -> anyhow::Result<()> {
        let mut session = Session::root(&self.follower.socket).await?;
        for schema in session.run("SHOW DATABASES").await?.concat() {
            if schema.starts_with("case") || schema.starts_with("quorate") {
                session.run(&format!("DROP DATABASE {schema}")).await?;
            }
        }
        if !session
            .attempt("RESET BINARY LOGS AND GTIDS")
            .await?
            .is_ok()
        {
            session.run("RESET MASTER").await?;
        }
        Ok(())
    }

    pub(crate) fn finish(self) {
        drop((self.source, self.follower));
        self.cluster.stop();
    }
}

/// Returns whether the copy's column differs only by naming its character set's default collation.
/// MySQL omits it for a column that kept its character set when the table's default was changed, a
/// state that no `CREATE TABLE` produces. Each row of `defaults` has a character set and its collation.
fn only_names_default_collation(difference: &Difference, defaults: &[Vec<String>]) -> bool {
    defaults.iter().any(|row| {
        let short = format!(" CHARACTER SET {}", row[0]);
        let long = format!("{short} COLLATE {}", row[1]);
        let detail = difference.detail.replace(&long, &short);
        let mut values = detail
            .lines()
            .map(|line| Some(line.split_once(':')?.1.trim()));
        detail != difference.detail && values.next() == values.next()
    })
}

/// Returns whether the source's `information_schema` disagrees with its own `SHOW CREATE TABLE`,
/// which has been compared already. It keeps the character set that a literal in a default was
/// written with, and the row format that a partitioned table had before an in-place change.
fn is_stale_on_source(difference: &Difference, case: &Case) -> bool {
    match difference.kind.as_str() {
        "COLUMNS.COLUMN_DEFAULT" => difference.detail.contains("_binary"),
        "TABLES.ROW_FORMAT" => case.table.partitioning.is_some(),
        _ => false,
    }
}

/// Describes a failed `command`. Its kind is MySQL's error code, or else the first words of the cause.
pub(crate) fn command_failure(command: &str, error: &str, schema: &str) -> Difference {
    let line = error
        .lines()
        .find(|line| line.contains(schema))
        .unwrap_or(error);
    let cause = line.rsplit(schema).next().unwrap_or(line);
    let words = || cause.split([' ', ':', ',', ';', '(', ')', '\n']);
    let code = words().find(|word| word.len() == 4 && word.parse::<u16>().is_ok());
    let plain =
        words().filter(|word| !word.is_empty() && word.bytes().all(|it| it.is_ascii_lowercase()));
    let summary = code.map_or_else(
        || plain.take(6).collect::<Vec<_>>().join(" "),
        str::to_owned,
    );
    Difference::new(
        format!("{command} failed: {summary}"),
        "success",
        line.trim(),
    )
}
