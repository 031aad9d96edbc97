//! Looks up time zones in this machine's database, and identifies one by its offsets from UTC.

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Lists each zone once, without its aliases.
const ZONE_TABLE: &str = "/usr/share/zoneinfo/zone1970.tab";
/// An odd step, so that the samples fall on all weekdays and times of the day.
const SAMPLE_STEP_S: usize = 9 * 86_400 + 5 * 3600;
/// Releases of the database disagree about earlier times, so those only decide between zones that match since 2000.
const RECENT_FROM_S: i64 = 946_684_800;

/// Returns the zone that the C library uses for this value of `TZ`.
pub(crate) fn find(value: &str) -> Option<TimeZone> {
    // Unlike the C library, the lookup ignores letter case.
    let named = TimeZone::get(value).ok();
    let named = named.filter(|zone| zone.iana_name() == Some(value));
    named.or_else(|| TimeZone::posix(value).ok())
}

/// The offsets of a zone at a series of past times.
pub(crate) struct ZoneSamples {
    pub(crate) times: Vec<i64>,
    pub(crate) offsets: Vec<i32>,
}

impl ZoneSamples {
    pub(crate) fn times_until(now_s: i64) -> Vec<i64> {
        (86_400..now_s).step_by(SAMPLE_STEP_S).collect()
    }

    /// Returns the number of samples that `zone` reproduces, unless it misses a recent one.
    pub(crate) fn score(&self, zone: &TimeZone) -> Option<usize> {
        let mut matches = 0;
        for (time, offset) in self.times.iter().zip(&self.offsets).rev() {
            let is_equal = zone
                .to_offset(Timestamp::from_second(*time).ok()?)
                .seconds()
                == *offset;
            matches += usize::from(is_equal);
            if !is_equal && *time >= RECENT_FROM_S {
                return None;
            }
        }
        Some(matches)
    }

    /// Returns the name of the zone that matches best. Among equal ones, prefers that of this machine.
    pub(crate) fn identify(&self) -> Option<String> {
        let table = std::fs::read_to_string(ZONE_TABLE).unwrap_or_default();
        let rows = table.lines().filter(|line| !line.starts_with('#'));
        let own = TimeZone::system();
        let names = rows.filter_map(|row| row.split('\t').nth(2));
        let names = names.chain(own.iana_name()).chain(["UTC"]);
        let scored = names.filter_map(|name| Some((self.score(&find(name)?)?, name)));
        let (_, name) = scored.max_by_key(|(score, _)| *score)?;
        Some(name.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_is_recognized_by_its_offsets() {
        let samples = |value| {
            let (zone, times) = (
                find(value).unwrap(),
                ZoneSamples::times_until(1_790_000_000),
            );
            let offset = |time: &i64| {
                zone.to_offset(Timestamp::from_second(*time).unwrap())
                    .seconds()
            };
            let offsets = times.iter().map(offset).collect();
            ZoneSamples { times, offsets }
        };
        assert_eq!(samples("UTC0").identify().as_deref(), Some("UTC"));
        assert_eq!(samples("XYZ-3:07").identify(), None);
        let central = samples("CET-1CEST,M3.5.0,M10.5.0/3");
        assert!(
            central
                .score(&find("MET-1MEST,M3.5.0,M10.5.0/3").unwrap())
                .is_some()
        );
        assert_eq!(central.score(&find("CET-1").unwrap()), None);
        assert!(find("Atlantis/Centre").is_none());
    }
}
