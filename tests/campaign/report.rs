//! Prints the statistics of a chaos test that found no violation.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::faults::FaultKind;
use crate::runner::ChaosTest;

const LONG_PAUSE: Duration = Duration::from_secs(10);

impl ChaosTest {
    /// Prints each long time without a commit after a fault on the primary, and returns whether there was one.
    pub(crate) fn print_long_pauses(&self) -> bool {
        let records = self.history.records();
        let mut has_long_pause = false;
        for (injected_at, kind) in &self.faults.primary_faults {
            let pause = records.rows.first_commit_after(*injected_at);
            if let Some(pause) = pause.filter(|pause| *pause > LONG_PAUSE) {
                let at_s = (*injected_at - self.faults.started_at).as_secs_f64();
                let time = jiff::Timestamp::now() - injected_at.elapsed();
                println!("long pause: {pause:.1?} after {kind:?} at {at_s:.2} s, {time:.3}");
                // A round does not always wait for a commit between its faults.
                for (at, further) in &self.faults.all_faults {
                    let offset = at.duration_since(*injected_at);
                    if at > injected_at && offset < pause {
                        println!("  it includes {further:?} after {offset:.1?}");
                    }
                }
                has_long_pause = true;
            }
        }
        has_long_pause
    }

    pub(crate) fn print_report(&self) {
        let records = self.history.records();
        let rows = &records.rows;
        let counts: Vec<_> = self
            .faults
            .counts
            .iter()
            .map(|(kind, count)| format!("{count} {kind:?}"))
            .collect();
        let faults: u64 = self.faults.counts.values().sum();
        println!(
            "\n{} rounds, {faults} faults: {}",
            self.rounds,
            counts.join(", ")
        );
        let log = self.schema_tracker.statement_log();
        println!(
            "random statements: {} acknowledged, {} rejected, {} unknown; {} nodes restored from a \
             disk image, {} servers killed while their applier waited for a table lock",
            log.acknowledged,
            log.refused,
            log.unknown,
            self.faults.image_restores,
            self.faults.kills_during_lock_wait,
        );
        println!(
            "rows: {} acknowledged ({} large), {} unknown, {} rejected, {} seen by readers; {} \
             register operations; {} tables and columns",
            rows.acknowledged.len(),
            records.large_transactions,
            rows.unknown.len(),
            rows.rejected.len(),
            records.seen.len(),
            records.registers.len(),
            records.tables.len(),
        );
        let mut all = Vec::new();
        let mut by_kind: BTreeMap<FaultKind, Vec<Duration>> = BTreeMap::new();
        for (injected_at, kind) in &self.faults.primary_faults {
            if let Some(outage_time) = rows.first_commit_after(*injected_at) {
                all.push(outage_time);
                by_kind.entry(*kind).or_default().push(outage_time);
            }
        }
        println!(
            "time from a fault on the primary to the first new commit: {}",
            format_percentiles(all)
        );
        for (kind, times) in by_kind {
            println!("  {kind:?}: {}", format_percentiles(times));
        }
        let outages = self.faults.outages.iter().map(|outage| outage.duration);
        println!(
            "time from a kill with a checked prediction to the next commit: {}",
            format_percentiles(outages.collect())
        );
        for ((fault, client), pause) in &self.longest_pauses {
            println!("longest pause after {fault:?} for {client:?} clients: {pause:.1?}");
        }
        println!("clones, all explained: {}", self.explained_clones);
        println!(
            "longest time without a commit: {:.1?} (checks included)",
            rows.longest_gap()
        );
    }
}

fn format_percentiles(mut times: Vec<Duration>) -> String {
    times.sort();
    let Some(max) = times.last() else {
        return "none".to_owned();
    };
    let percentile = |percent: usize| times[(times.len() - 1) * percent / 100];
    format!(
        "p50 {:.2?}, p90 {:.2?}, max {max:.2?} ({} samples)",
        percentile(50),
        percentile(90),
        times.len()
    )
}
