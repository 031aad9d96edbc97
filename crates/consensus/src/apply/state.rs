//! The state of the replicated state machine, and the rules that accept or reject each command
//! (protocol 3.2 to 3.4).

use quorate_types::{
    AcceptErrant, ApplyOutcome, ClusterSettings, Command, Epoch, FRAGMENT_FIRST, Fragment, Gtid,
    GtidSet, LogId, LogIndex, Members, NodeId, RejectReason, Rule, Standing, Transaction,
    TransactionBatch, TransactionFragmentCursor,
};

use super::permit::ClonePermits;
use super::record::{EventLocationInRaftLog, TransactionIndexEntry, TransactionIndexRecord};

/// The highest apply level (version of the state machine rules) that this binary supports. Levels 4 to 6 have the rules
/// of level 3.
pub const APPLY_LEVEL: u32 = quorate_types::Placement::APPLY_LEVEL;

/// The lowest apply level at which [`Settings::writer`] is honored. An older binary would ignore it
/// and let clients write.
pub const FOLLOW_LEVEL: u32 = 3;

/// The lowest apply level at which an [`AcceptErrant`] command takes effect.
pub const ACCEPT_ERRANT_LEVEL: u32 = 2;

/// All state that determines the outcome of the next log entry.
///
/// Equal logs produce equal states. A snapshot consists of this state and the index of accepted
/// transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedState {
    pub(super) accepted: GtidSet,
    pub(super) epoch: Option<EpochAndPrimary>,
    /// Log id of the last `SetPrimary` that took effect, with or without a node. All earlier epochs
    /// have ended.
    pub(super) last_set_primary: Option<LogId>,
    /// The number that the next transaction must have to be accepted. Restarts at 1 in each epoch.
    pub(super) next_number: u64,
    pub(super) open: Option<OpenTransaction>,
    pub(super) baseline: BootstrapDataState,
    pub(super) members: Members,
    pub(super) settings: ClusterSettings,
    pub(super) last_purged: LogIndex,
    pub(super) permits: ClonePermits,
}

/// The current epoch, and the node that is primary in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EpochAndPrimary {
    pub(super) epoch: Epoch,
    pub(super) node: NodeId,
}

/// A fragmented transaction whose last fragment has not been applied yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OpenTransaction {
    pub(super) gtid: Gtid,
    pub(super) first: LogIndex,
    pub(super) next_part: u32,
    /// Total size of the fragments applied so far, in bytes.
    pub(super) length: u64,
    pub(super) crc32: u32,
}

/// Whether the cluster was bootstrapped from the existing data of a server (its baseline).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BootstrapDataState {
    /// No epoch has started yet, so a baseline can still be set.
    Undecided,
    /// The cluster started without a baseline, and can no longer get one.
    None,
    Set {
        checksum: u64,
    },
}

impl Default for ReplicatedState {
    fn default() -> Self {
        Self {
            accepted: GtidSet::new(),
            epoch: None,
            last_set_primary: None,
            next_number: 1,
            open: None,
            baseline: BootstrapDataState::Undecided,
            members: Members::new(),
            settings: ClusterSettings::default(),
            last_purged: LogIndex::ZERO,
            permits: ClonePermits::default(),
        }
    }
}

impl ReplicatedState {
    /// Returns every GTID that was ever accepted: as a transaction, in the baseline, or by
    /// `AcceptErrant`.
    #[must_use]
    pub fn accepted(&self) -> &GtidSet {
        &self.accepted
    }

    #[must_use]
    pub fn epoch(&self) -> Option<Epoch> {
        self.epoch.map(|current| current.epoch)
    }

    /// Returns the log id of the last `SetPrimary` that took effect, whether it started an epoch or
    /// only ended one.
    #[must_use]
    pub fn last_set_primary(&self) -> Option<LogId> {
        self.last_set_primary
    }

    /// Returns the node that is primary in the current epoch.
    #[must_use]
    pub fn primary(&self) -> Option<NodeId> {
        self.epoch.map(|current| current.node)
    }

    #[must_use]
    pub fn next_number(&self) -> u64 {
        self.next_number
    }

    /// Returns the log index of the first fragment of the incomplete transaction, if any. The log
    /// must be retained from that entry on.
    #[must_use]
    pub fn first_open_fragment(&self) -> Option<LogIndex> {
        self.open.map(|open| open.first)
    }

    /// Returns a cursor over the first fragment of the incomplete transaction, if any.
    #[must_use]
    pub fn open_transaction_start(&self) -> Option<TransactionFragmentCursor> {
        let open = self.open?;
        Some(TransactionFragmentCursor::new(
            open.gtid,
            self.epoch?.epoch,
            open.first..=open.first,
        ))
    }

    #[must_use]
    pub fn members(&self) -> &Members {
        &self.members
    }

    #[must_use]
    pub fn settings(&self) -> &ClusterSettings {
        &self.settings
    }

    /// Returns the log index up to which (inclusive) the index of accepted transactions is purged.
    #[must_use]
    pub fn last_purged(&self) -> LogIndex {
        self.last_purged
    }

    /// Returns the open clone permit, if any, and the sequence number of the last permit.
    #[must_use]
    pub fn permits(&self) -> ClonePermits {
        self.permits
    }

    /// Returns the checksum of the baseline, if the cluster was bootstrapped from existing data.
    #[must_use]
    pub fn baseline_checksum(&self) -> Option<u64> {
        match self.baseline {
            BootstrapDataState::Set { checksum } => Some(checksum),
            BootstrapDataState::Undecided | BootstrapDataState::None => None,
        }
    }

    /// Returns whether this binary supports the apply level that is in force after `command`.
    ///
    /// A node must stop before it applies an unsupported command: continuing with the old rules
    /// would make its state diverge from the other nodes.
    #[must_use]
    pub fn is_supported(command: &Command) -> bool {
        !matches!(command, Command::Settings(settings) if settings.apply_level > APPLY_LEVEL)
    }

    /// Applies the log entry `id` and returns its outcome.
    ///
    /// If an index record is returned too, the caller must store it in the on-disk index of
    /// accepted transactions, under the entry's log index.
    pub fn apply(
        &mut self,
        id: LogId,
        command: &Command,
    ) -> (ApplyOutcome, Option<TransactionIndexRecord>) {
        let outcome = match command {
            Command::SetPrimary { node } => self.on_set_primary(id, *node),
            Command::Baseline { gtid_set, checksum } => self.on_baseline(gtid_set, *checksum),
            Command::Cloning(cloning) => match self.permits.apply(*cloning, &self.members) {
                true => ApplyOutcome::Done,
                false => ApplyOutcome::Ignored,
            },
            Command::AcceptErrant(errant) => self.on_accept_errant(errant),
            Command::Purge { upto } => self.on_purge(id, *upto),
            Command::Transactions(batch) => return self.on_transactions(id, batch),
            Command::Fragment(fragment) => return self.on_fragment(id, fragment),
            Command::Members(members) => {
                self.members.clone_from(members);
                ApplyOutcome::Done
            }
            Command::Settings(settings) => self.on_settings(settings),
        };
        (outcome, None)
    }

    fn on_set_primary(&mut self, id: LogId, node: Option<NodeId>) -> ApplyOutcome {
        // A Raft leader can only make itself primary. An entry that names any node other than the
        // leader that appended it (left over from a former leader, or proposed elsewhere) must not
        // start an epoch.
        if node.is_some_and(|node| node != id.leader.node) {
            return ApplyOutcome::Ignored;
        }
        let epoch = node.map(|node| EpochAndPrimary {
            epoch: Epoch(id),
            node,
        });
        if epoch.is_some() && self.baseline == BootstrapDataState::Undecided {
            self.baseline = BootstrapDataState::None;
        }
        self.epoch = epoch;
        self.last_set_primary = Some(id);
        self.next_number = 1;
        if Rule::PartsEndWithTheEpoch.holds() {
            self.open = None;
        }
        ApplyOutcome::PrimarySet {
            epoch: self.epoch(),
        }
    }

    fn on_baseline(&mut self, gtid_set: &GtidSet, checksum: u64) -> ApplyOutcome {
        if self.baseline != BootstrapDataState::Undecided {
            return ApplyOutcome::Ignored;
        }
        self.baseline = BootstrapDataState::Set { checksum };
        self.accepted.union(gtid_set);
        ApplyOutcome::Done
    }

    /// Makes one server's errant transactions accepted (protocol 4.10).
    ///
    /// GTID sets only grow. So if the proposed set contains everything accepted, it was validated
    /// against the current accepted set: neither a transaction nor another server's errant
    /// transactions were accepted in between.
    fn on_accept_errant(&mut self, errant: &AcceptErrant) -> ApplyOutcome {
        let member = self.members.get(&errant.node);
        let is_known_member = member.is_some_and(|member| {
            let has_server = member.standing != Standing::Removed && !member.witness;
            has_server && member.incarnation == errant.incarnation
        });
        let is_strict_superset =
            errant.executed.contains_set(&self.accepted) && errant.executed != self.accepted;
        // This is a last resort. With a primary or a clone in progress, the cluster can recover
        // without it.
        let is_idle = self.epoch.is_none() && self.permits.open.is_none();
        let is_level_enabled = self.settings.apply_level >= ACCEPT_ERRANT_LEVEL;
        if !(is_known_member && is_strict_superset && is_idle && is_level_enabled) {
            return ApplyOutcome::Ignored;
        }
        if self.baseline == BootstrapDataState::Undecided {
            self.baseline = BootstrapDataState::None;
        }
        self.accepted.clone_from(&errant.executed);
        ApplyOutcome::Done
    }

    fn on_purge(&mut self, id: LogId, upto: LogIndex) -> ApplyOutcome {
        // Never purge later entries or an incomplete transaction: no server can have executed them.
        let before_open = self
            .first_open_fragment()
            .map(|first| first.0.saturating_sub(1));
        let bound = before_open.unwrap_or(id.index.0).min(id.index.0);
        // A clone in progress is missing the entries after the pinned index, and can get them only
        // from the log.
        let bound = self
            .permits
            .pinned_index()
            .map_or(bound, |pin| bound.min(pin.0));
        let upto = LogIndex(upto.0.min(bound));
        if upto <= self.last_purged {
            return ApplyOutcome::Ignored;
        }
        self.last_purged = upto;
        ApplyOutcome::Done
    }

    fn on_settings(&mut self, settings: &ClusterSettings) -> ApplyOutcome {
        // The apply level never decreases: entries that were applied under newer rules cannot be
        // undone.
        if settings.apply_level < self.settings.apply_level {
            return ApplyOutcome::Ignored;
        }
        self.settings.clone_from(settings);
        ApplyOutcome::Done
    }

    fn on_transactions(
        &mut self,
        id: LogId,
        batch: &TransactionBatch,
    ) -> (ApplyOutcome, Option<TransactionIndexRecord>) {
        let mut accepted = Vec::new();
        let mut rejected = self.check_epoch(id, batch.epoch).err();
        if rejected.is_none() {
            for (position, transaction) in (0_u32..).zip(&batch.transactions) {
                let number = batch.first_number.checked_add(u64::from(position));
                // An incomplete fragmented transaction reserves the next number until its last
                // fragment is applied.
                let checked = self
                    .check_number_and_gtid(number, transaction.gtid)
                    .and_then(|()| {
                        let is_free = self.open.is_none();
                        is_free.then_some(()).ok_or(RejectReason::InvalidFragment)
                    });
                if let Err(reason) = checked {
                    rejected = Some(reason);
                    break;
                }
                self.accept(transaction.gtid);
                accepted.push(index_transaction(transaction, position));
            }
        }
        let (outcome, mut record) = build_outcome(id, accepted, rejected);
        if rejected.is_some() && !Rule::OnlyAcceptedIsIndexed.holds() {
            let all = (0_u32..).zip(&batch.transactions);
            record = Some(TransactionIndexRecord {
                index: id.index,
                transactions: all
                    .map(|(position, transaction)| index_transaction(transaction, position))
                    .collect(),
            });
        }
        (outcome, record)
    }

    fn on_fragment(
        &mut self,
        id: LogId,
        fragment: &Fragment,
    ) -> (ApplyOutcome, Option<TransactionIndexRecord>) {
        let next = match self.check_fragment(id, fragment) {
            Ok(next) => next,
            Err(reason) => return build_outcome(id, Vec::new(), Some(reason)),
        };
        let Some(end) = fragment.end else {
            self.open = Some(next);
            return build_outcome(id, Vec::new(), None);
        };
        self.open = None;
        self.accept(fragment.gtid);
        let transaction = TransactionIndexEntry {
            gtid: fragment.gtid,
            checksum: end.checksum,
            location: EventLocationInRaftLog::Fragments {
                first: next.first,
                length: next.length,
            },
        };
        build_outcome(id, vec![transaction], None)
    }

    /// Validates `fragment`, and returns the state of the open transaction after adding it.
    fn check_fragment(
        &self,
        id: LogId,
        fragment: &Fragment,
    ) -> Result<OpenTransaction, RejectReason> {
        self.check_epoch(id, fragment.epoch)?;
        self.check_number_and_gtid(Some(fragment.number), fragment.gtid)?;
        let open = self.open.unwrap_or(OpenTransaction {
            gtid: fragment.gtid,
            first: id.index,
            next_part: FRAGMENT_FIRST,
            length: 0,
            crc32: 0,
        });
        if open.gtid != fragment.gtid || open.next_part != fragment.part {
            return Err(RejectReason::InvalidFragment);
        }
        let mut hasher = crc32fast::Hasher::new_with_initial_len(open.crc32, open.length);
        hasher.update(&fragment.bytes);
        let crc32 = hasher.finalize();
        let length = open.length.checked_add(fragment.bytes.len() as u64);
        let length = length.ok_or(RejectReason::InvalidFragment)?;
        let next_part = open.next_part.checked_add(1);
        let next_part = next_part.ok_or(RejectReason::InvalidFragment)?;
        if let Some(end) = fragment.end
            && (end.length, end.bytes_crc32) != (length, crc32)
        {
            return Err(RejectReason::InvalidFragment);
        }
        Ok(OpenTransaction {
            next_part,
            length,
            crc32,
            ..open
        })
    }

    /// Checks that `epoch` is the current epoch, and that entry `id` was appended by the leader
    /// that started it. An entry of a later leader was not proposed by this epoch's capture, even
    /// if it names the epoch.
    fn check_epoch(&self, id: LogId, epoch: Epoch) -> Result<(), RejectReason> {
        let current = self.epoch() == Some(epoch) && epoch.0.leader == id.leader;
        let current = current || !Rule::EpochOfTheCapture.holds();
        current.then_some(()).ok_or(RejectReason::WrongEpoch)
    }

    /// Checks that a transaction has the next number of the epoch, and that its GTID is not
    /// accepted yet.
    fn check_number_and_gtid(&self, number: Option<u64>, gtid: Gtid) -> Result<(), RejectReason> {
        let in_order = number == Some(self.next_number);
        if !in_order && Rule::OrderOfTheBinlog.holds() {
            return Err(RejectReason::OutOfOrder {
                expected: self.next_number,
            });
        }
        if self.accepted.contains(gtid) && Rule::GtidOnce.holds() {
            return Err(RejectReason::Collision { gtid });
        }
        Ok(())
    }

    fn accept(&mut self, gtid: Gtid) {
        self.accepted.insert(gtid);
        // Capture counts from 1 in each epoch, so the counter never actually saturates.
        self.next_number = self.next_number.saturating_add(1);
    }
}

fn index_transaction(transaction: &Transaction, position: u32) -> TransactionIndexEntry {
    TransactionIndexEntry {
        gtid: transaction.gtid,
        checksum: transaction.checksum,
        location: EventLocationInRaftLog::Entry { position },
    }
}

/// Builds the outcome of a transaction entry, and its index record if anything was accepted.
fn build_outcome(
    id: LogId,
    accepted: Vec<TransactionIndexEntry>,
    rejected: Option<RejectReason>,
) -> (ApplyOutcome, Option<TransactionIndexRecord>) {
    let outcome = ApplyOutcome::Transactions {
        accepted: u32::try_from(accepted.len())
            .expect("the number of transactions in an entry fits in 32 bits"),
        rejected,
    };
    let record = (!accepted.is_empty()).then_some(TransactionIndexRecord {
        index: id.index,
        transactions: accepted,
    });
    (outcome, record)
}
