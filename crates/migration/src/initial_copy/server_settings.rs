//! The global settings of the two servers that can prevent the initial copy.

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::error::InitialCopyError;

const GIPK_VARIABLE: &str = "show_gipk_in_create_table_and_information_schema";

/// The settings of one server.
pub(crate) struct ServerSettings {
    gtid_mode: String,
    has_binlog: bool,
    logs_rows: bool,
    hides_generated_keys: bool,
    lower_case_table_names: String,
    uses_host_time_zone: bool,
    host_time_zone: String,
    /// A value that identifies the UTC offsets of the host's time zone in January and in July.
    host_utc_offsets: String,
}

impl ServerSettings {
    pub(crate) async fn read(conn: &mut CopyConnection) -> Result<Self, InitialCopyError> {
        let offsets_sql = "SELECT CONCAT(CONVERT_TZ('2026-01-15', 'SYSTEM', '+00:00'), \
                           CONVERT_TZ('2026-07-15', 'SYSTEM', '+00:00'))";
        let format = conn.variable("binlog_format").await?;
        Ok(Self {
            gtid_mode: conn.variable("gtid_mode").await?.unwrap_or_default(),
            has_binlog: conn.variable("log_bin").await?.as_deref() == Some("1"),
            logs_rows: format.is_none_or(|format| format == "ROW"),
            hides_generated_keys: conn.variable(GIPK_VARIABLE).await?.as_deref() == Some("0"),
            lower_case_table_names: conn
                .variable("lower_case_table_names")
                .await?
                .unwrap_or_default(),
            uses_host_time_zone: conn.variable("time_zone").await?.as_deref() == Some("SYSTEM"),
            host_time_zone: conn.variable("system_time_zone").await?.unwrap_or_default(),
            host_utc_offsets: conn
                .query_value("read the system time zone", offsets_sql)
                .await?,
        })
    }

    /// Returns one message for each setting that prevents a copy from this server to `target`.
    pub(crate) fn problems(&self, target: &Self) -> Vec<String> {
        let mut reasons = Vec::new();
        if self.gtid_mode != "ON" {
            reasons.push(format!(
                "The source has gtid_mode={}, but GTIDs are required. On the source, set \
                 enforce_gtid_consistency=ON, then set gtid_mode to OFF_PERMISSIVE, ON_PERMISSIVE and \
                 ON, in this order.",
                self.gtid_mode
            ));
        }
        if !self.has_binlog {
            reasons.push(
                "Binary logging is disabled on the source. Restart it with log_bin enabled."
                    .to_owned(),
            );
        }
        if !self.logs_rows {
            reasons.push(
                "The source does not use row-based logging, so its statements could have different \
                 effects on the follower. Set binlog_format=ROW on the source, and make the \
                 applications reconnect."
                    .to_owned(),
            );
        }
        for (side, settings) in [("source", self), ("target", target)] {
            if settings.hides_generated_keys {
                reasons.push(format!(
                    "The {side} hides generated invisible primary keys. Set {GIPK_VARIABLE}=ON on it."
                ));
            }
        }
        if self.lower_case_table_names != target.lower_case_table_names {
            reasons.push(format!(
                "The source has lower_case_table_names={}, but the target has {}. Configure the \
                 target with the source's value before its first start (mysqld.extra).",
                self.lower_case_table_names, target.lower_case_table_names
            ));
        }
        // For a statement that runs in the time zone SYSTEM, the binlog records only that name, not
        // the actual zone.
        if self.uses_host_time_zone && self.host_utc_offsets != target.host_utc_offsets {
            reasons.push(format!(
                "The source uses its host's time zone ({}), but the target's host has a different \
                 one. Give the target the same time zone (for a cluster, set TZ in the environment of \
                 this command and of the first node), or set time_zone on the source to an offset or a \
                 named zone.",
                self.host_time_zone
            ));
        }
        reasons
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut ServerSettings);

    fn settings(change: Change) -> ServerSettings {
        let mut settings = ServerSettings {
            gtid_mode: "ON".to_owned(),
            has_binlog: true,
            logs_rows: true,
            hides_generated_keys: false,
            lower_case_table_names: "0".to_owned(),
            uses_host_time_zone: true,
            host_time_zone: "UTC".to_owned(),
            host_utc_offsets: "0 0".to_owned(),
        };
        change(&mut settings);
        settings
    }

    #[test]
    fn each_setting_is_reported_for_the_sides_on_which_it_matters() {
        let changes: [(Change, &str, bool); 6] = [
            (|it| it.gtid_mode = "OFF".to_owned(), "gtid_mode=OFF", false),
            (|it| it.has_binlog = false, "log_bin", false),
            (|it| it.logs_rows = false, "binlog_format", false),
            (|it| it.hides_generated_keys = true, GIPK_VARIABLE, true),
            (
                |it| it.lower_case_table_names = "1".to_owned(),
                "lower_case_table_names",
                true,
            ),
            (
                |it| it.host_utc_offsets = "1 2".to_owned(),
                "time_zone",
                true,
            ),
        ];
        for (change, name, matters_on_target) in changes {
            let (changed, usual) = (settings(change), settings(|_| ()));
            let problems = changed.problems(&usual);
            assert!(
                problems.len() == 1 && problems[0].contains(name),
                "{name}: {problems:?}"
            );
            let count = usual.problems(&changed).len();
            assert_eq!(count, usize::from(matters_on_target), "{name}");
        }
    }

    #[test]
    fn host_time_zones_may_differ_if_the_source_does_not_use_its_own() {
        let source = settings(|it| it.uses_host_time_zone = false);
        let target = settings(|it| it.host_utc_offsets = "1 2".to_owned());
        assert!(source.problems(&target).is_empty());
    }
}
