//! Applier barriers for statements that ran with non-default session settings.
//!
//! The binlog does not record settings such as `div_precision_increment`. The feed holds such a
//! statement back until the local applier has the session's values, and holds later transactions
//! back until the defaults are restored.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use quorate_mysqld::{SettingsHistory, SharedSettings};
use quorate_replication::BeforeTransaction;
use quorate_types::{Gtid, GtidSet};
use tokio::sync::watch;

use crate::lock::lock;

/// A change of the applier's settings that must happen before the feed sends the next transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Turn {
    /// The transactions that mysqld must execute before the settings change.
    pub(crate) after: GtidSet,
    /// The statement and the settings of its session. `None` means that the default settings are
    /// restored.
    pub(crate) statement: Option<(Gtid, SharedSettings)>,
}

/// Returns the hook that the feed calls before it sends each transaction. The hook publishes
/// barriers in `turn`, and the settings task clears each one after changing the applier's settings.
pub(crate) fn before_transaction(
    history: watch::Receiver<Arc<SettingsHistory>>,
    turn: watch::Sender<Option<Turn>>,
) -> BeforeTransaction {
    let statements: BTreeMap<_, _> = history.borrow().of_statements();
    let known = Mutex::new((history, statements));
    Arc::new(move |gtid, sent, _| {
        let (history, statements) = &mut *lock(&known);
        if history.has_changed().unwrap_or_default() {
            *statements = history.borrow_and_update().of_statements();
        }
        let Some(settings) = statements.get(&gtid) else {
            // After a reconnect, mysqld may request the transactions before the barrier again.
            // Those must not wait for it.
            let waits = turn
                .borrow()
                .as_ref()
                .is_some_and(|turn| !turn.after.contains(gtid));
            return waits.then(|| done(turn.subscribe()).boxed());
        };
        let mut after = sent.clone();
        turn.send_replace(Some(Turn {
            after: after.clone(),
            statement: Some((gtid, settings.clone())),
        }));
        after.insert(gtid);
        let turn = turn.clone();
        Some(
            async move {
                done(turn.subscribe()).await;
                turn.send_replace(Some(Turn {
                    after,
                    statement: None,
                }));
            }
            .boxed(),
        )
    })
}

async fn done(mut turn: watch::Receiver<Option<Turn>>) {
    // A closed channel means that the node is stopping, so the feed need not wait.
    drop(turn.wait_for(Option::is_none).await);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{gtid, up_to};

    #[test]
    fn a_statement_waits_for_its_settings_and_the_rows_behind_it_for_the_usual_ones() {
        let settings = |value: &str| [("default_week_format".to_owned(), value.to_owned())].into();
        let (history, turn) = (watch::Sender::default(), watch::Sender::default());
        let hook = before_transaction(history.subscribe(), turn.clone());
        let before = |gtid, sent: &GtidSet| hook(gtid, sent, &[]);
        let mut told = SettingsHistory::default();
        told.note_statement((gtid(3), 1), settings("1"), &settings("0"));
        history.send_replace(Arc::new(told));
        assert!(before(gtid(2), &up_to(1)).is_none());

        let mut statement = before(gtid(3), &up_to(2)).unwrap();
        assert_eq!((&mut statement).now_or_never(), None);
        assert!(before(gtid(2), &up_to(1)).is_none());
        let wanted = Turn {
            after: up_to(2),
            statement: Some((gtid(3), settings("1"))),
        };
        assert_eq!(turn.send_replace(None), Some(wanted));
        assert_eq!(statement.now_or_never(), Some(()));

        let mut rows = before(gtid(4), &up_to(3)).unwrap();
        assert_eq!((&mut rows).now_or_never(), None);
        let back = Turn {
            after: up_to(3),
            statement: None,
        };
        assert_eq!(turn.send_replace(None), Some(back));
        assert_eq!(rows.now_or_never(), Some(()));
    }
}
