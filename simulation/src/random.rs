//! The seeded random generator behind the simulation's random choices.

use std::time::Duration;

use quorate_types::SplitMix64;

/// A deterministic random generator: the same seed produces the same sequence.
#[derive(Clone, Debug)]
pub struct Random(SplitMix64);

impl Random {
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// Returns a child generator, whose sequence does not depend on later use of this one.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        Self::new(self.next_u64())
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a random number below `bound`, which must not be zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    /// Returns true with a probability of one in `one_in`.
    pub fn chance(&mut self, one_in: u64) -> bool {
        self.below(one_in) == 0
    }

    /// Returns a random duration of up to `max`, with microsecond resolution.
    pub fn duration(&mut self, max: Duration) -> Duration {
        Duration::from_micros(self.below(max.as_micros() as u64 + 1))
    }

    /// Returns a random duration between `min` and `max`, inclusive.
    pub fn between(&mut self, min: Duration, max: Duration) -> Duration {
        min + self.duration(max.saturating_sub(min))
    }

    /// Returns a random element of a slice.
    ///
    /// # Panics
    /// Panics if the slice is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }
}
