//! Prints the statistics of a chaos test that found no violation.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::campaign::Campaign;
use crate::faults::Kind;

impl Campaign {
    pub(crate) fn report(&self) {
        let notes = self.shared.notes();
        let rows = &notes.rows;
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
        let journal = self.scene.journal();
        println!(
            "random statements: {} acknowledged, {} rejected, {} unknown; {} nodes restored from a \
             disk image, {} servers killed while their applier waited for a table lock",
            journal.acknowledged,
            journal.refused,
            journal.unknown,
            self.faults.put_back,
            self.faults.killed_amid_a_change,
        );
        println!(
            "rows: {} acknowledged ({} large), {} unknown, {} rejected, {} seen by readers; {} \
             register operations; {} tables and columns",
            rows.acknowledged.len(),
            notes.large,
            rows.unknown.len(),
            rows.refused.len(),
            notes.seen.len(),
            notes.registers.len(),
            notes.tables.len(),
        );
        let mut all = Vec::new();
        let mut by_kind: BTreeMap<Kind, Vec<Duration>> = BTreeMap::new();
        for (moment, kind) in &self.faults.primaries_struck {
            if let Some(took) = rows.first_after(*moment) {
                all.push(took);
                by_kind.entry(*kind).or_default().push(took);
            }
        }
        println!(
            "time from a fault on the primary to the first new commit: {}",
            spread(all)
        );
        for (kind, times) in by_kind {
            println!("  {kind:?}: {}", spread(times));
        }
        let outages = self.faults.outages.iter().map(|outage| outage.duration);
        println!(
            "time from a kill with a checked prediction to the next commit: {}",
            spread(outages.collect())
        );
        println!("clones, all explained: {}", self.explained_clones);
        println!(
            "longest time without a commit: {:.1?} (checks included)",
            rows.longest_gap()
        );
    }
}

fn spread(mut times: Vec<Duration>) -> String {
    times.sort();
    let Some(max) = times.last() else {
        return "none".to_owned();
    };
    let at = |percent: usize| times[(times.len() - 1) * percent / 100];
    format!(
        "p50 {:.2?}, p90 {:.2?}, max {max:.2?} ({} samples)",
        at(50),
        at(90),
        times.len()
    )
}
