//! Reads sizes and durations: a number in the unit that ends the key's name, or a text with its own unit.

use std::fmt;
use std::time::Duration;

use quorate_types::{parse_duration, parse_size};
use serde::de::{Deserializer, Error, Unexpected, Visitor};

#[derive(Clone, Copy)]
enum KeyUnit {
    Bytes,
    Time { name: &'static str, ms: u128 },
}

impl Visitor<'_> for KeyUnit {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bytes => f.write_str("a number of bytes, or a size such as \"128M\" or \"8GiB\""),
            Self::Time { name, .. } => write!(
                f,
                "whole {name}, as a number or with a unit such as ms, s, m, h or d"
            ),
        }
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<u64, E> {
        Ok(number)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<u64, E> {
        number
            .try_into()
            .map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
        let value = match (self, text.trim()) {
            (Self::Bytes, text) => parse_size(text, 1024),
            (Self::Time { ms, .. }, text) if text.ends_with(char::is_alphabetic) => {
                let total = parse_duration(text)
                    .map(|time| time.as_millis())
                    .filter(|total| total.is_multiple_of(ms));
                total.and_then(|total| (total / ms).try_into().ok())
            }
            (Self::Time { .. }, text) => text.parse().ok(),
        };
        // Like a TOML integer, the value must leave room for arithmetic.
        value
            .filter(|value| i64::try_from(*value).is_ok())
            .ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }
}

pub(crate) fn bytes<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    input.deserialize_any(KeyUnit::Bytes)
}

pub(crate) fn some_bytes<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    bytes(input).map(Some)
}

pub(crate) fn millisecond_count<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    input.deserialize_any(KeyUnit::Time {
        name: "milliseconds",
        ms: 1,
    })
}

pub(crate) fn milliseconds<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    millisecond_count(input).map(Duration::from_millis)
}

pub(crate) fn seconds<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    input
        .deserialize_any(KeyUnit::Time {
            name: "seconds",
            ms: 1000,
        })
        .map(Duration::from_secs)
}

pub(crate) fn days<'de, D: Deserializer<'de>>(input: D) -> Result<u32, D::Error> {
    let days = input.deserialize_any(KeyUnit::Time {
        name: "days",
        ms: 86_400_000,
    })?;
    days.try_into()
        .map_err(|_| D::Error::custom("too many days"))
}

#[cfg(test)]
mod tests {
    use crate::{RetentionConfig, TimingConfig};

    #[test]
    fn text_with_a_unit_equals_its_number() {
        let retention = toml::from_str("budget_bytes = '16G'\nlog_bytes = '4Gi'\nlog_age_s = '7d'");
        assert_eq!(retention, Ok(RetentionConfig::default()));
        let timing = toml::from_str(
            "heartbeat_ms = '50'\nswitchover_drain_ms = '0.5s'\nelection_min_ms = 150",
        );
        assert_eq!(timing, Ok(TimingConfig::default()));
        for wrong in [
            "log_age_s = '500ms'",
            "log_age_s = '1G'",
            "log_bytes = '7d'",
            "log_bytes = -1",
        ] {
            assert!(toml::from_str::<RetentionConfig>(wrong).is_err(), "{wrong}");
        }
    }
}
