//! Keeps track of pending consistency checks across failovers and restarts. A node learns them from
//! the primary, from its state file, and from the Raft log.

use std::io::ErrorKind;
use std::sync::Arc;

use quorate_binlog::Recomputed;
use quorate_consensus::write_aside;
use quorate_net::Net;
use quorate_types::{ReadError, chain};

use super::Verifier;
use crate::context::Context;
use crate::findings::Latest;
use crate::findings::due::{Kept, TOLD_AS};
use crate::log::first_events;

const FILE: &str = "to_compare.json";

impl<N: Net> Verifier<N> {
    /// Copies the pending checks from the primary's status. A primary of an older version does not
    /// publish them.
    pub(super) fn hear_the_primary(&self) {
        let (view, own) = (self.context.cluster_view(), self.context.node());
        let primary = view.primary.filter(|id| *id != own);
        let primary = primary.and_then(|id| view.nodes.get(&id));
        let told = primary.and_then(|node| node.settings.get(TOLD_AS));
        if let Some(Ok(told)) = told.map(|told| serde_json::from_str::<Kept>(told)) {
            let due = &self.context.latest.due;
            due.send_modify(|due| due.hear(told, Some(own)));
        }
    }

    /// Scans the log entries that the previous primary has not scanned, and records the statements
    /// that need a check after DDL.
    pub(super) async fn look_back(&self) -> Result<(), String> {
        let due = &self.context.latest.due;
        let last = *self.context.consensus.applied().borrow();
        // The position is unknown if the previous primary failed before publishing it, or runs an
        // older version that does not scan.
        let looked_to = due.borrow().looked_to();
        let looked_to = looked_to.unwrap_or_else(|| self.context.applied_state().purged);
        let note = |_, events: &[u8]| {
            let found = Recomputed::of(events);
            if !found.is_nothing() {
                due.send_modify(|due| due.note(&found));
            }
        };
        match first_events(&self.context.consensus, looked_to.next(), last, note).await {
            Ok(()) => Ok(()),
            Err(ReadError::Purged { .. }) => {
                tracing::warn!(
                    "log entries were purged before they were scanned for DDL; comparing all tables"
                );
                due.send_modify(|due| due.suspect_all());
                Ok(())
            }
            Err(error) => Err(chain(&error)),
        }
    }

    /// Loads the pending checks that this node saved before it restarted, and returns them.
    pub(super) fn load_due(&self) -> Kept {
        let path = self.context.config.dir.join(FILE);
        let kept = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                tracing::warn!(%error, path = %path.display(), "ignoring corrupt file of pending consistency checks");
                Kept::default()
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Kept::default(),
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "failed to read the file of pending consistency checks");
                Kept::default()
            }
        };
        let due = &self.context.latest.due;
        due.send_modify(|due| due.load(kept.clone()));
        kept
    }
}

/// Saves the pending checks in the background, so that a stalled disk blocks nothing else, and
/// returns their current state.
pub(super) fn keep(context: &Arc<Context>) -> Kept {
    let writer = context.clone();
    write_aside(move || keep_now(&writer));
    context.latest.due.borrow().kept()
}

/// Saves the pending checks synchronously. Jobs use this, because they wait for the other files of
/// their mysqld too.
pub(super) fn keep_now(context: &Context) {
    let newest = |latest: &Latest| latest.due.borrow().kept();
    context.keep(FILE, "the pending consistency checks", newest);
}
