//! Tracks user variables whose values cannot be derived from the SQL text. The proxy reads them
//! from the server, and replays them as literals.

use std::collections::BTreeSet;

use super::pins::SessionPins;
use crate::sql::pin_reason::SessionPinReason;
use crate::sql::session_setting::SessionSetting;

/// Maximum number of user variables with unread values. A session with more is using them as data,
/// and is pinned.
const MAX_UNREAD_VARIABLES: usize = 16;
/// Maximum length of a user variable's value that is replayed on another server.
const MAX_VALUE_BYTES: usize = 4096;

/// The user variables whose values have not been read from the server yet. The names include the
/// `@`, and are quoted only if necessary.
#[derive(Debug, Default, Hash)]
pub(crate) struct UnreadVariables(BTreeSet<Vec<u8>>);

impl UnreadVariables {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that these variables now have unknown values.
    pub(super) fn add(&mut self, names: BTreeSet<Vec<u8>>, pins: &mut SessionPins) {
        self.0.extend(names);
        if self.0.len() > MAX_UNREAD_VARIABLES {
            pins.pin(SessionPinReason::UserVariable);
        }
    }

    /// Returns whether `setting` depends on a variable with an unread value, and if so marks its
    /// targets as unknown too. Otherwise its targets no longer need to be read.
    pub(super) fn propagate(&mut self, setting: &SessionSetting, pins: &mut SessionPins) -> bool {
        let is_unread = |name: &[u8]| {
            self.0
                .iter()
                .any(|unread| unread.eq_ignore_ascii_case(name))
        };
        if self.0.is_empty() || !setting.dependencies().any(is_unread) {
            self.0
                .retain(|name| !setting.targets.contains_key(&name.to_ascii_lowercase()));
            return false;
        }
        match setting.targets.keys().all(|name| name.starts_with(b"@")) {
            true => self.add(setting.targets.keys().cloned().collect(), pins),
            false => pins.pin(SessionPinReason::SettingFromVariable),
        }
        true
    }

    /// Returns the names that can be queried, which are those in UTF-8.
    pub(crate) fn names(&self) -> Vec<String> {
        let names = self.0.iter().cloned();
        names
            .filter_map(|name| String::from_utf8(name).ok())
            .collect()
    }

    /// Returns the query that yields the value of a variable as an SQL literal, or `NULL` if the
    /// value is too long or is `NULL`. A variable that is `NULL` keeps a type, a collation and a sign
    /// from its earlier values, which no query shows completely.
    pub(crate) fn value_sql(name: &str) -> String {
        // A date is stored as a latin1 string, and `CASE` refuses to mix that with the other branches.
        let number = format!("CONVERT({name} USING utf8mb4)");
        format!(
            "SELECT IF(LENGTH({name}) > {MAX_VALUE_BYTES}, NULL, \
             CASE JSON_TYPE(JSON_EXTRACT(JSON_ARRAY({name}), '$[0]')) WHEN 'NULL' THEN NULL \
             WHEN 'INTEGER' THEN {number} \
             WHEN 'UNSIGNED INTEGER' THEN CONCAT('CAST(', {number}, ' AS UNSIGNED)') \
             WHEN 'DECIMAL' THEN CONCAT({number}, IF(LOCATE('.', {name}), '', '.')) \
             WHEN 'DOUBLE' THEN CONCAT({number}, IF(LOCATE('e', {name}), '', 'e0')) \
             ELSE CONCAT('_', CHARSET({name}), ' X''', HEX({name}), ''' COLLATE `', COLLATION({name}), '`') END)"
        )
    }

    /// Forgets all variables, after `read_count` of them were read. Any others pin the session.
    pub(super) fn finish_reading(&mut self, read_count: usize, pins: &mut SessionPins) {
        if read_count < self.0.len() {
            pins.pin(SessionPinReason::UserVariable);
        }
        self.0.clear();
    }
}

/// Returns whether SQL text may contain a user variable (`@name`). System variables (`@@name`) are
/// ignored.
pub(super) fn has_user_variable(text: &[u8]) -> bool {
    let names = text.split(|byte| *byte == b'@').skip(1);
    let mut follows_at_sign = false;
    for name in names {
        if !name.is_empty() && !follows_at_sign {
            return true;
        }
        follows_at_sign = name.is_empty();
    }
    false
}
