//! Tracks the expected definitions of the objects in one namespace, based on the responses to its
//! DDL statements.
//!
//! This module does not model what a statement does. It accepts whatever the cluster shows after
//! the statement, and requires that state to persist until another statement may have changed it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::load::StatementOutcome;
use crate::schema_snapshot::SchemaSnapshot;

/// The record of an executed statement. Its times are relative to the start of the chaos test.
#[derive(Clone, Debug)]
pub(crate) struct SentStatement {
    /// Name prefix of all objects that the statement may change.
    pub(crate) namespace: String,
    pub(crate) session: String,
    pub(crate) text: String,
    pub(crate) started: Duration,
    pub(crate) ended: Duration,
    pub(crate) outcome: StatementOutcome,
    pub(crate) error: String,
    /// Substrings that select the snapshot keys of all objects whose definition the statement may
    /// change.
    pub(crate) affected_keys: Vec<String>,
}

impl SentStatement {
    pub(crate) fn may_have_changed(&self, key: &str) -> bool {
        self.outcome != StatementOutcome::Refused
            && key.contains(&format!("`{}_", self.namespace))
            && self
                .affected_keys
                .iter()
                .any(|part| key.contains(part.as_str()))
    }
}

impl std::fmt::Display for SentStatement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (started, ended) = (self.started.as_secs_f64(), self.ended.as_secs_f64());
        let (session, outcome, text) = (&self.session, self.outcome, self.text.replace('\n', " "));
        write!(
            f,
            "{started:8.3} to {ended:8.3} s  {session:8} {outcome:?}: {text}"
        )?;
        match self.error.as_str() {
            "" => Ok(()),
            error => write!(f, "  ({error})"),
        }
    }
}

/// The state that an object must have after a statement was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Postcondition {
    Present,
    Absent,
    /// The object exists, and its definition contains this text.
    Contains(String),
}

impl Postcondition {
    fn holds(&self, text: Option<&String>) -> bool {
        match self {
            Self::Present => text.is_some(),
            Self::Absent => text.is_none(),
            Self::Contains(part) => text.is_some_and(|text| text.contains(part.as_str())),
        }
    }
}

/// The last verified schema snapshot, and the statements that may have changed it since.
#[derive(Debug, Default)]
pub(crate) struct ExpectedSchema {
    snapshot: Option<SchemaSnapshot>,
    sent_since_snapshot: Vec<SentStatement>,
    postconditions: BTreeMap<String, Postcondition>,
}

impl ExpectedSchema {
    pub(crate) fn record(
        &mut self,
        sent: &SentStatement,
        postconditions: &[(String, Postcondition)],
    ) {
        if sent.outcome == StatementOutcome::Refused {
            return;
        }
        self.postconditions
            .retain(|key, _| !sent.may_have_changed(key));
        if sent.outcome == StatementOutcome::Acknowledged {
            self.postconditions.extend(postconditions.iter().cloned());
        }
        self.sent_since_snapshot.push(sent.clone());
    }

    /// Discards all expectations. Used when it is unknown whether a lost statement is still
    /// running.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns the objects of the last snapshot that no later statement can have changed.
    pub(crate) fn unchanged_objects(&self) -> SchemaSnapshot {
        let mut snapshot = self.snapshot.clone().unwrap_or_default();
        snapshot.retain(|key, _| {
            !self
                .sent_since_snapshot
                .iter()
                .any(|sent| sent.may_have_changed(key))
        });
        snapshot
    }

    /// Checks `snapshot` against the expected state and returns the first mismatch. `source` names
    /// the origin of the snapshot in the error.
    pub(crate) fn check(
        &self,
        snapshot: &SchemaSnapshot,
        source: &str,
    ) -> Result<(), SchemaMismatch> {
        let mismatch = |key: &String, before: Option<&String>, reason: String| SchemaMismatch {
            key: key.clone(),
            text: format!(
                "{reason}\n  expected: {}\n  {source}: {}",
                before.map_or("(absent)", String::as_str),
                snapshot.get(key).map_or("(absent)", String::as_str),
            ),
        };
        for (key, condition) in &self.postconditions {
            if !condition.holds(snapshot.get(key)) {
                let reason = format!(
                    "an acknowledged statement was lost: the expected state of {key} \
                     is {condition:?}"
                );
                let before = self
                    .snapshot
                    .as_ref()
                    .and_then(|snapshot| snapshot.get(key));
                return Err(mismatch(key, before, reason));
            }
        }
        let Some(before) = &self.snapshot else {
            return Ok(());
        };
        for key in before.keys().chain(snapshot.keys()) {
            let explained = self
                .sent_since_snapshot
                .iter()
                .any(|sent| sent.may_have_changed(key));
            if before.get(key) != snapshot.get(key) && !explained {
                let reason = format!("{key} changed although no statement affected it");
                return Err(mismatch(key, before.get(key), reason));
            }
        }
        Ok(())
    }

    /// Makes `snapshot` the expected state for later checks.
    pub(crate) fn set_snapshot(&mut self, snapshot: SchemaSnapshot) {
        self.snapshot = Some(snapshot);
        self.sent_since_snapshot.clear();
        self.postconditions.clear();
    }
}

/// An object whose definition differs from the expected one.
#[derive(Clone, Debug)]
pub(crate) struct SchemaMismatch {
    pub(crate) key: String,
    pub(crate) text: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(outcome: StatementOutcome, affected_keys: &str) -> SentStatement {
        SentStatement {
            namespace: "w1".to_owned(),
            session: "w1 ddl".to_owned(),
            text: "ALTER TABLE t1 ADD c1 INT".to_owned(),
            started: Duration::ZERO,
            ended: Duration::ZERO,
            outcome,
            error: String::new(),
            affected_keys: vec![affected_keys.to_owned()],
        }
    }

    fn snapshot(objects: &[(&str, &str)]) -> SchemaSnapshot {
        let to_owned = |(key, text): &(&str, &str)| ((*key).to_owned(), (*text).to_owned());
        objects.iter().map(to_owned).collect()
    }

    fn after_alter(outcome: StatementOutcome) -> ExpectedSchema {
        let mut expected = ExpectedSchema::default();
        expected.set_snapshot(snapshot(&[
            ("table `w1_a`.`t1`", "id"),
            ("table `w1_a`.`t2`", "id"),
        ]));
        let postconditions = [(
            "table `w1_a`.`t1`".to_owned(),
            Postcondition::Contains("c1".to_owned()),
        )];
        expected.record(&sent(outcome, "`t1`"), &postconditions);
        expected
    }

    #[test]
    fn outcome_determines_valid_definitions() {
        let (old, new) = (("table `w1_a`.`t1`", "id"), ("table `w1_a`.`t1`", "id c1"));
        let other = ("table `w1_a`.`t2`", "id");
        for (outcome, old_is_valid, new_is_valid) in [
            (StatementOutcome::Acknowledged, false, true),
            (StatementOutcome::Unknown, true, true),
            (StatementOutcome::Refused, true, false),
        ] {
            let check = |object| {
                after_alter(outcome)
                    .check(&snapshot(&[object, other]), "a server")
                    .is_ok()
            };
            assert_eq!(check(old), old_is_valid, "{outcome:?}");
            assert_eq!(check(new), new_is_valid, "{outcome:?}");
        }
    }

    #[test]
    fn unaffected_objects_must_not_change() {
        let new = ("table `w1_a`.`t1`", "id c1");
        for others in [
            &[][..],
            &[("table `w1_a`.`t2`", "id c2")],
            &[("table `w1_a`.`t2`", "id"), ("view `w1_a`.`v`", "")],
        ] {
            let shown = snapshot(&[&[new], others].concat());
            let result = after_alter(StatementOutcome::Acknowledged).check(&shown, "a server");
            assert!(result.is_err(), "{others:?}");
        }
    }

    #[test]
    fn later_statement_may_undo_earlier_one() {
        let mut expected = after_alter(StatementOutcome::Acknowledged);
        expected.record(&sent(StatementOutcome::Unknown, "`t1`"), &[]);
        assert!(
            expected
                .check(&snapshot(&[("table `w1_a`.`t2`", "id")]), "a server")
                .is_ok()
        );
        expected.set_snapshot(snapshot(&[]));
        assert!(
            expected
                .check(&snapshot(&[("table `w1_a`.`t1`", "id")]), "a server")
                .is_err()
        );
    }
}
