//! User variables whose values no statement tells: the server is asked for them, and they are said again as literals.

use std::collections::BTreeSet;

use super::SessionState;
use crate::sql::pin_reason::PinReason;
use crate::sql::reading::{Kind, Reading};
use crate::sql::session_setting::Setting;

/// More of them are data.
const UNREAD_MAX: usize = 16;
/// A longer value is not said again.
const VALUE_BYTES_MAX: usize = 4096;

impl SessionState {
    /// Names with their `@`, as the statement has them.
    pub(super) fn assigned(&mut self, names: BTreeSet<Vec<u8>>) {
        self.unread.extend(names);
        if self.unread.len() > UNREAD_MAX {
            self.state = Some(PinReason::UserVariable);
        }
    }

    /// A value of a setting that comes from such a variable is as unknown.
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

    /// Whether the server can be asked before this command. Another SELECT changes nothing that a SELECT does not
    /// change itself, unless that fails.
    pub(crate) fn may_read_variables(&self, command: &Reading) -> bool {
        !self.unread.is_empty()
            && self.for_next.is_none()
            && command.kind == Kind::Select
            && !command.asks_about_the_last
    }

    /// Each variable with the query for its value, as a literal. That is NULL for one that is too long. Whose name is no
    /// UTF-8 cannot be asked for.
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

    /// The server's answers. Variables without one bind the session.
    pub(crate) fn variables_are(&mut self, values: Vec<(Vec<u8>, Option<String>)>) {
        // The SELECT that comes next may fail, and then the last one was the port's.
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
