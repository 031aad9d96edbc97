//! Tests the repair of every form of DML, DDL and account statement that may be in a primary's
//! binlog when it crashes.
//!
//! Each statement is left waiting for an ACK, and then the server is killed and repaired. A
//! discarded statement must leave no trace, and a statement that would leave one must require a
//! clone.
//!
//! Forms that do not interfere with each other share one crash. If `QUORATE_EVERY_FORM_ALONE` is
//! set, each form gets its own, which takes several minutes.

#![expect(
    clippy::unwrap_used,
    reason = "test code, including its support functions"
)]

mod digest;
mod forms;

use std::sync::Arc;
use std::time::Duration;

use digest::digest;
use forms::FORMS;
use parking_lot::Mutex;
use quorate_mysqld::{
    AdminSession, BinlogRepairOutcome, BinlogScanCheckpoint, Host, analyze_binlog, ensure_stopped,
    reset_binlog,
};
use quorate_types::GtidSet;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::fixture::{AcceptedSet, ServerFixture};

/// The maximum number of statement forms that share one crash.
const BATCH_SIZE_MAX: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedRepair {
    /// The repair discards the statement, and it leaves no trace.
    Discard,
    /// The repair keeps the statement, which changed no data.
    Inert,
    Clone,
}

#[derive(Clone, Copy, Debug)]
struct StatementForm {
    name: &'static str,
    /// The statements that create the objects which this form needs.
    setup: &'static [&'static str],
    /// The statements to run in one session. The last one waits for an ACK.
    statements: &'static [&'static str],
    expected: ExpectedRepair,
    is_account: bool,
}

/// A statement form together with the schema in which it runs.
#[derive(Clone, Debug)]
struct FormInstance {
    form: StatementForm,
    schema: String,
}

impl FormInstance {
    fn sql(&self, statement: &str) -> String {
        statement.replace("{s}", &self.schema)
    }
}

/// Covers threat A10.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn unaccepted_statement_leaves_no_trace_or_needs_clone() {
    let mut fixture = ServerFixture::new().await;
    // Most forms that require a clone use storage engines that are normally disabled.
    fixture.settings.extra = vec!["disabled_storage_engines=".to_owned()];
    let forms: Vec<FormInstance> = FORMS
        .iter()
        .zip(1..)
        .map(|(form, number)| FormInstance {
            form: *form,
            schema: format!("s{number}"),
        })
        .collect();
    let (process, mut root) = fixture.start_writable(&[]).await;
    prepare(&fixture, &mut root, &forms).await;
    fixture.kill(&process).await;

    let started = Instant::now();
    let batches = batches(&forms);
    let mut failures = Vec::new();
    for (number, batch) in batches.iter().enumerate() {
        if let Err(error) = run_batch(&fixture, batch, number).await {
            let names: Vec<_> = batch.iter().map(|instance| instance.form.name).collect();
            println!("{names:?}: {error}");
            failures.push(format!("{names:?}: {error}"));
        }
    }
    println!(
        "{} forms, {} kills, {:?}",
        forms.len(),
        batches.len(),
        started.elapsed()
    );
    assert!(failures.is_empty(), "{failures:#?}");
}

async fn prepare(fixture: &ServerFixture, root: &mut AdminSession, forms: &[FormInstance]) {
    for instance in forms {
        let base_setup = [
            "CREATE DATABASE {s}",
            "CREATE TABLE {s}.t (id INT PRIMARY KEY, v INT, w VARCHAR(40))",
            "INSERT INTO {s}.t VALUES (1, 1, 'one'), (2, 2, 'two'), (3, 3, 'three')",
        ];
        for statement in base_setup.iter().chain(instance.form.setup) {
            crate::fixture::run(root, &instance.sql(statement)).await;
        }
        if matches!(instance.form.name, "XA COMMIT" | "XA ROLLBACK") {
            let mut session = fixture.session("root", "").await.unwrap();
            for statement in [
                "XA START '{s}'",
                "INSERT INTO {s}.t VALUES (7, 7, 'xa')",
                "XA END '{s}'",
                "XA PREPARE '{s}'",
            ] {
                crate::fixture::run(&mut session, &instance.sql(statement)).await;
            }
        }
    }
}

/// Groups the forms into batches that share one crash. A batch has at most one account statement,
/// and all inert forms run together. A form that requires a clone runs alone, because it determines
/// the outcome of the entire repair.
fn batches(forms: &[FormInstance]) -> Vec<Vec<FormInstance>> {
    if std::env::var_os("QUORATE_EVERY_FORM_ALONE").is_some() {
        return forms
            .iter()
            .map(|instance| vec![instance.clone()])
            .collect();
    }
    let select = |wanted: fn(&StatementForm) -> bool| -> Vec<FormInstance> {
        let chosen = forms.iter().filter(|instance| wanted(&instance.form));
        chosen.cloned().collect()
    };
    let plain = select(|form| form.expected == ExpectedRepair::Discard && !form.is_account);
    let mut accounts = select(|form| form.is_account).into_iter();
    let mut batches: Vec<Vec<FormInstance>> = Vec::new();
    for chunk in plain.chunks(BATCH_SIZE_MAX - 1) {
        batches.push(chunk.iter().cloned().chain(accounts.next()).collect());
    }
    batches.extend(accounts.map(|instance| vec![instance]));
    batches.push(select(|form| form.expected == ExpectedRepair::Inert));
    let clone_forms = select(|form| form.expected == ExpectedRepair::Clone);
    batches.extend(clone_forms.into_iter().map(|instance| vec![instance]));
    batches
}

/// Runs the batch until every statement waits for an ACK, kills and repairs the server, and
/// compares its state with the state before the batch.
async fn run_batch(
    fixture: &ServerFixture,
    batch: &[FormInstance],
    number: usize,
) -> Result<(), String> {
    let host = &fixture.host;
    let (process, mut root) = fixture.start().await;
    let accepted = root.gtid_executed().await.unwrap();
    let before = digest(&mut root, &host.options().datadir).await;
    #[expect(clippy::disallowed_methods, reason = "the server belongs to no node")]
    root.set_writable().await.unwrap();
    let count = batch.len();
    for sql in [
        // Force all statements into one commit group. Otherwise the first one to wait would keep
        // the others out of the binlog.
        "SET GLOBAL binlog_group_commit_sync_delay = 1000000".to_owned(),
        format!("SET GLOBAL binlog_group_commit_sync_no_delay_count = {count}"),
    ] {
        root.run("prepare", &sql).await.unwrap();
    }
    let mut sessions = Vec::new();
    for _ in batch {
        sessions.push(fixture.session("root", "").await.unwrap());
    }
    root.enable_semi_sync_source().await.unwrap();
    let waiting: Vec<_> = sessions
        .into_iter()
        .zip(batch)
        .map(|(session, instance)| spawn_statements(session, instance))
        .collect();
    let all_logged = wait_until_all_logged(fixture, &accepted, &waiting, count).await;
    fixture.kill(&process).await;
    for task in waiting {
        let result = task.await.unwrap();
        all_logged
            .as_ref()
            .map_err(|error| format!("{error}, {result:?}"))?;
        assert!(result.is_err(), "an unacknowledged commit reported success");
    }
    ensure_stopped(host).await.unwrap();
    let label = format!("batch-{number}");
    let accepted_set = AcceptedSet(accepted.clone());
    let outcome = reset_binlog(host, label, accepted_set, BinlogScanCheckpoint::default()).await;
    let outcome = outcome.map_err(|error| format!("{error:?}"))?;
    let expected = batch[0].form.expected;
    let inert = match (&outcome, expected) {
        (BinlogRepairOutcome::MayStart(report), ExpectedRepair::Discard) => {
            let cut = report.cut.as_ref().map_or(0, |cut| cut.transactions.len());
            if cut != count {
                return Err(format!("{cut} of {count} transactions were discarded"));
            }
            GtidSet::new()
        }
        (BinlogRepairOutcome::MayStart(report), ExpectedRepair::Inert) if report.cut.is_none() => {
            report.inert.clone()
        }
        (BinlogRepairOutcome::MustClone(reason), ExpectedRepair::Clone) => {
            println!("{}: {reason}", batch[0].form.name);
            return Ok(());
        }
        (found, wanted) => return Err(format!("expected {wanted:?}, found {found:?}")),
    };
    let (process, mut root) = fixture.start().await;
    let executed = root.gtid_executed().await.unwrap();
    let after = digest(&mut root, &host.options().datadir).await;
    fixture.kill(&process).await;
    if executed.difference(&inert) != accepted {
        return Err(format!(
            "executed {executed}, accepted {accepted}, inert {inert}"
        ));
    }
    digest::compare(&before, &after)
}

/// Runs a form's statements in a background task, which returns the first error, if any.
fn spawn_statements(
    mut session: AdminSession,
    instance: &FormInstance,
) -> JoinHandle<Result<(), String>> {
    let statements: Vec<String> = instance
        .form
        .statements
        .iter()
        .map(|sql| instance.sql(sql))
        .collect();
    // Delay an account statement, because its ACL cache lock would block the privilege checks of
    // the others.
    let delay = Duration::from_millis(if instance.form.is_account { 400 } else { 0 });
    tokio::spawn(async move {
        sleep(delay).await;
        for sql in statements {
            let result = session.run("hang", &sql).await;
            result.map_err(|error| format!("{sql}: {error:?}"))?;
        }
        Ok(())
    })
}

/// Waits until all statements are in the binlog. Fails if one of them returns first, or after a
/// timeout.
async fn wait_until_all_logged(
    fixture: &ServerFixture,
    accepted: &GtidSet,
    waiting: &[JoinHandle<Result<(), String>>],
    count: usize,
) -> Result<(), String> {
    let deadline = Instant::now() + Duration::from_secs(8);
    loop {
        sleep(Duration::from_millis(100)).await;
        let seen = Arc::new(Mutex::new(GtidSet::new()));
        let index = RecordingIndex {
            accepted: accepted.clone(),
            seen: seen.clone(),
        };
        let analysis = fixture
            .host
            .with_binlogs(move |binlogs| analyze_binlog(binlogs, &index))
            .await;
        analysis.map_err(|error| format!("{error:?}"))?;
        let tail = seen.lock().clone();
        if tail.count() == count as u64 {
            // Give the statements time to be synced and to start waiting for the ACK.
            sleep(Duration::from_millis(300)).await;
            return Ok(());
        }
        let finished = waiting.iter().filter(|task| task.is_finished()).count();
        if finished > 0 || Instant::now() > deadline {
            return Err(format!(
                "{} of {count} statements are in the binlog, and {finished} returned",
                tail.count()
            ));
        }
    }
}

/// An accepted index that records the unaccepted GTIDs that a scan encounters.
struct RecordingIndex {
    accepted: GtidSet,
    seen: Arc<Mutex<GtidSet>>,
}

impl quorate_mysqld::AcceptedIndex for RecordingIndex {
    fn is_accepted(&self, gtid: &quorate_types::Gtid) -> bool {
        let accepted = self.accepted.contains(*gtid);
        if !accepted {
            self.seen.lock().insert(*gtid);
        }
        // Claim that every GTID is accepted, so that the planner does not stop early.
        true
    }

    fn checksum(&self, _: &quorate_types::Gtid) -> Option<u32> {
        None
    }
}
