//! Identifiers of nodes, clusters, Raft log entries and epochs.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            pub const ZERO: Self = Self(0);

            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// The id of a cluster node, as set in its config file. Ids start at 1.
    NodeId
}
number! {
    /// A Raft term.
    Term
}
number! {
    /// The index of an entry in the Raft log.
    LogIndex
}

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl std::str::FromStr for $name {
            type Err = std::num::ParseIntError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                u64::from_str_radix(text, 16).map(Self)
            }
        }
    };
}

random_id! {
    /// The random id of a cluster, generated once at bootstrap and checked in every handshake
    /// between nodes.
    ClusterId
}
random_id! {
    /// The random id of a Raft directory, generated when the directory is created. A node with a
    /// different incarnation counts as a different member.
    Incarnation
}

impl ClusterId {
    /// The XOR of the two halves of an id. Without it, a downgrade to 0.5.0 would turn host restrictions off.
    const HOSTS_MARK: u64 = 0x686f_7374;

    /// Creates an id from 32 of the `random` bits.
    #[must_use]
    pub fn generate(random: u64) -> Self {
        let high = random >> 32;
        Self((high << 32) | (high ^ Self::HOSTS_MARK))
    }
}

/// The identity of a Raft leader. openraft can elect two leaders in one term, so the node id
/// distinguishes and orders them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaderId {
    pub term: Term,
    pub node: NodeId,
}

impl fmt::Display for LeaderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "term {} of node {}", self.term, self.node)
    }
}

/// The permanently unique id of a Raft log entry: the leader that appended it, and its index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    pub leader: LeaderId,
    pub index: LogIndex,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.leader.term, self.index)
    }
}

/// One period in which a particular mysqld process is the primary and capture is attached to it. It
/// is identified by the log id of the `SetPrimary` entry that began it (protocol 3.2), so later
/// epochs compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub LogId);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
