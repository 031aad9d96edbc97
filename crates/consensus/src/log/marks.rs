//! Samples of the Raft log's size over time, which retention uses to find the entries that exceed
//! its size or age limit.

use quorate_types::LogIndex;

/// Maximum number of samples. Above this limit, every second sample is dropped.
const MARKS_MAX: usize = 512;

const VERSION: u8 = 1;
const MARK_BYTES: usize = 24;

/// One sample of the log's size: all entries before `next`, including purged ones, totalled `bytes`
/// and had been appended by `at_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    next: LogIndex,
    bytes: u64,
    /// Unix time in milliseconds. [`UNKNOWN`] is treated as "just now".
    at_ms: u64,
}

const UNKNOWN: u64 = u64::MAX;

/// History of the size of this node's log, used for retention by size and by age.
///
/// The values are approximate, and no safety rule depends on them: they only select entries that
/// are purged if the safety rules allow it. After a restart, the history is rebuilt from the saved
/// samples and the entries after the last one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogMarks {
    /// Samples in ascending log order. The first one is the point where counting began.
    marks: Vec<Mark>,
    /// The index after the last counted entry.
    next: LogIndex,
    bytes: u64,
}

/// Minimum distance between two log size samples. A new sample is due as soon as either the byte or
/// the time distance is reached.
#[derive(Clone, Copy, Debug)]
pub struct MarkSpacing {
    pub bytes: u64,
    pub ms: u64,
}

impl LogMarks {
    /// Creates an empty history for a log that starts at entry `first`.
    pub(crate) fn new(first: LogIndex) -> Self {
        let begin = Mark {
            next: first,
            bytes: 0,
            at_ms: UNKNOWN,
        };
        Self {
            marks: vec![begin],
            next: first,
            bytes: 0,
        }
    }

    /// Decodes the saved samples for a log with the entries `first..next`. Returns `None` if they
    /// are invalid, or cannot be matched to this log.
    pub(crate) fn decode(saved: &[u8], first: LogIndex, next: LogIndex) -> Option<Self> {
        let (version, rest) = saved.split_first()?;
        let (chunks, []) = rest.as_chunks::<MARK_BYTES>() else {
            return None;
        };
        let word = |chunk: &[u8; MARK_BYTES], at: usize| {
            let word = chunk[at..at + 8].try_into().expect("the slice has eight bytes");
            u64::from_le_bytes(word)
        };
        let marks = chunks.iter().map(|chunk| Mark {
            next: LogIndex(word(chunk, 0)),
            bytes: word(chunk, 8),
            at_ms: word(chunk, 16),
        });
        // The saved samples may predate a truncation, so drop those past the end of the log.
        let marks: Vec<Mark> = marks.take_while(|mark| mark.next <= next).collect();
        let ordered = marks
            .windows(2)
            .all(|pair| pair[0].next < pair[1].next && pair[0].bytes <= pair[1].bytes);
        let last = *marks.last()?;
        // If the last sample is before `first`, all counted entries have been purged.
        if *version != VERSION || !ordered || last.next < first {
            return None;
        }
        Some(Self {
            next: last.next,
            bytes: last.bytes,
            marks,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        for mark in &self.marks {
            for word in [mark.next.0, mark.bytes, mark.at_ms] {
                out.extend_from_slice(&word.to_le_bytes());
            }
        }
        out
    }

    /// Returns the index of the first entry that has not been counted yet.
    pub(crate) fn next(&self) -> LogIndex {
        self.next
    }

    /// Counts an appended entry of `bytes` bytes.
    pub(crate) fn append(&mut self, index: LogIndex, bytes: usize) {
        self.next = index.next();
        self.bytes += bytes as u64;
    }

    /// Accounts for the truncation of all entries at and after `from`, which totalled about `bytes`
    /// bytes.
    pub(crate) fn truncate(&mut self, from: LogIndex, bytes: usize) {
        self.next = self.next.min(from);
        let begin = self.marks[0];
        self.marks.retain(|mark| mark.next <= from);
        if self.marks.is_empty() {
            self.marks.push(Mark {
                next: from,
                ..begin
            });
        }
        let counted = self.marks.last().map_or(0, |mark| mark.bytes);
        self.bytes = self.bytes.saturating_sub(bytes as u64).max(counted);
    }

    /// Drops the samples for entries before `first`, which were purged.
    pub(crate) fn purge(&mut self, first: LogIndex) {
        let bytes = self.bytes_before(first);
        self.marks.retain(|mark| mark.next > first);
        let begin = Mark {
            next: first,
            bytes,
            at_ms: UNKNOWN,
        };
        self.marks.insert(0, begin);
        // After installing another node's snapshot, `first` is past all counted entries.
        self.next = self.next.max(first);
    }

    /// Adds a sample if the log has grown and the previous sample is at least `spacing` away.
    /// Returns whether it added one.
    pub(crate) fn mark(&mut self, at_ms: u64, spacing: MarkSpacing) -> bool {
        let last = self.marks[self.marks.len() - 1];
        // The initial sample has no timestamp, so the next one is due immediately.
        let begun = last.at_ms == UNKNOWN;
        let far = self.bytes - last.bytes >= spacing.bytes
            || begun
            || at_ms.saturating_sub(last.at_ms) >= spacing.ms;
        if last.next >= self.next || !far {
            return false;
        }
        self.marks.push(Mark {
            next: self.next,
            bytes: self.bytes,
            at_ms,
        });
        if self.marks.len() > MARKS_MAX {
            let mut position = 0;
            self.marks.retain(|_| {
                position += 1;
                position % 2 == 1
            });
        }
        true
    }

    /// Estimates the total size of all entries before `index`, including purged ones, by
    /// interpolating between samples.
    fn bytes_before(&self, index: LogIndex) -> u64 {
        let after = self.marks.partition_point(|mark| mark.next <= index);
        let Some(from) = after.checked_sub(1).map(|at| self.marks[at]) else {
            return self.marks[0].bytes;
        };
        let (to, bytes) = match self.marks.get(after) {
            Some(mark) => (mark.next, mark.bytes),
            None => (self.next, self.bytes),
        };
        let entries = to.0.saturating_sub(from.next.0);
        if entries == 0 {
            return bytes;
        }
        let part = u128::from((index.0 - from.next.0).min(entries));
        let share = u128::from(bytes - from.bytes) * part / u128::from(entries);
        from.bytes + u64::try_from(share).unwrap_or(u64::MAX)
    }

    /// Returns the approximate total size, in bytes, of the entries at and after `first`.
    #[must_use]
    pub fn retained(&self, first: LogIndex) -> u64 {
        self.bytes.saturating_sub(self.bytes_before(first))
    }

    /// Returns the last entry to purge so that at most `keep_bytes` remain. Picks the earliest
    /// sample that achieves this, and returns `None` if the log is within the limit or no sample
    /// does.
    #[must_use]
    pub fn beyond_size(&self, first: LogIndex, keep_bytes: u64) -> Option<LogIndex> {
        if self.retained(first) <= keep_bytes {
            return None;
        }
        let behind = |mark: &&Mark| mark.next > first && self.bytes - mark.bytes <= keep_bytes;
        let mark = self.marks.iter().find(behind)?;
        Some(LogIndex(mark.next.0 - 1))
    }

    /// Returns the last entry that is known to have been appended by `before_ms` (Unix
    /// milliseconds).
    #[must_use]
    pub fn beyond_age(&self, first: LogIndex, before_ms: u64) -> Option<LogIndex> {
        let old = |mark: &&Mark| mark.next > first && mark.at_ms <= before_ms;
        let mark = self.marks.iter().rfind(old)?;
        Some(LogIndex(mark.next.0 - 1))
    }

    /// Returns the time of the newest sample, in Unix milliseconds.
    #[must_use]
    pub fn newest_ms(&self) -> Option<u64> {
        let newest = self.marks.last().map(|mark| mark.at_ms);
        newest.filter(|at| *at != UNKNOWN)
    }

    /// Returns the earliest time at which entry `first` is known to have existed, in Unix
    /// milliseconds.
    #[must_use]
    pub fn written_ms(&self, first: LogIndex) -> Option<u64> {
        let mark = self.marks.iter().find(|mark| mark.next > first)?;
        Some(mark.at_ms).filter(|at| *at != UNKNOWN)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const EACH: MarkSpacing = MarkSpacing { bytes: 1, ms: 1 };

    /// Returns the history of entries 0 to 99, of 10 bytes each, with a sample after every tenth
    /// entry at times 1000, 1010, and so on.
    fn marks() -> LogMarks {
        let mut marks = LogMarks::new(LogIndex(0));
        for index in 0..100 {
            marks.append(LogIndex(index), 10);
            if index % 10 == 9 {
                assert!(marks.mark(1000 + index - 9, EACH));
            }
        }
        marks
    }

    #[test]
    fn what_is_beyond_a_limit_goes_in_steps_and_no_more_than_that() {
        let marks = marks();
        let all = LogIndex(0);
        assert_eq!(marks.retained(all), 1000);
        assert_eq!(marks.retained(LogIndex(25)), 750);
        assert_eq!(marks.beyond_size(all, 1000), None);
        assert_eq!(marks.beyond_size(all, 999), Some(LogIndex(9)));
        assert_eq!(marks.beyond_size(all, 900), Some(LogIndex(9)));
        assert_eq!(marks.beyond_size(all, 0), Some(LogIndex(99)));
        assert_eq!(marks.beyond_size(LogIndex(10), 900), None);
        assert_eq!(marks.beyond_age(all, 999), None);
        assert_eq!(marks.beyond_age(all, 1000), Some(LogIndex(9)));
        assert_eq!(marks.beyond_age(all, 1025), Some(LogIndex(29)));
        assert_eq!(marks.beyond_age(LogIndex(30), 1025), None);
        assert_eq!(marks.written_ms(LogIndex(15)), Some(1010));
        assert_eq!(marks.newest_ms(), Some(1090));
    }

    #[test]
    fn what_nobody_saw_being_written_is_as_young_as_the_first_look_at_it() {
        let mut marks = LogMarks::new(LogIndex(5));
        marks.append(LogIndex(5), 100);
        assert_eq!(marks.beyond_age(LogIndex(5), u64::MAX - 1), None);
        assert_eq!(marks.written_ms(LogIndex(5)), None);
        assert!(marks.mark(
            7000,
            MarkSpacing {
                bytes: 1 << 30,
                ms: 1 << 30
            }
        ));
        assert_eq!(marks.written_ms(LogIndex(5)), Some(7000));
        assert_eq!(marks.beyond_age(LogIndex(5), 6999), None);
        assert_eq!(marks.beyond_age(LogIndex(5), 7000), Some(LogIndex(5)));
    }

    #[test]
    fn a_restart_and_a_purge_change_no_size() {
        let mut marks = marks();
        marks.purge(LogIndex(35));
        assert_eq!(marks.retained(LogIndex(35)), 650);
        let mut again = LogMarks::decode(&marks.encode(), LogIndex(35), LogIndex(100)).unwrap();
        assert_eq!(again, marks);
        // The end of the log was lost, so counting resumes from an earlier sample.
        again = LogMarks::decode(&marks.encode(), LogIndex(35), LogIndex(72)).unwrap();
        assert_eq!(again.next(), LogIndex(70));
        assert_eq!(again.retained(LogIndex(35)), 350);
        marks.truncate(LogIndex(72), 280);
        assert_eq!(marks.retained(LogIndex(35)), 370);
        // Samples of a different log, and invalid bytes.
        assert!(LogMarks::decode(&marks.encode(), LogIndex(200), LogIndex(300)).is_none());
        assert!(LogMarks::decode(&[9, 9], LogIndex(0), LogIndex(9)).is_none());
    }

    proptest! {
        #[test]
        fn sizes_add_up_whatever_happens(steps in prop::collection::vec((0..5_u8, 1..40_u64), 1..200)) {
            let mut marks = LogMarks::new(LogIndex(0));
            let (mut first, mut next, mut now) = (0, 0, 0);
            for (kind, amount) in steps {
                now += amount;
                match kind {
                    0 | 1 => for _ in 0..amount {
                        marks.append(LogIndex(next), 8);
                        next += 1;
                    },
                    2 => {
                        let from = (next - (amount % 4).min(next - first)).max(first);
                        marks.truncate(LogIndex(from), 8 * (next - from) as usize);
                        next = from;
                    }
                    3 => {
                        first = (first + amount).min(next);
                        marks.purge(LogIndex(first));
                    }
                    _ => {
                        marks.mark(now, EACH);
                    }
                }
                prop_assert_eq!(marks.retained(LogIndex(first)), 8 * (next - first));
                let saved = LogMarks::decode(&marks.encode(), LogIndex(first), LogIndex(next));
                prop_assert!(saved.is_some());
                if let Some(upto) = marks.beyond_size(LogIndex(first), 100) {
                    prop_assert!(8 * (next - upto.0 - 1) <= 100 && upto.0 >= first);
                }
            }
        }
    }
}
