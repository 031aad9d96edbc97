//! Classifies the transactions that this node's mysqld executed outside the accepted set (protocol
//! 4.7).
//!
//! They are either inert, like FLUSH and ANALYZE, which change no data, or errant. The module also
//! remembers whether mysqld is known not to have assigned an accepted GTID to one of them.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_mysqld::{BinlogRepairReport, Host, RepairError, find_inert_gtids, remember_inert};
use quorate_types::GtidSet;

use crate::core::server::state::is_same_process;

/// Remembers the mysqld process that passed the check for reused GTIDs (protocol 4.6). It had all
/// of its own transactions by then, so it cannot reuse a GTID later.
pub(crate) struct GtidReuseCheck<P>(Mutex<Option<Arc<P>>>);

impl<P> Default for GtidReuseCheck<P> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<P> GtidReuseCheck<P> {
    /// Returns whether `process` has passed the check. If it has not, it may be missing a
    /// transaction, and so would any copy of it.
    pub(crate) fn is_clean(&self, process: Option<&Arc<P>>) -> bool {
        is_same_process(self.0.lock().as_ref(), process)
    }

    pub(crate) fn record_clean(&self, process: Option<Arc<P>>) {
        *self.0.lock() = process;
    }
}

/// A cache of which unaccepted local transactions are inert and which are errant, so that the
/// binlog is read only for new GTIDs.
#[derive(Debug, Default)]
pub(crate) struct ErrantTransactionClassifier {
    classified: Mutex<LocalGtidClassification>,
    /// Locked while the binlog is searched, because each search rewrites the same summary file.
    search: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct LocalGtidClassification {
    inert: GtidSet,
    errant: GtidSet,
    logged: GtidSet,
    logged_writes: GtidSet,
}

impl ErrantTransactionClassifier {
    /// Clears the classification, because the data directory may be replaced or its binlog
    /// discarded.
    pub(crate) fn reset(&self) {
        let mut classified = self.classified.lock();
        // Keep `logged`: it is the evidence for data left by an older release until a repair has
        // completed.
        (classified.inert, classified.errant) = (GtidSet::new(), GtidSet::new());
    }

    pub(crate) fn record_repair(&self, report: &BinlogRepairReport) {
        let mut classified = self.classified.lock();
        classified.inert.union(&report.inert);
        classified.logged.union(&report.logged);
        classified.logged_writes.union(&report.logged_writes);
    }

    /// Treats these transactions as inert until the next repair, so that the feed serves a server that has them. Only
    /// for a forced recovery, which never ends in service without a repair.
    pub(crate) fn tolerate(&self, gtids: &GtidSet) {
        self.classified.lock().inert.union(gtids);
    }

    /// Returns the GTIDs that were in the binlogs which repairs discarded.
    pub(crate) fn logged(&self) -> GtidSet {
        self.classified.lock().logged.clone()
    }

    /// Returns the row and XA transactions that repairs found in those binlogs.
    pub(crate) fn logged_writes(&self) -> GtidSet {
        self.classified.lock().logged_writes.clone()
    }

    /// Forgets the inert transactions that are no longer in `executed`.
    pub(crate) fn retain(&self, executed: &GtidSet) {
        let mut classified = self.classified.lock();
        classified.inert = classified.inert.intersection(executed);
    }

    /// Returns the inert transactions, for which the feed must not reject the server.
    pub(crate) fn inert(&self) -> GtidSet {
        self.classified.lock().inert.clone()
    }

    /// Returns the errant transactions among `unaccepted`, which the server executed but the log did not
    /// accept.
    pub(crate) async fn errant<H: Host>(
        &self,
        host: &H,
        unaccepted: &GtidSet,
    ) -> Result<GtidSet, RepairError> {
        Ok(unaccepted.difference(&self.classify(host, unaccepted).await?))
    }

    /// Classifies the transactions in `unaccepted` that are new, and returns all inert transactions.
    pub(crate) async fn classify<H: Host>(
        &self,
        host: &H,
        unaccepted: &GtidSet,
    ) -> Result<GtidSet, RepairError> {
        let _searching = self.search.lock().await;
        let unknown = {
            let classified = self.classified.lock();
            unaccepted
                .difference(&classified.inert)
                .difference(&classified.errant)
        };
        if !unknown.is_empty() {
            let inert = find_inert_gtids(host, unknown.clone()).await?;
            if !inert.is_empty() {
                tracing::info!(%inert, "found local transactions that change no data");
                remember_inert(host, inert.clone()).await?;
            }
            let mut classified = self.classified.lock();
            classified.errant.union(&unknown.difference(&inert));
            classified.inert.union(&inert);
        }
        Ok(self.inert())
    }
}
