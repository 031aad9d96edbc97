//! Collects this node's warnings for its status report.

use quorate_role::MysqldLifecycleState;
use quorate_types::NodeWarning;

use crate::core::context::NodeContext;
use crate::core::shared_state::warnings::WarningKind::*;
use crate::feature_state::FeatureState;

pub(super) fn current_warnings(context: &NodeContext) -> Vec<NodeWarning> {
    let (latest, features) = (&context.shared, FeatureState::of(context));
    let is_primary = matches!(context.phase(), MysqldLifecycleState::Primary { .. });
    let is_cloning = matches!(context.phase(), MysqldLifecycleState::MustClone { .. });
    let service = latest.service.borrow().clone();
    let unlogged = latest.unlogged_writes.borrow().clone();
    let is_comparing = latest.pending_checks.borrow().awaits_unlogged_check();
    let derived = [
        (CommitsBlocked, Some(service.commit_problem)),
        (LoginsRefused, Some(service.login_problem)),
        (
            TablesUnchecked,
            features.unchecked_tables.borrow().message(),
        ),
        (DiskLow, latest.data_disk.usage.borrow().low_space_warning()),
        (
            PrimaryUnreachable,
            features.unreachable_gate.borrow().clone(),
        ),
        (
            CloneFailed,
            latest.clone_warning.borrow().clone().filter(|_| is_cloning),
        ),
        (SchemaChangeQueued, features.queued_changes.message()),
        (UnloggedWrite, unlogged.recent_finding()),
        (
            UnloggedWrite,
            (is_primary && is_comparing).then(|| unlogged.comparison_message()),
        ),
        (
            CheckFailing,
            unlogged.obstacle_message().filter(|_| is_primary),
        ),
    ];
    let differences = features.configuration_differences.borrow().clone();
    let mut all = latest.warnings.list();
    all.extend(
        derived
            .into_iter()
            .filter_map(|(kind, text)| Some((kind, text?))),
    );
    all.extend(
        differences
            .into_iter()
            .map(|text| (ConfigurationDiffers, text)),
    );
    // Only a primary keeps these up to date.
    all.retain(|(kind, text)| {
        !text.is_empty()
            && (is_primary
                || !matches!(
                    kind,
                    LogGrowing
                        | TablesUnchecked
                        | RepairBlocked
                        | DefinitionsDiffer
                        | TakeoverIncomplete
                        | EventsDisabled
                        | PrimaryNotPreferred
                ))
    });
    all.sort_by_key(|(kind, _)| *kind);
    all.into_iter()
        .map(|(kind, text)| NodeWarning {
            kind: kind.label().to_owned(),
            text,
        })
        .collect()
}
