//! Detects binlog filters and replication filters, which no system variable shows.

use crate::install::version::Version;
use crate::session::control::{ControlError, Session};
use crate::settings::Finding;

/// The first version with `SHOW BINARY LOG STATUS`. Later versions removed `SHOW MASTER STATUS`.
const BINARY_LOG_STATUS: Version = Version::new(8, 2, 0);

impl Session {
    /// Returns the first configured binlog or replication filter. With a filter, acknowledged
    /// commits could be missing from other servers.
    pub async fn filters(&mut self, version: Version) -> Result<Option<Finding>, ControlError> {
        let what = "check for binlog and replication filters";
        let sql = match version >= BINARY_LOG_STATUS {
            true => "SHOW BINARY LOG STATUS",
            false => "SHOW MASTER STATUS",
        };
        let status = self.run(what, sql).await?;
        let of_the_binlog = [
            ("Binlog_Do_DB", "binlog_do_db"),
            ("Binlog_Ignore_DB", "binlog_ignore_db"),
        ];
        for (column, variable) in of_the_binlog {
            let value = status.named(column).filter(|value| !value.is_empty());
            if value.is_some() {
                return Ok(Some(finding(variable, value)));
            }
        }
        let sql = "SELECT CONCAT(FILTER_NAME, ' ', FILTER_RULE) \
                   FROM performance_schema.replication_applier_global_filters LIMIT 1";
        let filter = self.run(what, sql).await?.scalar();
        Ok(filter.map(|filter| finding("replication filter", Some(filter))))
    }
}

fn finding(variable: &'static str, value: Option<String>) -> Finding {
    Finding {
        variable,
        value,
        advice: "start the server without this filter: filtered changes would not reach all servers".to_owned(),
    }
}
