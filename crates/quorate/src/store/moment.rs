use anyhow::{Context, bail};
use chrono::{DateTime, Local, LocalResult, NaiveDateTime, TimeZone, Utc};
use quorate_types::{Gtid, GtidSet};

use crate::say::time::show_exactly;

const ZONED: [&str; 3] = [
    "%Y-%m-%dT%H:%M:%S%.f%#z",
    "%Y-%m-%dT%H:%M%#z",
    "%Y-%m-%dT%H:%M:%S%.f %#z",
];
const LOCAL: [&str; 2] = ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%dT%H:%M"];

/// Says up to where a restore goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// All that there is.
    Latest,
    /// All that was committed by then.
    Time(DateTime<Utc>),
    /// This transaction is the last one.
    Gtid(Gtid),
}

impl Moment {
    /// Understands `--at`; says how.
    pub(crate) fn parse(text: &str) -> anyhow::Result<(Self, String)> {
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
                format!("transaction {gtid}, and all before it"),
            ));
        }
        if text.parse::<GtidSet>().is_ok_and(|set| !set.is_empty()) {
            bail!("`{text}` names several transactions: name the last one that you want");
        }
        // With or without the T of ISO 8601; UTC may be said in letters.
        let plain = text
            .replacen(' ', "T", 1)
            .replace("UTC", "Z")
            .replace(" Z", "Z");
        let mut zoned = ZONED
            .iter()
            .map(|format| DateTime::parse_from_str(&plain, format));
        if let Some(Ok(at)) = zoned.find(Result::is_ok) {
            let at = at.to_utc();
            return Ok((Self::Time(at), show(at)));
        }
        let mut local = LOCAL
            .iter()
            .map(|format| NaiveDateTime::parse_from_str(&plain, format));
        let at = local.find_map(Result::ok).with_context(|| {
            format!(
                "`{text}` is no moment: say a time as \"2026-12-21 10:30:00\", with +02:00 or UTC behind \
                 it if it is not this machine's, or a transaction as UUID:NUMBER"
            )
        })?;
        match zone.from_local_datetime(&at) {
            LocalResult::Single(at) => {
                let said = format!(
                    "{}, this machine's time zone: ",
                    at.format("%Y-%m-%d %H:%M:%S %:z")
                );
                let at = at.to_utc();
                Ok((Self::Time(at), said + &show(at)))
            }
            LocalResult::Ambiguous(first, second) => bail!(
                "clocks were set back then, so there were two: say \"{}\" or \"{}\"",
                first.format("%Y-%m-%d %H:%M:%S%:z"),
                second.format("%Y-%m-%d %H:%M:%S%:z")
            ),
            LocalResult::None => bail!("there was no {text} here: clocks were set forward then"),
        }
    }
}

fn show(at: DateTime<Utc>) -> String {
    format!("all that was committed until {}", show_exactly(at))
}

#[cfg(test)]
mod tests {
    use chrono::FixedOffset;

    use super::*;

    fn time(text: &str) -> DateTime<Utc> {
        match Moment::parse_in(text, &FixedOffset::east_opt(7200).unwrap()) {
            Ok((Moment::Time(at), said)) => {
                let utc = at.format("%H:%M:%S").to_string();
                assert!(said.contains(&utc), "{said}");
                at
            }
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn a_time_is_understood_with_and_without_a_zone() {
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
    fn a_transaction_is_one() {
        let uuid = "30b06607-e52b-11f1-b1db-02fc00000001";
        let parse = |text: &str| Moment::parse_in(text, &Utc).map(|(moment, _)| moment);
        let text = format!("{uuid}:17");
        assert_eq!(parse(&text).unwrap(), Moment::Gtid(text.parse().unwrap()));
        let refused = parse(&format!("{uuid}:1-17")).unwrap_err().to_string();
        assert!(refused.contains("several"), "{refused}");
        for text in [
            "",
            "yesterday",
            "10:30",
            "2026-12-21",
            "2026-13-01 10:30:00",
            "21.12.2026 10:30",
        ] {
            let refused = parse(text).unwrap_err().to_string();
            assert!(refused.contains("is no moment"), "{refused}");
        }
    }
}
