//! The state spaces that the model checker explores, with all rules enabled and for each disabled
//! rule.

use std::fmt;

use super::{DisabledRule, Faults};

/// Limits of one model checker run. A two-node model has an implicit third node that only votes.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Number of nodes, 2 or 3.
    pub nodes: u8,
    pub faults: Faults,
    /// Maximum number of states to store. Each takes about 200 bytes.
    pub states_max: usize,
}

const fn bounds(nodes: u8, faults: Faults) -> Bounds {
    Bounds {
        nodes,
        faults,
        states_max: 40_000_000,
    }
}

const WRITE: Faults = Faults {
    writes: 1,
    crashes: 0,
    elections: 0,
    captures: 0,
    refusals: 0,
    orders: 0,
    errant: 0,
    delays: 0,
    named: 0,
};
const TWO_WRITES: Faults = Faults { writes: 2, ..WRITE };
const CRASH: Faults = Faults {
    crashes: 1,
    ..WRITE
};
const ELECTION: Faults = Faults {
    elections: 1,
    ..WRITE
};
const CAPTURE_LOSS: Faults = Faults {
    captures: 1,
    ..WRITE
};
const REFUSAL: Faults = Faults {
    refusals: 1,
    ..TWO_WRITES
};
const TRANSFER: Faults = Faults { orders: 1, ..WRITE };
const ERRANT: Faults = Faults { errant: 1, ..WRITE };
const DELAY: Faults = Faults { delays: 1, ..CRASH };
const DELAY_TWO_WRITES: Faults = Faults { writes: 2, ..DELAY };
const FOREIGN_GTID: Faults = Faults { named: 1, ..CRASH };
const CRASH_AND_ELECTION: Faults = Faults {
    elections: 1,
    ..CRASH
};

/// Small state spaces that take seconds in total, and are checked for every change.
pub const SMALL: &[Bounds] = &[
    bounds(2, CRASH_AND_ELECTION),
    bounds(2, Faults { writes: 2, ..CRASH }),
    bounds(
        2,
        Faults {
            writes: 2,
            ..ELECTION
        },
    ),
    bounds(
        2,
        Faults {
            captures: 1,
            ..CRASH
        },
    ),
    bounds(
        2,
        Faults {
            refusals: 2,
            writes: 3,
            ..WRITE
        },
    ),
    bounds(2, TRANSFER),
    bounds(2, Faults { errant: 1, ..CRASH }),
    bounds(2, DELAY_TWO_WRITES),
    bounds(
        2,
        Faults {
            delays: 1,
            ..FOREIGN_GTID
        },
    ),
];

/// Large state spaces that take minutes and gigabytes of memory.
pub const LARGE: &[Bounds] = &[
    bounds(
        2,
        Faults {
            captures: 1,
            ..CRASH_AND_ELECTION
        },
    ),
    bounds(
        2,
        Faults {
            writes: 2,
            ..CRASH_AND_ELECTION
        },
    ),
    bounds(
        2,
        Faults {
            delays: 1,
            ..CRASH_AND_ELECTION
        },
    ),
    bounds(
        2,
        Faults {
            crashes: 2,
            ..WRITE
        },
    ),
    bounds(
        2,
        Faults {
            elections: 2,
            ..WRITE
        },
    ),
    bounds(
        2,
        Faults {
            elections: 1,
            ..TRANSFER
        },
    ),
    bounds(3, CRASH),
    bounds(3, ELECTION),
];

/// Each rule that can be disabled, with bounds within which the checker then finds a
/// counterexample.
pub const DISABLED_RULE_CASES: &[(DisabledRule, Bounds)] = &[
    (DisabledRule::AcceptsAnyEpoch, bounds(2, DELAY_TWO_WRITES)),
    (DisabledRule::AcceptsAnyOrder, bounds(2, REFUSAL)),
    (DisabledRule::AckAfterAcceptance, bounds(2, WRITE)),
    (DisabledRule::CommitsWait, bounds(2, WRITE)),
    (DisabledRule::CatchUpBeforePromotion, bounds(2, CRASH)),
    (DisabledRule::EqualBeforePromotion, bounds(2, ERRANT)),
    (DisabledRule::MarkerBeforeWrites, bounds(2, CRASH)),
    (DisabledRule::NewLeaderEndsTheEpoch, bounds(2, CRASH)),
    (DisabledRule::WritesEndBeforeTheEpoch, bounds(2, ELECTION)),
    (DisabledRule::ReplicasDoNotWait, bounds(2, ELECTION)),
    (DisabledRule::EpochEndsWithCapture, bounds(2, CAPTURE_LOSS)),
    (DisabledRule::GateNeedsLease, bounds(2, ELECTION)),
    (DisabledRule::AdoptOnlyReplicas, bounds(2, CRASH)),
    (DisabledRule::Cut, bounds(2, CRASH)),
    (DisabledRule::ChecksumsAreCompared, bounds(2, FOREIGN_GTID)),
    (DisabledRule::RepairAsksForAReadIndex, bounds(2, CRASH)),
    (DisabledRule::RepairWaitsForTheEpochsEnd, bounds(2, CRASH)),
    (DisabledRule::KillNotTerminate, bounds(2, CRASH)),
    (DisabledRule::ErrantIsCloned, bounds(2, ERRANT)),
];

/// The one rule whose removal causes no violation within these bounds, because it is defense in
/// depth. A promoted server has every accepted transaction, so it never reuses an accepted GTID.
pub const REDUNDANT_RULE: (DisabledRule, Bounds) = (
    DisabledRule::AcceptsTwice,
    bounds(
        2,
        Faults {
            delays: 1,
            ..FOREIGN_GTID
        },
    ),
);

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = &self.faults;
        write!(f, "{} nodes", self.nodes)?;
        for (count, label) in [
            (faults.writes, "writes"),
            (faults.crashes, "crashes"),
            (faults.elections, "elections"),
            (faults.captures, "capture disconnects"),
            (faults.refusals, "refused proposals"),
            (faults.orders, "leadership transfers"),
            (faults.errant, "errant transactions"),
            (faults.delays, "delayed proposals"),
            (faults.named, "foreign GTIDs"),
        ] {
            if count > 0 {
                write!(f, ", {count} {label}")?;
            }
        }
        Ok(())
    }
}
