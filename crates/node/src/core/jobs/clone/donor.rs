//! Queries the donor to determine which transactions a clone contains.
//!
//! The copy's own `gtid_executed` may be incomplete: a statement that changed nothing records its
//! GTID only in the donor's binlog, which is not copied.

use quorate_mysqld::{AdminSession, CLONE_USER};
use quorate_net::Net;
use quorate_types::{GtidSet, Secret, SourceLogin};

use crate::core::jobs::JobError;

/// The donor's replication state, sampled before its data is copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DonorReplicationState {
    /// The copy has executed these transactions. Any further ones were committed in log order.
    pub(super) executed: GtidSet,
    pub(super) purged: GtidSet,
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
        Ok(Self {
            executed,
            purged: session.gtid_purged().await?,
            collation: session.global_variables().await?.remove("collation_server"),
        })
    }
}
