//! The seeds, the duration and the input mutations of the fuzz tests. Tests in several crates
//! include this file with `#[path]`, because a crate may not depend on the test harness.

#![allow(dead_code, reason = "each test uses only some of these functions")]
#![allow(
    clippy::disallowed_types,
    reason = "a run lasts for a time on the real clock"
)]

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use quorate_types::SplitMix64;

/// Values at the limits of integers, and the markers of length-encoded integers.
const BOUNDARY_BYTES: [u8; 10] = [0, 1, 2, 0x7f, 0x80, 0xfb, 0xfc, 0xfd, 0xfe, 0xff];

/// One run of a fuzz test. Each case has its own seed, which is printed if the case panics.
pub(crate) struct FuzzRun {
    first_seed: u64,
    started_cases: u64,
    default_cases: u64,
    deadline: Option<Instant>,
    rng: SplitMix64,
}

impl FuzzRun {
    /// Starts a run of `default_cases` cases with fixed seeds, or of `QUORATE_FUZZ_SECONDS` seconds
    /// with a random first seed. `QUORATE_FUZZ_SEED` sets the first seed in both.
    pub(crate) fn new(default_cases: u64) -> Self {
        let seconds = number_from_env("QUORATE_FUZZ_SECONDS");
        let first_seed = match (number_from_env("QUORATE_FUZZ_SEED"), seconds) {
            (Some(seed), _) => seed,
            (None, Some(_)) => RandomState::new().hash_one(0_u8) >> 1,
            (None, None) => 1,
        };
        eprintln!("starting with QUORATE_FUZZ_SEED={first_seed}");
        Self {
            first_seed,
            started_cases: 0,
            default_cases,
            deadline: seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds)),
            rng: SplitMix64::new(first_seed),
        }
    }

    /// Seeds the next case. Returns false when the run is over.
    pub(crate) fn next_case(&mut self) -> bool {
        let continues = match self.deadline {
            Some(deadline) => Instant::now() < deadline,
            None => self.started_cases < self.default_cases,
        };
        if continues {
            self.rng = SplitMix64::new(self.first_seed.wrapping_add(self.started_cases));
            self.started_cases += 1;
        }
        continues
    }

    /// Returns a number less than `bound`, which must not be zero.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    pub(crate) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len())]
    }

    /// Returns `input` with one to four changes. Some of them insert a part of a `dictionary` entry.
    pub(crate) fn mutate(&mut self, input: &[u8], dictionary: &[impl AsRef<[u8]>]) -> Vec<u8> {
        let mut bytes = input.to_vec();
        for _ in 0..=self.below(4) {
            let start = self.below(bytes.len() + 1);
            let end = bytes.len().min(start + 1 + self.below(8));
            let old = &bytes[start..end];
            let new: Vec<u8> = match self.below(8) {
                0 => Vec::new(),
                1 => old.repeat(2 + self.below(4)),
                2 => vec![*self.pick(&BOUNDARY_BYTES); old.len()],
                3 => old.iter().map(|_| self.rng.next_u64() as u8).collect(),
                4 => {
                    let mut flipped = old.to_vec();
                    if let Some(first) = flipped.first_mut() {
                        *first ^= 1_u8 << self.below(8);
                    }
                    flipped
                }
                5 if self.one_in(2) => {
                    bytes.truncate(start);
                    continue;
                }
                _ => {
                    let entry: &[u8] = self.pick(dictionary).as_ref();
                    let from = if self.one_in(2) {
                        0
                    } else {
                        self.below(entry.len() + 1)
                    };
                    [&entry[from..], old].concat()
                }
            };
            bytes = [&bytes[..start], &new[..], &bytes[end..]].concat();
        }
        bytes
    }
}

impl Drop for FuzzRun {
    fn drop(&mut self) {
        eprintln!("ran {} cases", self.started_cases);
        if std::thread::panicking() {
            let seed = self
                .first_seed
                .wrapping_add(self.started_cases.saturating_sub(1));
            eprintln!("to repeat the last case, set QUORATE_FUZZ_SEED={seed}");
        }
    }
}

fn number_from_env(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    let number = text.parse::<u64>();
    Some(number.unwrap_or_else(|error| panic!("{name} must be a number: {error}")))
}
