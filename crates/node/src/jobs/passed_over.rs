//! Restores the GTIDs of accepted transactions that a server executed but that are missing from its
//! `gtid_executed`.
//!
//! A statement that changes nothing, such as `DROP TABLE IF EXISTS` for a missing table, records
//! its GTID only in the binlog. After a restart without that binlog, the feed would resend the
//! statement after later transactions, and it could drop a table that was created in the meantime.

use quorate_binlog::{Trace, is_committed_in_turn};
use quorate_consensus::ReadError;
use quorate_mysqld::{Host, Marker};
use quorate_net::Net;
use quorate_role::Defect;
use quorate_types::{AcceptedTransaction, Gtid, GtidSet, LogIndex, Rule, Uuid, chain};

use super::{JobError, Jobs};
use crate::server::state::ServerState;
use crate::server::taken_gtids;

/// The information used to decide whether a server executed a transaction that is missing from its
/// `gtid_executed`.
#[derive(Clone, Debug)]
enum Evidence {
    /// The server had executed this set, and has committed in log order since then.
    Ordered(GtidSet),
    /// The server last ran under an older release, which kept no such record and whose replicas add
    /// some statements to `gtid_executed` out of order. `gtids` are the transactions that the
    /// server's binlog contained, and `own` is its server UUID.
    Logged { gtids: GtidSet, own: Uuid },
}

/// The status of a transaction that is missing from `gtid_executed` although a later one is
/// present.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Executed,
    /// Not executed. The feed will deliver it.
    Missing,
    /// Cannot be determined, so the server must be cloned.
    Unknown,
}

impl Evidence {
    fn judge(&self, gtid: Gtid, trace: Trace) -> Verdict {
        match (self, trace) {
            (_, Trace::Xa) => Verdict::Missing,
            (Self::Ordered(_), Trace::Unknown) => Verdict::Executed,
            // Row changes are always committed together with their GTID, so this server's data is
            // inconsistent.
            (Self::Ordered(_), Trace::Rows) => Verdict::Unknown,
            (Self::Logged { .. }, Trace::Rows) => Verdict::Missing,
            (Self::Logged { gtids, .. }, Trace::Unknown) if gtids.contains(gtid) => {
                Verdict::Executed
            }
            // A power loss may have truncated the binlog.
            (Self::Logged { own, .. }, Trace::Unknown) if gtid.source.uuid == *own => {
                Verdict::Unknown
            }
            // A replica of the older release records everything that it executed in
            // `gtid_executed`.
            (Self::Logged { .. }, Trace::Unknown) => Verdict::Missing,
        }
    }

    /// Like `judge`, but for transactions that were purged from the log.
    fn judge_purged(&self, gtids: &GtidSet) -> Verdict {
        match self {
            Self::Ordered(_) => Verdict::Executed,
            Self::Logged { gtids: logged, .. } if logged.contains_set(gtids) => Verdict::Executed,
            Self::Logged { .. } => Verdict::Unknown,
        }
    }
}

impl<N: Net, H: Host> Jobs<N, H> {
    /// Adds the executed but unrecorded transactions to the server's `gtid_executed`, then stores
    /// that set in the marker (protocol 4.6). From this point on the server commits in log order.
    pub(super) async fn note_executed(
        &self,
        state: &mut ServerState<N, H>,
        executed: &mut GtidSet,
        own: Uuid,
        started: bool,
    ) -> Result<(), JobError> {
        let marker = self.own_marker(state)?;
        if started {
            self.check_owed(&marker.owed, executed)?;
        }
        let evidence = match &marker.executed {
            Some(known) => Evidence::Ordered(known.clone()),
            None => Evidence::Logged {
                gtids: self.server.own_transactions.logged(),
                own,
            },
        };
        if !self.passed_over(executed, &evidence).await?.is_empty() {
            let session = state.session().await?;
            // An adopted mysqld may be in the middle of applying several transactions.
            session.stop_replication_and_reset().await?;
            *executed = session.gtid_executed().await?;
            let passed = self.passed_over(executed, &evidence).await?;
            if !passed.is_empty() {
                tracing::info!(%passed, "adding executed transactions that are missing from \
                     gtid_executed");
                session.count_as_executed(&passed).await?;
                executed.union(&passed);
            }
        }
        let mut owed = self.owed(state, executed, own).await?;
        if !started {
            owed.union(&marker.owed);
        }
        let noted = Marker { owed, ..marker };
        if !noted.owed.is_empty() {
            // Write this before syncing the engine, which could persist a local statement that
            // reused one of these GTIDs.
            state.host.write_marker(&noted)?;
        }
        // Sync the engine first, so that a power loss cannot lose transactions that the marker
        // lists as executed.
        let synced = state.session().await?.sync_engine().await?;
        state.host.write_marker(&Marker {
            executed: Some(synced),
            ..noted
        })?;
        Ok(())
    }

    /// Returns the accepted transactions that originated on this server and that it is now missing.
    async fn owed(
        &self,
        state: &ServerState<N, H>,
        executed: &GtidSet,
        own: Uuid,
    ) -> Result<GtidSet, JobError> {
        // A client connected directly to the socket may already have run a statement that reused a
        // GTID.
        let taken = taken_gtids::taken(&self.context, &state.host).await;
        let has = executed.difference(&taken.map_err(JobError::Failed)?);
        let lacking = self.context.accepted().difference(&has);
        let mut owed = GtidSet::new();
        for (source, interval) in lacking.iter().filter(|(source, _)| source.uuid == own) {
            owed.insert_interval(source, interval);
        }
        Ok(owed)
    }

    /// Checks a restarted server for GTID reuse. A GTID that it was missing before and has now must
    /// have been in the binlog that the repair scanned. Otherwise a local statement may have reused
    /// it, and a power loss may have removed that statement from the binlog.
    fn check_owed(&self, owed: &GtidSet, executed: &GtidSet) -> Result<(), JobError> {
        let came = owed.intersection(executed);
        let unproven = came.difference(&self.server.own_transactions.logged());
        if unproven.is_empty() {
            return Ok(());
        }
        let why = format!("a local statement on the server may have reused the GTIDs {unproven}");
        Err(JobError::MustClone(Defect::Damaged, why))
    }

    /// Returns the accepted transactions that the server executed but that are missing from
    /// `executed`.
    async fn passed_over(
        &self,
        executed: &GtidSet,
        evidence: &Evidence,
    ) -> Result<GtidSet, JobError> {
        let known = match evidence {
            Evidence::Ordered(known) => known.clone(),
            Evidence::Logged { .. } => GtidSet::new(),
        };
        let log = self.context.consensus.accepted_log();
        let found = log.passed_over(executed, &known, proves_order).await;
        let (mut rest, entries) = found.map_err(unreadable)?;
        let mut passed = GtidSet::new();
        for entry in entries {
            for (gtid, trace) in self.traces(&rest, entry).await? {
                rest = rest.difference(&[gtid].into_iter().collect());
                match evidence.judge(gtid, trace) {
                    Verdict::Executed => drop(passed.insert(gtid)),
                    Verdict::Missing => {}
                    Verdict::Unknown => return Err(lacks(&gtid)),
                }
            }
        }
        match evidence.judge_purged(&rest) {
            _ if rest.is_empty() => {}
            Verdict::Executed => passed.union(&rest),
            Verdict::Missing | Verdict::Unknown => return Err(lacks(&rest)),
        }
        Ok(passed)
    }

    /// Returns the transactions of log entry `entry` that are in `passed`, each with the trace that
    /// it must leave in the storage engine.
    async fn traces(
        &self,
        passed: &GtidSet,
        entry: LogIndex,
    ) -> Result<Vec<(Gtid, Trace)>, JobError> {
        let log = self.context.consensus.accepted_log();
        let transactions = log.read_entry(entry).await.map_err(unreadable)?;
        let passed = transactions
            .into_iter()
            .filter(|one| passed.contains(one.gtid()));
        let trace = |one: AcceptedTransaction| match &one {
            AcceptedTransaction::Whole(whole) => (whole.gtid, Trace::of(&whole.events)),
            AcceptedTransaction::Parts(parts) => (parts.gtid, Trace::Rows),
        };
        Ok(passed.map(trace).collect())
    }
}

/// Returns whether having `transaction` proves that a server executed all earlier ones. Every
/// transaction that could change the effect of an earlier statement does prove it, so returning
/// false for others is harmless.
fn proves_order(transaction: &AcceptedTransaction) -> bool {
    match transaction {
        _ if !Rule::OnlyTurnsProve.holds() => true,
        AcceptedTransaction::Whole(whole) => is_committed_in_turn(&whole.events),
        AcceptedTransaction::Parts(_) => false,
    }
}

fn lacks(gtids: &impl std::fmt::Display) -> JobError {
    let why = format!("the server is missing transactions {gtids} but has later ones");
    JobError::MustClone(Defect::Damaged, why)
}

/// Converts an error from reading the log entries that the server is missing into a job error.
pub(super) fn unreadable(error: ReadError) -> JobError {
    match error {
        ReadError::Purged { .. } => {
            JobError::MustClone(Defect::Behind, format!("the server is too far behind to catch up from the log: {error}"))
        }
        error => JobError::Failed(format!("failed to read the server's missing transactions from \
             the log: {}", chain(&error))),
    }
}
