//! How a node knows what is still to be compared: from the primary, from its own last process, and from the log.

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
    /// A primary of an earlier version says nothing.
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

    /// Finds in the log what was accepted since the primary before looked there.
    pub(super) async fn look_back(&self) -> Result<(), String> {
        let due = &self.context.latest.due;
        let last = *self.context.consensus.applied().borrow();
        // A primary may fail before it has told anybody how far it looked, and older ones look for nothing.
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
                    "the log no longer has what may have to be compared: all tables are"
                );
                due.send_modify(|due| due.suspect_all());
                Ok(())
            }
            Err(error) => Err(chain(&error)),
        }
    }

    /// What the last process of this node knew.
    pub(super) fn load_due(&self) -> Kept {
        let path = self.context.config.dir.join(FILE);
        let kept = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                tracing::warn!(%error, "{} is damaged, and left out", path.display());
                Kept::default()
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Kept::default(),
            Err(error) => {
                tracing::warn!(%error, "{} cannot be read", path.display());
                Kept::default()
            }
        };
        let due = &self.context.latest.due;
        due.send_modify(|due| due.load(kept.clone()));
        kept
    }
}

/// Has the newest written, and returns what this node knows now. A disk that hangs holds up nothing else.
pub(super) fn keep(context: &Arc<Context>) -> Kept {
    let writer = context.clone();
    write_aside(move || keep_now(&writer));
    context.latest.due.borrow().kept()
}

/// The same for a job, which waits for it as for the other files of its server.
pub(super) fn keep_now(context: &Context) {
    let newest = |latest: &Latest| latest.due.borrow().kept();
    context.keep(FILE, "what is to be compared", newest);
}
