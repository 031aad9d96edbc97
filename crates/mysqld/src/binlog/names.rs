//! Naming of binlog files.
//!
//! Up to MySQL 8.0.39, semi-sync compares file names as text. `binlog.1000000` sorts before
//! `binlog.999999`, so after that rotation commits would succeed without an ACK. To prevent this,
//! the node switches to a new base name and restarts the numbering well before the limit.

/// The base name of a new server's binlog files.
const FIRST_BASE: &str = "binlog";
/// The file number at which the numbering must restart. It is far enough below the limit for the
/// node to notice in time, however often the binlog is rotated.
const NUMBER_MAX: u32 = 900_000;
/// The character appended to the base name when the numbering restarts. It sorts after the dot, so
/// the new file names sort after all old ones.
const NEXT: char = '_';

fn parts(file: &str) -> Option<(&str, u32)> {
    let (base, number) = file.rsplit_once('.')?;
    Some((base, number.parse().ok()?))
}

/// Returns whether the number of this file is so high that mysqld must be restarted with a new base
/// name.
#[must_use]
pub fn must_renumber(file: &str) -> bool {
    parts(file).is_some_and(|(_, number)| number >= NUMBER_MAX)
}

/// Returns the base name (the file name without its number) for the next start of mysqld, given its
/// `last` binlog file.
pub(crate) fn base(last: Option<&str>) -> String {
    match last.and_then(parts) {
        None => FIRST_BASE.to_owned(),
        Some((base, number)) if number >= NUMBER_MAX => format!("{base}{NEXT}"),
        Some((base, _)) => base.to_owned(),
    }
}

/// Returns the name of the file that follows `file` under the same base name.
pub(crate) fn next(file: &str) -> String {
    match parts(file) {
        Some((base, number)) => format!("{base}.{:06}", number.saturating_add(1)),
        None => format!("{FIRST_BASE}.000001"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_always_greater_than_those_before() {
        let mut last = "binlog.000001".to_owned();
        assert_eq!(base(None), "binlog");
        assert_eq!(base(Some(&last)), "binlog");
        for number in [899_999, 900_000, 899_999, 950_000] {
            last = format!("{}.{number:06}", base(Some(&last)));
            assert_eq!(must_renumber(&last), number >= NUMBER_MAX);
            assert_eq!(
                next(&last),
                last.replace(&number.to_string(), &(number + 1).to_string())
            );
            let next = format!("{}.000001", base(Some(&last)));
            assert!(!must_renumber(&next));
            assert_eq!(next > last, number >= NUMBER_MAX, "{next} {last}");
        }
        assert_eq!(base(Some(&last)), "binlog__");
    }
}
