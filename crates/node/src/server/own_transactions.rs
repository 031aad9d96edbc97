//! Classifies the transactions that this node's mysqld executed outside the accepted set (protocol
//! 4.7).
//!
//! They are either inert, like FLUSH and ANALYZE, which change no data, or errant.

use std::sync::Mutex;

use quorate_mysqld::{Host, RepairError, RepairReport, inert_groups, keep_inert};
use quorate_types::GtidSet;

use crate::lock::lock;

/// A cache of which unaccepted local transactions are inert and which are errant, so that the
/// binlog is read only for new GTIDs.
#[derive(Debug, Default)]
pub(crate) struct OwnTransactions {
    judged: Mutex<Judged>,
}

#[derive(Debug, Default)]
struct Judged {
    inert: GtidSet,
    errant: GtidSet,
    logged: GtidSet,
}

impl OwnTransactions {
    /// Clears the classification, because the data directory may be replaced or its binlog
    /// discarded.
    pub(crate) fn forget(&self) {
        let mut judged = lock(&self.judged);
        // Keep `logged`: it is the evidence for data left by an older release until a repair has
        // completed.
        (judged.inert, judged.errant) = (GtidSet::new(), GtidSet::new());
    }

    pub(crate) fn note_repair(&self, report: &RepairReport) {
        let mut judged = lock(&self.judged);
        judged.inert.union(&report.inert);
        judged.logged.union(&report.logged);
    }

    /// Treats these transactions as inert until the next repair, so that the feed serves a server that has them. Only
    /// for a forced recovery, which never ends in service without a repair.
    pub(crate) fn tolerate(&self, gtids: &GtidSet) {
        lock(&self.judged).inert.union(gtids);
    }

    /// Returns the GTIDs that were in the binlogs which repairs discarded.
    pub(crate) fn logged(&self) -> GtidSet {
        lock(&self.judged).logged.clone()
    }

    /// Forgets the inert transactions that are no longer in `executed`.
    pub(crate) fn retain(&self, executed: &GtidSet) {
        let mut judged = lock(&self.judged);
        judged.inert = judged.inert.intersection(executed);
    }

    /// Returns the inert transactions, for which the feed must not reject the server.
    pub(crate) fn inert(&self) -> GtidSet {
        lock(&self.judged).inert.clone()
    }

    /// Returns the errant transactions among `more`, which the server executed but the log did not
    /// accept.
    pub(crate) async fn errant<H: Host>(
        &self,
        host: &H,
        more: &GtidSet,
    ) -> Result<GtidSet, RepairError> {
        let unknown = {
            let judged = lock(&self.judged);
            more.difference(&judged.inert).difference(&judged.errant)
        };
        if !unknown.is_empty() {
            let inert = inert_groups(host, unknown.clone()).await?;
            if !inert.is_empty() {
                tracing::info!(%inert, "found local transactions that change no data");
                keep_inert(host, inert.clone()).await?;
            }
            let mut judged = lock(&self.judged);
            judged.errant.union(&unknown.difference(&inert));
            judged.inert.union(&inert);
        }
        Ok(more.difference(&lock(&self.judged).inert))
    }
}
