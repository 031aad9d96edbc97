//! Detects binlog filters and replication filters, which no system variable shows.

use crate::install::version::Version;
use crate::session::admin::{AdminSession, AdminSessionError};
use crate::settings::SettingViolation;

/// The first version with `SHOW BINARY LOG STATUS` and `RESET BINARY LOGS`. Later versions removed the former names.
pub(super) const BINARY_LOG_STATUS_SINCE: Version = Version::new(8, 2, 0);

impl AdminSession {
    /// Returns the first configured binlog or replication filter. With a filter, acknowledged
    /// commits could be missing from other servers.
    pub async fn check_filters(
        &mut self,
        version: Version,
    ) -> Result<Option<SettingViolation>, AdminSessionError> {
        let action = "check for binlog and replication filters";
        let sql = match version >= BINARY_LOG_STATUS_SINCE {
            true => "SHOW BINARY LOG STATUS",
            false => "SHOW MASTER STATUS",
        };
        let status = self.run(action, sql).await?;
        let binlog_filters = [
            ("Binlog_Do_DB", "binlog_do_db"),
            ("Binlog_Ignore_DB", "binlog_ignore_db"),
        ];
        for (column, variable) in binlog_filters {
            let value = status
                .value_by_name(column)
                .filter(|value| !value.is_empty());
            if value.is_some() {
                return Ok(Some(filter_violation(variable, value)));
            }
        }
        let sql = "SELECT CONCAT(FILTER_NAME, ' ', FILTER_RULE) \
                   FROM performance_schema.replication_applier_global_filters \
                   UNION ALL SELECT CONCAT(FILTER_NAME, ' ', FILTER_RULE) \
                   FROM performance_schema.replication_applier_filters \
                   WHERE CHANNEL_NAME = '' AND FILTER_RULE <> '' LIMIT 1";
        let filter = self.run(action, sql).await?.scalar();
        Ok(filter.map(|filter| filter_violation("replication filter", Some(filter))))
    }
}

fn filter_violation(variable: &'static str, value: Option<String>) -> SettingViolation {
    SettingViolation {
        variable,
        value,
        advice:
            "start the server without this filter: filtered changes would not reach all servers"
                .to_owned(),
    }
}
