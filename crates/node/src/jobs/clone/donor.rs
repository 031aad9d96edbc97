//! What a donor says of itself. The copy's engine alone does not tell: a statement that changed nothing
//! leaves its GTID in the donor's binlog, which is not copied.

use quorate_mysql_wire::ConnectOptions;
use quorate_mysqld::{CLONE_USER, Session};
use quorate_net::{Endpoint, Net};
use quorate_types::{GtidSet, Secret};

use crate::jobs::JobError;

/// A donor, as it was before or after its data were copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Donor {
    pub(super) executed: GtidSet,
    /// It has not committed in the log's order: it is a replica that logs nothing, of an earlier program.
    pub(super) is_unordered: bool,
}

impl Donor {
    /// Asks the server at `port` of loopback, as the clone does.
    pub(super) async fn ask(
        net: &impl Net,
        port: u16,
        password: &Secret,
    ) -> Result<Self, JobError> {
        let options = ConnectOptions {
            user: CLONE_USER.to_owned(),
            password: password.clone(),
            ..ConnectOptions::default()
        };
        let endpoint = Endpoint::Tcp(format!("127.0.0.1:{port}"));
        let mut session = Session::open(net, &endpoint, &options).await?;
        let executed = session.gtid_executed().await?;
        let logs = session.logs_applied().await?;
        let is_replica = session.is_read_only().await?;
        Ok(Self {
            executed,
            is_unordered: is_replica && !logs,
        })
    }

    /// What a copy has executed of which its engine names `named`, and beyond which it is in the log's
    /// order. `self` was asked before the copy, `after` behind it.
    pub(super) fn executed_by_copy(self, after: &Self, named: &GtidSet) -> Result<GtidSet, String> {
        if self.is_unordered != after.is_unordered {
            return Err("the donor's role changed meanwhile".to_owned());
        }
        let mut executed = self.executed;
        if self.is_unordered {
            // Such a replica names each statement that it executed.
            executed.union(named);
        }
        Ok(executed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::set;

    fn donor(intervals: &str, is_unordered: bool) -> Donor {
        Donor {
            executed: set(intervals),
            is_unordered,
        }
    }

    #[test]
    fn what_an_unordered_donor_named_early_proves_nothing_before_it() {
        let named = set("1-4:6-9");
        let ordered = donor("1-6", false).executed_by_copy(&donor("1-10", false), &named);
        assert_eq!(ordered, Ok(set("1-6")), "7 to 9 came in their order");
        let unordered = donor("1-4:6", true).executed_by_copy(&donor("1-4:6-10", true), &named);
        assert_eq!(unordered, Ok(set("1-4:6-9")), "5 is missing");
        let promoted = donor("1-6", true).executed_by_copy(&donor("1-10", false), &named);
        assert!(promoted.is_err());
    }
}
