//! A property test that compares a store with a simple model over random sequences of writes, syncs
//! and crashes.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use quorate_types::LogIndex;

use super::{Machine, accepted, log, meta, record, records};
use crate::{LogDisk, MetaKey, Write};

#[derive(Clone, Debug)]
enum Step {
    Append { count: u64, bytes: usize },
    Truncate { back: u64 },
    Purge { ahead: u64 },
    SetMeta { key: MetaKey, bytes: usize },
    PutAccepted { skip: u64, count: u64, bytes: usize },
    PurgeAccepted { index: u64 },
    ClearAccepted,
    Sync,
    Reopen { seed: u64 },
}

/// The expected contents of a store, in a simple form that can be compared.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    first: u64,
    log: Vec<Bytes>,
    accepted: BTreeMap<u64, Bytes>,
    meta: BTreeMap<MetaKey, Bytes>,
}

pub(super) fn a_store_behaves_as_its_model<M: Machine>(cases: u32, make: impl Fn() -> M) {
    let config = Config {
        failure_persistence: None,
        cases,
        ..Config::default()
    };
    let history = prop::collection::vec(step(), 1..60);
    let outcome = TestRunner::new(config).run(&history, |history| {
        replay(make(), &history);
        Ok(())
    });
    if let Err(error) = outcome {
        panic!("{error}");
    }
}

fn step() -> impl Strategy<Value = Step> {
    let bytes =
        || prop_oneof![8 => 0..400_usize, 2 => 30_000..70_000_usize, 1 => 150_000..200_000_usize];
    let key = prop::sample::select(vec![MetaKey::Vote, MetaKey::Committed, MetaKey::Snapshot]);
    prop_oneof![
        8 => (1..8_u64, bytes()).prop_map(|(count, bytes)| Step::Append { count, bytes }),
        2 => (0..9_u64).prop_map(|back| Step::Truncate { back }),
        2 => (0..12_u64).prop_map(|ahead| Step::Purge { ahead }),
        3 => (key, bytes()).prop_map(|(key, bytes)| Step::SetMeta { key, bytes }),
        3 => (0..3_u64, 1..4_u64, bytes())
            .prop_map(|(skip, count, bytes)| Step::PutAccepted { skip, count, bytes }),
        1 => (0..40_u64).prop_map(|index| Step::PurgeAccepted { index }),
        1 => Just(Step::ClearAccepted),
        4 => Just(Step::Sync),
        2 => any::<u64>().prop_map(|seed| Step::Reopen { seed }),
    ]
}

fn replay<M: Machine>(mut machine: M, history: &[Step]) {
    let mut disk = machine.open();
    let mut now = Model::default();
    // The states that a crash may leave: the one at the last sync, and the one after each later
    // change.
    let mut possible = vec![now.clone()];
    for step in history {
        match step {
            Step::Sync => {
                disk.sync().expect("sync");
                possible = vec![now.clone()];
            }
            Step::Reopen { seed } => {
                machine.crash(disk, *seed);
                disk = machine.open();
                now = seen(&disk);
                assert!(
                    possible.contains(&now),
                    "the contents after a crash are not a prefix of the writes"
                );
                possible = vec![now.clone()];
            }
            step => {
                let write = now.plan(step);
                disk.write(vec![write.clone()]).expect("write");
                now.apply(write, &mut possible);
                assert!(
                    seen(&disk) == now,
                    "the store differs from the model after {step:?}"
                );
            }
        }
    }
}

fn seen(disk: &impl LogDisk) -> Model {
    let log = log(disk);
    let mut model = Model {
        first: log.first().map_or(0, |first| first.index.0),
        ..Model::default()
    };
    model.log = log.into_iter().map(|record| record.bytes).collect();
    model.accepted = accepted(disk)
        .into_iter()
        .map(|record| (record.index.0, record.bytes))
        .collect();
    for key in [MetaKey::Vote, MetaKey::Committed, MetaKey::Snapshot] {
        if let Some(value) = meta(disk, key) {
            model.meta.insert(key, value);
        }
    }
    model
}

impl Model {
    fn next(&self) -> u64 {
        self.first + self.log.len() as u64
    }

    /// Converts a step to the write that is passed to the store.
    fn plan(&self, step: &Step) -> Write {
        let next = self.next();
        match *step {
            Step::Append { count, bytes } => Write::Append(records(next..next + count, bytes)),
            Step::Truncate { back } => Write::TruncateFrom(LogIndex(next.saturating_sub(back))),
            Step::Purge { ahead } => Write::PurgeTo(LogIndex(self.first + ahead)),
            Step::SetMeta { key, bytes } => Write::SetMeta(key, record(next, bytes).bytes),
            Step::PutAccepted { skip, count, bytes } => {
                let last = self.accepted.last_key_value().map_or(0, |(last, _)| *last);
                let indexes = (1..=count).map(|number| last + number * (skip + 1));
                Write::PutAccepted(indexes.map(|index| record(index, bytes)).collect())
            }
            Step::PurgeAccepted { index } => Write::PurgeAcceptedTo(LogIndex(index)),
            Step::ClearAccepted => Write::ClearAccepted,
            Step::Sync | Step::Reopen { .. } => unreachable!("this step is not a write"),
        }
    }

    /// Applies a write to the model, and adds to `possible` every state that a crash could leave. A
    /// crash may happen after any record or value.
    fn apply(&mut self, write: Write, possible: &mut Vec<Self>) {
        match write {
            Write::Append(records) => {
                for record in records {
                    if self.log.is_empty() {
                        self.first = record.index.0;
                    }
                    self.log.push(record.bytes);
                    possible.push(self.clone());
                }
            }
            Write::TruncateFrom(index) => {
                let kept = index.0.saturating_sub(self.first) as usize;
                self.log.truncate(kept);
            }
            Write::PurgeTo(index) => {
                let gone = (index.0 + 1)
                    .saturating_sub(self.first)
                    .min(self.log.len() as u64);
                self.log.drain(..gone as usize);
                self.first += gone;
            }
            Write::SetMeta(key, value) => {
                self.meta.insert(key, value);
            }
            Write::PutAccepted(records) => {
                for record in records {
                    self.accepted.insert(record.index.0, record.bytes);
                    possible.push(self.clone());
                }
            }
            Write::PurgeAcceptedTo(index) => self.accepted.retain(|at, _| *at > index.0),
            Write::ClearAccepted => self.accepted.clear(),
        }
        if self.log.is_empty() {
            self.first = 0;
        }
        possible.push(self.clone());
    }
}
