//! The state spaces that the model checker explores, with all rules enabled and for each disabled
//! rule.

use std::fmt;

use super::{Faults, Omission};

/// Limits of one model checker run. A two-node model has an implicit third node that only votes.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Number of nodes, 2 or 3.
    pub nodes: u8,
    pub faults: Faults,
    /// Maximum number of states to store. Each takes about 200 bytes.
    pub states_max: usize,
}

const fn with(nodes: u8, faults: Faults) -> Bounds {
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
const WRITES: Faults = Faults { writes: 2, ..WRITE };
const CRASH: Faults = Faults {
    crashes: 1,
    ..WRITE
};
const ELECTION: Faults = Faults {
    elections: 1,
    ..WRITE
};
const CAPTURE: Faults = Faults {
    captures: 1,
    ..WRITE
};
const REFUSAL: Faults = Faults {
    refusals: 1,
    ..WRITES
};
const ORDER: Faults = Faults { orders: 1, ..WRITE };
const ERRANT: Faults = Faults { errant: 1, ..WRITE };
const DELAY: Faults = Faults { delays: 1, ..CRASH };
const DELAY_OF_TWO: Faults = Faults { writes: 2, ..DELAY };
const NAMED: Faults = Faults { named: 1, ..CRASH };
const BOTH: Faults = Faults {
    elections: 1,
    ..CRASH
};

/// Small state spaces that take seconds in total, and are checked for every change.
pub const SMALL: &[Bounds] = &[
    with(2, BOTH),
    with(2, Faults { writes: 2, ..CRASH }),
    with(
        2,
        Faults {
            writes: 2,
            ..ELECTION
        },
    ),
    with(
        2,
        Faults {
            captures: 1,
            ..CRASH
        },
    ),
    with(
        2,
        Faults {
            refusals: 2,
            writes: 3,
            ..WRITE
        },
    ),
    with(2, ORDER),
    with(2, Faults { errant: 1, ..CRASH }),
    with(2, DELAY_OF_TWO),
    with(2, Faults { delays: 1, ..NAMED }),
];

/// Large state spaces that take minutes and gigabytes of memory.
pub const LARGE: &[Bounds] = &[
    with(
        2,
        Faults {
            captures: 1,
            ..BOTH
        },
    ),
    with(2, Faults { writes: 2, ..BOTH }),
    with(2, Faults { delays: 1, ..BOTH }),
    with(
        2,
        Faults {
            crashes: 2,
            ..WRITE
        },
    ),
    with(
        2,
        Faults {
            elections: 2,
            ..WRITE
        },
    ),
    with(
        2,
        Faults {
            elections: 1,
            ..ORDER
        },
    ),
    with(3, CRASH),
    with(3, ELECTION),
];

/// Each rule that can be disabled, with bounds within which the checker then finds a
/// counterexample.
pub const LEFT_OUT: &[(Omission, Bounds)] = &[
    (Omission::AcceptsAnyEpoch, with(2, DELAY_OF_TWO)),
    (Omission::AcceptsAnyOrder, with(2, REFUSAL)),
    (Omission::AckAfterAcceptance, with(2, WRITE)),
    (Omission::CommitsWait, with(2, WRITE)),
    (Omission::CatchUpBeforePromotion, with(2, CRASH)),
    (Omission::EqualBeforePromotion, with(2, ERRANT)),
    (Omission::MarkerBeforeWrites, with(2, CRASH)),
    (Omission::NewLeaderEndsTheEpoch, with(2, CRASH)),
    (Omission::WritesEndBeforeTheEpoch, with(2, ELECTION)),
    (Omission::ReplicasDoNotWait, with(2, ELECTION)),
    (Omission::EpochEndsWithCapture, with(2, CAPTURE)),
    (Omission::GateNeedsLease, with(2, ELECTION)),
    (Omission::AdoptOnlyReplicas, with(2, CRASH)),
    (Omission::Cut, with(2, CRASH)),
    (Omission::ChecksumsAreCompared, with(2, NAMED)),
    (Omission::RepairAsksForAReadIndex, with(2, CRASH)),
    (Omission::RepairWaitsForTheEpochsEnd, with(2, CRASH)),
    (Omission::KillNotTerminate, with(2, CRASH)),
    (Omission::ErrantIsCloned, with(2, ERRANT)),
];

/// The one rule whose removal causes no violation within these bounds, because it is defense in
/// depth. A promoted server has every accepted transaction, so it never reuses an accepted GTID.
pub const NOT_MISSED: (Omission, Bounds) = (
    Omission::AcceptsTwice,
    with(2, Faults { delays: 1, ..NAMED }),
);

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = &self.faults;
        write!(f, "{} nodes", self.nodes)?;
        for (count, what) in [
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
                write!(f, ", {count} {what}")?;
            }
        }
        Ok(())
    }
}
