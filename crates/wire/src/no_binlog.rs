//! The gRPC errors with which a node reports that it cannot serve the requested binlog.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The gRPC metadata key that carries the machine-readable reason.
const HEADER: &str = "quorate-no-binlog";

/// The reason why a node cannot serve binlog events to a client, such as the binlog archiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoBinlog {
    /// The requested transactions were purged from this node's Raft log. Another node may still
    /// have them.
    Purged,
    /// The node is a witness, which never serves a binlog.
    Witness,
}

impl NoBinlog {
    const ALL: [Self; 2] = [Self::Purged, Self::Witness];

    fn name(self) -> &'static str {
        match self {
            Self::Purged => "purged",
            Self::Witness => "witness",
        }
    }

    /// Returns the status code and the message fragment that released versions send and search for
    /// instead of the metadata key. These fragments must never change.
    fn in_older_programs(self) -> (Code, &'static str) {
        match self {
            Self::Purged => (Code::FailedPrecondition, "no longer has"),
            Self::Witness => (Code::Unavailable, "it has no feed"),
        }
    }

    /// Builds the gRPC status for this reason with the human-readable message `text`. The fragment
    /// that older versions search for is appended if `text` does not contain it.
    #[must_use]
    pub fn to_status(self, text: &str) -> Status {
        let (code, words) = self.in_older_programs();
        let text = match text.contains(words) {
            true => text.to_owned(),
            false => format!("{text} ({words})"),
        };
        let mut status = Status::new(code, text);
        let name = MetadataValue::from_static(self.name());
        status.metadata_mut().insert(HEADER, name);
        status
    }

    /// Extracts the reason from a gRPC status, or returns `None` for any other error.
    #[must_use]
    pub fn of(status: &Status) -> Option<Self> {
        let named = status.metadata().get(HEADER);
        Self::ALL.into_iter().find(|reason| match named {
            Some(name) => name == reason.name(),
            None => {
                let (code, words) = reason.in_older_programs();
                status.code() == code && status.message().contains(words)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_known_whatever_its_text_says() {
        for reason in NoBinlog::ALL {
            let status = reason.to_status("find another one");
            assert_eq!(NoBinlog::of(&status), Some(reason));
            let mut unnamed = status.clone();
            unnamed.metadata_mut().remove(HEADER);
            assert_eq!(NoBinlog::of(&unnamed), Some(reason), "older versions must recognize the reason without the metadata key");
        }
        let named = NoBinlog::Witness.to_status("the cluster no longer has it");
        assert_eq!(NoBinlog::of(&named), Some(NoBinlog::Witness));
        let other = Status::failed_precondition("another cluster");
        assert_eq!(NoBinlog::of(&other), None);
    }

    #[test]
    fn older_programs_are_understood_and_understand() {
        // These are the exact errors that older versions send.
        let purged = Status::failed_precondition(
            "The consumer needs transactions that the cluster no longer has: transactions before log index 7 are no \
             longer in this node's log. Provision it anew from a backup or a clone",
        );
        let witness = Status::unavailable("this node is a witness: it has no feed");
        for (status, reason) in [(purged, NoBinlog::Purged), (witness, NoBinlog::Witness)] {
            assert_eq!(NoBinlog::of(&status), Some(reason));
            let again = reason.to_status(status.message());
            assert_eq!(
                (again.code(), again.message()),
                (status.code(), status.message())
            );
        }
    }
}
