//! Keeps this node's record of the scheduled events recent, so that a promotion has little of the
//! log to search. The primary's node reads it from its server, and the others copy it from there.
//! While the cluster follows a source, the primary continues its record from the log instead.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{
    AdminSession, AdminSessionError, EventHistory, EventRecord, Host, ScheduledEvent,
    UNKNOWN_EVENTS_ADVICE,
};
use quorate_net::Net;
use quorate_types::Epoch;
use tokio::time::Instant;

use crate::core::context::NodeContext;
use crate::core::event_record;
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::shared_state::warnings::WarningKind;
use crate::core::state_file::StateFile;

const RECORD_INTERVAL: Duration = Duration::from_secs(10);
const LISTED_EVENTS_MAX: usize = 20;

static EVENTS_FILE: StateFile<Option<EventRecord>> = StateFile {
    name: "scheduled_events.json",
    description: "the status of the scheduled events",
    read_latest: |shared| shared.event_record.borrow().clone(),
};

pub(super) struct EventRecordRefresh {
    /// When the record was last refreshed, and in which epoch.
    recorded_at: Option<(Instant, Option<Epoch>)>,
    context: Arc<NodeContext>,
}

impl EventRecordRefresh {
    pub(super) fn load(context: &Arc<NodeContext>) -> Self {
        let saved = EVENTS_FILE.load(context).flatten();
        context.shared.event_record.send_replace(saved);
        Self {
            recorded_at: None,
            context: context.clone(),
        }
    }

    fn is_due(&self, epoch: Option<Epoch>) -> bool {
        let context = &self.context;
        // The record delays purges, which matters if the log is short.
        let recorded = event_record::position(context).map_or(u64::MAX, |set| set.count());
        let (behind, log) = (
            context.accepted().count().saturating_sub(recorded),
            *context.shared.log.borrow(),
        );
        behind > log.last.0.saturating_sub(log.first.0) / 4
            || self
                .recorded_at
                .is_none_or(|(at, of)| of != epoch || at.elapsed() >= RECORD_INTERVAL)
    }
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for EventRecordRefresh {
    const NAME: &'static str = "scheduled events";
    const INTERVAL: Duration = Duration::from_secs(1);
    const TIMEOUT: Option<Duration> = Some(RECORD_INTERVAL);

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let context = run.context;
        let state = context.applied_state();
        let is_due = self.is_due(state.epoch);
        let Some(primary) = state.primary.filter(|_| is_due && !context.config.witness) else {
            return Ok(());
        };
        let runs_events = || {
            let epoch = *context.shared.events_epoch.borrow();
            epoch == context.applied_state().epoch
                && epoch.is_some()
                && !run.server.writability.has_other_writer()
        };
        let record = if primary != context.node() {
            // If this fails, the previous record remains valid.
            event_record::fetch(context, primary).await
        } else if runs_events() {
            let record = read_record(context, &mut run.server.session().await?).await?;
            record.filter(|_| runs_events())
        } else if run.server.writability.has_other_writer() {
            let mut session = run.server.session().await?;
            match read_record(context, &mut session).await? {
                Some(record) if record.events.is_empty() => Some(record),
                None => None,
                Some(mut own) => {
                    // `CREATE EVENT IF NOT EXISTS` must not decide the status of an event that is missing from the history.
                    own.events
                        .iter_mut()
                        .for_each(|event| event.is_unknown = true);
                    let history = event_record::current_history(context).await.ok();
                    history.map(|(mut history, accepted)| {
                        history.include(&own);
                        history.to_record(&accepted)
                    })
                }
            }
        } else {
            None
        };
        if record.is_some() {
            self.recorded_at = Some((Instant::now(), state.epoch));
            if context.shared.event_record.send_replace(record.clone()) != record {
                EVENTS_FILE.save_in_background(&self.context);
            }
        }
        Ok(())
    }
}

/// Returns `None` if an event changed meanwhile. On a primary that runs its events, also warns about those that are
/// disabled only because their status is unknown.
async fn read_record(
    context: &NodeContext,
    session: &mut AdminSession,
) -> Result<Option<EventRecord>, AdminSessionError> {
    let events = session.scheduled_events().await?;
    // A dump can add GTIDs that the log never has.
    let executed = session
        .gtid_executed()
        .await?
        .intersection(&context.accepted());
    if session.scheduled_events().await? != events {
        return Ok(None);
    }
    let runs_events = *context.shared.events_epoch.borrow() == context.applied_state().epoch;
    let unknown = events
        .iter()
        .filter(|event| event.is_replicated && runs_events);
    let names: Vec<_> = unknown
        .take(LISTED_EVENTS_MAX)
        .map(ScheduledEvent::quoted_name)
        .collect();
    let warning = (!names.is_empty()).then(|| {
        let names = names.join(", ");
        format!("these scheduled events stay disabled, because their status is unknown: {names}; {UNKNOWN_EVENTS_ADVICE}")
    });
    context
        .shared
        .warnings
        .set(WarningKind::EventsDisabled, warning);
    Ok(Some(EventHistory::of_server(&events).to_record(&executed)))
}
