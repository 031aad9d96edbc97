//! The state of a node's Raft directory: intact, an unconfirmed copy, or stale.

/// Whether this node's Raft directory can be trusted to hold every vote and entry that the node has
/// acknowledged.
///
/// The variants are ordered by severity. Their numeric values are stored on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FolderState {
    /// No peer is known to have seen a newer state of this directory.
    #[default]
    Whole = 0,
    /// The directory was copied after a clean shutdown, and too few peers have confirmed that they
    /// know of no newer state.
    Moved = 1,
    /// The directory was copied while in use or after a crash, and too few peers have confirmed
    /// that they know of no newer state.
    Copied = 2,
    /// A peer has seen a newer state of this directory, so it was restored from an outdated copy.
    Old = 3,
}

impl FolderState {
    /// Returns the reason why the node is excluded from Raft, or `None` if its directory is intact.
    #[must_use]
    pub fn why_out(self) -> Option<&'static str> {
        match self {
            Self::Whole => None,
            Self::Moved | Self::Copied => Some(
                "the node's Raft directory is a copy and may be stale; the node resumes once the \
                 other voters confirm that they know of no newer state",
            ),
            Self::Old => Some(
                "the node's Raft directory was restored from a stale copy; the node rejoins the \
                 cluster once the other nodes have elected a leader",
            ),
        }
    }
}
