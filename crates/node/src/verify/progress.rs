//! The progress of `quorate verify`, which the primary adds to each result that it sends.

use std::collections::BTreeMap;

use quorate_mysqld::TableName;
use quorate_wire::v1::VerifyReply;
use tokio::sync::mpsc;

use super::VerifyResult;
use super::results::TableComparison;

/// Sends the results of `quorate verify` to the requester, each with the progress so far.
pub(super) struct VerifyReplySender<'a> {
    replies: &'a mpsc::Sender<VerifyResult>,
    /// The estimated size in bytes of each table that has not been read yet.
    unread: BTreeMap<TableName, u64>,
    done_bytes: u64,
    total_bytes: u64,
}

impl<'a> VerifyReplySender<'a> {
    /// `sizes` has the estimated size of each table in bytes. It is empty if they are unknown.
    pub(super) fn new(
        replies: &'a mpsc::Sender<VerifyResult>,
        sizes: BTreeMap<TableName, u64>,
    ) -> Self {
        Self {
            replies,
            done_bytes: 0,
            total_bytes: sizes.values().sum(),
            unread: sizes,
        }
    }

    /// Counts a table as done. A retry of the table does not count again.
    pub(super) fn mark_done(&mut self, table: &TableName) {
        self.done_bytes += self.unread.remove(table).unwrap_or_default();
    }

    pub(super) async fn send_all(&self, outcomes: Vec<TableComparison>) {
        for outcome in outcomes {
            self.send(outcome).await;
        }
    }

    async fn send(&self, outcome: TableComparison) {
        let reply = VerifyReply {
            done_bytes: self.done_bytes,
            total_bytes: self.total_bytes,
            ..VerifyReply::from(outcome)
        };
        // If the requester has gone away, the comparison is cancelled at its next await point.
        let _ = self.replies.send(Ok(reply)).await;
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::NodeId;

    use super::*;
    use crate::core::shared_state::data_marks::MarkKind;
    use crate::verify::results::TableComparisonResult;

    #[tokio::test]
    async fn replies_count_each_table_once() {
        let table = |name: &str| TableName::new("app", name);
        let (replies, mut receiver) = mpsc::channel(1);
        let sizes = BTreeMap::from([(table("a"), 100), (table("b"), 300)]);
        let mut sender = VerifyReplySender::new(&replies, sizes);
        for (name, done_bytes) in [("a", 100), ("unlisted", 100), ("a", 100), ("b", 400)] {
            sender.mark_done(&table(name));
            let outcome = TableComparison {
                node: NodeId(2),
                kind: MarkKind::Rows,
                table: table(name).to_string(),
                result: TableComparisonResult::Equal,
            };
            sender.send(outcome).await;
            let reply = receiver.recv().await.unwrap().unwrap();
            assert_eq!((reply.done_bytes, reply.total_bytes), (done_bytes, 400));
        }
    }
}
