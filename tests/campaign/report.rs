//! What a campaign that found nothing did.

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
            "statements of all kinds: {} acknowledged, {} refused, {} unknown; {} nodes put back from an image, \
             {} servers killed while a statement waited there for a table",
            journal.acknowledged,
            journal.refused,
            journal.unknown,
            self.faults.put_back,
            self.faults.killed_amid_a_change,
        );
        println!(
            "rows: {} acknowledged ({} large), {} unknown, {} refused, {} seen by readers; {} operations of registers; \
             {} tables and columns",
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
            "from a fault of the primary to the first new commit: {}",
            spread(all)
        );
        for (kind, times) in by_kind {
            println!("  {kind:?}: {}", spread(times));
        }
        let outages = self.faults.outages.iter().map(|outage| outage.duration);
        println!(
            "from a kill with a checked prediction to the next commit: {}",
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
        "p50 {:.2?}, p90 {:.2?}, max {max:.2?} of {}",
        at(50),
        at(90),
        times.len()
    )
}
