//! Batches captured transactions into Raft proposals and numbers them within the epoch.

use quorate_types::{Command, Epoch, Fragment, Transaction, TransactionBatch};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::assemble::{CapturedTransaction, TransactionCompleteness};

/// A Raft proposal of captured transactions. It is kept until it is accepted, so that it can be
/// retried.
pub(super) struct TransactionBatchProposal {
    pub(super) command: Command,
    pub(super) bytes: usize,
    /// The sequence number of the last transaction that is complete once this proposal is accepted.
    pub(super) last_number: u64,
    /// The time at which the oldest transaction of the proposal was captured.
    pub(super) captured_at: Instant,
    permits: Vec<OwnedSemaphorePermit>,
}

/// Batches captured transactions into Raft proposals and assigns their sequence numbers within the
/// epoch.
pub(super) struct ProposalBatcher {
    epoch: Epoch,
    next_number: u64,
    entry_bytes_max: usize,
}

/// Upper bound on the bytes that the encoding adds to each transaction: the GTID with its tag, the
/// checksum, the time zone and length fields.
const ENCODING_OVERHEAD_BYTES: usize = 96 + 68;

impl ProposalBatcher {
    pub(super) fn new(epoch: Epoch, first_number: u64, entry_bytes_max: usize) -> Self {
        Self {
            epoch,
            next_number: first_number,
            entry_bytes_max,
        }
    }

    /// Adds a captured transaction to the last of `proposals`, or starts a new proposal if it does
    /// not fit. Each fragment gets a proposal of its own.
    pub(super) fn add(
        &mut self,
        captured: CapturedTransaction,
        proposals: &mut Vec<TransactionBatchProposal>,
    ) {
        match captured.extent {
            TransactionCompleteness::Complete { checksum } => {
                self.add_complete(captured, checksum, proposals)
            }
            TransactionCompleteness::Fragment { part, end } => {
                let number = self.next_number;
                // All fragments of a transaction share one sequence number, which the last fragment
                // consumes.
                self.next_number += u64::from(end.is_some());
                proposals.push(TransactionBatchProposal {
                    bytes: captured.bytes.len(),
                    command: Command::Fragment(Fragment {
                        settings: quorate_types::WriterSettings::new(),
                        epoch: self.epoch,
                        number,
                        gtid: captured.gtid,
                        part,
                        end,
                        source: captured.source,
                        bytes: captured.bytes,
                    }),
                    last_number: self.next_number - 1,
                    captured_at: captured.captured_at,
                    permits: captured.permit.into_iter().collect(),
                });
            }
        }
    }

    fn add_complete(
        &mut self,
        captured: CapturedTransaction,
        checksum: u32,
        proposals: &mut Vec<TransactionBatchProposal>,
    ) {
        let number = self.next_number;
        self.next_number += 1;
        let bytes = captured.bytes.len() + ENCODING_OVERHEAD_BYTES;
        let transaction = Transaction {
            gtid: captured.gtid,
            checksum,
            events: captured.bytes,
        };
        if let Some(last) = proposals.last_mut()
            && last.bytes + bytes <= self.entry_bytes_max
            && let Command::Transactions(batch) = &mut last.command
            && batch.source == captured.source
        {
            batch.transactions.push(transaction);
            last.bytes += bytes;
            last.last_number = number;
            last.permits.extend(captured.permit);
            return;
        }
        proposals.push(TransactionBatchProposal {
            command: Command::Transactions(TransactionBatch {
                settings: quorate_types::TransactionSettings::new(),
                epoch: self.epoch,
                first_number: number,
                source: captured.source,
                transactions: vec![transaction],
            }),
            bytes,
            last_number: number,
            captured_at: captured.captured_at,
            permits: captured.permit.into_iter().collect(),
        });
    }
}
