use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks also after a panic of another holder: one session that fails does not end the others.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
