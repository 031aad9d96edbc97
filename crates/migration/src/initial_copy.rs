//! The initial copy: a logical copy of a running MySQL server into an empty one, consistent with
//! one GTID set.
//!
//! `quorate follow` uses it to load the data of an external source before replication starts. The
//! two servers may belong to different MySQL release series. The copy includes schemas, rows,
//! stored programs and accounts.
//!
//! # Invariants
//! - No data but temporary tables is written to the source, and nothing to the target's binlog.
//! - Anything that is not copied is reported as an error or as a note to the user. Every row and
//!   object is verified on the target.
//! - No trigger or event runs on the target during the copy.
//! - Every problem that can be found without reading rows is reported before any row is copied.
//! - The result equals one snapshot, even if an interrupted copy is resumed: whatever the target
//!   already has is compared with the new snapshot, and dropped if it differs.

mod accounts;
mod checks;
mod chunks;
pub(crate) mod connection;
pub(crate) mod definitions;
mod dictionary;
mod error;
mod grants;
pub(crate) mod json;
pub(crate) mod objects;
mod partial_copy;
mod rows;
mod server_settings;
mod snapshot;
pub(crate) mod sql_text;
mod stopwords;
mod stored_programs;
pub(crate) mod table;
mod table_statement;
mod trial;
pub(crate) mod write_zone;
pub(crate) mod zone_dependence;

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use quorate_types::GtidSet;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::initial_copy::accounts::AccountCopyPlan;
use crate::initial_copy::connection::CopyConnection;
pub use crate::initial_copy::connection::SessionFactory;
use crate::initial_copy::definitions::{
    SchemaObjectDefinitions, SchemaObjectKind, SchemaObjectName,
};
use crate::initial_copy::error::PreflightFindings;
pub use crate::initial_copy::error::{InitialCopyError, SnapshotAttemptError};
pub use crate::initial_copy::grants::{CLOUD_USERS, NO_SUCH_OBJECT, ParsedGrantStatement};
pub use crate::initial_copy::partial_copy::PARTIAL_COPY_SCHEMA;
use crate::initial_copy::partial_copy::PartialCopy;
pub use crate::initial_copy::rows::CopyProgress;
use crate::initial_copy::snapshot::SourceSnapshot;
use crate::initial_copy::write_zone::WriteZone;
use crate::initial_copy::zone_dependence::{CheckedRows, ZoneDependence};

/// The interval between keepalive queries on idle sessions. Cloud firewalls drop connections that
/// are idle for a few minutes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// The parameters of an initial copy from a source server to a target server that is empty, or
/// holds an interrupted copy.
pub struct InitialCopyOptions {
    /// Opens sessions on the source. All of them must connect to the same server.
    pub source: SessionFactory,
    /// Opens sessions on the target. They must have all privileges, and the server must be
    /// writable.
    pub target: SessionFactory,
    /// The number of chunks that are copied in parallel. The copy opens this many sessions on each
    /// server, plus one.
    pub threads: usize,
    /// The accounts to exclude from the copy, as `user` or `user@host`.
    pub skip_accounts: Vec<String>,
    /// The time zone in which rows are written, if it is not the target's.
    pub time_zone: Option<String>,
    /// Whether stored columns and index entries that the source computed in other zones may change.
    pub recompute: bool,
    /// Whether full-text indexes may get other stopwords than on the source.
    pub accept_stopwords: bool,
}

/// The result of a completed initial copy.
#[derive(Clone, Debug)]
pub struct InitialCopyReport {
    /// The transactions whose effects the target now contains. The caller must add them to the
    /// target's `gtid_executed`.
    pub executed: GtidSet,
    /// Notes for the user about what was skipped or translated, each in complete sentences.
    pub notes: Vec<String>,
}

impl InitialCopyOptions {
    /// Runs the copy. Dropping the future closes the copy's sessions, which releases its locks.
    ///
    /// # Errors
    /// After [`InitialCopyError::Refused`], a target that was empty is empty again. After any other
    /// error it may contain a partial copy, which the next run resumes.
    pub async fn run(
        self,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<InitialCopyReport, InitialCopyError> {
        self.run_with_problems(Vec::new(), progress).await
    }

    /// Like [`Self::run`], but the caller has already found `problems`. If there are any, the copy
    /// only looks for more, and refuses with all of them.
    pub async fn run_with_problems(
        self,
        problems: Vec<String>,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<InitialCopyReport, InitialCopyError> {
        let mut findings = PreflightFindings {
            problems,
            notes: Vec::new(),
        };
        // The future is large, so box it to keep the caller's future small.
        let copied = Box::pin(self.copy(&mut findings, progress)).await;
        let PreflightFindings {
            mut problems,
            notes,
        } = findings;
        progress.send_modify(|progress| progress.notes.clone_from(&notes));
        match copied {
            Ok(Some(executed)) => return Ok(InitialCopyReport { executed, notes }),
            Ok(None) => {}
            Err(error) if problems.is_empty() => return Err(error),
            Err(error) => {
                let cause = quorate_types::error_chain(&error);
                problems.push(format!("The remaining checks failed: {cause}."));
            }
        }
        Err(InitialCopyError::Refused(problems))
    }

    /// Returns the snapshot's GTID set, or `None` if `findings` has reasons to refuse the copy.
    async fn copy(
        self,
        findings: &mut PreflightFindings,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<Option<GtidSet>, InitialCopyError> {
        let set_phase = |phase| progress.send_modify(|progress| progress.phase = phase);
        set_phase("checking both servers");
        let mut source = CopyConnection::open_source(&self.source).await?;
        let mut target = CopyConnection::open_target(&self.target).await?;
        let mut partial = PartialCopy::read(&mut target).await?;
        let (is_resumed, skip) = (!partial.is_empty(), &self.skip_accounts);
        if !checks::run_preflight(&mut source, &mut target, skip, &partial, findings).await? {
            return Ok(None);
        }
        let (mut readers, mut writers) = (Vec::new(), Vec::new());
        for _ in 0..self.threads.max(1) {
            readers.push(CopyConnection::open_source(&self.source).await?);
            writers.push(CopyConnection::open_target(&self.target).await?);
        }

        set_phase(
            "taking a snapshot (waits for long-running statements and prepared XA transactions)",
        );
        let snapshot = match findings.problems.is_empty() {
            true => SourceSnapshot::take(&mut source, &mut readers, skip).await?,
            false => SourceSnapshot::without_rows(&mut source, skip).await?,
        };
        let definitions = &snapshot.definitions;

        let mut zone =
            WriteZone::resolve(&mut source, &mut target, self.time_zone.as_deref()).await?;
        zone.may_recompute = self.recompute;
        // A source without row-based logging would log the temporary tables of this check.
        if findings.problems.is_empty() {
            check_zone(&mut source, definitions, &zone, findings).await?;
        }

        set_phase("creating tables and accounts");
        let wanted = definitions.of_kinds(SchemaObjectKind::is_schema_or_table);
        let kept = partial.drop_outdated(&mut target, &wanted).await?;
        let accounts = snapshot.accounts;
        let accounts = AccountCopyPlan::build(&mut source, &mut target, accounts, findings).await?;
        let names = accounts.new_names();
        partial.record(&mut target, &wanted, &kept, names).await?;
        let (from, to, more) = (&mut source, &mut target, &mut writers);
        trial::create_objects(from, to, more, definitions, &kept, &accounts, findings).await?;
        check_stopwords(from, to, definitions, self.accept_stopwords, findings).await?;
        if !findings.problems.is_empty() {
            if !is_resumed {
                partial.drop_outdated(&mut target, &[]).await?;
                partial.forget(&mut target).await?;
            }
            return Ok(None);
        }
        let notes = &mut findings.notes;
        progress.send_modify(|progress| progress.notes.clone_from(notes));

        set_phase("copying rows");
        let tables = chunks::sized_tables(&mut source, definitions).await?;
        let copying = chunks::copy_all_rows(tables, &kept, readers, writers, &zone, progress);
        let mut row_notes = keep_alive_during(&mut source, &mut target, copying).await?;
        row_notes.retain(|note| !notes.contains(note));
        notes.extend(row_notes);
        snapshot::check_tables_unchanged(&mut source, definitions, &snapshot.table_ids).await?;
        source.close().await;

        set_phase("analyzing tables");
        finish_tables(&mut target, definitions, &kept).await?;

        set_phase("creating triggers and events");
        let remaining = definitions.of_kinds(SchemaObjectKind::is_trigger_or_event);
        stored_programs::create_all(&mut target, remaining).await?;
        let target_objects = SchemaObjectDefinitions::list(&mut target).await?;
        objects::verify_and_finish(&mut target, definitions, &target_objects, notes).await?;
        partial.forget(&mut target).await?;
        accounts.update_existing(&mut target, notes).await?;
        target.close().await;
        Ok(Some(snapshot.executed))
    }
}

/// Adds a problem for each table whose first rows were written in another time zone than `zone`. All rows are
/// checked during the copy.
async fn check_zone(
    source: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
    zone: &WriteZone,
    findings: &mut PreflightFindings,
) -> Result<(), InitialCopyError> {
    for table in definitions.of_kinds(|kind| kind == SchemaObjectKind::Table) {
        let dependence = (&table.name, &ZoneDependence::parse(&table.statement));
        match zone.verify(source, dependence, CheckedRows::Sample).await {
            Err(error @ InitialCopyError::Server { .. }) => {
                return Err(error.for_object(&table.name));
            }
            Err(error) => findings.problems.push(format!(
                "Rows would change, because {error}. If they used several zones, pass --recompute."
            )),
            Ok(note) => findings.notes.extend(note),
        }
    }
    Ok(())
}

/// Adds a problem for each table whose full-text indexes would change, or only a note if they `may_change`.
async fn check_stopwords(
    source: &mut CopyConnection,
    target: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
    may_change: bool,
    findings: &mut PreflightFindings,
) -> Result<(), InitialCopyError> {
    for difference in stopwords::differences(source, target, definitions).await? {
        match may_change {
            true => findings.notes.push(difference),
            false => findings.problems.push(format!(
                "{difference} Pass --accept-stopwords, and after the switch create the indexes again with their original \
                 stopword settings."
            )),
        }
    }
    Ok(())
}

/// Awaits `work`, and keeps the two otherwise idle sessions from being disconnected meanwhile.
async fn keep_alive_during<T>(
    source: &mut CopyConnection,
    target: &mut CopyConnection,
    work: impl Future<Output = Result<T, InitialCopyError>>,
) -> Result<T, InitialCopyError> {
    let mut work = pin!(work);
    loop {
        if let Ok(result) = timeout(KEEPALIVE_INTERVAL, &mut work).await {
            return result;
        }
        source
            .run("keep the session with the backup lock alive", "DO 0")
            .await?;
        target.run("keep the session alive", "DO 0").await?;
    }
}

/// Updates the statistics of all tables, and the `AUTO_INCREMENT` counters of those that were `kept`
/// from an earlier run.
async fn finish_tables(
    target: &mut CopyConnection,
    definitions: &SchemaObjectDefinitions,
    kept: &BTreeSet<SchemaObjectName>,
) -> Result<(), InitialCopyError> {
    for table in definitions.of_kinds(|kind| kind == SchemaObjectKind::Table) {
        if kept.contains(&table.name) {
            let sql = table.set_counter_statement();
            target.run("set an AUTO_INCREMENT counter", sql).await?;
        }
        // InnoDB updates statistics in the background, after a delay. Until then the optimizer
        // would treat the table as empty.
        let sql = format!("ANALYZE LOCAL TABLE {}", table.name.quoted());
        target.run("analyze a table", sql).await?;
    }
    Ok(())
}
