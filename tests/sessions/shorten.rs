//! Minimizes a script that causes a mismatch. Many candidates run concurrently, because each
//! primary change takes seconds.

use crate::play::{Change, Difference, Game};
use crate::script::Script;

/// Returns the shortest script found that still causes a mismatch, together with that mismatch.
/// Returns `None` if it cannot be reproduced.
pub(crate) async fn shorten(
    game: &mut Game,
    script: &Script,
    change: Change,
) -> Result<Option<(Script, Difference)>, String> {
    let places = game.last.len();
    let again = vec![script.clone(); places.min(8)];
    let Some(mut found) = first(game, again, change).await? else {
        return Ok(None);
    };
    // Try simpler session options before removing steps.
    for simpler in simpler(&found.0) {
        if let Some(better) = first(game, vec![simpler; 4], change).await? {
            found = better;
        }
    }
    loop {
        // Steps after the mismatch are irrelevant.
        if let Some(step) = found.1.step {
            let length = found.0.steps.len();
            found.0 = found.0.without(step + 1, length - step - 1);
        }
        let pieces = pieces(found.0.steps.len());
        let mut without: Vec<_> = pieces
            .iter()
            .map(|(from, count)| found.0.without(*from, *count))
            .collect();
        without.truncate(places);
        let verdicts = game.play(&without, change).await?;
        let is_needless = |index: usize| verdicts[index].difference.is_some();
        let needless: Vec<_> = (0..without.len())
            .filter(|index| is_needless(*index))
            .map(|index| pieces[index])
            .collect();
        if needless.is_empty() {
            return Ok(Some(found));
        }
        // Each of these ranges can be removed on its own. Find out how many can be removed
        // together.
        let together = (0..needless.len()).map(|last| {
            let mut less = found.0.clone();
            let mut gone: Vec<usize> = needless[..=last]
                .iter()
                .flat_map(|(from, count)| *from..from + count)
                .collect();
            gone.sort_unstable();
            gone.dedup();
            for step in gone.into_iter().rev() {
                less = less.without(step, 1);
            }
            less
        });
        let mut together: Vec<_> = together.collect();
        together.sort_by_key(|script| script.steps.len());
        together.truncate(places);
        match first(game, together, change).await? {
            Some(better) => found = better,
            None => return Ok(Some(found)),
        }
    }
}

/// Runs the scripts, and returns the first one that causes a mismatch.
async fn first(
    game: &mut Game,
    scripts: Vec<Script>,
    change: Change,
) -> Result<Option<(Script, Difference)>, String> {
    let verdicts = game.play(&scripts, change).await?;
    let found = scripts.into_iter().zip(verdicts);
    Ok(found
        .filter_map(|(script, verdict)| Some((script, verdict.difference?)))
        .next())
}

fn simpler(script: &Script) -> Vec<Script> {
    let mut simpler = Vec::new();
    if !script.changes.is_empty() {
        simpler.push(Script {
            changes: Vec::new(),
            ..script.clone()
        });
    }
    if script.is_restless {
        simpler.push(Script {
            is_restless: false,
            ..script.clone()
        });
    }
    if script.is_split {
        simpler.push(Script {
            is_split: false,
            ..script.clone()
        });
    }
    if script.changes.len() > 1 {
        simpler.push(Script {
            changes: script.changes[..1].to_vec(),
            ..script.clone()
        });
    }
    simpler
}

/// Returns the step ranges to try removing, as (start, length): single steps first, then larger
/// ranges up to halves.
fn pieces(length: usize) -> Vec<(usize, usize)> {
    let mut pieces = Vec::new();
    let mut size = length / 2;
    while size > 0 {
        pieces.extend(
            (0..length)
                .step_by(size)
                .map(|from| (from, size.min(length - from))),
        );
        size /= 2;
    }
    pieces.reverse();
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_steps_come_first() {
        assert_eq!(pieces(4), [(3, 1), (2, 1), (1, 1), (0, 1), (2, 2), (0, 2)]);
        assert_eq!(pieces(1), []);
    }
}
