//! Compares the rows of the source and the follower before a switch: all tables while the source
//! accepts writes, and those that have changed since during the write pause (protocol 4.13).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_client::output::json::OutputArgs;
use quorate_client::output::progress::{ProgressMeter, ProgressUnit, print_step};
use quorate_mysqld::{ComparisonStep, ComparisonStepResult, TableName};
use tokio::time::{sleep, timeout};

use super::compared_tables::{ComparedTables, RecheckPlan, RecheckReason, TableObservations};
use super::report::DataComparisonReport;
use super::side::ReplicationEndpoint;

/// The maximum number of comparisons before the pause. Later ones read only some of the tables.
const ROUNDS_MAX: u32 = 3;
const SNAPSHOT_ATTEMPTS: u32 = 5;
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long writes on the source wait for both snapshots to be opened.
const WRITE_BLOCK_MAX: Duration = Duration::from_secs(3);
/// The timeout for taking or releasing the lock, including the login.
const LOCK_STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Optional comparisons may take the maximum write pause divided by this.
const PAUSE_SHARE_DIVISOR: u32 = 4;
const NOT_COMPARED: &str = "failed to compare the data (fix the cause, or pass --no-compare to switch without a comparison)";

/// The tables that differ, each with a description of the difference.
type Differences = BTreeMap<TableName, String>;

/// The comparison for one switch.
pub(super) struct DataComparison {
    compared: ComparedTables,
    pause: Duration,
    output: OutputArgs,
    pub(super) report: DataComparisonReport,
}

impl DataComparison {
    pub(super) fn new(pause: Duration, output: OutputArgs) -> Self {
        Self {
            compared: ComparedTables::default(),
            pause,
            output,
            report: DataComparisonReport::default(),
        }
    }

    /// Compares all tables while the source accepts writes. Fails if a table differs, or if the
    /// remaining comparisons cannot fit into the pause.
    pub(super) async fn compare_under_writes(
        &mut self,
        source: &mut ReplicationEndpoint,
        follower: &mut ReplicationEndpoint,
    ) -> anyhow::Result<()> {
        let budget = self.pause / PAUSE_SHARE_DIVISOR;
        let (mut suspects, mut rounds) = (Differences::new(), 0);
        loop {
            let before = observe(source, follower).await.context(NOT_COMPARED)?;
            let plan = self.compared.plan(&before, budget);
            let mut reasons = plan.required.values();
            let has_new_tables = reasons.any(|reason| *reason == RecheckReason::NotCompared);
            if (!has_new_tables && plan.required_duration <= budget) || rounds == ROUNDS_MAX {
                return ensure_fits(&plan, self.pause);
            }
            rounds += 1;
            let tables: Vec<_> = plan.required.into_keys().collect();
            print_step(
                self.output,
                format_args!("Comparing the rows of {} tables.", tables.len()),
            );
            let opened = Box::pin(open_snapshots_under_writes(source, follower)).await;
            opened.context(NOT_COMPARED)?;
            let read = self.read(source, follower, &tables, &before).await;
            let differences = read.context(NOT_COMPARED)?;
            // DDL can reach the two sides at different times after the snapshots were opened, so a
            // difference counts only if the next round finds it again.
            let mut confirmed = differences.clone();
            confirmed.retain(|table, _| suspects.contains_key(table));
            ensure_equal(&confirmed)?;
            suspects = differences;
        }
    }

    /// Compares the tables that may have diverged since. The source must have stopped writes, and
    /// the follower must have all its transactions.
    pub(super) async fn compare_in_pause(
        &mut self,
        source: &mut ReplicationEndpoint,
        follower: &mut ReplicationEndpoint,
    ) -> anyhow::Result<()> {
        let (now, budget) = (
            observe(source, follower).await?,
            self.pause / PAUSE_SHARE_DIVISOR,
        );
        let plan = self.compared.plan(&now, budget);
        ensure_fits(&plan, self.pause)?;
        let tables: Vec<_> = plan.required.into_keys().chain(plan.optional).collect();
        if !tables.is_empty() {
            run_on_both(source, follower, ComparisonStep::OpenSnapshot).await?;
            ensure_equal(&self.read(source, follower, &tables, &now).await?)?;
            let unread = self.compared.plan(&now, budget).required;
            let mut unread = unread.iter();
            if let Some((table, _)) = unread.find(|entry| *entry.1 == RecheckReason::NotCompared) {
                bail!("failed to compare {table}: it is locked, or DDL has changed it");
            }
        }
        self.report = DataComparisonReport {
            tables: plan.table_count,
            not_rechecked: plan.too_large.iter().map(ToString::to_string).collect(),
        };
        Ok(())
    }

    /// Reads `tables` in the open snapshots, and records those that are equal.
    async fn read(
        &mut self,
        source: &mut ReplicationEndpoint,
        follower: &mut ReplicationEndpoint,
        tables: &[TableName],
        before: &TableObservations,
    ) -> anyhow::Result<Differences> {
        let step = ComparisonStep::Checksum(tables.to_vec());
        let (
            ComparisonStepResult::Checksums(on_source),
            ComparisonStepResult::Checksums(on_follower),
        ) = run_on_both(source, follower, step).await?
        else {
            bail!("unexpected response to a request for checksums");
        };
        let mut differences = Differences::new();
        for table in tables {
            self.compared.forget(table);
        }
        for (table, (theirs, ours)) in tables.iter().zip(on_source.into_iter().zip(on_follower)) {
            let duration = theirs.duration.max(ours.duration);
            match theirs.checksum.zip(ours.checksum) {
                Some((theirs, ours)) if theirs == ours => {
                    self.compared.record_equal(table, before, duration);
                }
                Some((theirs, ours)) => {
                    let mut text = format!("source: {theirs}; follower: {ours}");
                    if let Some(setting) = before.unsafe_setting(table) {
                        text = format!(
                            "{text}; the source has {setting}, with which replicas can diverge"
                        );
                    }
                    differences.insert(table.clone(), text);
                }
                None => {}
            }
        }
        Ok(differences)
    }
}

fn ensure_equal(differences: &Differences) -> anyhow::Result<()> {
    let lines = differences.iter();
    let lines: Vec<_> = lines
        .map(|(table, text)| format!("{table} ({text})"))
        .collect();
    ensure!(
        lines.is_empty(),
        "the rows of these tables differ between the two sides: {}. Take a new copy with `quorate \
         follow copy`, or pass --no-compare to accept the follower's rows",
        lines.join(", ")
    );
    Ok(())
}

fn ensure_fits(plan: &RecheckPlan, pause: Duration) -> anyhow::Result<()> {
    let describe = |(table, reason): (&TableName, &RecheckReason)| format!("{table} ({reason})");
    ensure!(
        plan.required_duration <= pause,
        "these tables must be compared while writes are stopped, which takes about {:.1} s: {}. \
         Remove the cause, raise --pause, or pass --no-compare",
        plan.required_duration.as_secs_f64(),
        Vec::from_iter(plan.required.iter().map(describe)).join(", ")
    );
    Ok(())
}

async fn run_on_both(
    source: &mut ReplicationEndpoint,
    follower: &mut ReplicationEndpoint,
    step: ComparisonStep,
) -> anyhow::Result<(ComparisonStepResult, ComparisonStepResult)> {
    let on_source = source.run_comparison_step(step.clone());
    tokio::try_join!(on_source, follower.run_comparison_step(step))
}

async fn observe(
    source: &mut ReplicationEndpoint,
    follower: &mut ReplicationEndpoint,
) -> anyhow::Result<TableObservations> {
    match run_on_both(source, follower, ComparisonStep::ListTables).await? {
        (ComparisonStepResult::Tables(source), ComparisonStepResult::Tables(follower)) => {
            Ok(TableObservations::new([source, follower]))
        }
        _ => bail!("unexpected response to a request for the tables"),
    }
}

/// Opens a snapshot of the same transactions on both sides, with retries.
async fn open_snapshots_under_writes(
    source: &mut ReplicationEndpoint,
    follower: &mut ReplicationEndpoint,
) -> anyhow::Result<()> {
    let mut progress = ProgressMeter::new(ProgressUnit::Transactions);
    let mut attempts = 0;
    loop {
        // Writes will wait for as long as the follower lags, so let it catch up first.
        let executed = source.fetch_state().await?.executed;
        follower
            .wait_for_gtids(&executed, false, &mut progress)
            .await?;
        attempts += 1;
        match try_open_snapshots(source, follower).await {
            Err(_) if attempts < SNAPSHOT_ATTEMPTS => sleep(SNAPSHOT_RETRY_DELAY).await,
            result => return result,
        }
    }
}

async fn try_open_snapshots(
    source: &mut ReplicationEndpoint,
    follower: &mut ReplicationEndpoint,
) -> anyhow::Result<()> {
    let block = source.run_comparison_step(ComparisonStep::BlockWrites);
    timeout(LOCK_STEP_TIMEOUT, block).await??;
    let open = async {
        let executed = source.fetch_state().await?.executed;
        let mut progress = ProgressMeter::new(ProgressUnit::Transactions);
        follower
            .wait_for_gtids(&executed, false, &mut progress)
            .await?;
        run_on_both(source, follower, ComparisonStep::OpenSnapshot).await
    };
    let opened = timeout(WRITE_BLOCK_MAX, Box::pin(open)).await;
    let unblock = source.run_comparison_step(ComparisonStep::UnblockWrites);
    let unblocked = timeout(LOCK_STEP_TIMEOUT, unblock).await;
    opened.context("the follower did not catch up while writes were blocked")??;
    unblocked?.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recheck_that_exceeds_the_pause_is_refused() {
        let plan = RecheckPlan {
            required: [(TableName::new("app", "large"), RecheckReason::Redefined)].into(),
            required_duration: Duration::from_secs(5),
            ..RecheckPlan::default()
        };
        assert!(ensure_fits(&plan, Duration::from_secs(5)).is_ok());
        let error = ensure_fits(&plan, Duration::from_secs(4)).unwrap_err();
        assert!(error.to_string().contains("app.large"), "{error}");
    }
}
