//! Applier barriers for statements that ran with non-default session settings.
//!
//! The binlog does not record settings such as `div_precision_increment`. The feed holds such a
//! statement back until the local applier has the session's values, and holds later transactions
//! back until the defaults are restored.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::{SettingsHistory, SharedSettings};
use quorate_types::{Gtid, GtidSet};
use tokio::sync::watch;

/// A change of the applier's settings that must happen before the feed sends the next transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingApplierSettingsChange {
    /// The transactions that mysqld must execute before the settings change.
    pub(crate) after: GtidSet,
    /// The statement and the settings of its session. `None` means that the default settings are
    /// restored.
    pub(crate) statement: Option<(Gtid, SharedSettings)>,
}

/// The feed's side of the barriers. It publishes each one in `barrier`, and the settings task clears
/// it after changing the applier's settings.
pub(crate) struct SettingsBarriers {
    history: watch::Receiver<Arc<SettingsHistory>>,
    /// The statements in `history` that need a barrier.
    statements: BTreeMap<Gtid, SharedSettings>,
    barrier: watch::Sender<Option<PendingApplierSettingsChange>>,
}

impl SettingsBarriers {
    pub(crate) fn new(
        history: watch::Receiver<Arc<SettingsHistory>>,
        barrier: watch::Sender<Option<PendingApplierSettingsChange>>,
    ) -> Self {
        let statements = history.borrow().statement_settings();
        Self {
            history,
            statements,
            barrier,
        }
    }

    /// Returns what the feed must await before it sends `gtid` to a server that has received `sent`.
    pub(crate) fn before_transaction(
        &mut self,
        gtid: Gtid,
        sent: &GtidSet,
    ) -> Option<BoxFuture<'static, ()>> {
        if self.history.has_changed().unwrap_or_default() {
            self.statements = self.history.borrow_and_update().statement_settings();
        }
        let Some(settings) = self.statements.get(&gtid) else {
            // After a reconnect, mysqld may request the transactions before the barrier again.
            // Those must not wait for it.
            let is_after = |barrier: &PendingApplierSettingsChange| !barrier.after.contains(gtid);
            let must_wait = self.barrier.borrow().as_ref().is_some_and(is_after);
            return must_wait.then(|| wait_until_cleared(self.barrier.subscribe()).boxed());
        };
        let (barrier, mut after) = (self.barrier.clone(), sent.clone());
        barrier.send_replace(Some(PendingApplierSettingsChange {
            after: after.clone(),
            statement: Some((gtid, settings.clone())),
        }));
        after.insert(gtid);
        let wait = async move {
            wait_until_cleared(barrier.subscribe()).await;
            let statement = None;
            barrier.send_replace(Some(PendingApplierSettingsChange { after, statement }));
        };
        Some(wait.boxed())
    }
}

async fn wait_until_cleared(mut barrier: watch::Receiver<Option<PendingApplierSettingsChange>>) {
    // A closed channel means that the node is stopping, so the feed need not wait.
    drop(barrier.wait_for(Option::is_none).await);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{gtid, up_to};

    #[test]
    fn holds_statement_and_next_transaction_for_settings() {
        let settings = |value: &str| [("default_week_format".to_owned(), value.to_owned())].into();
        let (history, barrier) = (watch::Sender::default(), watch::Sender::default());
        let mut barriers = SettingsBarriers::new(history.subscribe(), barrier.clone());
        let mut before = |gtid, sent: &GtidSet| barriers.before_transaction(gtid, sent);
        let mut recorded = SettingsHistory::default();
        recorded.record_statement((gtid(3), 1), settings("1"), &settings("0"));
        history.send_replace(Arc::new(recorded));
        assert!(before(gtid(2), &up_to(1)).is_none());

        let mut statement = before(gtid(3), &up_to(2)).unwrap();
        assert_eq!((&mut statement).now_or_never(), None);
        assert!(before(gtid(2), &up_to(1)).is_none());
        let expected = PendingApplierSettingsChange {
            after: up_to(2),
            statement: Some((gtid(3), settings("1"))),
        };
        assert_eq!(barrier.send_replace(None), Some(expected));
        assert_eq!(statement.now_or_never(), Some(()));

        let mut rows = before(gtid(4), &up_to(3)).unwrap();
        assert_eq!((&mut rows).now_or_never(), None);
        let restore_defaults = PendingApplierSettingsChange {
            after: up_to(3),
            statement: None,
        };
        assert_eq!(barrier.send_replace(None), Some(restore_defaults));
        assert_eq!(rows.now_or_never(), Some(()));
    }
}
