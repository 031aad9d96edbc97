//! Tests the repair of every form of DML, DDL and account statement that may be in a primary's
//! binlog when it crashes.
//!
//! Each statement is left waiting for an ACK, and then the server is killed and repaired. A
//! discarded statement must leave no trace, and a statement that would leave one must require a
//! clone.
//!
//! Forms that do not interfere with each other share one crash. If `QUORATE_EVERY_FORM_ALONE` is
//! set, each form gets its own, which takes several minutes.

#![expect(clippy::unwrap_used, reason = "test code, including its support functions")]

#[path = "../story/mod.rs"]
mod story;

mod digest;
mod forms;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_mysqld::{Host, Judged, Repaired, Session, ensure_stopped, give_up_binlog, judge};
use quorate_types::GtidSet;
use story::{Accepted, Story};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use digest::digest;
use forms::FORMS;

/// The maximum number of statement forms that share one crash.
const BATCH: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The repair discards the statement, and it leaves no trace.
    Cut,
    /// The repair keeps the statement, which changed no data.
    Inert,
    Clone,
}

#[derive(Clone, Copy, Debug)]
struct Form {
    name: &'static str,
    /// The statements that create the objects which this form needs.
    before: &'static [&'static str],
    /// The statements to run in one session. The last one waits for an ACK.
    hangs: &'static [&'static str],
    verdict: Verdict,
    account: bool,
}

/// A statement form together with the schema in which it runs.
#[derive(Clone, Debug)]
struct Placed {
    form: Form,
    schema: String,
}

impl Placed {
    fn sql(&self, statement: &str) -> String {
        statement.replace("{s}", &self.schema)
    }
}

/// Covers threat A10.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_cut_leaves_nothing_and_what_would_leave_something_needs_a_clone() {
    let mut story = Story::begin().await;
    // Most forms that require a clone use storage engines that are normally disabled.
    story.settings.extra = vec!["disabled_storage_engines=".to_owned()];
    let forms: Vec<Placed> = FORMS
        .iter()
        .zip(1..)
        .map(|(form, number)| Placed {
            form: *form,
            schema: format!("s{number}"),
        })
        .collect();
    let (process, mut root) = story.writable(&[]).await;
    prepare(&story, &mut root, &forms).await;
    story.kill(&process).await;

    let began = Instant::now();
    let batches = batches(&forms);
    let mut wrong = Vec::new();
    for (number, batch) in batches.iter().enumerate() {
        if let Err(why) = run(&story, batch, number).await {
            let names: Vec<_> = batch.iter().map(|placed| placed.form.name).collect();
            println!("{names:?}: {why}");
            wrong.push(format!("{names:?}: {why}"));
        }
    }
    println!(
        "{} forms, {} kills, {:?}",
        forms.len(),
        batches.len(),
        began.elapsed()
    );
    assert!(wrong.is_empty(), "{wrong:#?}");
}

async fn prepare(story: &Story, root: &mut Session, forms: &[Placed]) {
    for placed in forms {
        let common = [
            "CREATE DATABASE {s}",
            "CREATE TABLE {s}.t (id INT PRIMARY KEY, v INT, w VARCHAR(40))",
            "INSERT INTO {s}.t VALUES (1, 1, 'one'), (2, 2, 'two'), (3, 3, 'three')",
        ];
        for statement in common.iter().chain(placed.form.before) {
            story::run(root, &placed.sql(statement)).await;
        }
        if matches!(placed.form.name, "XA COMMIT" | "XA ROLLBACK") {
            let mut session = story.session("root", "").await.unwrap();
            for statement in [
                "XA START '{s}'",
                "INSERT INTO {s}.t VALUES (7, 7, 'xa')",
                "XA END '{s}'",
                "XA PREPARE '{s}'",
            ] {
                story::run(&mut session, &placed.sql(statement)).await;
            }
        }
    }
}

/// Groups the forms into batches that share one crash. A batch has at most one account statement,
/// and all inert forms run together. A form that requires a clone runs alone, because it determines
/// the outcome of the entire repair.
fn batches(forms: &[Placed]) -> Vec<Vec<Placed>> {
    if std::env::var_os("QUORATE_EVERY_FORM_ALONE").is_some() {
        return forms.iter().map(|placed| vec![placed.clone()]).collect();
    }
    let of = |wanted: fn(&Form) -> bool| -> Vec<Placed> {
        let chosen = forms.iter().filter(|placed| wanted(&placed.form));
        chosen.cloned().collect()
    };
    let plain = of(|form| form.verdict == Verdict::Cut && !form.account);
    let mut accounts = of(|form| form.account).into_iter();
    let mut batches: Vec<Vec<Placed>> = Vec::new();
    for chunk in plain.chunks(BATCH - 1) {
        batches.push(chunk.iter().cloned().chain(accounts.next()).collect());
    }
    batches.extend(accounts.map(|placed| vec![placed]));
    batches.push(of(|form| form.verdict == Verdict::Inert));
    let spoilers = of(|form| form.verdict == Verdict::Clone);
    batches.extend(spoilers.into_iter().map(|placed| vec![placed]));
    batches
}

/// Runs the batch until every statement waits for an ACK, kills and repairs the server, and
/// compares its state with the state before the batch.
async fn run(story: &Story, batch: &[Placed], number: usize) -> Result<(), String> {
    let host = &story.host;
    let (process, mut root) = story.start().await;
    let accepted = root.gtid_executed().await.unwrap();
    let before = digest(&mut root, &host.options().data_folder).await;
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
        sessions.push(story.session("root", "").await.unwrap());
    }
    root.enable_semi_sync_source().await.unwrap();
    let waiting: Vec<_> = sessions
        .into_iter()
        .zip(batch)
        .map(|(session, placed)| hang(session, placed))
        .collect();
    let came = all_hang(story, &accepted, &waiting, count).await;
    story.kill(&process).await;
    for task in waiting {
        let answer = task.await.unwrap();
        came.as_ref().map_err(|why| format!("{why}, {answer:?}"))?;
        assert!(answer.is_err(), "an unacknowledged commit reported success");
    }
    ensure_stopped(host).await.unwrap();
    let label = format!("batch-{number}");
    let repaired = give_up_binlog(host, label, Accepted(accepted.clone()), Judged::default()).await;
    let repaired = repaired.map_err(|error| format!("{error:?}"))?;
    let verdict = batch[0].form.verdict;
    let inert = match (&repaired, verdict) {
        (Repaired::MayStart(report), Verdict::Cut) => {
            let cut = report.cut.as_ref().map_or(0, |cut| cut.tail.len());
            if cut != count {
                return Err(format!("{cut} of {count} transactions were discarded"));
            }
            GtidSet::new()
        }
        (Repaired::MayStart(report), Verdict::Inert) if report.cut.is_none() => {
            report.inert.clone()
        }
        (Repaired::MustClone(reason), Verdict::Clone) => {
            println!("{}: {reason}", batch[0].form.name);
            return Ok(());
        }
        (found, wanted) => return Err(format!("expected {wanted:?}, found {found:?}")),
    };
    let (process, mut root) = story.start().await;
    let executed = root.gtid_executed().await.unwrap();
    let after = digest(&mut root, &host.options().data_folder).await;
    story.kill(&process).await;
    if executed.difference(&inert) != accepted {
        return Err(format!(
            "executed {executed}, accepted {accepted}, inert {inert}"
        ));
    }
    digest::compare(&before, &after)
}

/// Runs a form's statements in a background task, which returns the first error, if any.
fn hang(mut session: Session, placed: &Placed) -> JoinHandle<Result<(), String>> {
    let statements: Vec<String> = placed
        .form
        .hangs
        .iter()
        .map(|sql| placed.sql(sql))
        .collect();
    // Delay an account statement, because its ACL cache lock would block the privilege checks of
    // the others.
    let delay = Duration::from_millis(if placed.form.account { 400 } else { 0 });
    tokio::spawn(async move {
        sleep(delay).await;
        for sql in statements {
            let ran = session.run("hang", &sql).await;
            ran.map_err(|error| format!("{sql}: {error:?}"))?;
        }
        Ok(())
    })
}

/// Waits until all statements are in the binlog. Fails if one of them returns first, or after a
/// timeout.
async fn all_hang(
    story: &Story,
    accepted: &GtidSet,
    waiting: &[JoinHandle<Result<(), String>>],
    count: usize,
) -> Result<(), String> {
    let deadline = Instant::now() + Duration::from_secs(8);
    loop {
        sleep(Duration::from_millis(100)).await;
        let seen = Arc::new(Mutex::new(GtidSet::new()));
        let index = Counting {
            accepted: accepted.clone(),
            seen: seen.clone(),
        };
        let judged = story
            .host
            .with_binlogs(move |binlogs| judge(binlogs, &index))
            .await;
        judged.map_err(|error| format!("{error:?}"))?;
        let tail = seen.lock().unwrap().clone();
        if tail.count() == count as u64 {
            // Give the statements time to be synced and to start waiting for the ACK.
            sleep(Duration::from_millis(300)).await;
            return Ok(());
        }
        let ended = waiting.iter().filter(|task| task.is_finished()).count();
        if ended > 0 || Instant::now() > deadline {
            return Err(format!(
                "{} of {count} statements are in the binlog, and {ended} returned",
                tail.count()
            ));
        }
    }
}

/// An accepted index that records the unaccepted GTIDs that a scan encounters.
struct Counting {
    accepted: GtidSet,
    seen: Arc<Mutex<GtidSet>>,
}

impl quorate_mysqld::AcceptedIndex for Counting {
    fn is_accepted(&self, gtid: &quorate_types::Gtid) -> bool {
        let accepted = self.accepted.contains(*gtid);
        if !accepted {
            self.seen.lock().unwrap().insert(*gtid);
        }
        // Claim that every GTID is accepted, so that the planner does not stop early.
        true
    }

    fn checksum(&self, _: &quorate_types::Gtid) -> Option<u32> {
        None
    }
}
