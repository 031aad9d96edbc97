//! Safety rules that the simulation can disable one at a time, to prove that its checks detect the
//! resulting failure (mutation testing).

use std::cell::Cell;
use std::marker::PhantomData;

thread_local! {
    static DISABLED_RULE: Cell<Option<Rule>> = const { Cell::new(None) };
}

/// A safety rule of the protocol that the simulation can disable, to show that its checks detect
/// the violation. No user input or configuration can disable a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A commit is acknowledged only when its transaction is accepted, not when it is captured.
    AckAfterAcceptance,
    /// A server is read-only from its start until it is promoted.
    ReadOnlyUntilPromoted,
    /// A server is promoted only after it has executed all accepted transactions.
    CatchUpBeforePromotion,
    /// Commits on the primary wait for their semi-sync ACK.
    CommitsWait,
    /// During demotion, writes stop before the epoch ends and before semi-sync is switched off.
    WritesEndBeforeTheEpoch,
    /// The gate forwards no request after its lease has expired.
    GateNeedsLease,
    /// After a lost lease is regained, new sessions wait until the sessions that were lost with it
    /// can no longer commit.
    LostSessionsEndFirst,
    /// The gate closes and its lease ends before Raft leadership is transferred.
    GateClosesBeforeTransfer,
    /// The epoch ends when capture stops.
    EpochEndsWithCapture,
    /// A restarted node adopts a running mysqld only if it is a read-only replica.
    AdoptOnlyReplicas,
    /// Semi-sync is switched off on a demoted server, because its applier must commit without
    /// waiting for an ACK.
    ReplicasDoNotWait,
    /// Only a transaction that commits in log order proves that a server has executed all earlier
    /// transactions.
    OnlyTurnsProve,
    /// A server with errant transactions, which were never accepted, is cloned.
    ErrantIsCloned,
    /// A restarted node neither votes nor stands for election for one lease duration.
    SitOutTheLease,
    /// A node stands for election only if its log lists its current Raft directory as a member.
    OnlyMembersStand,
    /// A node whose Raft directory is older than its peers remember does not vote or count towards
    /// a quorum.
    OldFoldersCountForNothing,
    /// The fragments of an incomplete transaction are dropped when their epoch ends.
    PartsEndWithTheEpoch,
    /// A transaction is accepted only during the epoch in which it was captured.
    EpochOfTheCapture,
    /// Transactions are accepted in the order of the primary's binlog, without gaps.
    OrderOfTheBinlog,
    /// A GTID is accepted at most once.
    GtidOnce,
    /// Rejected transactions are not indexed, so no reader can see them.
    OnlyAcceptedIsIndexed,
    /// A node applies and serves only committed log entries, not all entries that it has received.
    ApplyWhatIsCommitted,
    /// A Raft snapshot includes the set of accepted GTIDs.
    SnapshotHasTheSet,
    /// A transaction is purged from the log only after f + 1 servers have executed it, where f is
    /// the number of tolerated failures.
    PurgeNeedsCopies,
    /// A server's copy of a transaction counts for purging only once it is synced to disk.
    PurgeNeedsDurableCopies,
    /// A commit whose response was lost is reported as rolled back only if the log does not contain
    /// it.
    LostCommitsAreLookedUp,
    /// A server whose GTID set has shrunk is cloned, and gets no transactions until then.
    GtidsOnlyGrow,
    /// The primary's gate forwards a response only if mysqld was recently known not to be shutting down.
    ResponsesNeedPing,
    /// A leader waits briefly for a replica that has just become unhealthy, before it transfers leadership.
    LeaderWaitsForItsReplica,
    /// A leader whose mysqld is down transfers leadership only to a node that has its whole log.
    SuccessorNeedsTheLog,
    /// That leader stops waiting for a node that receives none of its entries.
    StalledLogEndsTheWait,
    /// After error 1213, the statements of a lost transaction are refused until the client ends it.
    LostTransactionsAreRefused,
    /// A `COMMIT` that has failed also fails if the client repeats it.
    FailedCommitsStayFailed,
    /// A statement is retried on another server only if its transaction has no earlier statement.
    OnlyFirstStatementsAreRetried,
    /// A statement is sent to at most two servers.
    StatementsAreRetriedOnce,
    /// A server whose data is known to differ from the primary's is not promoted.
    MarkedIsNotPromoted,
}

impl Rule {
    /// Returns whether the rule is enforced. This is always true, except in a simulation that has
    /// disabled it.
    #[must_use]
    pub fn holds(self) -> bool {
        DISABLED_RULE.get() != Some(self)
    }

    /// Disables this rule, and only this one, on the current thread until the guard is dropped.
    /// That suffices because the simulation runs an entire cluster on one thread. Only the
    /// simulation and tests call this.
    pub fn leave_out(self) -> DisabledSafetyRuleGuard {
        DisabledSafetyRuleGuard {
            previous: DISABLED_RULE.replace(Some(self)),
            not_send: PhantomData,
        }
    }
}

/// A guard that keeps a safety rule disabled on the current thread until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct DisabledSafetyRuleGuard {
    previous: Option<Rule>,
    not_send: PhantomData<*const ()>,
}

impl Drop for DisabledSafetyRuleGuard {
    fn drop(&mut self) {
        DISABLED_RULE.set(self.previous);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disables_rule_on_one_thread_until_guard_drops() {
        let guard = Rule::GtidOnce.leave_out();
        assert!(!Rule::GtidOnce.holds());
        assert!(Rule::CommitsWait.holds());
        std::thread::scope(|scope| {
            scope.spawn(|| assert!(Rule::GtidOnce.holds()));
        });
        drop(guard);
        assert!(Rule::GtidOnce.holds());
    }
}
