//! Parsers for durations and byte sizes with units, so that all commands and settings accept the
//! same syntax.

use std::time::Duration;

/// Parses a duration: an integer followed by `ms`, `s`, `m`, `min`, `h`, `d` or `w`. A number
/// without a unit means seconds.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    let (number, unit) = split_number_and_unit(text);
    let unit_ms = match unit {
        "ms" => 1,
        "s" | "" => 1000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" => 24 * 3_600_000,
        "w" => 7 * 24 * 3_600_000,
        _ => return None,
    };
    let number: u64 = number.parse().ok()?;
    Some(Duration::from_millis(number.saturating_mul(unit_ms)))
}

/// Parses a size in bytes: a number with an optional, case-insensitive unit `KB`, `MB`, `GB`,
/// `KiB`, `MiB` or `GiB`. The single letters `K`, `M` and `G` mean powers of `kilo`, which is 1024
/// for MySQL settings.
#[must_use]
pub fn parse_size(text: &str, kilo: u64) -> Option<u64> {
    let (number, unit) = split_number_and_unit(text);
    let unit = match unit.to_ascii_uppercase().as_str() {
        "" => 1,
        "K" => kilo,
        "M" => kilo.pow(2),
        "G" => kilo.pow(3),
        "KB" => 1000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        "KIB" => 1 << 10,
        "MIB" => 1 << 20,
        "GIB" => 1 << 30,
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
            "1.5s",
            "2M",
            "1h30m",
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
