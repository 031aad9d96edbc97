//! Keeps this node's record of the scheduled events recent, so that a promotion has little of the
//! log to search. The primary's node reads it from its server, and the others copy it from there.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, Host};
use quorate_net::Net;
use tokio::time::Instant;

use crate::api::catalog;
use crate::core::context::NodeContext;
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::shared_state::scheduled_events::{EventRecord, RecordedEvent};
use crate::core::state_file::StateFile;

const RECORD_INTERVAL: Duration = Duration::from_secs(10);

static EVENTS_FILE: StateFile<Option<EventRecord>> = StateFile {
    name: "scheduled_events.json",
    description: "the status of the scheduled events",
    read_latest: |shared| shared.event_record.borrow().clone(),
};

pub(super) struct EventRecordRefresh {
    recorded_at: Option<Instant>,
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
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for EventRecordRefresh {
    const NAME: &'static str = "scheduled events";
    const INTERVAL: Duration = Duration::from_secs(1);
    const TIMEOUT: Option<Duration> = Some(RECORD_INTERVAL);

    async fn run(&mut self, run: CheckRun<'_, N, H>) -> CheckResult {
        let context = run.context;
        let state = context.applied_state();
        let is_due = self
            .recorded_at
            .is_none_or(|at| at.elapsed() >= RECORD_INTERVAL);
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
            catalog::event_record_of(context, primary).await.ok()
        } else if runs_events() {
            let record = read_record(&mut run.server.session().await?).await?;
            record.filter(|_| runs_events())
        } else {
            None
        };
        if record.is_some() {
            self.recorded_at = Some(Instant::now());
            if context.shared.event_record.send_replace(record.clone()) != record {
                EVENTS_FILE.save_in_background(&self.context);
            }
        }
        Ok(())
    }
}

/// Returns `None` if an event changed meanwhile.
async fn read_record(session: &mut AdminSession) -> Result<Option<EventRecord>, AdminSessionError> {
    let events = session.scheduled_events().await?;
    let executed = session.gtid_executed().await?;
    if session.scheduled_events().await? != events {
        return Ok(None);
    }
    let events = events.into_iter().map(|event| RecordedEvent {
        schema: event.schema,
        name: event.name,
        is_enabled: event.is_enabled,
    });
    Ok(Some(EventRecord {
        executed: executed.to_string(),
        events: events.collect(),
    }))
}
