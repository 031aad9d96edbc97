//! Checks that this host knows the cluster's time zone before a restore uses it.

use std::path::Path;

use anyhow::ensure;

const ZONEINFO_DIR: &str = "/usr/share/zoneinfo";

/// Fails unless `zone` is a POSIX TZ rule or has a file in the zoneinfo database. With an unknown
/// zone, mysqld would silently use UTC.
pub(crate) fn ensure_time_zone_exists(zone: &str) -> anyhow::Result<()> {
    ensure!(
        is_posix_rule(zone)
            || Path::new(ZONEINFO_DIR)
                .join(zone.trim_start_matches(':'))
                .is_file(),
        "the cluster's time zone {zone} is unknown on this host: install tzdata"
    );
    Ok(())
}

/// Returns true if `zone` is a self-contained POSIX TZ rule, such as `CET-1CEST,M3.5.0,M10.5.0/3`.
fn is_posix_rule(zone: &str) -> bool {
    let name = match zone.strip_prefix('<') {
        Some(quoted) => quoted.split_once('>').map(|(_, rest)| rest),
        None => {
            let end = zone.find(|c: char| !c.is_ascii_alphabetic());
            end.filter(|end| *end >= 3).map(|end| &zone[end..])
        }
    };
    let offset = name.map(|rest| rest.trim_start_matches(['+', '-']));
    offset.is_some_and(|offset| offset.starts_with(|c: char| c.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_posix_rules_and_rejects_unknown_zones() {
        for zone in ["CET-1CEST,M3.5.0,M10.5.0/3", "UTC0", "<+0330>-3:30"] {
            assert!(ensure_time_zone_exists(zone).is_ok(), "{zone}");
        }
        for zone in ["Atlantis/Centre", "", "../..", "Etc/GMT-99"] {
            let error = ensure_time_zone_exists(zone).unwrap_err().to_string();
            assert!(error.contains("install tzdata"), "{error}");
        }
    }
}
