//! `quorate backup schedule`: takes and verifies backups where no timer or CronJob can.
//!
//! The directory alone determines what is due. So a restart repeats nothing, and a new cluster or an
//! empty disk gets its first backup at once.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chrono::{DateTime, Utc};
use quorate_client::cluster::nodes::NodeListArgs;
use quorate_client::output::interrupt::InterruptListener;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::time::now;
use quorate_types::parse_duration;
use tokio::time::{Instant, sleep};

use super::create::{self, BackupCreateArgs};
use super::retention::RetentionPolicy;
use super::verify::{self, VerifyArgs};
use crate::replay::keyring::KeyringArgs;
use crate::store::{BackupStore, VERIFIED_FILE, cluster_dir};

const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after a failure doubles between these limits, because an attempt may copy all data.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3600);

/// Take and verify backups whenever they are due, until stopped.
///
/// A backup is due at once if the directory has none of the cluster. Failures are retried. As with
/// `quorate backup create --prune-if-full`, the oldest backups are deleted early if the disk is too
/// small for --keep.
#[derive(Clone, Debug, clap::Args)]
#[command(mut_arg("addr", |addr| addr.required(true)))]
pub(super) struct ScheduleArgs {
    /// Root directory for the backups and archives of all clusters.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    nodes: NodeListArgs,
    /// Take a backup when the newest one is this old, such as 1d [default: take only the first].
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    every: Option<Duration>,
    /// Run a trial restore when the last one is this old, such as 7d [default: never].
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    verify_every: Option<Duration>,
    /// Retention policy, as for `quorate backup create`.
    #[arg(long, value_name = "TIME|NUMBER")]
    keep: RetentionPolicy,
    /// Store the files as they are, as for `quorate backup create`.
    #[arg(long)]
    no_compress: bool,
    /// The mysqld binary for trial restores, as for `quorate restore`.
    #[arg(long, env = "QUORATE_MYSQLD", value_name = "PATH")]
    mysqld: Option<PathBuf>,
    #[command(flatten)]
    keyring: KeyringArgs,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a time of at least one minute, such as 12h or 7d")]
struct ParseIntervalError;

fn parse_interval(text: &str) -> Result<Duration, ParseIntervalError> {
    let interval = parse_duration(text).filter(|interval| *interval >= POLL_INTERVAL);
    interval.ok_or(ParseIntervalError)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScheduledJob {
    Backup,
    TrialRestore,
}

/// Decides when to look for the next job. A failing trial restore has its own delay, so that it delays no backup.
#[derive(Debug, Default)]
struct Pacing {
    failures: u32,
    failed_trials: u32,
    /// A wrong clock can make a backup due again at once.
    next_backup_at: Option<Instant>,
    next_trial_at: Option<Instant>,
}

impl Pacing {
    fn allows(&self, job: ScheduledJob) -> bool {
        let next_at = match job {
            ScheduledJob::Backup => self.next_backup_at,
            ScheduledJob::TrialRestore => self.next_trial_at,
        };
        next_at.is_none_or(|at| at <= Instant::now())
    }

    /// Records the result of an attempt, which has no job if none was due or the check failed. Returns the pause after it.
    fn record(&mut self, job: Option<ScheduledJob>, has_failed: bool) -> Duration {
        let failures = match job {
            Some(ScheduledJob::TrialRestore) => &mut self.failed_trials,
            _ => &mut self.failures,
        };
        *failures = if has_failed {
            failures.saturating_add(1)
        } else {
            0
        };
        let delay = (RETRY_DELAY_MIN * 2u32.saturating_pow(*failures)).min(RETRY_DELAY_MAX);
        match (job, has_failed) {
            (Some(ScheduledJob::TrialRestore), true) => {
                self.next_trial_at = Some(Instant::now() + delay);
                delay.min(POLL_INTERVAL)
            }
            (Some(ScheduledJob::Backup), false) => {
                self.next_backup_at = Some(Instant::now() + POLL_INTERVAL);
                // A trial restore may be due now.
                RETRY_DELAY_MIN
            }
            (_, true) => delay,
            (_, false) => POLL_INTERVAL,
        }
    }
}

pub(super) async fn run(args: &ScheduleArgs) -> anyhow::Result<()> {
    let mut interrupt = InterruptListener::new()?;
    let mut pacing = Pacing::default();
    loop {
        let (job, result) = match fetch_due_job(args).await {
            // A job notices the signal itself, and cleans up before it returns.
            Ok(Some(job)) if pacing.allows(job) => (Some(job), run_job(args, job).await),
            checked => (None, checked.map(drop)),
        };
        if let Err(error) = &result {
            eprintln!("quorate: {error:#}");
        }
        tokio::select! {
            biased;
            () = interrupt.recv() => return Ok(()),
            () = sleep(pacing.record(job, result.is_err())) => {}
        }
    }
}

async fn fetch_due_job(args: &ScheduleArgs) -> anyhow::Result<Option<ScheduledJob>> {
    let cluster = args.nodes.fetch_status().await?.status.cluster;
    find_due_job(args, &cluster_dir(&args.dir, &cluster), now())
}

async fn run_job(args: &ScheduleArgs, job: ScheduledJob) -> anyhow::Result<()> {
    let (dir, nodes, output) = (args.dir.clone(), args.nodes.clone(), OutputArgs::default());
    match job {
        ScheduledJob::Backup => {
            let args = BackupCreateArgs {
                dir,
                nodes,
                node: None,
                rate: None,
                keep: Some(args.keep),
                prune_if_full: true,
                no_compress: args.no_compress,
                output,
            };
            create::run(&args).await?;
        }
        ScheduledJob::TrialRestore => {
            let args = VerifyArgs {
                dir,
                nodes,
                mysqld: args.mysqld.clone(),
                keyring: args.keyring.clone(),
                output,
            };
            verify::run(&args).await?;
        }
    }
    Ok(())
}

/// `dir` is the cluster's directory, which may not exist.
fn find_due_job(
    args: &ScheduleArgs,
    dir: &Path,
    now: DateTime<Utc>,
) -> anyhow::Result<Option<ScheduledJob>> {
    let backups = match dir.try_exists()? {
        true => BackupStore::open(dir)?.backups,
        false => Vec::new(),
    };
    // A time in the future counts by its distance, so that a wrong clock cannot stop the backups.
    let is_older = |at: DateTime<Utc>, age| (now - at).abs().to_std().is_ok_and(|is| is >= age);
    let has_recent_backup = backups.iter().rev().any(|backup| {
        let is_too_old = |every| is_older(backup.manifest.ended, every);
        !args.every.is_some_and(is_too_old) && backup.first_missing_file().is_none()
    });
    if !has_recent_backup {
        return Ok(Some(ScheduledJob::Backup));
    }
    let verified = dir.join(VERIFIED_FILE).metadata();
    let verified_at = verified.and_then(|file| file.modified()).ok();
    let is_due = |every| verified_at.is_none_or(|at| is_older(at.into(), every));
    let is_due = args.verify_every.is_some_and(is_due);
    Ok(is_due.then_some(ScheduledJob::TrialRestore))
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use clap::Parser;

    use super::ScheduledJob::{Backup, TrialRestore};
    use super::*;
    use crate::backup::prune::tests::{HourlyFixture, mid_hour};

    #[derive(Parser)]
    struct TestCommand {
        #[command(flatten)]
        args: ScheduleArgs,
    }

    #[test]
    fn failing_trial_restore_delays_only_itself() {
        let mut pacing = Pacing::default();
        assert!((0..40).all(|_| pacing.record(Some(TrialRestore), true) <= POLL_INTERVAL));
        assert_eq!(pacing.record(None, false), POLL_INTERVAL);
        assert!(pacing.allows(Backup) && !pacing.allows(TrialRestore));

        let delays: Vec<_> = (0..40).map(|_| pacing.record(Some(Backup), true)).collect();
        assert_eq!(
            [delays[0], delays[39]],
            [RETRY_DELAY_MIN * 2, RETRY_DELAY_MAX]
        );
        assert_eq!(pacing.record(Some(Backup), false), RETRY_DELAY_MIN);
        assert!(!pacing.allows(Backup));
    }

    #[test]
    fn directory_determines_the_due_job() {
        let fixture = HourlyFixture::new();
        let due = |options: &str, hour| {
            let line = format!("schedule dir --addr a:1 --keep 7 {options}");
            let args = TestCommand::parse_from(line.split_whitespace()).args;
            find_due_job(&args, &fixture.dir, mid_hour(hour)).unwrap()
        };
        let both = "--every 10h --verify-every 3h";
        assert_eq!(due("", 0), Some(Backup));
        let backup = fixture.add_backup(20..=20);
        assert_eq!(due("", 900), None);
        assert_eq!(due(both, 20), Some(TrialRestore));

        let verified = File::create(fixture.dir.join(VERIFIED_FILE)).unwrap();
        verified.set_modified(mid_hour(21).into()).unwrap();
        let jobs = [23, 24, 30, 5].map(|hour| due(both, hour));
        assert_eq!(jobs, [None, Some(TrialRestore), Some(Backup), Some(Backup)]);

        std::fs::remove_file(backup.join("data/ibdata1")).unwrap();
        assert_eq!(due("", 21), Some(Backup));

        // A backup from the future must not make every later one look too old.
        fixture.add_backup(900..=900);
        fixture.add_backup(21..=21);
        assert_eq!(due(both, 22), None);
    }
}
