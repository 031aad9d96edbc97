//! A scenario that injects invalid proposals directly into Raft.

use std::sync::Arc;

use quorate_consensus::AppliedState;
use quorate_types::{Command, Epoch, Gtid, NodeId, TransactionBatch, Uuid};

use super::{ms, seconds, wait_for_new_primary, wait_for_primary};
use crate::cluster::{Cluster, Violation};
use crate::mysqld::{Change, captured_transaction};

/// First row key of the injected transactions, in a range that no client writes.
const FIRST_KEY: u64 = 1 << 60;

fn applied(cluster: &Cluster, node: NodeId) -> Result<Arc<AppliedState>, Violation> {
    let probe = cluster.probe(node);
    let probe = probe.ok_or_else(|| Violation(format!("node {node} is not running")))?;
    Ok(probe.applied_state())
}

fn epoch(state: &AppliedState) -> Result<Epoch, Violation> {
    let none = || Violation("expected a current epoch, but there is none".to_owned());
    state.epoch.ok_or_else(none)
}

/// Proposes transactions from an old epoch, with a wrong number and with an accepted GTID. Other
/// rules normally keep these out of the log, but `apply` must reject them too.
pub(super) fn invalid_proposals(cluster: &mut Cluster) -> Result<(), Violation> {
    let old = wait_for_primary(cluster)?;
    let old_epoch = epoch(&*applied(cluster, old)?)?;
    let to = cluster.others(old)[0];
    cluster.switch_over(to);
    let leader = wait_for_new_primary(cluster, old, seconds(3))?;
    // Stop the workload, so that the next transaction number stays the same.
    cluster.set_load(false);
    cluster.run_for(seconds(2))?;
    let state = applied(cluster, leader)?;
    let current = epoch(&state)?;
    let next = state.next_number;
    let first = state.accepted.iter().next().map(|(source, interval)| Gtid {
        source,
        sequence: interval.start,
    });
    let accepted_gtid = first.ok_or_else(|| {
        Violation("expected an accepted transaction, but there is none".to_owned())
    })?;
    let new_gtid = |sequence| Gtid {
        source: Uuid([7; 16]).into(),
        sequence,
    };
    let proposals = [
        (old_epoch, next, new_gtid(1)),
        (current, next + 1, new_gtid(2)),
        (current, next, accepted_gtid),
    ];
    for (key, (epoch, first_number, gtid)) in (FIRST_KEY..).zip(proposals) {
        let (source, transaction) = captured_transaction(gtid, Change::Insert { key, value: 0 });
        let batch = TransactionBatch {
            settings: quorate_types::TransactionSettings::new(),
            epoch,
            first_number,
            source,
            transactions: vec![transaction],
        };
        cluster.propose(leader, Command::Transactions(batch));
        cluster.run_for(ms(300))?;
    }
    cluster.set_load(true);
    cluster.run_for(seconds(3))?;
    match applied(cluster, leader)?.epoch == Some(current) {
        true => Ok(()),
        false => Err(Violation(format!(
            "a rejected proposal ended epoch {current}"
        ))),
    }
}
