//! Makes the applier's settings a function of the next transaction.
//!
//! The binlog does not record settings such as `div_precision_increment`, so the Raft log has them beside each statement.
//! The feed holds a statement back until the local applier has these values, and later transactions until it has its usual
//! ones again. The usual values change only when every statement that was sent has been executed.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_binlog::may_read_settings;
use quorate_mysqld::{SettingsHistory, SharedSettings, is_unlogged_setting};
use quorate_types::{Gtid, GtidSet};
use tokio::sync::watch;

/// The state that the feed shares with the task that changes the applier's settings.
#[derive(Debug, Default)]
pub(crate) struct ApplierSettings {
    /// The applier's values outside barriers. `None` while they are unknown or about to change.
    pub(crate) usual: Option<SharedSettings>,
    /// The transactions up to the last statement that was sent.
    pub(crate) sent: GtidSet,
    /// The feed sets this, and the task clears it after changing the settings.
    pub(crate) barrier: Option<SettingsBarrier>,
}

/// A change of the applier's settings that must happen before the feed sends the next transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SettingsBarrier {
    /// The transactions that mysqld must execute before the settings change.
    pub(crate) after: GtidSet,
    /// The statement and its settings. `None` means that the usual settings are restored.
    pub(crate) statement: Option<(Gtid, SharedSettings)>,
}

impl ApplierSettings {
    /// After a reconnect, mysqld may request the transactions before the barrier again. Those must not wait for it.
    fn blocks(&self, gtid: Gtid) -> bool {
        self.barrier
            .as_ref()
            .is_some_and(|barrier| !barrier.after.contains(gtid))
    }

    /// Returns whether the statement `gtid` has to wait for a new barrier, or `None` if that cannot be decided yet.
    fn admit(&mut self, gtid: Gtid, settings: &SharedSettings) -> Option<bool> {
        let usual = self.usual.as_ref()?;
        let differs = settings
            .iter()
            .any(|(name, value)| usual.get(name).is_some_and(|own| own != value));
        if differs {
            let (after, statement) = (self.sent.clone(), Some((gtid, settings.clone())));
            self.barrier = Some(SettingsBarrier { after, statement });
        } else if self.blocks(gtid) {
            return None;
        }
        self.sent.insert(gtid);
        Some(differs)
    }
}

/// The feed's side of the barriers.
pub(crate) struct SettingsBarriers {
    history: watch::Receiver<Arc<SettingsHistory>>,
    /// The statements in `history`.
    recorded: BTreeMap<Gtid, SharedSettings>,
    applier: watch::Sender<ApplierSettings>,
}

impl SettingsBarriers {
    pub(crate) fn new(
        mut history: watch::Receiver<Arc<SettingsHistory>>,
        applier: watch::Sender<ApplierSettings>,
    ) -> Self {
        history.mark_changed();
        Self {
            history,
            recorded: BTreeMap::new(),
            applier,
        }
    }

    /// Returns the settings of a transaction, which are empty unless it is a statement. `events` are empty for a large one.
    ///
    /// The log has no settings if the primary failed to read them, or ran release 0.5.0. The history then has the best ones.
    pub(crate) fn settings_of(
        &mut self,
        gtid: Gtid,
        events: &[u8],
        logged: Option<&SharedSettings>,
    ) -> SharedSettings {
        let mut settings = logged.cloned().unwrap_or_default();
        settings.retain(|name, _| is_unlogged_setting(name));
        if !settings.is_empty() || !events.is_empty() && !may_read_settings(events) {
            return settings;
        }
        if self.history.has_changed().unwrap_or_default() {
            self.recorded = self.history.borrow_and_update().statement_settings();
        }
        if !events.is_empty() {
            settings = self.history.borrow().globals_at(gtid);
            settings.retain(|name, _| is_unlogged_setting(name));
        }
        settings.extend(self.recorded.get(&gtid).cloned().unwrap_or_default());
        settings
    }

    /// Returns what the feed must await before it sends `gtid` to a server that has received `sent`.
    pub(crate) fn before_transaction(
        &self,
        gtid: Gtid,
        sent: &GtidSet,
        settings: SharedSettings,
    ) -> Option<BoxFuture<'static, ()>> {
        if settings.is_empty() {
            let must_wait = self.applier.borrow().blocks(gtid);
            return must_wait.then(|| wait_until_cleared(self.applier.subscribe()).boxed());
        }
        Some(admit_statement(self.applier.clone(), gtid, sent.clone(), settings).boxed())
    }
}

async fn admit_statement(
    applier: watch::Sender<ApplierSettings>,
    gtid: Gtid,
    mut sent: GtidSet,
    settings: SharedSettings,
) {
    let mut changes = applier.subscribe();
    loop {
        let mut has_barrier = None;
        applier.send_if_modified(|state| {
            // After a reconnect, mysqld may have discarded statements that it had received.
            state.sent.clone_from(&sent);
            has_barrier = state.admit(gtid, &settings);
            has_barrier == Some(true)
        });
        match has_barrier {
            Some(true) => break,
            Some(false) => return,
            None => drop(changes.changed().await),
        }
    }
    wait_until_cleared(changes).await;
    sent.insert(gtid);
    applier.send_modify(|state| {
        state.barrier = Some(SettingsBarrier {
            after: sent,
            statement: None,
        })
    });
}

async fn wait_until_cleared(mut applier: watch::Receiver<ApplierSettings>) {
    // A closed channel means that the node is stopping, so the feed need not wait.
    drop(applier.wait_for(|state| state.barrier.is_none()).await);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{gtid, up_to};

    fn week(value: &str) -> SharedSettings {
        [("default_week_format".to_owned(), value.to_owned())].into()
    }

    fn barriers() -> (SettingsBarriers, watch::Sender<ApplierSettings>) {
        let applier = watch::Sender::<ApplierSettings>::default();
        (
            SettingsBarriers::new(watch::Sender::default().subscribe(), applier.clone()),
            applier,
        )
    }

    fn clear(applier: &watch::Sender<ApplierSettings>) -> Option<SettingsBarrier> {
        let mut barrier = None;
        applier.send_modify(|state| barrier = state.barrier.take());
        barrier
    }

    #[test]
    fn holds_statement_and_next_transaction_for_settings() {
        let (barriers, applier) = barriers();
        applier.send_modify(|state| state.usual = Some(week("0")));
        let rows = |number| {
            barriers.before_transaction(gtid(number), &up_to(number - 1), SharedSettings::new())
        };
        assert!(rows(2).is_none());

        let mut statement = barriers
            .before_transaction(gtid(3), &up_to(2), week("1"))
            .unwrap();
        assert_eq!((&mut statement).now_or_never(), None);
        assert!(rows(2).is_none());
        let expected = SettingsBarrier {
            after: up_to(2),
            statement: Some((gtid(3), week("1"))),
        };
        assert_eq!(clear(&applier), Some(expected));
        assert_eq!(statement.now_or_never(), Some(()));

        for settings in [SharedSettings::new(), week("0")] {
            let next = barriers.before_transaction(gtid(4), &up_to(3), settings);
            assert_eq!(next.unwrap().now_or_never(), None);
        }
        assert_eq!(
            clear(&applier),
            Some(SettingsBarrier {
                after: up_to(3),
                statement: None
            })
        );
        assert!(rows(4).is_none());
    }

    #[test]
    fn statement_waits_until_the_usual_settings_are_known() {
        let (barriers, applier) = barriers();
        applier.send_modify(|state| state.sent = up_to(9));
        let mut statement = barriers
            .before_transaction(gtid(3), &up_to(2), week("1"))
            .unwrap();
        assert_eq!((&mut statement).now_or_never(), None);
        assert_eq!(applier.borrow().sent, up_to(2));
        applier.send_modify(|state| state.usual = Some(week("1")));
        assert_eq!(statement.now_or_never(), Some(()));
        assert_eq!(applier.borrow().sent, up_to(3));
        assert_eq!(clear(&applier), None);
    }
}
