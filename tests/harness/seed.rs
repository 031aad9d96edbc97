//! The seed of the random long tests.

const SEED_VARIABLE: &str = "QUORATE_SEED";

/// Returns the seed in `QUORATE_SEED`, which a full `.ci/nightly` draws at random, or else
/// `default`. Prints how to repeat the test.
///
/// # Panics
/// If the variable is not a number.
#[must_use]
pub fn test_seed(default: u64) -> u64 {
    let seed = configured_seed().unwrap_or(default);
    println!("repeat with {SEED_VARIABLE}={seed}");
    seed
}

pub(crate) fn configured_seed() -> Option<u64> {
    std::env::var(SEED_VARIABLE).ok().map(|text| {
        let seed = text.parse();
        seed.unwrap_or_else(|_| panic!("{SEED_VARIABLE} must be a whole number, but is `{text}`"))
    })
}
