//! Queries the donor to determine which transactions a clone contains.
//!
//! The copy's own `gtid_executed` may be incomplete: a statement that changed nothing records its
//! GTID only in the donor's binlog, which is not copied.

use quorate_mysqld::{AdminSession, CLONE_USER};
use quorate_net::Net;
use quorate_types::{GtidSet, Secret, SourceLogin};

use crate::core::jobs::{CloneError, JobError};

/// The donor's replication state, sampled before or after its data is copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DonorReplicationState {
    pub(super) executed: GtidSet,
    pub(super) purged: GtidSet,
    /// Whether the donor may have committed out of log order. That is the case for a replica set up
    /// by an older release, which does not log the transactions that it applies.
    pub(super) is_unordered: bool,
    /// MySQL clones only between servers with the same `collation_server`.
    pub(super) collation: Option<String>,
}

impl DonorReplicationState {
    /// Queries the donor through the tunnel on loopback `port`, using the clone account.
    pub(super) async fn query(
        net: &impl Net,
        port: u16,
        password: &Secret,
    ) -> Result<Self, JobError> {
        let login = SourceLogin {
            user: CLONE_USER.to_owned(),
            password: password.clone(),
            ..SourceLogin::default()
        };
        let mut session = AdminSession::connect_to_tunnel(net, port, &login).await?;
        let executed = session.gtid_executed().await?;
        let logs_applied = session.logs_replica_updates().await?;
        let is_replica = session.is_read_only().await?;
        Ok(Self {
            executed,
            purged: session.gtid_purged().await?,
            is_unordered: is_replica && !logs_applied,
            collation: session.global_variables().await?.remove("collation_server"),
        })
    }

    /// Returns the transactions that the copy is known to have executed. Any further ones were
    /// committed in log order. `copy_executed` is the copy's `gtid_executed`; `self` was sampled before the
    /// copy and `after` after it.
    pub(super) fn executed_by_copy(
        self,
        after: &Self,
        copy_executed: &GtidSet,
    ) -> Result<GtidSet, JobError> {
        if self.is_unordered != after.is_unordered {
            return Err(CloneError::DonorRoleChanged.into());
        }
        let mut executed = self.executed;
        if self.is_unordered {
            // Such a replica records every executed statement in `gtid_executed`.
            executed.union(copy_executed);
        }
        Ok(executed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::set;

    fn donor(intervals: &str, is_unordered: bool) -> DonorReplicationState {
        DonorReplicationState {
            collation: None,
            executed: set(intervals),
            purged: GtidSet::new(),
            is_unordered,
        }
    }

    #[test]
    fn unordered_donor_does_not_imply_earlier_gtids() {
        let copy_executed = set("1-4:6-9");
        let ordered = donor("1-6", false).executed_by_copy(&donor("1-10", false), &copy_executed);
        assert_eq!(
            ordered.unwrap(),
            set("1-6"),
            "7 to 9 were committed in log order"
        );
        let unordered =
            donor("1-4:6", true).executed_by_copy(&donor("1-4:6-10", true), &copy_executed);
        assert_eq!(unordered.unwrap(), set("1-4:6-9"), "5 is missing");
        let promoted = donor("1-6", true).executed_by_copy(&donor("1-10", false), &copy_executed);
        assert!(matches!(
            promoted,
            Err(JobError::Clone(CloneError::DonorRoleChanged))
        ));
    }
}
