//! Records a session's settings for replay on another server or on a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use super::pins::SessionPins;
use crate::packets::protocol::COM_RESET_CONNECTION;
use crate::sql::pin_reason::SessionPinReason;
use crate::sql::session_setting::{ExpressionToken, SessionSetting, SetExpression};

/// Maximum length of the replay log. A session with more settings is using them as data, and is
/// pinned.
const MAX_SETTINGS: usize = 64;
/// The same for the number of variables that these settings assign.
const MAX_TARGETS: usize = 1024;
/// Length above which the replay log is searched for values that were saved in variables and then
/// restored.
const COMPACTION_THRESHOLD: usize = 16;

/// Settings that affect the meaning of a statement's SQL text.
const PARSING_SETTINGS: [&[u8]; 10] = [
    b"character_set_client",
    b"character_set_connection",
    b"collation_connection",
    b"database",
    b"default_collation_for_utf8mb4",
    b"default_week_format",
    b"div_precision_increment",
    b"group_concat_max_len",
    b"lc_time_names",
    b"sql_mode",
];

/// A command that changed a session setting, and that is replayed on another server.
#[derive(Debug)]
struct ReplayableSetCommand {
    payload: Vec<u8>,
    setting: SessionSetting,
    number: u64,
}

/// The settings of a session. They are numbered, so that a replica session can replay only those
/// that it is missing.
#[derive(Debug, Default)]
pub(crate) struct SessionSettings {
    /// The commands that recreate the settings on another server, in order.
    replay_log: Vec<ReplayableSetCommand>,
    count: u64,
    /// The lowest count of settings from which a replica can still be brought up to date by
    /// replaying the later ones.
    min_replayable: u64,
    context_count: u64,
}

impl SessionSettings {
    /// Returns how many settings the session has made so far.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Returns how many of the settings so far affect the meaning of SQL text.
    pub(crate) fn context_count(&self) -> u64 {
        self.context_count
    }

    /// Returns whether a replica that has the first `replayed` settings can still be brought up to
    /// date.
    pub(crate) fn can_replay_from(&self, replayed: u64) -> bool {
        replayed >= self.min_replayable
    }

    /// Returns the commands that bring a server up to date after the first `replayed` settings.
    pub(crate) fn commands_after(&self, replayed: u64) -> Vec<Vec<u8>> {
        let new = self.replay_log.iter().filter(|one| one.number > replayed);
        new.map(|one| one.payload.clone()).collect()
    }

    /// Hashes the settings that affect the meaning of SQL text, and optionally the user variables.
    pub(super) fn hash_context(&self, with_variables: bool, hasher: &mut DefaultHasher) {
        for recorded in &self.replay_log {
            let mut names = recorded.setting.targets.keys();
            if affects_parsing(&recorded.setting)
                || with_variables && names.any(|name| name.starts_with(b"@"))
            {
                recorded.payload.hash(hasher);
            }
        }
    }

    /// Makes each user variable that may become `NULL` depend on its previous value, whose type and
    /// collation it would keep.
    pub(super) fn add_null_dependencies(&self, setting: &mut SessionSetting) {
        let may_be_null = |name: &[u8]| {
            let last = self
                .last_assignment(name)
                .map(|one| &one.setting.targets[name]);
            last.is_none_or(|value| value.as_ref().is_some_and(|value| value.refers_to(name)))
        };
        for (name, value) in &mut setting.targets {
            if let Some(value) = value
                && name.starts_with(b"@")
                && value.may_be_null(may_be_null)
            {
                value.0.push(ExpressionToken::Variable(name.clone()));
            }
        }
    }

    fn last_assignment(&self, name: &[u8]) -> Option<&ReplayableSetCommand> {
        let mut log = self.replay_log.iter();
        log.rfind(|one| one.setting.targets.contains_key(name))
    }

    pub(super) fn record(
        &mut self,
        payload: Vec<u8>,
        setting: SessionSetting,
        pins: &mut SessionPins,
    ) {
        let settings = self
            .replay_log
            .iter()
            .map(|one| &one.setting)
            .chain([&setting]);
        let targets: usize = settings.map(|setting| setting.targets.len()).sum();
        // The pin lasts until a reset, so only what a reset keeps is still needed.
        if (self.replay_log.len() > MAX_SETTINGS || targets > MAX_TARGETS)
            && !survives_reset(&setting)
        {
            self.count += 1;
            self.context_count += u64::from(affects_parsing(&setting));
            self.min_replayable = self.count;
            return pins.pin(SessionPinReason::TooManySettings);
        }
        // Pools clear their variables again and again, which changes nothing after the first time.
        let is_cleared_again = |(name, value): (&Vec<u8>, &Option<SetExpression>)| {
            name.starts_with(b"@")
                && value.as_ref().is_some_and(SetExpression::is_null)
                && self
                    .last_assignment(name)
                    .is_some_and(|last| last.payload == payload)
        };
        if setting.targets.iter().all(is_cleared_again) {
            return;
        }
        self.push(payload, setting);
        drop_overwritten(&mut self.replay_log);
        if self.replay_log.len() > COMPACTION_THRESHOLD && drop_restored(&mut self.replay_log) {
            // A replica that is behind can no longer be updated.
            self.min_replayable = self.count;
        }
        if self.replay_log.len() > MAX_SETTINGS {
            pins.pin(SessionPinReason::TooManySettings);
        }
    }

    fn push(&mut self, payload: Vec<u8>, setting: SessionSetting) {
        self.count += 1;
        self.context_count += u64::from(affects_parsing(&setting));
        self.replay_log.push(ReplayableSetCommand {
            payload,
            setting,
            number: self.count,
        });
    }

    /// Applies `COM_RESET_CONNECTION`. The default database and the role are kept, and everything
    /// else returns to the server's defaults.
    pub(super) fn reset(&mut self) {
        let before = std::mem::take(&mut self.replay_log);
        self.push(vec![COM_RESET_CONNECTION], SessionSetting::default());
        for recorded in before
            .into_iter()
            .filter(|one| survives_reset(&one.setting))
        {
            self.push(recorded.payload, recorded.setting);
        }
    }

    /// Forgets all settings, because the client has logged in again.
    pub(super) fn clear(&mut self) {
        self.replay_log.clear();
    }
}

fn survives_reset(setting: &SessionSetting) -> bool {
    ["database", "role"]
        .map(SessionSetting::for_target)
        .contains(setting)
}

fn affects_parsing(setting: &SessionSetting) -> bool {
    let is_set = |name: &&[u8]| setting.targets.contains_key(*name);
    PARSING_SETTINGS.iter().any(is_set)
}

/// Removes settings that a later one overwrites, unless another value was derived from them.
fn drop_overwritten(log: &mut Vec<ReplayableSetCommand>) {
    let mut set_later = BTreeSet::new();
    let mut is_needed: Vec<_> = (log.iter().rev())
        .map(|recorded| {
            let targets = &recorded.setting.targets;
            if !targets.is_empty() && targets.keys().all(|name| set_later.contains(&**name)) {
                return false;
            }
            set_later.extend(targets.keys().map(|name| &**name));
            for name in recorded.setting.dependencies() {
                set_later.remove(name);
            }
            true
        })
        .collect();
    log.retain(|_| is_needed.pop().unwrap_or(true));
}

/// If all values are the same as after an earlier setting, removes the settings since then. Returns
/// whether any were removed.
fn drop_restored(log: &mut Vec<ReplayableSetCommand>) -> bool {
    let mut values = BTreeMap::new();
    let mut snapshots = Vec::new();
    for recorded in log.iter() {
        let new = recorded.setting.targets.iter();
        let new: Vec<_> = new
            .map(|(name, value)| {
                (
                    &**name,
                    value_hash(value.as_ref(), &recorded.payload, &values),
                )
            })
            .collect();
        values.extend(new);
        snapshots.push(values.clone());
    }
    let last = snapshots.pop();
    let Some(earlier) = snapshots
        .iter()
        .position(|snapshot| Some(snapshot) == last.as_ref())
    else {
        return false;
    };
    log.truncate(earlier + 1);
    true
}

/// Returns a hash that identifies a value, using the hashes in `values` for the variables that it
/// refers to.
fn value_hash(
    value: Option<&SetExpression>,
    statement: &[u8],
    values: &BTreeMap<&[u8], u64>,
) -> u64 {
    let hash_with = |part: &dyn Fn(&mut DefaultHasher)| {
        let mut hasher = DefaultHasher::new();
        part(&mut hasher);
        hasher.finish()
    };
    let hash_part = |part: &ExpressionToken| match part {
        ExpressionToken::Variable(name) => {
            let known = values.get(&**name).copied();
            known.unwrap_or_else(|| hash_with(&|hasher| (1, name).hash(hasher)))
        }
        ExpressionToken::Text(text) => hash_with(&|hasher| (2, text).hash(hasher)),
    };
    match value.map(|value| &*value.0) {
        None => hash_with(&|hasher| (3, statement).hash(hasher)),
        // A plain copy of a variable has the same hash as that variable.
        Some([part]) => hash_part(part),
        Some(parts) => hash_with(&|hasher| {
            let parts = parts.iter().map(hash_part);
            parts.for_each(|part| part.hash(hasher));
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pinned_session_records_only_what_a_reset_keeps() {
        for (statements, variables) in [(15_000, 1), (100, 5_000)] {
            let (mut settings, mut pins) = (SessionSettings::default(), SessionPins::default());
            for statement in 0..statements {
                let names = (0..variables).map(|variable| format!("@v{statement}_{variable}"));
                let setting = SessionSetting {
                    targets: names.map(|name| (name.into_bytes(), None)).collect(),
                    ..SessionSetting::default()
                };
                settings.record(Vec::new(), setting, &mut pins);
                settings.record(
                    b"USE app".to_vec(),
                    SessionSetting::for_target("database"),
                    &mut pins,
                );
            }
            assert_eq!(pins.lasting(), Some(SessionPinReason::TooManySettings));
            assert!(settings.replay_log.len() <= MAX_SETTINGS + 2);
            settings.reset();
            assert_eq!(settings.commands_after(0).last().unwrap(), b"USE app");
        }
    }
}
