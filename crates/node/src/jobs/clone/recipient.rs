//! The state that a node keeps across clone attempts: its permit, and the donors that failed
//! recently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_types::{GtidSet, NodeId};
use tokio::time::{Instant, timeout};

use super::permit::PermitClient;
use super::progress::Progress;
use crate::context::Context;
use crate::jobs::JobError;
use crate::leader::clone_permits::{ClonePermits, Granted};
use crate::lock::lock;

/// The interval between requests for a permit.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// The interval between progress reports to the leader.
const REPORT: Duration = Duration::from_secs(1);
/// How long to wait for a granted permit to appear in the local log. It arrives promptly unless the
/// leader has failed.
const LEARN_MAX: Duration = Duration::from_secs(5);
/// How long a donor is avoided after a failed clone, if another donor is available.
const PASSED_OVER: Duration = Duration::from_secs(60);
/// MySQL's error text for a donor that has not yet noticed the end of an earlier clone. The
/// recipient's mysqld embeds it in its own error, so it is matched as a substring.
const DONOR_IS_BUSY: &str = "Clone Donor Error: 3634";

/// This node as the recipient of clones: tracks its permit and the donors that failed recently.
pub(in crate::jobs) struct Recipient {
    context: Arc<Context>,
    client: PermitClient,
    /// The time of the last failed clone from each donor.
    failed: Mutex<BTreeMap<NodeId, Instant>>,
    /// The sequence number of the last permit that this process holds until its server has caught
    /// up. 0 if there was none.
    kept: AtomicU64,
}

impl Recipient {
    pub(in crate::jobs) fn new(context: &Arc<Context>, permits: Arc<ClonePermits>) -> Self {
        Self {
            context: context.clone(),
            client: PermitClient {
                context: context.clone(),
                permits,
            },
            failed: Mutex::default(),
            kept: AtomicU64::default(),
        }
    }

    /// Requests a permit until one is granted and has been applied on this node. Calls `say` with
    /// each new reason for the delay.
    pub(super) async fn obtain(&self, say: impl Fn(&str)) -> Granted {
        let mut last_reason = String::new();
        loop {
            match self.client.ask(self.failed_donors()).await {
                Ok(permit) => {
                    let mut state = self.context.consensus.applied_state();
                    let learnt = state.wait_for(|state| {
                        let current = state.permits.current();
                        current.is_some_and(|(sequence, _)| sequence == permit.sequence)
                    });
                    if matches!(timeout(LEARN_MAX, learnt).await, Ok(Ok(_))) {
                        return permit;
                    }
                }
                Err(reason) if reason != last_reason => {
                    say(&reason);
                    last_reason = reason;
                }
                Err(_) => {}
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    fn failed_donors(&self) -> BTreeSet<NodeId> {
        let mut failed = lock(&self.failed);
        failed.retain(|_, at| at.elapsed() < PASSED_OVER);
        failed.keys().copied().collect()
    }

    pub(super) fn has(&self, permit: Granted) -> bool {
        let current = self.context.applied_state().permits.current();
        current.is_some_and(|(sequence, _)| sequence == permit.sequence)
    }

    /// Reports progress to the leader periodically. Returns an error when the permit is no longer
    /// valid.
    pub(super) async fn lost(&self, permit: Granted, progress: &Progress) -> JobError {
        loop {
            let report = self
                .client
                .report(permit.sequence, progress.number(), false);
            let told = report.await == Some(false);
            if told || !self.has(permit) {
                return JobError::Failed("the Raft leader revoked the clone permit".to_owned());
            }
            tokio::time::sleep(REPORT).await;
        }
    }

    pub(super) fn on_failure(&self, donor: NodeId, why: &str) {
        // A busy donor is usable again shortly, so it is not avoided.
        if !why.contains(DONOR_IS_BUSY) {
            lock(&self.failed).insert(donor, Instant::now());
        }
    }

    pub(super) fn on_cloned(&self, permit: Granted, accepted: Arc<GtidSet>) {
        lock(&self.failed).clear();
        self.keep(permit.sequence, accepted);
    }

    /// Resumes holding a permit that this node obtained before it restarted, once the cloned data
    /// is in place. Otherwise nothing would release the permit, and until it expired it would block
    /// log purges and the clones of other members.
    pub(in crate::jobs) fn keep_permit_of_earlier_start(&self) {
        let state = self.context.applied_state();
        let own = (self.context.node(), self.context.identity.incarnation);
        if let Some((sequence, permit)) = state.permits.current()
            && (permit.recipient, permit.incarnation) == own
        {
            self.keep(sequence, state.accepted.clone());
        }
    }

    fn keep(&self, sequence: u64, accepted: Arc<GtidSet>) {
        if self.kept.swap(sequence, Ordering::Relaxed) != sequence {
            let client = self.client.clone();
            tokio::spawn(client.keep_until_caught_up(sequence, accepted));
        }
    }
}
