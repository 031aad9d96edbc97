//! Records a session's settings for replay on another server, along with the locks and temporary
//! tables that it holds, and handles the commands that reset them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use super::SessionState;
use super::change_of_user::ChangeOfUser;
use super::commits::Tracking;
use crate::packets::frames::query;
use crate::packets::protocol::{COM_INIT_DB, COM_RESET_CONNECTION};
use crate::sql::held::Held;
use crate::sql::pin_reason::PinReason;
use crate::sql::reading::Leaves;
use crate::sql::session_setting::{Part, Setting, Value};

/// Maximum length of the replay log. A session with more settings is using them as data, and is
/// pinned.
const SETTINGS_MAX: usize = 64;
/// Length above which the replay log is searched for values that were saved in variables and then
/// restored.
const SETTINGS_MANY: usize = 16;

/// A command that changed a session setting, and that is replayed on another server.
#[derive(Debug)]
pub(super) struct Said {
    pub(super) payload: Vec<u8>,
    pub(super) setting: Setting,
    pub(super) number: u64,
}

/// Removes settings that a later one overwrites, unless another value was derived from them.
fn drop_overwritten(all: &mut Vec<Said>) {
    let mut set_later = BTreeSet::new();
    let mut is_needed: Vec<_> = (all.iter().rev())
        .map(|said| {
            let targets = &said.setting.targets;
            if !targets.is_empty() && targets.keys().all(|name| set_later.contains(&**name)) {
                return false;
            }
            set_later.extend(targets.keys().map(|name| &**name));
            for name in said.setting.reads() {
                set_later.remove(name);
            }
            true
        })
        .collect();
    all.retain(|_| is_needed.pop().unwrap_or(true));
}

/// If all values are the same as after an earlier setting, removes the settings since then. Returns
/// whether any were removed.
fn drop_detour(all: &mut Vec<Said>) -> bool {
    let mut values = BTreeMap::new();
    let mut moments = Vec::new();
    for said in all.iter() {
        let new = said.setting.targets.iter();
        let new: Vec<_> = new
            .map(|(name, value)| (&**name, identity(value.as_ref(), &said.payload, &values)))
            .collect();
        values.extend(new);
        moments.push(values.clone());
    }
    let last = moments.pop();
    let Some(earlier) = moments.iter().position(|then| Some(then) == last.as_ref()) else {
        return false;
    };
    all.truncate(earlier + 1);
    true
}

/// Returns a hash that identifies a value, using the hashes in `values` for the variables that it
/// refers to.
fn identity(value: Option<&Value>, statement: &[u8], values: &BTreeMap<&[u8], u64>) -> u64 {
    let of = |part: &dyn Fn(&mut DefaultHasher)| {
        let mut hasher = DefaultHasher::new();
        part(&mut hasher);
        hasher.finish()
    };
    let of_part = |part: &Part| match part {
        Part::Variable(name) => {
            let known = values.get(&**name).copied();
            known.unwrap_or_else(|| of(&|hasher| (1, name).hash(hasher)))
        }
        Part::Text(text) => of(&|hasher| (2, text).hash(hasher)),
    };
    match value.map(|value| &*value.0) {
        None => of(&|hasher| (3, statement).hash(hasher)),
        // A plain copy of a variable has the same hash as that variable.
        Some([part]) => of_part(part),
        Some(parts) => of(&|hasher| {
            let parts = parts.iter().map(of_part);
            parts.for_each(|part| part.hash(hasher));
        }),
    }
}

impl SessionState {
    /// Returns the commands that recreate this session's settings on another server.
    pub(crate) fn to_say_again(&self) -> Vec<Vec<u8>> {
        let mut all: Vec<_> = self.said.iter().map(|said| said.payload.clone()).collect();
        all.extend(self.say_insert_id());
        all
    }

    /// Applies the effect of the last command to the session state.
    pub(super) fn leave(&mut self, leaves: Leaves) {
        match leaves {
            Leaves::Nothing => {}
            Leaves::ForNext(name) => self.for_next = Some(name),
            Leaves::State(name) => self.state = Some(name),
            Leaves::Held(held) => self.hold(held),
            Leaves::Variables(names) => self.assigned(names),
            Leaves::Each(all) => {
                for (text, leaves) in all {
                    self.command = query(&text, self.has_attributes());
                    self.leave(leaves);
                }
            }
            Leaves::Setting(setting) => {
                let tracks = |name: &Vec<u8>| name.starts_with(b"session_track_");
                if setting.targets.keys().any(tracks) && self.tracking != Tracking::Impossible {
                    self.tracking = Tracking::Wanted;
                }
                if self.is_from_unread(&setting) {
                    return;
                }
                self.has_lost_database &= !setting.sets_database();
                let payload = std::mem::take(&mut self.command);
                self.say(payload, setting);
            }
        }
    }

    pub(super) fn say(&mut self, payload: Vec<u8>, setting: Setting) {
        let number = self.history.set(&setting);
        self.said.push(Said {
            payload,
            setting,
            number,
        });
        drop_overwritten(&mut self.said);
        if self.said.len() > SETTINGS_MANY && drop_detour(&mut self.said) {
            self.history.start_over();
        }
        if self.said.len() > SETTINGS_MAX {
            self.state = Some(PinReason::TooManySettings);
        }
    }

    fn hold(&mut self, held: Held) {
        let now = self.history.contexts;
        // An unqualified table name may refer to a different table after the default database
        // changes.
        let context = |kind: PinReason, name: &[u8]| match kind == PinReason::TemporaryTable
            && !name.contains(&b'.')
        {
            true => now,
            false => 0,
        };
        match held {
            Held::Takes(kind, name) => {
                let context = context(kind, &name);
                *self.held.entry((kind, name, context)).or_default() += 1;
            }
            Held::GivesBack(kind, names) if names.is_empty() => {
                self.held.retain(|(own, ..), _| *own != kind);
            }
            Held::GivesBack(kind, names) => {
                for name in names {
                    let context = context(kind, &name);
                    let key = (kind, name, context);
                    let count = self.held.remove(&key).unwrap_or_default();
                    // A named lock must be released as many times as it was acquired.
                    if kind == PinReason::NamedLock && count > 1 {
                        self.held.insert(key, count - 1);
                    }
                }
            }
        }
    }

    /// Applies `COM_RESET_CONNECTION`. The default database and the role are kept, and everything
    /// else returns to the server's defaults.
    pub(super) fn reset(&mut self) {
        let mut said = std::mem::take(&mut self.said);
        let stay = ["database", "role"].map(Setting::of);
        said.retain(|said| stay.contains(&said.setting));
        let reset = Said {
            payload: vec![COM_RESET_CONNECTION],
            setting: Setting::default(),
            number: 0,
        };
        said.insert(0, reset);
        for said in &mut said {
            said.number = self.history.set(&said.setting);
        }
        *self = Self {
            capabilities: self.capabilities,
            login: std::mem::take(&mut self.login),
            // A reset does not switch back to the original user.
            is_another_s: self.is_another_s,
            has_moved: self.has_moved,
            last_prepared: self.last_prepared,
            has_lost_database: self.has_lost_database,
            tracking: match self.tracking {
                Tracking::Impossible => Tracking::Impossible,
                _ => Tracking::Wanted,
            },
            last_gtid: self.last_gtid.take(),
            history: std::mem::take(&mut self.history),
            said,
            ..Self::default()
        };
    }

    /// Applies `COM_CHANGE_USER`, which resets the session like a new login. The proxy can repeat
    /// that login only for the original user.
    pub(super) fn change_user(&mut self) {
        let payload = std::mem::take(&mut self.command);
        self.reset();
        self.said.clear();
        self.has_lost_database = false;
        let change = ChangeOfUser::parse(&payload);
        let change = change.filter(|change| change.user == self.login.user);
        self.is_another_s = change.is_none();
        let Some(change) = change else {
            return;
        };
        self.note_collation();
        if change.collation != Some(self.login.collation.into()) {
            self.state = Some(PinReason::CharsetChanged);
        }
        if !change.database.is_empty() {
            let payload = [&[COM_INIT_DB], change.database].concat();
            self.say(payload, Setting::of("database"));
        } else if self.login.has_database {
            self.state = Some(PinReason::DatabaseCleared);
        }
    }
}
