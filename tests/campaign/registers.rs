//! Checks that reads and writes through the read-write ports are linearizable. A register is a
//! table row with a value and a version.
//!
//! Each write increments the version in the same statement and receives the new version, and each
//! read returns it. The order of operations is therefore known and only has to be compared with
//! their real-time order. No search is needed, however long the history is.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::checks::Violation;

/// An operation on a register, with the response that the client received.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RegisterAction {
    /// A write of `value`. `version` is the resulting version, or `None` if the outcome is unknown.
    Write {
        value: u64,
        version: Option<u64>,
    },
    /// A write that the server rejected, which must never take effect.
    Refused,
    Read {
        value: u64,
        version: u64,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RegisterOperation {
    pub(crate) register: u64,
    pub(crate) started: Instant,
    /// When the response arrived. `None` means that the operation may take effect at any later
    /// time, or never.
    pub(crate) ended: Option<Instant>,
    pub(crate) action: RegisterAction,
}

/// An operation whose position in the register's version order is known.
#[derive(Clone, Copy, Debug)]
struct VersionedOperation {
    operation: RegisterOperation,
    version: u64,
    is_write: bool,
}

/// Checks that the history of each register is linearizable. All registers start with value 0 and
/// version 0.
pub(crate) fn check_linearizable(history: &[RegisterOperation]) -> Result<(), Violation> {
    let mut registers: BTreeMap<u64, Vec<RegisterOperation>> = BTreeMap::new();
    for operation in history {
        let of_register = registers.entry(operation.register).or_default();
        of_register.push(*operation);
    }
    registers
        .values()
        .try_for_each(|operations| check_register(operations))
}

fn check_register(operations: &[RegisterOperation]) -> Result<(), Violation> {
    let versions = versions_by_value(operations)?;
    let versioned = operations.iter().filter_map(|operation| {
        let (version, is_write) = match operation.action {
            RegisterAction::Write { value, version } => {
                (version.or_else(|| versions.get(&value).copied())?, true)
            }
            RegisterAction::Read { version, .. } => (version, false),
            RegisterAction::Refused => return None,
        };
        Some(VersionedOperation {
            operation: *operation,
            version,
            is_write,
        })
    });
    let mut by_start: Vec<VersionedOperation> = versioned.collect();
    by_start.sort_by_key(|current| current.operation.started);
    let mut by_end: Vec<VersionedOperation> = by_start.clone();
    by_end.retain(|current| current.operation.ended.is_some());
    by_end.sort_by_key(|current| current.operation.ended);

    let mut ended = by_end.iter().peekable();
    let mut newest: Option<VersionedOperation> = None;
    for current in &by_start {
        let before = |other: &&VersionedOperation| {
            other
                .operation
                .ended
                .is_some_and(|end| end < current.operation.started)
        };
        while let Some(other) = ended.next_if(|other| before(other)) {
            if newest.is_none_or(|newest| newest.version < other.version) {
                newest = Some(*other);
            }
        }
        let Some(newest) = newest else { continue };
        let is_stale = if current.is_write {
            current.version <= newest.version
        } else {
            current.version < newest.version
        };
        if is_stale {
            return Err(Violation(format!(
                "the read-write port is not linearizable: {:?} completed before {:?} started, but \
                 the latter got version {}",
                newest.operation, current.operation, current.version
            )));
        }
    }
    Ok(())
}

/// Maps each value to the version that clients saw with it. Fails if the mapping is not one-to-one,
/// or if a value was never validly written.
fn versions_by_value(operations: &[RegisterOperation]) -> Result<BTreeMap<u64, u64>, Violation> {
    let mut versions = BTreeMap::from([(0, 0)]);
    let mut values = BTreeMap::from([(0, 0)]);
    for operation in operations {
        let (value, version) = match operation.action {
            RegisterAction::Write {
                value,
                version: Some(version),
            }
            | RegisterAction::Read { value, version } => (value, version),
            RegisterAction::Write { version: None, .. } | RegisterAction::Refused => continue,
        };
        let same_value = *values.entry(version).or_insert(value) == value;
        let same_version = *versions.entry(value).or_insert(version) == version;
        if !same_value || !same_version {
            return Err(Violation(format!(
                "register {}: two writes got the same version, or one write got two versions: \
                 {operation:?}",
                operation.register
            )));
        }
    }
    let mut written: Vec<u64> = vec![0];
    written.extend(
        operations
            .iter()
            .filter_map(|operation| match operation.action {
                RegisterAction::Write { value, .. } => Some(value),
                _ => None,
            }),
    );
    written.sort_unstable();
    match versions
        .keys()
        .find(|value| written.binary_search(value).is_err())
    {
        Some(value) => Err(Violation(format!(
            "a register held the value {value}, which no client wrote or whose write was rejected"
        ))),
        None => Ok(versions),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn operation(
        start: Instant,
        started: u64,
        ended: Option<u64>,
        action: RegisterAction,
    ) -> RegisterOperation {
        RegisterOperation {
            register: 1,
            started: start + Duration::from_millis(started),
            ended: ended.map(|ended| start + Duration::from_millis(ended)),
            action,
        }
    }

    fn write(value: u64, version: u64) -> RegisterAction {
        RegisterAction::Write {
            value,
            version: Some(version),
        }
    }

    fn read(value: u64, version: u64) -> RegisterAction {
        RegisterAction::Read { value, version }
    }

    const UNKNOWN_WRITE: RegisterAction = RegisterAction::Write {
        value: 10,
        version: None,
    };

    #[test]
    fn accepts_linearizable_history() {
        let start = Instant::now();
        let history = [
            operation(start, 0, Some(10), write(10, 1)),
            operation(start, 5, Some(15), write(20, 2)),
            // The first read overlaps both writes.
            operation(start, 6, Some(7), read(10, 1)),
            operation(start, 8, Some(20), read(20, 2)),
        ];
        assert!(check_linearizable(&history).is_ok());
        // A write with an unknown outcome may take effect late, or never.
        let late = [
            operation(start, 0, None, UNKNOWN_WRITE),
            operation(start, 5, Some(6), read(0, 0)),
            operation(start, 100, Some(101), read(10, 1)),
        ];
        assert!(check_linearizable(&late).is_ok());
        assert!(check_linearizable(&late[..2]).is_ok());
    }

    #[test]
    fn detects_stale_read() {
        let start = Instant::now();
        let history = [
            operation(start, 0, Some(1), write(10, 1)),
            operation(start, 2, Some(3), write(20, 2)),
            operation(start, 4, Some(5), read(10, 1)),
        ];
        assert!(check_linearizable(&history).is_err());
        let history = [
            operation(start, 0, Some(1), write(10, 1)),
            operation(start, 2, Some(3), read(0, 0)),
        ];
        assert!(check_linearizable(&history).is_err());
        // A value that was read once must not disappear.
        let history = [
            operation(start, 0, None, UNKNOWN_WRITE),
            operation(start, 5, Some(6), read(10, 1)),
            operation(start, 7, Some(8), read(0, 0)),
        ];
        assert!(check_linearizable(&history).is_err());
    }

    #[test]
    fn detects_future_read_rejected_value_and_lost_update() {
        let start = Instant::now();
        let future = [
            operation(start, 0, Some(1), read(10, 1)),
            operation(start, 2, Some(3), write(10, 1)),
        ];
        assert!(check_linearizable(&future).is_err());
        let refused = [
            operation(start, 0, Some(1), RegisterAction::Refused),
            operation(start, 2, Some(3), read(10, 1)),
        ];
        assert!(check_linearizable(&refused).is_err());
        // Both writes started from the same version, so one update was lost.
        let lost = [
            operation(start, 0, Some(5), write(10, 1)),
            operation(start, 1, Some(6), write(20, 1)),
        ];
        assert!(check_linearizable(&lost).is_err());
    }
}
