//! Finds the sessions that hold the locks for which other sessions wait.

use std::collections::{BTreeMap, BTreeSet};

use quorate_mysql_wire::Row;

use crate::session::admin::{AdminSession, AdminSessionError};

const ACTION: &str = "read the lock waits";
/// The third column identifies the row or the table for which a transaction waits.
const TRANSACTIONS_SQL: &str = "SELECT trx_id, trx_mysql_thread_id, \
    SUBSTRING_INDEX(SUBSTRING_INDEX(trx_requested_lock_id, ':', -4), ':', 3) \
    FROM information_schema.innodb_trx ORDER BY trx_wait_started";
/// The Performance Schema attributes an implicit lock to the thread that waits for it, so only the transaction IDs are
/// reliable.
const ROW_WAITS_SQL: &str = "SELECT REQUESTING_ENGINE_TRANSACTION_ID, BLOCKING_ENGINE_TRANSACTION_ID \
    FROM performance_schema.data_lock_waits WHERE REQUESTING_ENGINE_TRANSACTION_ID IN";
/// A queue of N transactions has N² / 2 waits, which older servers list while they block all locking. So only its first
/// transactions are looked up, and the others are taken to wait for those.
const LOOKUPS_PER_QUEUE: usize = 5;
const LOOKUPS_MAX: usize = 200;
const METADATA_LOCKS_SQL: &str = "SELECT JSON_ARRAY(OBJECT_TYPE, OBJECT_SCHEMA, OBJECT_NAME), LOCK_TYPE, LOCK_STATUS, \
    IFNULL(PROCESSLIST_ID, 0) FROM performance_schema.metadata_locks \
    LEFT JOIN performance_schema.threads ON THREAD_ID = OWNER_THREAD_ID WHERE LOCK_STATUS IN ('GRANTED', 'PENDING')";

/// For each waiting connection, those that it waits for. 0 stands for a transaction without a connection.
pub(super) type LockWaits = BTreeMap<u32, BTreeSet<u32>>;

struct MetadataLock {
    object: String,
    kind: String,
    is_granted: bool,
    owner: u32,
}

impl MetadataLock {
    fn parse(row: &Row) -> Option<Self> {
        let [object, kind, status, owner] = row.texts();
        Some(Self {
            object,
            kind,
            is_granted: status == "GRANTED",
            owner: owner.parse().ok()?,
        })
    }
}

/// Returns whether two types of metadata locks exclude each other.
fn conflicts(one: &str, other: &str) -> bool {
    const SCOPE: u8 = 1;
    const READ: u8 = 2;
    const WRITE: u8 = 4;
    const UPGRADE: u8 = 8;
    // What the owner may do, and what no other session may do meanwhile.
    let rights = |kind| match kind {
        "INTENTION_EXCLUSIVE" => (SCOPE, 0),
        "SHARED" | "SHARED_HIGH_PRIO" => (0, SCOPE),
        "SHARED_READ" => (READ, 0),
        "SHARED_WRITE" | "SHARED_WRITE_LOW_PRIO" => (READ | WRITE, 0),
        "SHARED_UPGRADABLE" => (READ | UPGRADE, UPGRADE),
        "SHARED_READ_ONLY" => (READ, WRITE),
        "SHARED_NO_WRITE" => (READ | UPGRADE, WRITE | UPGRADE),
        _ => (u8::MAX, u8::MAX - SCOPE),
    };
    let ((does, forbids), (other_does, other_forbids)) = (rights(one), rights(other));
    [one, other].contains(&"EXCLUSIVE") || does & other_forbids != 0 || other_does & forbids != 0
}

/// A request also queues behind other pending requests, so it waits for every holder that blocks one of them.
fn metadata_waits(locks: &[MetadataLock]) -> LockWaits {
    let mut queues = BTreeMap::<&str, Vec<&MetadataLock>>::new();
    for lock in locks.iter().filter(|lock| !lock.is_granted) {
        queues.entry(&lock.object).or_default().push(lock);
    }
    let mut waits = LockWaits::new();
    for held in locks.iter().filter(|lock| lock.is_granted) {
        let queue = queues.get(&*held.object).into_iter().flatten();
        let others = || queue.clone().filter(|wanted| wanted.owner != held.owner);
        if others().any(|wanted| conflicts(&wanted.kind, &held.kind)) {
            for wanted in others() {
                waits.entry(wanted.owner).or_default().insert(held.owner);
            }
        }
    }
    waits
}

/// Replaces the blockers of each connection with those at the ends of their chains, which wait for nobody.
fn first_blockers(waits: &LockWaits) -> LockWaits {
    let mut blocked = LockWaits::new();
    for (waiter, blockers) in waits {
        for blocker in blockers {
            blocked.entry(*blocker).or_default().insert(*waiter);
        }
    }
    let mut first = LockWaits::new();
    for root in blocked.keys().filter(|id| !waits.contains_key(id)) {
        let mut pending = vec![root];
        while let Some(blocker) = pending.pop() {
            let waiters = blocked.get(blocker).into_iter().flatten();
            pending.extend(waiters.filter(|id| first.entry(**id).or_default().insert(*root)));
        }
    }
    first
}

fn parse_pair(row: &Row) -> Option<(u64, u64)> {
    Some((row.text(0)?.parse().ok()?, row.text(1)?.parse().ok()?))
}

impl AdminSession {
    /// Adds the waits for InnoDB's locks. Returns false if there were too many queues to look up all.
    async fn read_row_waits(&mut self, waits: &mut LockWaits) -> Result<bool, AdminSessionError> {
        let parse = |row: &Row| Some((parse_pair(row)?, row.text(2)));
        let transactions: Vec<_> = self.collect_rows(ACTION, TRANSACTIONS_SQL, parse).await?;
        let (mut owners, mut heads) = (BTreeMap::new(), BTreeMap::<String, Vec<u32>>::new());
        let mut lookups = Vec::new();
        for ((transaction, owner), wanted) in transactions {
            let owner = u32::try_from(owner).unwrap_or_default();
            owners.insert(transaction, owner);
            let Some(wanted) = wanted else { continue };
            let (head, blockers) = (
                heads.entry(wanted).or_default(),
                waits.entry(owner).or_default(),
            );
            if head.len() < LOOKUPS_PER_QUEUE {
                head.push(owner);
                lookups.push(transaction.to_string());
            } else {
                blockers.extend(&*head);
            }
        }
        let is_complete = lookups.len() <= LOOKUPS_MAX;
        lookups.truncate(LOOKUPS_MAX);
        if !lookups.is_empty() {
            let sql = format!("{ROW_WAITS_SQL} ({})", lookups.join(", "));
            let pairs: Vec<_> = self.collect_rows(ACTION, &sql, parse_pair).await?;
            for (waiter, blocker) in pairs {
                if let Some((waiter, blocker)) = owners.get(&waiter).zip(owners.get(&blocker)) {
                    waits.entry(*waiter).or_default().insert(*blocker);
                }
            }
        }
        Ok(is_complete)
    }

    /// Returns the first blockers of the connections that wait for row locks and, if requested, for metadata locks. The
    /// second value is false if some are missing.
    pub(super) async fn lock_waits(
        &mut self,
        reads_metadata_locks: bool,
    ) -> Result<(LockWaits, bool), AdminSessionError> {
        let mut waits = LockWaits::new();
        if reads_metadata_locks {
            let locks = self.collect_rows(ACTION, METADATA_LOCKS_SQL, MetadataLock::parse);
            let locks: Vec<_> = locks.await?;
            waits = metadata_waits(&locks);
        }
        let is_complete = self.read_row_waits(&mut waits).await?;
        Ok((first_blockers(&waits), is_complete))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each lock is its object, its type and its owner, which is negative for a pending request.
    fn blockers_of(locks: &[(&str, &str, i32)]) -> Vec<(u32, Vec<u32>)> {
        let locks = locks.iter().map(|(object, kind, owner)| MetadataLock {
            object: (*object).to_owned(),
            kind: (*kind).to_owned(),
            is_granted: *owner > 0,
            owner: owner.unsigned_abs(),
        });
        let first = first_blockers(&metadata_waits(&Vec::from_iter(locks))).into_iter();
        first.map(|(id, all)| (id, Vec::from_iter(all))).collect()
    }

    #[test]
    fn reads_behind_ddl_wait_for_the_transaction_that_blocks_it() {
        let locks = [
            ("t", "SHARED_READ", 1),
            ("t", "SHARED_UPGRADABLE", 2),
            ("t", "EXCLUSIVE", -2),
            ("t", "SHARED_READ", -3),
            ("other", "SHARED_WRITE", 3),
            ("other", "SHARED_READ", 5),
            ("other", "SHARED_READ_ONLY", -4),
        ];
        assert_eq!(blockers_of(&locks), [2, 3, 4].map(|id| (id, vec![1])));
    }

    #[test]
    fn compatible_holder_blocks_nobody() {
        let locks = [
            ("global", "SHARED", 1),
            ("global", "INTENTION_EXCLUSIVE", -2),
            ("t", "SHARED_READ_ONLY", 3),
            ("t", "SHARED_READ", 4),
            ("t", "SHARED_WRITE", -5),
        ];
        assert_eq!(blockers_of(&locks), [(2, vec![1]), (5, vec![3])]);
    }

    #[test]
    fn cycle_ends_the_search() {
        let waits = LockWaits::from([(1, [2].into()), (2, [1, 3].into()), (4, [4].into())]);
        let expected = LockWaits::from([(1, [3].into()), (2, [3].into())]);
        assert_eq!(first_blockers(&waits), expected);
    }
}
