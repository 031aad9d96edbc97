//! Transactions that the own server has beyond the accepted set, and that change nothing.

use std::sync::Mutex;

use quorate_mysqld::{Host, RepairError, RepairReport, inert_groups, keep_inert};
use quorate_types::GtidSet;

use crate::lock::lock;

/// What was found out about the server's own transactions, so that its binlog is read only when
/// there is something new.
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
    /// Another data folder, or one that was cut: nothing is known of it.
    pub(crate) fn forget(&self) {
        let mut judged = lock(&self.judged);
        // Data that an earlier program left are judged by it until that came to an end, so `logged` stays.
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

    /// What the binlogs had that the server gave up.
    pub(crate) fn logged(&self) -> GtidSet {
        lock(&self.judged).logged.clone()
    }

    /// The server has no others any more.
    pub(crate) fn retain(&self, executed: &GtidSet) {
        let mut judged = lock(&self.judged);
        judged.inert = judged.inert.intersection(executed);
    }

    /// Those that a feed must not hold against the server.
    pub(crate) fn inert(&self) -> GtidSet {
        lock(&self.judged).inert.clone()
    }

    /// The errant ones among transactions that the server executed and nobody accepted.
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
                tracing::info!(%inert, "the server has transactions of its own that change nothing");
                keep_inert(host, inert.clone()).await?;
            }
            let mut judged = lock(&self.judged);
            judged.errant.union(&unknown.difference(&inert));
            judged.inert.union(&inert);
        }
        Ok(more.difference(&lock(&self.judged).inert))
    }
}
