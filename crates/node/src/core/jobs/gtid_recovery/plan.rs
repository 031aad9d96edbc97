//! Decides, without any I/O, how to correct the GTIDs of a server, or that it must be cloned.
//!
//! A statement that changes nothing, such as `DROP TABLE IF EXISTS` for a missing table, records
//! its GTID only in the binlog. After a restart without that binlog it is *unrecorded*. The feed
//! would resend it after later transactions, and it could drop a table that was created since.

use std::sync::Arc;

use quorate_binlog::StorageEngineWriteKind;
use quorate_types::{AcceptedTransaction, Gtid, GtidSet, Rule, Uuid};

use crate::core::jobs::error::MustCloneReason;

/// The state of a running server, its marker, its binlog and the Raft log.
#[derive(Debug, Default)]
pub(super) struct GtidFacts {
    pub(super) server_uuid: Uuid,
    /// False if mysqld was adopted.
    pub(super) started: bool,
    /// `gtid_executed` before the read index was obtained. Only this set can be validated (A23).
    pub(super) executed_at_first: GtidSet,
    /// The latest value of `gtid_executed`.
    pub(super) executed: GtidSet,
    pub(super) accepted: Arc<GtidSet>,
    /// The server had executed this set, and has committed in log order since then. `None` if it
    /// last ran under an older release, whose replicas record some statements out of order.
    pub(super) marker_executed: Option<GtidSet>,
    /// The server's own transactions that it was missing when it last started to replicate.
    pub(super) marker_missing_own: GtidSet,
    /// The local transactions that change no data.
    pub(super) inert: GtidSet,
    /// The transactions in the binlogs that repairs discarded.
    pub(super) logged: GtidSet,
    /// The row and XA transactions among `logged`.
    pub(super) logged_writes: GtidSet,
    /// The accepted GTIDs that a client on the socket has already reused for local statements.
    pub(super) reused: GtidSet,
    /// The gaps in `executed`, in log order.
    pub(super) gaps: Vec<GtidGap>,
    /// The gaps whose transactions were purged from the log.
    pub(super) purged_gaps: GtidSet,
    /// Whether another node has a healthy server to clone from.
    pub(super) has_donor: bool,
}

/// An accepted transaction that is missing from `gtid_executed`, although the marker lists it or
/// the server has committed a later one in log order.
#[derive(Clone, Copy, Debug)]
pub(super) struct GtidGap {
    pub(super) gtid: Gtid,
    write_kind: StorageEngineWriteKind,
}

impl GtidGap {
    pub(super) fn new(transaction: &AcceptedTransaction) -> Self {
        let write_kind = match transaction {
            AcceptedTransaction::Complete(txn) => StorageEngineWriteKind::from_events(&txn.events),
            AcceptedTransaction::Fragmented(_) => StorageEngineWriteKind::Rows,
        };
        let gtid = transaction.gtid();
        Self { gtid, write_kind }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum GtidGapStatus {
    Executed,
    /// Not executed. The feed will deliver it.
    Missing,
    /// Cannot be determined, so the server must be cloned.
    Unknown,
}

/// The changes after which the server may replicate.
#[derive(Debug)]
pub(super) struct GtidRecoveryPlan {
    /// The executed transactions to add to `gtid_executed`.
    pub(super) unrecorded: GtidSet,
    /// The server's own accepted transactions whose GTIDs it can reuse, to store in the marker.
    pub(super) missing_own: GtidSet,
}

pub(super) fn plan(facts: &GtidFacts) -> Result<GtidRecoveryPlan, MustCloneReason> {
    facts.check_errant()?;
    // A GTID that a restarted server was missing before and has now must have been in the binlog
    // that the repair scanned. Otherwise a local statement may have reused it, and a power loss may
    // have removed that statement from the binlog.
    let missing_before = &facts.marker_missing_own;
    let arrived = missing_before.intersection(&facts.executed_at_first);
    let unproven = arrived.difference(&facts.logged);
    if facts.started && !unproven.is_empty() {
        return Err(MustCloneReason::PossiblyReusedGtids(unproven));
    }
    let unrecorded = facts.unrecorded()?;
    let mut present = facts.executed.clone();
    present.union(&unrecorded);
    let present = present.difference(&facts.reused);
    let mut missing_own = originated_on(facts.server_uuid, &facts.accepted.difference(&present));
    if !facts.started {
        missing_own.union(missing_before);
    }
    Ok(GtidRecoveryPlan {
        unrecorded,
        missing_own,
    })
}

impl GtidFacts {
    /// Fails if the server has executed a transaction that is neither accepted nor inert.
    pub(super) fn check_errant(&self) -> Result<(), MustCloneReason> {
        let unaccepted = self.executed_at_first.difference(&self.accepted);
        let errant = unaccepted.difference(&self.inert);
        if !errant.is_empty() && Rule::ErrantIsCloned.holds() {
            return Err(MustCloneReason::Errant(errant));
        }
        Ok(())
    }

    pub(super) fn gap_status(&self, gap: GtidGap) -> GtidGapStatus {
        let is_ordered = self.marker_executed.is_some();
        let is_own = gap.gtid.source.uuid == self.server_uuid;
        match gap.write_kind {
            // Row changes are always committed together with their GTID, so this server's data is
            // inconsistent.
            StorageEngineWriteKind::Rows if is_ordered => GtidGapStatus::Unknown,
            StorageEngineWriteKind::Rows | StorageEngineWriteKind::Xa => GtidGapStatus::Missing,
            _ if is_ordered || self.logged.contains(gap.gtid) => GtidGapStatus::Executed,
            // A power loss may have truncated the binlog.
            _ if is_own => GtidGapStatus::Unknown,
            // A replica of the older release records everything that it executed.
            _ => GtidGapStatus::Missing,
        }
    }

    fn unrecorded(&self) -> Result<GtidSet, MustCloneReason> {
        let mut unrecorded = self.purged_gaps.clone();
        for gap in &self.gaps {
            match self.gap_status(*gap) {
                GtidGapStatus::Executed => drop(unrecorded.insert(gap.gtid)),
                GtidGapStatus::Missing => {}
                GtidGapStatus::Unknown => {
                    return Err(MustCloneReason::Gap(GtidSet::from_iter([gap.gtid])));
                }
            }
        }
        let doubtful = self.doubtful_purged_gaps();
        if !doubtful.is_empty() {
            return Err(MustCloneReason::Gap(doubtful));
        }
        Ok(unrecorded)
    }

    /// Returns the purged gaps that must not count as executed. A crash can lose an XA transaction
    /// and keep later ones, and only the server's binlog still shows what a purged gap was.
    fn doubtful_purged_gaps(&self) -> GtidSet {
        let mut doubtful = self.purged_gaps.intersection(&self.logged_writes);
        let unlogged = self.purged_gaps.difference(&self.logged);
        match &self.marker_executed {
            None => doubtful.union(&unlogged),
            Some(executed) if self.has_donor => doubtful.union(&unlogged.difference(executed)),
            // A power loss can leave all servers with the same gap and without its binlog events.
            // If all of them waited for a clone, the cluster would stay down.
            Some(_) => {}
        }
        doubtful
    }
}

/// Returns the part of `gtids` that has the given server UUID.
pub(super) fn originated_on(server_uuid: Uuid, gtids: &GtidSet) -> GtidSet {
    let mut own = GtidSet::new();
    for (source, interval) in gtids.iter() {
        if source.uuid == server_uuid {
            own.insert_interval(source, interval);
        }
    }
    own
}

#[cfg(test)]
mod tests;
