//! Decides whether the primary is writable (protocol 4.1).
//!
//! Each component records its own reason against client writes here, and makes the server read-only itself. Only
//! [`Writability::enable`] makes it writable again. Every caller must hold the lock that excludes jobs.

use quorate_mysqld::{AdminSession, AdminSessionError, ScheduledEvent};
use quorate_types::{Epoch, Rule, error_chain};
use tokio::sync::watch;

use crate::core::context::NodeContext;
use crate::core::event_record::current_history;
use crate::core::hooks::BeforeWrites;

/// A reason why the primary must stay read-only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteBlocker {
    /// This node is not the leader that began the current epoch.
    EpochEnded,
    /// The cluster's settings name an external source, or nobody, as the writer (protocol 4.13).
    OtherWriter,
    /// The Raft log is near its disk budget (protocol 3.9).
    LogFull,
}

/// Who writes to the primary, and which steps remain before its clients may.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Writer {
    #[default]
    Clients,
    /// The clients of a new primary. [`BeforeWrites`] has yet to run.
    ClientsAfterPromotion,
    /// The clients of a primary that had another writer. [`BeforeWrites`] has yet to run, and the scheduled events
    /// other than these have yet to be enabled.
    ClientsAfterOther {
        disabled_events: Option<Vec<String>>,
    },
    /// An external source, or nobody.
    Other,
}

/// The reasons against client writes in the last epoch in which this node was promoted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteState {
    epoch: Option<Epoch>,
    writer: Writer,
    is_log_full: bool,
}

impl WriteState {
    /// Returns the most important reason against client writes in `epoch`. `led_epoch` is the current epoch, if this
    /// node still is the leader that began it.
    fn blocker(&self, epoch: Epoch, led_epoch: Option<Epoch>) -> Option<WriteBlocker> {
        if self.epoch != Some(epoch) || led_epoch != Some(epoch) {
            Some(WriteBlocker::EpochEnded)
        } else if self.writer == Writer::Other {
            Some(WriteBlocker::OtherWriter)
        } else {
            self.is_log_full.then_some(WriteBlocker::LogFull)
        }
    }

    /// Like [`Self::has_other_writer`], but false once clients wait only for room in the log, which may take long.
    pub(crate) fn is_closed_for_other_writer(&self) -> bool {
        self.writer == Writer::Other || self.has_other_writer() && !self.is_log_full
    }

    /// Returns whether clients have not yet taken over from another writer. The server may then have a replication
    /// channel from an external source, even after the epoch has ended.
    pub(crate) fn has_other_writer(&self) -> bool {
        matches!(
            self.writer,
            Writer::Other | Writer::ClientsAfterOther { .. }
        )
    }
}

/// The owner of the decision whether the primary is writable.
pub(crate) struct Writability {
    state: watch::Sender<WriteState>,
    before_writes: Box<dyn BeforeWrites>,
}

impl Writability {
    pub(crate) fn new(before_writes: Box<dyn BeforeWrites>) -> Self {
        Self {
            state: watch::Sender::default(),
            before_writes,
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<WriteState> {
        self.state.subscribe()
    }

    /// See [`WriteState::has_other_writer`].
    pub(crate) fn has_other_writer(&self) -> bool {
        self.state.borrow().has_other_writer()
    }

    pub(crate) fn is_log_full(&self, epoch: Epoch) -> bool {
        let state = self.state.borrow();
        state.epoch == Some(epoch) && state.is_log_full
    }

    pub(crate) fn blocker(&self, context: &NodeContext, epoch: Epoch) -> Option<WriteBlocker> {
        let led_epoch = context.led_epoch();
        self.state.borrow().blocker(epoch, led_epoch)
    }

    /// Replaces the reasons of earlier epochs with those of a promotion.
    pub(crate) fn begin_epoch(&self, epoch: Epoch, has_other_writer: bool) {
        self.state.send_replace(WriteState {
            epoch: Some(epoch),
            writer: match has_other_writer {
                true => Writer::Other,
                false => Writer::ClientsAfterPromotion,
            },
            is_log_full: false,
        });
    }

    pub(crate) fn set_log_full(&self, epoch: Epoch, is_full: bool) {
        self.update(epoch, |state| state.is_log_full = is_full);
    }

    pub(crate) fn begin_other_writer(&self, epoch: Epoch) {
        self.update(epoch, |state| state.writer = Writer::Other);
    }

    /// Records that the other writer's replication channel has been removed.
    pub(crate) fn end_other_writer(&self, epoch: Epoch, disabled_events: Option<Vec<String>>) {
        self.update(epoch, |state| {
            state.writer = Writer::ClientsAfterOther { disabled_events }
        });
    }

    fn update(&self, epoch: Epoch, change: impl FnOnce(&mut WriteState)) {
        self.state.send_if_modified(|state| {
            let before = state.clone();
            if state.epoch == Some(epoch) {
                change(state);
            }
            *state != before
        });
    }

    /// Runs the steps that must precede client writes and makes the server writable, or returns the reason against
    /// that. After an error or a cancellation, the next call repeats the steps.
    pub(crate) async fn enable(
        &self,
        context: &NodeContext,
        session: &mut AdminSession,
        epoch: Epoch,
    ) -> Result<Option<WriteBlocker>, AdminSessionError> {
        if let Some(blocker) = self.blocker(context, epoch) {
            return Ok(Some(blocker));
        }
        if Rule::CommitsWait.holds() {
            session.verify_semi_sync_source().await?;
        }
        let writer = self.state.borrow().writer.clone();
        if writer != Writer::Clients {
            self.before_writes.run(session).await?;
        }
        if let Some(blocker) = self.blocker(context, epoch) {
            return Ok(Some(blocker));
        }
        #[expect(clippy::disallowed_methods, reason = "this is the one permitted call")]
        session.set_writable().await?;
        // A promotion enables the events itself, after it has opened the gate.
        if let Writer::ClientsAfterOther { disabled_events } = &writer {
            enable_events(context, session, epoch, disabled_events.as_deref()).await;
            tracing::info!("client writes enabled, the cluster is not following a source");
        }
        self.update(epoch, |state| state.writer = Writer::Clients);
        Ok(None)
    }
}

/// `disabled` is the list of the previous writer, unless that is gone.
async fn enable_events(
    context: &NodeContext,
    session: &mut AdminSession,
    epoch: Epoch,
    disabled: Option<&[String]>,
) {
    if !context.config.mysqld.enable_events {
        return;
    }
    let history = match current_history(context).await {
        Ok((history, _)) => history,
        Err(error) => return context.report_events_enabled(epoch, Some(error_chain(&error))),
    };
    let now_s = context.clock.wall_ms() / 1000;
    let is_to_run = |event: &ScheduledEvent| match disabled {
        Some(disabled) => Some(
            !disabled.contains(&event.quoted_name())
                && !event.has_finished(history.last_commit_s, now_s),
        ),
        None => history.would_run(event, now_s),
    };
    let error = session.take_over_events(is_to_run).await.err();
    context.report_events_enabled(epoch, error.map(|error| error_chain(&error)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::epoch;

    struct NoSteps;

    #[tonic::async_trait]
    impl BeforeWrites for NoSteps {
        async fn run(&self, _: &mut AdminSession) -> Result<(), AdminSessionError> {
            Ok(())
        }
    }

    #[test]
    fn writes_need_every_reason_to_end_in_either_order() {
        let now = epoch(2, 1, 10);
        for log_ends_first in [true, false] {
            let writes = Writability::new(Box::new(NoSteps));
            let blocker = || writes.state.borrow().blocker(now, Some(now));
            writes.begin_epoch(now, true);
            writes.set_log_full(now, true);
            if log_ends_first {
                writes.set_log_full(now, false);
                assert_eq!(blocker(), Some(WriteBlocker::OtherWriter));
                writes.end_other_writer(now, None);
            } else {
                writes.end_other_writer(now, None);
                assert_eq!(blocker(), Some(WriteBlocker::LogFull));
                writes.set_log_full(now, false);
            }
            assert_eq!(blocker(), None);
            assert!(
                writes.has_other_writer(),
                "the steps before writes must remain due"
            );
        }
    }

    #[test]
    fn only_the_promoted_and_current_epoch_is_writable() {
        let (old, now) = (epoch(1, 1, 5), epoch(2, 1, 10));
        let writes = Writability::new(Box::new(NoSteps));
        let blocker = |epoch, led| writes.state.borrow().blocker(epoch, led);
        let ended = Some(WriteBlocker::EpochEnded);
        assert_eq!(blocker(now, Some(now)), ended);
        writes.begin_epoch(old, true);
        writes.set_log_full(old, true);
        assert_eq!(blocker(now, Some(now)), ended);
        writes.begin_epoch(now, false);
        writes.begin_other_writer(old);
        assert_eq!(blocker(now, Some(now)), None);
        assert_eq!([blocker(now, None), blocker(old, Some(now))], [ended; 2]);
    }
}
