//! The target of a point-in-time recovery, and parsing of the `--at` argument.

use anyhow::{Context, bail};
use chrono::{DateTime, Local, LocalResult, NaiveDateTime, TimeZone, Utc};
use quorate_client::output::time::format_time_exact;
use quorate_types::{Gtid, GtidSet};

const ZONED_FORMATS: [&str; 3] = [
    "%Y-%m-%dT%H:%M:%S%.f%#z",
    "%Y-%m-%dT%H:%M%#z",
    "%Y-%m-%dT%H:%M:%S%.f %#z",
];
const LOCAL_FORMATS: [&str; 2] = ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%dT%H:%M"];

/// The point up to which a restore applies transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreTarget {
    /// Everything that the backup and the archive contain.
    Latest,
    /// Everything that was committed at or before this time.
    Time(DateTime<Utc>),
    /// Everything up to and including this transaction.
    Gtid(Gtid),
    /// Everything that precedes this transaction.
    Before(Gtid),
}

impl RestoreTarget {
    /// Parses the `--at` argument. Also returns a description of how it was interpreted, to show to
    /// the user.
    pub fn parse(text: &str) -> anyhow::Result<(Self, String)> {
        Self::parse_in(text, &Local)
    }

    fn parse_in<Z: TimeZone>(text: &str, zone: &Z) -> anyhow::Result<(Self, String)>
    where
        Z::Offset: std::fmt::Display,
    {
        let text = text.trim();
        if let Ok(gtid) = text.parse::<Gtid>() {
            return Ok((
                Self::Gtid(gtid),
                format!("all transactions up to and including {gtid}"),
            ));
        }
        if text.parse::<GtidSet>().is_ok_and(|set| !set.is_empty()) {
            bail!(
                "`{text}` specifies several transactions: give only the GTID of the last one to \
                 restore"
            );
        }
        // Accept a space in place of ISO 8601's `T`, and `UTC` in place of `Z`.
        let normalized = text
            .replacen(' ', "T", 1)
            .replace("UTC", "Z")
            .replace(" Z", "Z");
        let mut zoned = ZONED_FORMATS
            .iter()
            .map(|format| DateTime::parse_from_str(&normalized, format));
        if let Some(Ok(at)) = zoned.find(Result::is_ok) {
            let at = at.to_utc();
            return Ok((Self::Time(at), describe_time(at)));
        }
        let mut local = LOCAL_FORMATS
            .iter()
            .map(|format| NaiveDateTime::parse_from_str(&normalized, format));
        let at = local.find_map(Result::ok).with_context(|| {
            format!(
                "`{text}` is not a valid time or GTID: use a time such as \"2026-12-21 10:30:00\", \
                 followed by +02:00 or UTC if it is not in this host's time zone, or a GTID as \
                 UUID:NUMBER"
            )
        })?;
        match zone.from_local_datetime(&at) {
            LocalResult::Single(at) => {
                let description = format!(
                    "to {} (this host's time zone): ",
                    at.format("%Y-%m-%d %H:%M:%S %:z")
                );
                let at = at.to_utc();
                Ok((Self::Time(at), description + &describe_time(at)))
            }
            LocalResult::Ambiguous(first, second) => bail!(
                "this local time is ambiguous because clocks were set back: use \"{}\" or \"{}\"",
                first.format("%Y-%m-%d %H:%M:%S%:z"),
                second.format("%Y-%m-%d %H:%M:%S%:z")
            ),
            LocalResult::None => bail!(
                "{text} does not exist in this host's time zone, because \
                 clocks were set forward"
            ),
        }
    }
}

fn describe_time(at: DateTime<Utc>) -> String {
    format!("all transactions committed up to {}", format_time_exact(at))
}

#[cfg(test)]
mod tests {
    use chrono::FixedOffset;

    use super::*;

    fn time(text: &str) -> DateTime<Utc> {
        match RestoreTarget::parse_in(text, &FixedOffset::east_opt(7200).unwrap()) {
            Ok((RestoreTarget::Time(at), description)) => {
                let utc = at.format("%H:%M:%S").to_string();
                assert!(description.contains(&utc), "{description}");
                at
            }
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn parses_time_with_and_without_zone() {
        let at = DateTime::parse_from_rfc3339("2026-12-21T08:30:00Z")
            .unwrap()
            .to_utc();
        for text in [
            "2026-12-21 10:30:00",
            "2026-12-21 10:30",
            "2026-12-21T10:30:00",
            " 2026-12-21 08:30:00 UTC ",
            "2026-12-21T08:30:00Z",
            "2026-12-21 08:30Z",
            "2026-12-21 09:30:00+01:00",
            "2026-12-21 09:30:00 +01:00",
            "2026-12-21T09:30:00+0100",
        ] {
            assert_eq!(time(text), at, "{text}");
        }
        let later = time("2026-12-21 10:30:00.25") - at;
        assert_eq!(later.num_milliseconds(), 250);
    }

    #[test]
    fn parses_single_gtid_and_rejects_invalid_targets() {
        let uuid = "30b06607-e52b-11f1-b1db-02fc00000001";
        let parse = |text: &str| RestoreTarget::parse_in(text, &Utc).map(|(target, _)| target);
        let text = format!("{uuid}:17");
        assert_eq!(
            parse(&text).unwrap(),
            RestoreTarget::Gtid(text.parse().unwrap())
        );
        let error = parse(&format!("{uuid}:1-17")).unwrap_err().to_string();
        assert!(error.contains("several"), "{error}");
        for text in [
            "",
            "yesterday",
            "10:30",
            "2026-12-21",
            "2026-13-01 10:30:00",
            "21.12.2026 10:30",
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains("is not a valid time or GTID"), "{error}");
        }
    }
}
