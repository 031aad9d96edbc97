//! The replica's side of a repair: stores the primary's results as marks, and decides on its request for a clone.

use std::collections::BTreeSet;

use quorate_config::ErrantPolicy;
use quorate_mysqld::BaseTable;
use quorate_types::Epoch;
use quorate_wire::v1::VerdictRequest;
use tonic::Status;

use super::obstacle::{RepairObstacle, marks_to_repair, reported_marks};
use super::{ConsistencyChecker, retained_data, with_timeout};
use crate::core::context::NodeContext;
use crate::core::mark_file;
use crate::core::shared_state::data_marks::{DataMarks, MarkKind};
use crate::rpc::unavailable;

impl ConsistencyChecker {
    /// Returns once the result is stored, and a requested clone has been handed to role control.
    pub(crate) async fn on_verdict(&self, verdict: VerdictRequest) -> Result<(), Status> {
        let context = &self.context;
        let (name, kind) = (verdict.table, MarkKind::new(verdict.is_definition));
        let epoch = verdict.epoch.map(Epoch::from);
        if verdict.wrong.is_empty() {
            // A sender without an epoch may only have counted this server in a majority.
            return match epoch {
                Some(_) => self.on_equal(name, kind, epoch).await,
                None => Ok(()),
            };
        }
        if context.config.verify.ignores(&name) {
            return Ok(());
        }
        let (is_new, marked) = (
            !context.shared.data_marks.get().contains(&name),
            name.clone(),
        );
        self.store(epoch, move |marks| marks.insert(&marked, kind))
            .await?;
        if is_new {
            let difference = &verdict.wrong;
            tracing::error!(table = name, %difference, "on this server, a table differs from the primary's");
        }
        if verdict.must_clone && !context.shared.data_marks.get().is_chosen {
            let refused =
                |obstacle: RepairObstacle| Status::failed_precondition(obstacle.to_string());
            self.prepare_clone().await.map_err(refused)?;
            let reason = format!("{name} differs from the primary's: {}", verdict.wrong);
            context.role_requests.clone_marked_server(reason);
        }
        Ok(())
    }

    async fn on_equal(
        &self,
        name: String,
        kind: MarkKind,
        epoch: Option<Epoch>,
    ) -> Result<(), Status> {
        let context = &self.context;
        if name.is_empty() && kind == MarkKind::Definition {
            let tables = self.comparable_tables().await;
            let confirm = move |marks: &mut DataMarks| marks.confirm_definitions(tables.as_ref());
            return self.store(epoch, confirm).await;
        }
        if context.shared.data_marks.get().contains(&name) {
            return self
                .store(epoch, move |marks| marks.confirm(&name, kind))
                .await;
        }
        // Storing each of many tables would take long. The next result for the definitions stores them all.
        let confirm = |marks: &mut DataMarks| {
            if is_current(context, epoch) {
                marks.confirm(&name, kind);
            }
        };
        mark_file::update_in_memory(context, confirm).await;
        Ok(())
    }

    /// Stores a result of the primary of `epoch`, unless that epoch has ended.
    async fn store(
        &self,
        epoch: Option<Epoch>,
        change: impl FnOnce(&mut DataMarks) + Send + 'static,
    ) -> Result<(), Status> {
        let stored = mark_file::update(&self.context, move |context, marks| {
            is_current(context, epoch).then(|| change(marks))
        });
        let stored = stored.await.map_err(unavailable)?;
        stored.ok_or_else(|| Status::aborted("the primary has changed"))
    }

    async fn comparable_tables(&self) -> Option<BTreeSet<String>> {
        let mut session = self.session().await.ok()?;
        let tables = self.without_ignored(with_timeout(session.base_tables()).await.ok()?);
        let tables = tables.into_iter().filter(BaseTable::supports_snapshots);
        Some(tables.map(|table| table.name.to_string()).collect())
    }

    /// Checks that this server may be cloned for its marks, and makes the clone keep the current data.
    async fn prepare_clone(&self) -> Result<(), RepairObstacle> {
        let context = &self.context;
        let stops = context.config.repair.errant == ErrantPolicy::Stop;
        let disabled_by = stops.then_some("its repair.errant is \"stop\"");
        marks_to_repair(&reported_marks(context), context.node(), disabled_by)?;
        if context.shared.data_marks.get().clone_fills_log {
            return Err(RepairObstacle::CloneFillsLog);
        }
        let requested = retained_data::request(context).await;
        requested.map_err(|error| RepairObstacle::NoRoom(retained_data::describe(&error)))
    }
}

/// Returns whether another node is the primary, and in `epoch` if that is known.
fn is_current(context: &NodeContext, epoch: Option<Epoch>) -> bool {
    let state = context.applied_state();
    let has_other_primary = state.primary.is_some_and(|node| node != context.node());
    has_other_primary && (epoch.is_none() || epoch == state.epoch)
}
