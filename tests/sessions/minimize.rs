//! Minimizes a script that causes a mismatch. Many candidates run concurrently, because each
//! primary change takes seconds.

use crate::script::Script;
use crate::testbed::{PrimaryChange, ResponseMismatch, Testbed};

/// Returns the shortest script found that still causes a mismatch, together with that mismatch.
/// Returns `None` if it cannot be reproduced.
pub(crate) async fn minimize_script(
    testbed: &mut Testbed,
    script: &Script,
    change: PrimaryChange,
) -> Result<Option<(Script, ResponseMismatch)>, String> {
    let slots = testbed.last_scripts.len();
    let copies = vec![script.clone(); slots.min(8)];
    let Some(mut smallest) = first_mismatch(testbed, copies, change).await? else {
        return Ok(None);
    };
    // Try simpler session options before removing steps.
    for variant in simplified_variants(&smallest.0) {
        if let Some(better) = first_mismatch(testbed, vec![variant; 4], change).await? {
            smallest = better;
        }
    }
    loop {
        // Steps after the mismatch are irrelevant.
        if let Some(step) = smallest.1.step {
            let length = smallest.0.steps.len();
            smallest.0 = smallest.0.without_steps(step + 1, length - step - 1);
        }
        let ranges = removal_ranges(smallest.0.steps.len());
        let mut candidates: Vec<_> = ranges
            .iter()
            .map(|(from, count)| smallest.0.without_steps(*from, *count))
            .collect();
        candidates.truncate(slots);
        let results = testbed.run_scripts(&candidates, change).await?;
        let is_removable = |index: usize| results[index].mismatch.is_some();
        let removable: Vec<_> = (0..candidates.len())
            .filter(|index| is_removable(*index))
            .map(|index| ranges[index])
            .collect();
        if removable.is_empty() {
            return Ok(Some(smallest));
        }
        // Each of these ranges can be removed on its own. Find out how many can be removed
        // together.
        let combined = (0..removable.len()).map(|last| {
            let mut shorter = smallest.0.clone();
            let mut removed: Vec<usize> = removable[..=last]
                .iter()
                .flat_map(|(from, count)| *from..from + count)
                .collect();
            removed.sort_unstable();
            removed.dedup();
            for step in removed.into_iter().rev() {
                shorter = shorter.without_steps(step, 1);
            }
            shorter
        });
        let mut combined: Vec<_> = combined.collect();
        combined.sort_by_key(|script| script.steps.len());
        combined.truncate(slots);
        match first_mismatch(testbed, combined, change).await? {
            Some(better) => smallest = better,
            None => return Ok(Some(smallest)),
        }
    }
}

/// Runs the scripts, and returns the first one that causes a mismatch.
async fn first_mismatch(
    testbed: &mut Testbed,
    scripts: Vec<Script>,
    change: PrimaryChange,
) -> Result<Option<(Script, ResponseMismatch)>, String> {
    let results = testbed.run_scripts(&scripts, change).await?;
    let pairs = scripts.into_iter().zip(results);
    Ok(pairs
        .filter_map(|(script, result)| Some((script, result.mismatch?)))
        .next())
}

fn simplified_variants(script: &Script) -> Vec<Script> {
    let mut variants = Vec::new();
    if !script.primary_changes.is_empty() {
        variants.push(Script {
            primary_changes: Vec::new(),
            ..script.clone()
        });
    }
    if script.runs_during_change {
        variants.push(Script {
            runs_during_change: false,
            ..script.clone()
        });
    }
    if script.uses_split_port {
        variants.push(Script {
            uses_split_port: false,
            ..script.clone()
        });
    }
    if script.primary_changes.len() > 1 {
        variants.push(Script {
            primary_changes: script.primary_changes[..1].to_vec(),
            ..script.clone()
        });
    }
    variants
}

/// Returns the step ranges to try removing, as (start, length): single steps first, then larger
/// ranges up to halves.
fn removal_ranges(length: usize) -> Vec<(usize, usize)> {
    let mut ranges = Vec::new();
    let mut size = length / 2;
    while size > 0 {
        ranges.extend(
            (0..length)
                .step_by(size)
                .map(|from| (from, size.min(length - from))),
        );
        size /= 2;
    }
    ranges.reverse();
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_steps_come_first() {
        assert_eq!(
            removal_ranges(4),
            [(3, 1), (2, 1), (1, 1), (0, 1), (2, 2), (0, 2)]
        );
        assert_eq!(removal_ranges(1), []);
    }
}
