//! Relates mysqld's options to the values of its variables, which are spelled differently.

use std::collections::BTreeSet;

use quorate_types::parse_size;

use crate::settings::options::variable_name;

/// Returns the value that the last matching option gives the variable `name`.
#[must_use]
pub fn option_value(options: &[String], name: &str) -> Option<String> {
    let name = if name == "time_zone" {
        "default_time_zone"
    } else {
        name
    };
    options.iter().rev().find_map(|option| {
        let value = match variable_name(option).strip_suffix(name)? {
            "" | "enable_" => option.split_once('=').map_or("ON", |(_, value)| value),
            "skip_" | "disable_" => "OFF",
            _ => return None,
        };
        Some(value.to_owned())
    })
}

/// Spells an option's value as `SET GLOBAL` needs it. `current` shows the variable's type.
#[must_use]
pub fn as_variable_value(value: &str, current: &str) -> String {
    match (current, value.to_ascii_lowercase().as_str()) {
        ("ON" | "OFF", "1" | "true") => "ON".to_owned(),
        ("ON" | "OFF", "0" | "false") => "OFF".to_owned(),
        _ => {
            let is_size = current.parse::<u64>().is_ok() && value.ends_with(char::is_alphabetic);
            parse_size(value, 1024)
                .filter(|_| is_size)
                .map_or_else(|| value.to_owned(), |bytes| bytes.to_string())
        }
    }
}

/// Returns whether an option's value means the same as a variable's `current` one.
#[must_use]
pub fn is_same_value(value: &str, current: &str) -> bool {
    let value = as_variable_value(value, current);
    if let (Ok(a), Ok(b)) = (value.parse::<f64>(), current.parse::<f64>()) {
        return a == b;
    }
    let [given, actual] = [&value, current].map(|text| {
        text.split(',')
            .map(str::to_ascii_lowercase)
            .collect::<BTreeSet<_>>()
    });
    // An option lists only some of the optimizer's switches, and these SQL modes stand for several.
    let is_partial = value.contains('=') || given.contains("ansi") || given.contains("traditional");
    given == actual || (is_partial && given.is_subset(&actual))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_matches_its_variable_in_any_spelling() {
        for (option, name, same, other) in [
            (
                "--max-allowed-packet=1M",
                "max_allowed_packet",
                "1048576",
                "1000000",
            ),
            (
                "--loose_long_query_time=.5",
                "long_query_time",
                "0.500000",
                "5.000000",
            ),
            ("--skip-local-infile", "local_infile", "OFF", "ON"),
            ("--slow-query-log=1", "slow_query_log", "ON", "OFF"),
            ("--sql-mode=b,a", "sql_mode", "A,B", "A,B,C"),
            (
                "--default-time-zone=+01:00",
                "time_zone",
                "+01:00",
                "SYSTEM",
            ),
        ] {
            let value = option_value(&[option.to_owned()], name).unwrap();
            assert!(
                is_same_value(&value, same) && !is_same_value(&value, other),
                "{option}"
            );
        }
        assert_eq!(
            option_value(&["--lock-wait-timeout=1".to_owned()], "wait_timeout"),
            None
        );
    }
}
