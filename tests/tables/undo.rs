//! `--mode undo`: makes a mistake in the tables of many cases, undoes each by the manual's steps, and compares the result
//! with a twin on the reference server, which never had the mistake.

mod commands;
mod mistake;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use quorate_tests::{Archiver, Cluster, ClusterOptions, messages, wait_until_archived};
use quorate_types::Gtid;

use self::commands::UndoCommands;
use self::mistake::{Mistake, SERVER_SETTINGS, plain_name};
use crate::alter::start_reference;
use crate::case::Case;
use crate::compare::{Difference, Servers, compare_tables};
use crate::copy::command_failure;
use crate::generator::Dice;
use crate::indexes::{compare_and_empty_indexes, find_corruption};
use crate::reference_server::ReferenceServer;
use crate::report::{Outcome, Verdict};
use crate::session::{CREATE_ACCOUNT, Session, create_case, drop_schema, row_session, schema_name};

const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct UndoTestbed {
    twin: ReferenceServer,
    archiver: Archiver,
    cluster: Cluster,
    /// The primary's socket.
    socket: PathBuf,
    commands: UndoCommands,
    executions: u64,
}

/// A case whose tables exist on both sides.
struct CreatedCase<'a> {
    schema: String,
    case: &'a Case,
    mistake: Mistake,
    /// The first transaction of the mistake, if it has changed anything.
    first_gtid: Option<Gtid>,
}

impl UndoTestbed {
    pub(crate) async fn start(name: &str, binary: &str) -> anyhow::Result<Self> {
        let options = ClusterOptions {
            relays: false,
            ..ClusterOptions::default()
        };
        let cluster = Cluster::start(name, binary, options).await;
        let node = cluster.node(cluster.wait_for_primary(TIMEOUT).await);
        node.root().await.run_all(&CREATE_ACCOUNT).await;
        let password = cluster.dir.join("password");
        std::fs::write(&password, "tables")?;
        std::fs::set_permissions(password, Permissions::from_mode(0o600))?;
        Ok(Self {
            twin: start_reference(&cluster, 0).await?,
            archiver: Archiver::start(binary, &cluster, &cluster.dir.join("store")),
            socket: node.socket(),
            commands: UndoCommands {
                binary: binary.to_owned(),
                dir: cluster.dir.clone(),
                address: format!("127.0.0.1:{}", node.ports.grpc),
                write_address: format!("127.0.0.1:{}", node.ports.read_write),
            },
            cluster,
            executions: 0,
        })
    }

    /// Returns a verdict for each case. All of them share one backup, one restore and the server's settings.
    pub(crate) async fn check(&mut self, cases: &[Case]) -> anyhow::Result<Vec<Verdict>> {
        let Some(first) = cases.first() else {
            return Ok(Vec::new());
        };
        self.commands.create_backup().await?;
        let mut all = Vec::new();
        for case in cases {
            all.push(self.create(case).await?);
        }
        let mut root = Session::root(&self.socket).await?;
        let since = root
            .run("SELECT CONCAT(UTC_TIMESTAMP(6), ' UTC')")
            .await?
            .concat()
            .concat();
        for created in all.iter_mut().flatten() {
            created.first_gtid = self.make_mistake(created).await?;
        }
        let store = self.cluster.dir.join("store");
        wait_until_archived(&store, &root.executed().await?, TIMEOUT).await;
        if let Some(gtid) = all.iter().flatten().find_map(|it| it.first_gtid) {
            self.commands.restore_before(gtid).await?;
        }

        let settings = Dice::new(first.mistake_seed).some_of(&SERVER_SETTINGS);
        let mut verdicts = Vec::new();
        for setting in &settings {
            root.run(&format!("SET GLOBAL {setting}")).await?;
        }
        for created in &all {
            verdicts.push(match created {
                Ok(created) => self.undo(created, &since).await?,
                Err(code) => Verdict::new(Outcome::Skipped(*code), None),
            });
        }
        for (name, _) in settings
            .iter()
            .filter_map(|setting| setting.split_once(' '))
        {
            root.run(&format!("SET GLOBAL {name} = @@SESSION.{name}"))
                .await?;
        }
        self.compare(&all, &mut verdicts).await?;
        for difference in verdicts.iter_mut().flat_map(|it| &mut it.differences) {
            difference.detail += &format!("\n  server settings: {settings:?}");
        }
        Ok(verdicts)
    }

    /// Returns the error code if MySQL rejects a definition.
    async fn create<'a>(&mut self, case: &'a Case) -> anyhow::Result<Result<CreatedCase<'a>, u16>> {
        self.executions += 1;
        let schema = schema_name(self.executions);
        if let Some(error) = create_case(&self.twin.socket, &schema, case).await? {
            drop_schema(&self.twin.socket, &schema).await?;
            return Ok(Err(error.code));
        }
        create_case(&self.socket, &schema, case).await?;
        Ok(Ok(CreatedCase {
            schema,
            case,
            mistake: Mistake::generate(case),
            first_gtid: None,
        }))
    }

    /// Runs the mistake, and then the later statements on both sides. Returns the mistake's first transaction.
    async fn make_mistake(&self, created: &CreatedCase<'_>) -> anyhow::Result<Option<Gtid>> {
        let mut session = row_session(&self.socket, &created.schema, created.case).await?;
        let mut twin = row_session(&self.twin.socket, &created.schema, created.case).await?;
        let before = session.executed().await?;
        for sql in &created.mistake.statements {
            session.attempt(sql).await?;
        }
        let new = session.executed().await?.difference(&before);
        let first = new.iter().next().map(|(source, interval)| Gtid {
            source,
            sequence: interval.start,
        });
        for sql in &created.mistake.later {
            if session.attempt(sql).await?.is_ok() {
                twin.attempt(sql).await?;
            }
        }
        Ok(first)
    }

    async fn undo(&self, created: &CreatedCase<'_>, since: &str) -> anyhow::Result<Verdict> {
        let CreatedCase {
            schema,
            case,
            mistake,
            first_gtid,
        } = created;
        let Some(first_gtid) = *first_gtid else {
            return Ok(Verdict::new(Outcome::Plain, None));
        };
        let table = format!("{schema}.{}", plain_name(&case.table.name));
        let found = self.commands.find_mistake(&table, since).await?;
        if found != Some(first_gtid) {
            let difference =
                Difference::new("start of the mistake", first_gtid, format!("{found:?}"));
            return Ok(Verdict::new(Outcome::Aborted, [difference]));
        }
        // A unique index on a prefix does not take the place of a primary key.
        let key = case.table.key.as_deref().unwrap_or_default();
        let has_key =
            key.starts_with("PRIMARY") || key.starts_with("UNIQUE") && !key.contains("(9)");
        Ok(match self.commands.undo(schema, case, mistake).await? {
            None => Verdict::new(Outcome::Undone, None),
            Some(refusal) if !has_key && refusal.contains(messages::NO_KEY_TO_MATCH_ROWS) => {
                Verdict::new(Outcome::Aborted, None)
            }
            Some(refusal) => Verdict::new(
                Outcome::Aborted,
                [command_failure("undo", &refusal, schema)],
            ),
        })
    }

    /// Compares the undone cases with their twins on every server, checks their indexes, and drops all cases.
    async fn compare(
        &self,
        all: &[Result<CreatedCase<'_>, u16>],
        verdicts: &mut [Verdict],
    ) -> anyhow::Result<()> {
        let servers = Servers {
            expected: &self.twin.socket,
            actual: &self.socket,
            actual_port: None,
            row_versions_max: 0,
        };
        for (created, verdict) in all.iter().zip(verdicts) {
            let Ok(CreatedCase {
                schema,
                case,
                mistake,
                ..
            }) = created
            else {
                continue;
            };
            if verdict.outcome == Outcome::Undone {
                // Inserts that failed have advanced the counter.
                let reset = format!("ALTER TABLE {} AUTO_INCREMENT = 1", case.table.name);
                for socket in [servers.expected, servers.actual] {
                    row_session(socket, schema, case)
                        .await?
                        .attempt(&reset)
                        .await?;
                }
                for actual in &self.caught_up_sockets().await? {
                    let differences = compare_tables(Servers { actual, ..servers }, schema).await?;
                    verdict.differences.extend(differences);
                }
                verdict
                    .differences
                    .extend(compare_and_empty_indexes(servers, schema, case).await?);
                for socket in &self.caught_up_sockets().await? {
                    verdict
                        .differences
                        .extend(find_corruption(socket, schema, case).await?);
                }
            }
            for difference in &mut verdict.differences {
                let first = mistake.statements.first().map_or("", String::as_str);
                difference.detail += &format!(
                    "\n  mistake: {first:.200}\n  then: {:.200}",
                    mistake.later.join("; ")
                );
            }
            drop_schema(servers.expected, schema).await?;
            drop_schema(servers.actual, schema).await?;
        }
        Ok(())
    }

    /// Returns the sockets of all servers, once they have the primary's transactions.
    async fn caught_up_sockets(&self) -> anyhow::Result<Vec<PathBuf>> {
        let executed = Session::root(&self.socket).await?.executed().await?;
        let wait = format!(
            "SELECT WAIT_FOR_EXECUTED_GTID_SET('{executed}', {})",
            TIMEOUT.as_secs()
        );
        for socket in self.cluster.sockets() {
            let has_timed_out = Session::root(&socket).await?.number(&wait).await? != 0;
            anyhow::ensure!(!has_timed_out, "{} has not caught up", socket.display());
        }
        Ok(self.cluster.sockets())
    }

    pub(crate) fn finish(self) {
        self.archiver.stop();
        drop(self.twin);
        self.cluster.stop();
    }
}
