//! Tracks "late" values: those that a server computes while catching up, after the other servers
//! were already compared.
//!
//! A server that lost its disk replays the whole log, including every old
//! `ALTER TABLE … ADD id INT AUTO_INCREMENT`. The node reports this before its mysqld executes such
//! statements. Until the primary has compared the affected tables, the server serves no reads and
//! other failover candidates are preferred.

use quorate_binlog::{Recomputed, origin_of_statement};
use quorate_mysqld::{ChangePlace, SettingsHistory, is_unnamed};
use quorate_types::{Gtid, LogIndex, NodeId, ReadError};

use super::remembered;
use crate::context::Context;
use crate::findings::due::{Due, Late};
use crate::log::first_events;

/// The ways in which a server that replays the log could get different results than the other
/// servers did.
#[derive(Debug, Default)]
pub(crate) struct CatchingUp {
    /// Whether the server would compute row values itself, which may then differ.
    pub(crate) computes: bool,
    /// A global setting whose value was different when one of the statements was originally
    /// executed.
    pub(crate) other_setting: Option<String>,
}

/// The history of the global settings that affect the result of statements but are not recorded in
/// the binlog.
struct Settings {
    history: SettingsHistory,
    places: Vec<ChangePlace>,
}

impl Settings {
    fn new(mut history: SettingsHistory) -> Self {
        history.changes.retain(|change| is_unnamed(&change.name));
        let places = history.changes.iter().map(|change| change.place());
        Self {
            places: places.collect(),
            history,
        }
    }

    /// Returns the name of a setting whose current value differs from its value when the given
    /// transaction was committed.
    fn other_at(&self, gtid: Gtid, committed_us: u64) -> Option<&str> {
        let then = self
            .history
            .without(|change| !self.places[change].precedes(gtid, committed_us));
        let changes = self.history.changes.iter();
        let mut names = changes.map(|change| change.name.as_str());
        names.find(|name| then.get(*name) != self.history.now.get(*name))
    }
}

/// Scans the log from `next` for statements whose result this server may compute differently, and
/// records them as pending checks. Must be called before mysqld replicates these entries.
pub(crate) async fn before_catching_up(
    context: &Context,
    next: LogIndex,
) -> Result<CatchingUp, ReadError> {
    let last = *context.consensus.applied().borrow();
    let settings = Settings::new((**context.latest.settings_history.borrow()).clone());
    let (mut found, mut other_setting) = (Due::default(), None);
    first_events(&context.consensus, next, last, |gtid, events| {
        let recomputed = Recomputed::of(events);
        if !recomputed.is_nothing() {
            found.note(&recomputed);
        }
        if other_setting.is_none()
            && let Some(origin) = origin_of_statement(events)
        {
            other_setting = settings.other_at(gtid, origin.commit_us).map(str::to_owned);
        }
    })
    .await?;
    let suspects = found.take_new();
    if let Some(suspects) = &suspects {
        let due = &context.latest.due;
        due.send_modify(|due| due.add_late(&this_start(context), suspects));
        // Save this now: after a restart, mysqld will already have executed these statements.
        remembered::keep_now(context);
    }
    Ok(CatchingUp {
        computes: suspects.is_some_and(|all| all.rows_since_s.is_some() || !all.schemas.is_empty()),
        other_setting,
    })
}

/// Replaces this node's late values with those of `donor`. Must be called after mysqld has been
/// cloned from that node.
pub(crate) fn on_cloned(context: &Context, donor: NodeId) {
    let view = context.cluster_view();
    let theirs = view.nodes.get(&donor).and_then(Late::told);
    context.latest.due.send_modify(|due| {
        due.forget_late();
        if let Some(late) = theirs {
            due.add_late(&this_start(context), &late.suspects);
        }
    });
    remembered::keep_now(context);
}

/// Returns an id that is unique to this run of the node's process.
fn this_start(context: &Context) -> String {
    let identity = &context.identity;
    format!("{}-{}", identity.incarnation, identity.start_counter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{gtid, set};

    #[test]
    fn a_statement_had_the_settings_of_its_moment() {
        let mut history = SettingsHistory::default();
        for (value, executed) in [("0", "1"), ("3", "1-5"), ("0", "1-9")] {
            let names = ["password_history", "max_connections"];
            let now = names.map(|name| (name.to_owned(), value.to_owned()));
            history.note(now.into(), &set(executed), |_| 1);
        }
        let settings = Settings::new(history);
        let at = |number| settings.other_at(gtid(number), 0);
        assert_eq!(
            [at(4), at(7), at(12)],
            [None, Some("password_history"), None]
        );
    }
}
