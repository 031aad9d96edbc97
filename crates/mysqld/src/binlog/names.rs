//! Naming of binlog files.
//!
//! Up to MySQL 8.0.39, semi-sync compares file names as text. `binlog.1000000` sorts before
//! `binlog.999999`, so after that rotation commits would succeed without an ACK. To prevent this,
//! the node switches to a new base name and restarts the numbering well before the limit.

/// The base name of a new server's binlog files.
const INITIAL_BASE_NAME: &str = "binlog";
/// The file number at which the numbering must restart. It is far enough below the limit for the
/// node to notice in time, however often the binlog is rotated.
const RENUMBER_THRESHOLD: u32 = 900_000;
/// The character appended to the base name when the numbering restarts. It sorts after the dot, so
/// the new file names sort after all old ones.
const BASE_NAME_SUFFIX: char = '_';

fn split_name(file: &str) -> Option<(&str, u32)> {
    let (base, number) = file.rsplit_once('.')?;
    Some((base, number.parse().ok()?))
}

/// Returns whether the number of this file is so high that mysqld must be restarted with a new base
/// name.
#[must_use]
pub fn must_renumber(file: &str) -> bool {
    split_name(file).is_some_and(|(_, number)| number >= RENUMBER_THRESHOLD)
}

/// Returns the base name (the file name without its number) for the next start of mysqld, given its
/// `last` binlog file.
pub(crate) fn base_name(last: Option<&str>) -> String {
    match last.and_then(split_name) {
        None => INITIAL_BASE_NAME.to_owned(),
        Some((base, number)) if number >= RENUMBER_THRESHOLD => format!("{base}{BASE_NAME_SUFFIX}"),
        Some((base, _)) => base.to_owned(),
    }
}

/// Returns the name of the file that follows `file` under the same base name.
pub(crate) fn next_file(file: &str) -> String {
    match split_name(file) {
        Some((base, number)) => format!("{base}.{:06}", number.saturating_add(1)),
        None => format!("{INITIAL_BASE_NAME}.000001"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_sort_ascending_across_renumbering() {
        let mut last = "binlog.000001".to_owned();
        assert_eq!(base_name(None), "binlog");
        assert_eq!(base_name(Some(&last)), "binlog");
        for number in [899_999, 900_000, 899_999, 950_000] {
            last = format!("{}.{number:06}", base_name(Some(&last)));
            assert_eq!(must_renumber(&last), number >= RENUMBER_THRESHOLD);
            assert_eq!(
                next_file(&last),
                last.replace(&number.to_string(), &(number + 1).to_string())
            );
            let next = format!("{}.000001", base_name(Some(&last)));
            assert!(!must_renumber(&next));
            assert_eq!(next > last, number >= RENUMBER_THRESHOLD, "{next} {last}");
        }
        assert_eq!(base_name(Some(&last)), "binlog__");
    }
}
