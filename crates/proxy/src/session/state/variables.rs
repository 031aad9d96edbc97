//! Tracks user variables whose values cannot be derived from the SQL text. The proxy reads them
//! from the server, and replays them as literals.

use std::collections::BTreeSet;

use super::SessionState;
use crate::sql::pin_reason::PinReason;
use crate::sql::reading::{Kind, Reading};
use crate::sql::session_setting::Setting;

/// Maximum number of user variables with unread values. A session with more is using them as data,
/// and is pinned.
const UNREAD_MAX: usize = 16;
/// Maximum length of a user variable's value that is replayed on another server.
const VALUE_BYTES_MAX: usize = 4096;

impl SessionState {
    /// Records that these variables now have unknown values. The names include the `@`, and are
    /// spelled as in the statement.
    pub(super) fn assigned(&mut self, names: BTreeSet<Vec<u8>>) {
        self.unread.extend(names);
        if self.unread.len() > UNREAD_MAX {
            self.state = Some(PinReason::UserVariable);
        }
    }

    /// Returns whether `setting` depends on a variable with an unread value, and if so marks its
    /// targets as unknown too. Otherwise its targets no longer need to be read.
    pub(super) fn is_from_unread(&mut self, setting: &Setting) -> bool {
        let is_unread =
            |name: &[u8]| (self.unread.iter()).any(|own| own.eq_ignore_ascii_case(name));
        if self.unread.is_empty() || !setting.reads().any(is_unread) {
            self.unread
                .retain(|name| !setting.targets.contains_key(&name.to_ascii_lowercase()));
            return false;
        }
        match setting.targets.keys().all(|name| name.starts_with(b"@")) {
            true => self.assigned(setting.targets.keys().cloned().collect()),
            false => self.state = Some(PinReason::SettingFromVariable),
        }
        true
    }

    /// Returns whether the proxy can read the variables before `command` without the client
    /// noticing. That holds before a `SELECT`, which overwrites everything that the proxy's queries
    /// change, unless it fails.
    pub(crate) fn may_read_variables(&self, command: &Reading) -> bool {
        !self.unread.is_empty()
            && self.for_next.is_none()
            && command.kind == Kind::Select
            && !command.asks_about_the_last
    }

    /// Returns each unread variable with the query that yields its value as an SQL literal, or
    /// `NULL` if the value is too long. Variables whose names are not UTF-8 cannot be queried, and
    /// are omitted.
    pub(crate) fn questions(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let question = |name: &Vec<u8>| {
            let name = str::from_utf8(name).ok()?;
            let sql = format!(
                "SELECT IF(LENGTH({name}) > {VALUE_BYTES_MAX}, NULL, \
                 CASE JSON_TYPE(JSON_EXTRACT(JSON_ARRAY({name}), '$[0]')) WHEN 'NULL' THEN 'NULL' \
                 WHEN 'INTEGER' THEN CONCAT({name}) \
                 WHEN 'UNSIGNED INTEGER' THEN CONCAT('CAST(', {name}, ' AS UNSIGNED)') \
                 WHEN 'DECIMAL' THEN CONCAT({name}) \
                 WHEN 'DOUBLE' THEN CONCAT({name}, IF(LOCATE('e', {name}), '', 'e0')) \
                 ELSE CONCAT('_', CHARSET({name}), ' X''', HEX({name}), ''' COLLATE `', COLLATION({name}), '`') END)"
            );
            Some((name.as_bytes().to_vec(), self.query(&sql)))
        };
        self.unread.iter().filter_map(question).collect()
    }

    /// Records the values that were read from the server. A variable without a value pins the
    /// session.
    pub(crate) fn variables_are(&mut self, values: Vec<(Vec<u8>, Option<String>)>) {
        // If the client's next `SELECT` fails, `FOUND_ROWS()` would refer to the proxy's query.
        self.lose_found_rows();
        for (name, value) in values {
            self.unread.remove(&name);
            let text = str::from_utf8(&name).ok().zip(value);
            let Some((shown, value)) = text else {
                self.state = Some(PinReason::UserVariable);
                continue;
            };
            let payload = self.query(&format!("SET {shown} = {value}"));
            self.say(payload, Setting::of(&shown.to_ascii_lowercase()));
        }
        if !self.unread.is_empty() {
            self.unread.clear();
            self.state = Some(PinReason::UserVariable);
        }
    }
}
