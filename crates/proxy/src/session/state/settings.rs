//! What a session has set, and what takes that back.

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

/// More are no settings any more, but data.
const SETTINGS_MAX: usize = 64;
/// So many are looked through for values that were kept in variables and restored.
const SETTINGS_MANY: usize = 16;

/// A command that is said again at another server.
#[derive(Debug)]
pub(super) struct Said {
    pub(super) payload: Vec<u8>,
    pub(super) setting: Setting,
    pub(super) number: u64,
}

/// What is set anew need not be said before, unless another value came from it.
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

/// Where all is as it was after an earlier setting, those since then need not be said. Whether there were any.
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

/// A number that equal values share, by those of the variables that they are made of.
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
        // A copy is the same.
        Some([part]) => of_part(part),
        Some(parts) => of(&|hasher| {
            let parts = parts.iter().map(of_part);
            parts.for_each(|part| part.hash(hasher));
        }),
    }
}

impl SessionState {
    /// The commands that make another server's session like this one.
    pub(crate) fn to_say_again(&self) -> Vec<Vec<u8>> {
        let mut all: Vec<_> = self.said.iter().map(|said| said.payload.clone()).collect();
        all.extend(self.say_insert_id());
        all
    }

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
        // A table's name may mean another one in another schema.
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
                    // Such a lock is taken as often as it is asked for.
                    if kind == PinReason::NamedLock && count > 1 {
                        self.held.insert(key, count - 1);
                    }
                }
            }
        }
    }

    /// The default database and the role stay, all else is as the server has it for everybody.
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
            // A reset does not bring the first user back.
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

    /// All becomes as after a login. The port can do it again for the user of the first one only.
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
