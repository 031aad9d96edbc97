//! Parsers for durations and byte sizes with units, so that all commands and settings accept the
//! same syntax.

use std::time::Duration;

/// Parses a duration of whole milliseconds, such as `500ms`, `1.5s`, `1h30m` or `7 days`. A number without a unit means
/// seconds.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    let (mut rest, mut total_ms) = (text, 0_u64);
    loop {
        let (number, after) = split_number_and_unit(rest);
        let (unit, after) = after.split_at(
            after
                .find(|c: char| !c.is_ascii_alphabetic())
                .unwrap_or(after.len()),
        );
        let unit_ms: u64 = match unit {
            "" if number == text.trim_end() => 1000,
            "ms" => 1,
            "s" | "sec" | "second" | "seconds" => 1000,
            "m" | "min" | "minute" | "minutes" => 60_000,
            "h" | "hour" | "hours" => 3_600_000,
            "d" | "day" | "days" => 24 * 3_600_000,
            "w" | "week" | "weeks" => 7 * 24 * 3_600_000,
            _ => return None,
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let scaled = format!("{whole}{fraction}")
            .parse::<u64>()
            .ok()?
            .saturating_mul(unit_ms);
        let scale = 10_u64
            .checked_pow(fraction.len().try_into().ok()?)
            .filter(|scale| scaled.is_multiple_of(*scale))?;
        total_ms = total_ms.saturating_add(scaled / scale);
        if after.is_empty() {
            return Some(Duration::from_millis(total_ms));
        }
        rest = after.trim_start();
    }
}

/// Parses a size in bytes: a number with an optional, case-insensitive unit. `KB` to `TB` are decimal, and
/// `KiB` to `TiB` or `Ki` to `Ti` binary. The letters `K` to `T` mean powers of `kilo`, which is 1024 for MySQL settings.
#[must_use]
pub fn parse_size(text: &str, kilo: u64) -> Option<u64> {
    let (number, unit) = split_number_and_unit(text);
    let unit = unit.to_ascii_uppercase();
    let prefix = (1..)
        .zip(['K', 'M', 'G', 'T'])
        .find_map(|(power, letter)| Some((power, unit.strip_prefix(letter)?)));
    let unit = match prefix {
        None if unit.is_empty() || unit == "B" => 1,
        Some((power, "")) => kilo.pow(power),
        Some((power, "B")) => 1000_u64.pow(power),
        Some((power, "I" | "IB")) => 1024_u64.pow(power),
        _ => return None,
    };
    let bytes = number.parse::<f64>().ok()? * unit as f64;
    (bytes < u64::MAX as f64).then_some(bytes as u64)
}

fn split_number_and_unit(text: &str) -> (&str, &str) {
    let is_number_char = |c: char| c.is_ascii_digit() || c == '.' || c == '+';
    let end = text
        .find(|c: char| !is_number_char(c))
        .unwrap_or(text.len());
    (&text[..end], text[end..].trim_start())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_duration_with_unit() {
        let ms = |text| parse_duration(text).map(|time| time.as_millis());
        for (text, expected) in [
            ("0", 0),
            ("7", 7000),
            ("10s", 10_000),
            ("+10s", 10_000),
            ("500ms", 500),
            ("500 ms", 500),
            ("2m", 120_000),
            ("2min", 120_000),
            ("1.5s", 1500),
            ("1h30m", 5_400_000),
            ("1 day 1 second", 86_401_000),
            ("36h", 129_600_000),
            ("14d", 1_209_600_000),
            ("8w", 4_838_400_000),
            ("99999999999999999s", u64::MAX.into()),
        ] {
            assert_eq!(ms(text), Some(expected), "{text}");
        }
        for text in [
            "",
            "s",
            "-1s",
            "1.5ms",
            "2M",
            "1h30",
            "2s ",
            "1é",
            "99999999999999999999s",
        ] {
            assert_eq!(ms(text), None, "{text}");
        }
    }

    #[test]
    fn parses_size_with_unit() {
        for (text, kilo, expected) in [
            ("134217728", 1024, 128 << 20),
            ("128M", 1024, 128 << 20),
            ("1G", 1024, 1 << 30),
            ("8Gi", 1000, 8 << 30),
            ("1T", 1024, 1 << 40),
            ("500K", 1000, 500_000),
            ("1.5G", 1000, 1_500_000_000),
            ("100MB", 1024, 100_000_000),
            ("100 mb", 1000, 100_000_000),
            ("64MiB", 1000, 64 << 20),
        ] {
            assert_eq!(parse_size(text, kilo), Some(expected), "{text}");
        }
        for text in [
            "",
            "M",
            "-1M",
            "1.2.3M",
            "100Mbit",
            "1e3M",
            "inf",
            "128 M B",
            "99999999999999999999G",
        ] {
            assert_eq!(parse_size(text, 1024), None, "{text}");
        }
    }
}
