//! Enables the scheduled events that the previous primary would have run (protocol 4.1).

use std::time::Duration;

use quorate_binlog::{ChecksumAlgorithm, CommitTimeAndConnectionId, EventStatuses};
use quorate_mysqld::{Host, ScheduledEvent};
use quorate_net::Net;
use quorate_types::{Epoch, GtidSet, LogReadError, error_chain};
use tokio::time::{sleep, timeout};

use super::gtid_recovery::log_read_error;
use super::{JobError, JobRunner};
use crate::core::context::NodeContext;
use crate::core::log::scan_transactions;

/// Enabling takes one write per event, after a search of the log. No client waits for it.
const ENABLE_EVENTS_TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Enables the scheduled events, which MySQL keeps disabled on replicas. Called after the gate
    /// has opened, because the new primary must now run them. Retries until the epoch ends.
    pub(crate) async fn enable_events(&self, epoch: Epoch) {
        let mut has_warned = false;
        while self.context.config.mysqld.enable_events
            && !self.server.writability.has_other_writer()
            && self.ensure_epoch_current(epoch).is_ok()
        {
            let take_over = self.take_over_events(epoch, &mut has_warned);
            let error = match timeout(ENABLE_EVENTS_TIMEOUT, take_over).await {
                Ok(Ok(())) => return self.context.report_events_enabled(epoch, None),
                // The next primary enables them.
                _ if self.ensure_epoch_current(epoch).is_err() => return,
                Ok(Err(error)) => error_chain(&error),
                Err(elapsed) => elapsed.to_string(),
            };
            self.context.report_events_enabled(epoch, Some(error));
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn take_over_events(&self, epoch: Epoch, has_warned: &mut bool) -> Result<(), JobError> {
        let mut session = self.server.session().await?;
        let events = session.scheduled_events().await?;
        if events.is_empty() {
            return Ok(());
        }
        let previous = PreviousPrimary::read(&self.context, epoch)
            .await
            .map_err(log_read_error)?;
        let now_s = self.context.clock.wall_ms() / 1000;
        let disabled = events
            .iter()
            .filter(|event| !previous.would_run(event, now_s));
        let disabled: Vec<_> = disabled.map(ScheduledEvent::quoted_name).collect();
        // The next primary keeps what this one has enabled, even if this one fails halfway.
        if !previous.is_complete && !*has_warned && events.iter().any(|event| event.is_replicated) {
            let text = "had no current record of the disabled scheduled events: check which ones are enabled now";
            tracing::info!("{text}");
            self.context.recent.record(text.to_owned());
            *has_warned = true;
        }
        let count = session.take_over_events(&disabled).await?;
        if count > 0 {
            tracing::info!(count, ?disabled, "enabled the scheduled events");
        }
        Ok(())
    }
}

/// The state of the events on the previous primary, as far as this node knows it.
#[derive(Default)]
struct PreviousPrimary {
    statuses: EventStatuses,
    /// Whether `statuses` are the final ones. They are not after a restore, after a primary with an
    /// older version, or if the log since the record is gone.
    is_complete: bool,
    /// The time of the last commit since the record, in seconds since the Unix epoch.
    last_commit_s: u64,
}

impl PreviousPrimary {
    /// Applies the log before `epoch` to this node's record.
    async fn read(context: &NodeContext, epoch: Epoch) -> Result<Self, LogReadError> {
        let mut previous = Self::default();
        let Some(record) = context.shared.event_record.borrow().clone() else {
            return Ok(previous);
        };
        // A record with other transactions is from before a restore.
        let executed = record.executed.parse::<GtidSet>().ok();
        let Some(executed) = executed.filter(|set| set.difference(&context.accepted()).is_empty())
        else {
            return Ok(previous);
        };
        let next = match context.consensus().accepted_log().seek(&executed).await {
            Err(LogReadError::Purged { .. }) => return Ok(previous),
            next => next?,
        };
        for event in &record.events {
            previous
                .statuses
                .set(&event.schema, &event.name, event.is_enabled);
        }
        let scan = scan_transactions(&context.raft, next, epoch.0.index, |gtid, events| {
            if !executed.contains(gtid) {
                previous.statuses.apply(events);
                let commit = CommitTimeAndConnectionId::parse(events, ChecksumAlgorithm::Crc32);
                let commit_s = commit.map_or(0, |commit| commit.commit_us / 1_000_000);
                previous.last_commit_s = previous.last_commit_s.max(commit_s);
            }
        });
        scan.await?;
        previous.is_complete = true;
        Ok(previous)
    }

    fn would_run(&self, event: &ScheduledEvent, now_s: u64) -> bool {
        // MySQL does not log that an event has finished. One that was due before the last commit
        // has started, and one that was due later has committed nothing.
        let started_until_s = if self.is_complete {
            self.last_commit_s
        } else {
            now_s
        };
        let is_finished = event.execute_at_s.is_some_and(|at| at <= started_until_s)
            || event.ends_s.is_some_and(|ends| ends < now_s);
        let status = self.statuses.is_enabled(&event.schema, &event.name);
        !is_finished && status.unwrap_or(!self.is_complete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_what_is_enabled_and_has_not_finished() {
        let mut previous = PreviousPrimary {
            last_commit_s: 100,
            ..PreviousPrimary::default()
        };
        previous.statuses.set("app", "on", true);
        previous.statuses.set("app", "off", false);
        // The expected results are with complete and with incomplete knowledge.
        for (name, execute_at_s, ends_s, expected) in [
            ("on", None, None, [true, true]),
            ("off", None, None, [false, false]),
            ("unknown", None, None, [false, true]),
            ("on", Some(100), None, [false, false]),
            ("on", Some(101), None, [true, false]),
            ("on", Some(111), None, [true, true]),
            ("on", None, Some(109), [false, false]),
            ("on", None, Some(110), [true, true]),
        ] {
            let (schema, name) = ("app".to_owned(), name.to_owned());
            let event = ScheduledEvent {
                schema,
                name,
                is_enabled: false,
                is_replicated: true,
                execute_at_s,
                ends_s,
            };
            let results = [true, false].map(|is_complete| {
                previous.is_complete = is_complete;
                previous.would_run(&event, 110)
            });
            assert_eq!(results, expected, "{event:?}");
        }
    }
}
