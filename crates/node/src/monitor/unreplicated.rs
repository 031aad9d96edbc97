//! Records the primary's components and histograms, which MySQL does not replicate, and restores the histograms after a
//! promotion. The promotion itself installs the components, because the first client needs them.

use std::time::Duration;

use quorate_mysqld::{Host, UnreplicatedKind, UnreplicatedObjects};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::Epoch;
use tokio::time::Instant;

use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};

/// A run is followed by a pause this many times as long as its queries took, because a server can have many histograms.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(60);
const KINDS: [UnreplicatedKind; 3] = [
    UnreplicatedKind::Component,
    UnreplicatedKind::ComponentVariable,
    UnreplicatedKind::Histogram,
];

#[derive(Default)]
pub(super) struct UnreplicatedRecorder {
    /// The epoch in which the histograms were restored.
    epoch: Option<Epoch>,
    /// For each of [`KINDS`], the objects that were last recorded in that epoch, and the time of the next query.
    seen: [(UnreplicatedObjects, Option<Instant>); 3],
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for UnreplicatedRecorder {
    const NAME: &'static str = "components and histograms";
    const INTERVAL: Duration = Duration::from_millis(500);

    fn runs_in(phase: &MysqldLifecycleState) -> bool {
        matches!(phase, MysqldLifecycleState::Primary { .. })
    }

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        let (context, writability) = (run.context, &run.server.writability);
        let is_writable = |epoch: &Epoch| {
            writability.blocker(context, *epoch).is_none() && !writability.has_other_writer()
        };
        let Some(epoch) = context.led_epoch().filter(is_writable) else {
            return Ok(());
        };
        let session = run.session().await?;
        if self.epoch != Some(epoch) {
            session.restore_histograms().await?;
            *self = Self {
                epoch: Some(epoch),
                ..Self::default()
            };
        }
        let has_components = !self.seen[0].0.is_empty();
        for (kind, (before, due)) in KINDS.into_iter().zip(&mut self.seen) {
            let started = Instant::now();
            let is_needless =
                kind == UnreplicatedKind::ComponentVariable && !has_components && before.is_empty();
            if is_needless || due.is_some_and(|due| started < due) {
                continue;
            }
            let current = session.unreplicated_objects(kind).await?;
            let pause = (started.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX);
            if current != *before {
                session.record_unreplicated(kind, before, &current).await?;
            }
            (*before, *due) = (current, Some(started + pause));
        }
        Ok(())
    }
}
