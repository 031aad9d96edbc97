//! Checks that this host knows the cluster's time zone before a restore uses it.

use std::path::Path;

use anyhow::ensure;

const ZONES: &str = "/usr/share/zoneinfo";

/// Fails unless `zone` is a POSIX TZ rule or has a file in the zoneinfo database. With an unknown
/// zone, mysqld would silently use UTC.
pub(crate) fn must_be_known(zone: &str) -> anyhow::Result<()> {
    ensure!(
        is_rule(zone)
            || Path::new(ZONES)
                .join(zone.trim_start_matches(':'))
                .is_file(),
        "the cluster's time zone {zone} is unknown on this host: install tzdata"
    );
    Ok(())
}

/// Returns true if `zone` is a self-contained POSIX TZ rule, such as `CET-1CEST,M3.5.0,M10.5.0/3`.
fn is_rule(zone: &str) -> bool {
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
    fn a_zone_is_a_file_of_the_machine_or_a_rule() {
        for zone in ["CET-1CEST,M3.5.0,M10.5.0/3", "UTC0", "<+0330>-3:30"] {
            assert!(must_be_known(zone).is_ok(), "{zone}");
        }
        for zone in ["Atlantis/Centre", "", "../..", "Etc/GMT-99"] {
            let refused = must_be_known(zone).unwrap_err().to_string();
            assert!(refused.contains("install tzdata"), "{refused}");
        }
    }
}
