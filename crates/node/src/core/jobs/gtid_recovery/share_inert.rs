//! Replicates a server's inert transactions during its promotion (protocol 4.7).
//!
//! Inert transactions are local statements that have a GTID but change no data, such as FLUSH and
//! ANALYZE.

use std::time::Duration;

use bytes::Bytes;
use quorate_binlog::build::EventBuilder;
use quorate_binlog::{empty_transaction, empty_transaction_checksum};
use quorate_mysqld::Host;
use quorate_net::Net;
use quorate_types::{
    ApplyOutcome, BinlogSource, Command, Epoch, Gtid, GtidSet, ProposalOutcome, Transaction,
    TransactionBatch,
};

use crate::core::jobs::{JobError, JobRunner};
use crate::core::leadership::LeaderHandle;
use crate::core::server::state::MysqldProcessAndSessions;

/// The number of empty transactions per log entry. At a few hundred bytes each, a batch is well
/// below the entry size limit.
const BATCH_SIZE: usize = 512;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The binlog file name under which they are proposed. It makes the feed start a new file, because
/// their logical clocks belong to no real binlog.
const INERT_BINLOG_NAME: &str = "quorate-inert";

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Proposes the server's inert transactions (FLUSH, ANALYZE) as empty transactions at the start
    /// of the epoch, so that all servers have their GTIDs. Returns those GTIDs.
    ///
    /// The server's commits already wait for an ACK, so its `gtid_executed` cannot change.
    pub(in crate::core::jobs) async fn share_inert(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        epoch: Epoch,
        accepted: &GtidSet,
    ) -> Result<GtidSet, JobError> {
        let executed = state.session().await?.gtid_executed().await?;
        let unaccepted = executed.difference(accepted);
        if unaccepted.is_empty() {
            return Ok(unaccepted);
        }
        let local = &self.server.local_transactions;
        let errant = local.errant(&state.host, &unaccepted).await?;
        if !errant.is_empty() {
            return Err(JobError::ErrantAtPromotion(errant));
        }
        self.set_progress("replicating local transactions that change no data");
        // In the log they follow all accepted transactions, so a server that has them must have
        // those too, even after a power loss.
        state.session().await?.sync_engine().await?;
        let version = state.session().await?.identity().await?;
        let builder = EventBuilder::new(state.settings.server_id);
        let source = BinlogSource {
            file: INERT_BINLOG_NAME.into(),
            format: builder.format_description(&version.version_text, 0),
        };
        let gtids: Vec<Gtid> = gtids(&unaccepted).collect();
        let mut number = 1;
        for gtids in gtids.chunks(BATCH_SIZE) {
            let empty = |(gtid, number): (&Gtid, i64)| Transaction {
                gtid: *gtid,
                checksum: empty_transaction_checksum(*gtid),
                events: Bytes::from(empty_transaction(*gtid, number, &builder).concat()),
            };
            let batch = TransactionBatch {
                settings: quorate_types::TransactionSettings::new(),
                epoch,
                first_number: number,
                source: source.clone(),
                transactions: gtids.iter().zip(number as i64..).map(empty).collect(),
            };
            self.propose_batch(batch).await?;
            number += gtids.len() as u64;
        }
        Ok(unaccepted)
    }

    /// Proposes `batch`, and waits until all of its transactions are accepted.
    async fn propose_batch(&self, batch: TransactionBatch) -> Result<(), JobError> {
        let (epoch, count) = (batch.epoch, batch.transactions.len());
        let leadership = LeaderHandle::new(self.context.consensus(), epoch.0.leader);
        loop {
            let command = Command::Transactions(batch.clone());
            match leadership.propose(command).await.await {
                ProposalOutcome::Applied {
                    outcome:
                        ApplyOutcome::Transactions {
                            accepted,
                            rejected: None,
                        },
                    ..
                } if accepted as usize == count => return Ok(()),
                ProposalOutcome::Refused => {
                    self.ensure_epoch_current(epoch)?;
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                ProposalOutcome::Applied { .. } | ProposalOutcome::Unknown => {
                    return Err(JobError::EpochEnded);
                }
            }
        }
    }
}

fn gtids(set: &GtidSet) -> impl Iterator<Item = Gtid> {
    set.iter().flat_map(|(source, interval)| {
        (interval.start..interval.end).map(move |sequence| Gtid { source, sequence })
    })
}
