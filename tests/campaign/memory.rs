//! Tracks the expected definitions of the objects in one namespace, based on the responses to its
//! DDL statements.
//!
//! This module does not model what a statement does. It accepts whatever the cluster shows after
//! the statement, and requires that state to persist until another statement may have changed it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::load::Fate;
use crate::photo::Photo;

/// The record of an executed statement. Its times are relative to the start of the chaos test.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    /// Name prefix of all objects that the statement may change.
    pub(crate) world: String,
    pub(crate) session: String,
    pub(crate) text: String,
    pub(crate) begun: Duration,
    pub(crate) ended: Duration,
    pub(crate) fate: Fate,
    pub(crate) why: String,
    /// Substrings that select the snapshot keys of all objects whose definition the statement may
    /// change.
    pub(crate) touches: Vec<String>,
}

impl Sent {
    pub(crate) fn may_have_changed(&self, key: &str) -> bool {
        self.fate != Fate::Refused
            && key.contains(&format!("`{}_", self.world))
            && self.touches.iter().any(|part| key.contains(part.as_str()))
    }
}

impl std::fmt::Display for Sent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (begun, ended) = (self.begun.as_secs_f64(), self.ended.as_secs_f64());
        let (session, fate, text) = (&self.session, self.fate, self.text.replace('\n', " "));
        write!(
            f,
            "{begun:8.3} to {ended:8.3} s  {session:8} {fate:?}: {text}"
        )?;
        match self.why.as_str() {
            "" => Ok(()),
            why => write!(f, "  ({why})"),
        }
    }
}

/// The state that an object must have after a statement was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Shows {
    There,
    Gone,
    /// The object exists, and its definition contains this text.
    With(String),
}

impl Shows {
    fn holds(&self, text: Option<&String>) -> bool {
        match self {
            Self::There => text.is_some(),
            Self::Gone => text.is_none(),
            Self::With(part) => text.is_some_and(|text| text.contains(part.as_str())),
        }
    }
}

/// The last verified schema snapshot, and the statements that may have changed it since.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    photo: Option<Photo>,
    since: Vec<Sent>,
    owed: BTreeMap<String, Shows>,
}

impl Memory {
    pub(crate) fn note(&mut self, sent: &Sent, leaves: &[(String, Shows)]) {
        if sent.fate == Fate::Refused {
            return;
        }
        self.owed.retain(|key, _| !sent.may_have_changed(key));
        if sent.fate == Fate::Acknowledged {
            self.owed.extend(leaves.iter().cloned());
        }
        self.since.push(sent.clone());
    }

    /// Discards all expectations. Used when it is unknown whether a lost statement is still
    /// running.
    pub(crate) fn forget(&mut self) {
        *self = Self::default();
    }

    /// Returns the objects of the last snapshot that no later statement can have changed.
    pub(crate) fn untouched(&self) -> Photo {
        let mut photo = self.photo.clone().unwrap_or_default();
        photo.retain(|key, _| !self.since.iter().any(|sent| sent.may_have_changed(key)));
        photo
    }

    /// Checks `snapshot` against the expected state and returns the first mismatch. `source` names
    /// the origin of the snapshot in the error.
    pub(crate) fn judge(&self, photo: &Photo, place: &str) -> Result<(), Wrong> {
        let wrong = |key: &String, before: Option<&String>, why: String| Wrong {
            key: key.clone(),
            text: format!(
                "{why}\n  expected: {}\n  {place}: {}",
                before.map_or("(absent)", String::as_str),
                photo.get(key).map_or("(absent)", String::as_str),
            ),
        };
        for (key, shows) in &self.owed {
            if !shows.holds(photo.get(key)) {
                let why = format!("an acknowledged statement was lost: the expected state of {key} \
                     is {shows:?}");
                let before = self.photo.as_ref().and_then(|photo| photo.get(key));
                return Err(wrong(key, before, why));
            }
        }
        let Some(before) = &self.photo else {
            return Ok(());
        };
        for key in before.keys().chain(photo.keys()) {
            let explained = self.since.iter().any(|sent| sent.may_have_changed(key));
            if before.get(key) != photo.get(key) && !explained {
                let why = format!("{key} changed although no statement affected it");
                return Err(wrong(key, before.get(key), why));
            }
        }
        Ok(())
    }

    /// Makes `snapshot` the expected state for later checks.
    pub(crate) fn keep(&mut self, photo: Photo) {
        self.photo = Some(photo);
        self.since.clear();
        self.owed.clear();
    }
}

/// An object whose definition differs from the expected one.
#[derive(Clone, Debug)]
pub(crate) struct Wrong {
    pub(crate) key: String,
    pub(crate) text: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(fate: Fate, touches: &str) -> Sent {
        Sent {
            world: "w1".to_owned(),
            session: "w1 ddl".to_owned(),
            text: "ALTER TABLE t1 ADD c1 INT".to_owned(),
            begun: Duration::ZERO,
            ended: Duration::ZERO,
            fate,
            why: String::new(),
            touches: vec![touches.to_owned()],
        }
    }

    fn photo(objects: &[(&str, &str)]) -> Photo {
        let own = |(key, text): &(&str, &str)| ((*key).to_owned(), (*text).to_owned());
        objects.iter().map(own).collect()
    }

    fn after(fate: Fate) -> Memory {
        let mut memory = Memory::default();
        memory.keep(photo(&[
            ("table `w1_a`.`t1`", "id"),
            ("table `w1_a`.`t2`", "id"),
        ]));
        let leaves = [("table `w1_a`.`t1`".to_owned(), Shows::With("c1".to_owned()))];
        memory.note(&sent(fate, "`t1`"), &leaves);
        memory
    }

    #[test]
    fn what_was_acknowledged_has_to_be_there() {
        let (old, new) = (("table `w1_a`.`t1`", "id"), ("table `w1_a`.`t1`", "id c1"));
        let other = ("table `w1_a`.`t2`", "id");
        for (fate, old_is_right, new_is_right) in [
            (Fate::Acknowledged, false, true),
            (Fate::Unknown, true, true),
            (Fate::Refused, true, false),
        ] {
            let judge = |object| {
                after(fate)
                    .judge(&photo(&[object, other]), "a server")
                    .is_ok()
            };
            assert_eq!(judge(old), old_is_right, "{fate:?}");
            assert_eq!(judge(new), new_is_right, "{fate:?}");
        }
    }

    #[test]
    fn what_no_statement_touched_stays() {
        let new = ("table `w1_a`.`t1`", "id c1");
        for others in [
            &[][..],
            &[("table `w1_a`.`t2`", "id c2")],
            &[("table `w1_a`.`t2`", "id"), ("view `w1_a`.`v`", "")],
        ] {
            let shown = photo(&[&[new], others].concat());
            let judged = after(Fate::Acknowledged).judge(&shown, "a server");
            assert!(judged.is_err(), "{others:?}");
        }
    }

    #[test]
    fn a_later_statement_may_undo_an_earlier_one() {
        let mut memory = after(Fate::Acknowledged);
        memory.note(&sent(Fate::Unknown, "`t1`"), &[]);
        assert!(
            memory
                .judge(&photo(&[("table `w1_a`.`t2`", "id")]), "a server")
                .is_ok()
        );
        memory.keep(photo(&[]));
        assert!(
            memory
                .judge(&photo(&[("table `w1_a`.`t1`", "id")]), "a server")
                .is_err()
        );
    }
}
