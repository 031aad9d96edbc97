//! Invariant: at any instant, at most one node's gate lets writes through.

use std::time::Duration;

use quorate_types::{Epoch, NodeId};

use crate::invariants::Violation;

#[derive(Default)]
pub(super) struct SinglePrimaryChecker {
    serving: Option<(NodeId, Epoch)>,
    /// Start of the current write outage. `None` while a gate serves, and before the first one has.
    outage_start: Option<Duration>,
    pauses: Vec<Duration>,
}

impl SinglePrimaryChecker {
    /// Checks that at most one gate serves, and records outages. Returns a trace line if the
    /// serving gate changed.
    pub(super) fn check(
        &mut self,
        serving: &[(NodeId, Epoch)],
        now: Duration,
    ) -> Result<Option<String>, Violation> {
        if let [(a, epoch_a), (b, epoch_b), ..] = serving {
            return Err(Violation(format!(
                "split brain: the gates of node {a} (epoch {epoch_a}) and node {b} (epoch {epoch_b}) \
                 both serve at {now:?}"
            )));
        }
        let next = serving.first().copied();
        if next == self.serving {
            return Ok(None);
        }
        match (self.serving, next) {
            (Some(_), None) => self.outage_start = Some(now),
            (None, Some(_)) => {
                let since = self.outage_start.take();
                self.pauses
                    .extend(since.map(|since| now.saturating_sub(since)));
            }
            _ => {}
        }
        self.serving = next;
        Ok(Some(match next {
            Some((node, epoch)) => format!("n{node} serves epoch {epoch}"),
            None => "no gate serves".to_owned(),
        }))
    }

    pub(super) fn serving(&self) -> Option<NodeId> {
        self.serving.map(|(node, _)| node)
    }

    pub(super) fn pauses(&self) -> &[Duration] {
        &self.pauses
    }
}
