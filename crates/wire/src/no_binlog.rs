//! The gRPC errors with which a node reports that it cannot serve the requested binlog.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The gRPC metadata key that carries the machine-readable reason.
const REASON_METADATA_KEY: &str = "quorate-no-binlog";

/// The reason why a node cannot serve binlog events to a client, such as the binlog archiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinlogUnavailableReason {
    /// The requested transactions were purged from this node's Raft log. Another node may still
    /// have them.
    Purged,
    /// The node is a witness, which never serves a binlog.
    Witness,
}

impl BinlogUnavailableReason {
    const ALL: [Self; 2] = [Self::Purged, Self::Witness];

    fn name(self) -> &'static str {
        match self {
            Self::Purged => "purged",
            Self::Witness => "witness",
        }
    }

    /// Builds the gRPC status for this reason with the human-readable message `text`.
    #[must_use]
    pub fn to_status(self, text: &str) -> Status {
        let code = match self {
            Self::Purged => Code::FailedPrecondition,
            Self::Witness => Code::Unavailable,
        };
        let mut status = Status::new(code, text);
        let name = MetadataValue::from_static(self.name());
        status.metadata_mut().insert(REASON_METADATA_KEY, name);
        status
    }

    /// Extracts the reason from a gRPC status, or returns `None` for any other error.
    #[must_use]
    pub fn from_status(status: &Status) -> Option<Self> {
        let name = status.metadata().get(REASON_METADATA_KEY)?;
        Self::ALL.into_iter().find(|reason| name == reason.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_reason_regardless_of_message() {
        for reason in BinlogUnavailableReason::ALL {
            let status = reason.to_status("find another one");
            assert_eq!(BinlogUnavailableReason::from_status(&status), Some(reason));
        }
        let other = Status::failed_precondition("another cluster");
        assert_eq!(BinlogUnavailableReason::from_status(&other), None);
    }
}
