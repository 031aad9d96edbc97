//! The async runtime for openraft: tokio, with a random number generator that the simulation can
//! seed.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use quorate_types::SplitMix64;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::panics::report_panics;

/// Upper limit for the timeout of a heartbeat or control request to a peer.
pub(crate) const CONTROL_TIMEOUT_MAX: Duration = Duration::from_secs(1);

thread_local! {
    // The seeded generator of this thread. If it is `None`, randomness comes from the system.
    static SEEDED_RNG: Cell<Option<SplitMix64>> = const { Cell::new(None) };
}

/// Derives the election timeouts of all nodes on this thread deterministically from `seed`.
///
/// Only the simulation calls this, before it runs a whole cluster on one thread.
pub fn seed_thread(seed: u64) {
    SEEDED_RNG.set(Some(SplitMix64::new(seed)));
}

/// Returns the next number from this thread's seeded generator, or `None` if the thread is not
/// seeded.
pub(crate) fn next_seeded() -> Option<u64> {
    let mut rng = SEEDED_RNG.get()?;
    let next = rng.next_u64();
    SEEDED_RNG.set(Some(rng));
    Some(next)
}

/// openraft's `AsyncRuntime`, implemented on tokio with seedable randomness and panic reporting.
///
/// openraft ships a deterministic runtime, but its generator lives in task-local storage and
/// panics when openraft spawns from a task that it did not create, such as a gRPC handler.
#[derive(Debug)]
pub struct SeedableRuntime(TokioRuntime);

impl AsyncRuntime for SeedableRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    #[track_caller]
    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(report_panics(future))
    }

    #[track_caller]
    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    #[track_caller]
    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    /// Extends openraft's timeouts to at least `CONTROL_TIMEOUT_MAX`.
    ///
    /// openraft times out a heartbeat when the next one is due, which is too soon for a distant
    /// peer. The effective limit is set by [`PeerClient`](crate::peer::client::PeerClient) instead,
    /// which knows the peer's round-trip time.
    #[track_caller]
    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration.max(CONTROL_TIMEOUT_MAX), future)
    }

    #[track_caller]
    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> SmallRng {
        match next_seeded() {
            Some(seed) => SmallRng::seed_from_u64(seed),
            None => rand::make_rng(),
        }
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(function: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        // A pool thread would break the simulation's determinism, so run inline. Nothing does
        // blocking I/O there.
        let seeded = SEEDED_RNG.get().is_some();
        async move {
            if seeded {
                return Ok(function());
            }
            tokio::task::spawn_blocking(function)
                .await
                .map_err(io::Error::other)
        }
    }
}

/// Runs a file write on the blocking thread pool without waiting for it, so that a hung disk cannot
/// block the caller.
///
/// In the simulation the write runs inline, because a pool thread would break determinism.
pub fn write_in_background(write: impl FnOnce() + Send + 'static) {
    match SEEDED_RNG.get().is_some() {
        true => write(),
        false => drop(tokio::task::spawn_blocking(write)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeded_sequence_is_repeatable_and_thread_local() {
        seed_thread(7);
        let first = [next_seeded(), next_seeded()];
        seed_thread(7);
        assert_eq!([next_seeded(), next_seeded()], first);
        assert_ne!(first[0], first[1]);
        let other = std::thread::Builder::new()
            .spawn(next_seeded)
            .expect("start a thread")
            .join()
            .expect("the thread does not panic");
        assert_eq!(other, None);
    }
}
