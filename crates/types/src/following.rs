//! A cluster that takes its transactions from a source outside of it (protocol 4.13).

use std::fmt;

use crate::secret::Secret;

/// Who writes to a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Writer {
    /// Its clients.
    #[default]
    Clients,
    /// Nobody: writes are about to move elsewhere.
    Nobody,
    /// Nobody, for this reason: the source refused to be followed. Only an operator can tell whether it still has the
    /// same history.
    Halted(String),
    /// The source that it follows. Clients read only.
    Source(Box<SourceLogin>),
}

impl Writer {
    #[must_use]
    pub fn source(&self) -> Option<&SourceLogin> {
        match self {
            Self::Source(source) => Some(source),
            Self::Clients | Self::Nobody | Self::Halted(_) => None,
        }
    }
}

/// The way into a MySQL server, or into the feed of another cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceLogin {
    /// `HOST:PORT` of the same source each. The first one that answers is used.
    pub addresses: Vec<String>,
    pub user: String,
    pub password: Secret,
    /// PEM, as the next two; empty if there is none. Only with it the source's certificate is checked.
    pub ca: String,
    pub certificate: String,
    pub key: Secret,
}

/// How a primary fares whose clients do not write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowingView {
    /// The address that is used; empty if the cluster has no source.
    pub source: String,
    /// Transactions that the source had when it answered last, and that are not accepted.
    pub lag_transactions: u64,
    /// Time since the source was first seen to have one of them, in milliseconds.
    pub lag_ms: u64,
    /// Time since its last answer, or since the first question without one, in milliseconds.
    pub silent_ms: u64,
    /// Why no transaction comes, for people; empty if they do.
    pub trouble: String,
}

/// In one line, for people.
impl fmt::Display for FollowingView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.source.is_empty() {
            write!(f, "it refuses writes, and follows no source")?;
        } else {
            let (source, lag) = (&self.source, self.lag_transactions);
            // Of a source that is silent it is not known what it has.
            let unknown_ms = if self.trouble.is_empty() {
                0
            } else {
                self.silent_ms
            };
            let seconds = self.lag_ms.max(unknown_ms) as f64 / 1000.0;
            let unit = if lag == 1 {
                "transaction"
            } else {
                "transactions"
            };
            write!(
                f,
                "it refuses writes and follows {source}, {lag} {unit} and {seconds:.1} s behind"
            )?;
        }
        match self.trouble.as_str() {
            "" => Ok(()),
            trouble => write!(f, ", but: {trouble}"),
        }
    }
}
