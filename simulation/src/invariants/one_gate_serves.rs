//! Invariant: at any instant, at most one node's gate lets writes through.

use std::time::Duration;

use quorate_types::{Epoch, NodeId};

use crate::invariants::Violation;

#[derive(Default)]
pub(super) struct Watch {
    serving: Option<(NodeId, Epoch)>,
    /// Start of the current write outage. `None` while a gate serves, and before the first one has.
    none_since: Option<Duration>,
    pauses: Vec<Duration>,
}

impl Watch {
    /// Checks that at most one gate serves, and records outages. Returns a trace line if the
    /// serving gate changed.
    pub(super) fn look(
        &mut self,
        serving: &[(NodeId, Epoch)],
        now: Duration,
    ) -> Result<Option<String>, Violation> {
        if let [(a, one), (b, other), ..] = serving {
            return Err(Violation(format!(
                "split brain: the gates of node {a} (epoch {one}) and node {b} (epoch {other}) \
                 both serve at {now:?}"
            )));
        }
        let next = serving.first().copied();
        if next == self.serving {
            return Ok(None);
        }
        match (self.serving, next) {
            (Some(_), None) => self.none_since = Some(now),
            (None, Some(_)) => {
                let since = self.none_since.take();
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
