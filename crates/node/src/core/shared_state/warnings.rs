//! The problems of this node that need an operator, but do not make it unhealthy.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The kinds of warnings, in the order in which the status shows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WarningKind {
    CommitsBlocked,
    LoginsRefused,
    LogGrowing,
    TablesUnchecked,
    DiskLow,
    PrimaryUnreachable,
    RepairBlocked,
    DefinitionsDiffer,
    ConfigurationDiffers,
    UnloggedWrite,
    CheckFailing,
    ReloadFailed,
    CloneFailed,
    TakeoverIncomplete,
    EventsDisabled,
    StateNotSaved,
    SettingNotApplied,
    DirectSessions,
    NoDiskReserve,
    PrimaryNotPreferred,
    ReportBlocksReplication,
    SchemaChangeQueued,
}

impl WarningKind {
    /// Returns the name in the JSON status and in metrics, which must not change.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::CommitsBlocked => "commits_blocked",
            Self::LoginsRefused => "logins_refused",
            Self::LogGrowing => "log_growing",
            Self::TablesUnchecked => "tables_unchecked",
            Self::DiskLow => "disk_low",
            Self::PrimaryUnreachable => "primary_unreachable",
            Self::RepairBlocked => "repair_blocked",
            Self::DefinitionsDiffer => "definitions_differ",
            Self::ConfigurationDiffers => "configuration_differs",
            Self::UnloggedWrite => "unlogged_write",
            Self::CheckFailing => "check_failing",
            Self::ReloadFailed => "reload_failed",
            Self::CloneFailed => "clone_failed",
            Self::TakeoverIncomplete => "takeover_incomplete",
            Self::EventsDisabled => "events_disabled",
            Self::StateNotSaved => "state_not_saved",
            Self::SettingNotApplied => "setting_not_applied",
            Self::DirectSessions => "direct_sessions",
            Self::NoDiskReserve => "no_disk_reserve",
            Self::PrimaryNotPreferred => "primary_not_preferred",
            Self::ReportBlocksReplication => "report_blocks_replication",
            Self::SchemaChangeQueued => "schema_change_queued",
        }
    }
}

/// A kind, and the subject that distinguishes several warnings of that kind.
type WarningKey = (WarningKind, &'static str);

/// The warnings that components raise and clear. The status adds those that follow from other state.
#[derive(Clone, Default)]
pub(crate) struct RaisedWarnings(Arc<Mutex<BTreeMap<WarningKey, String>>>);

impl RaisedWarnings {
    /// Raises the warning, or clears it if `text` is `None`.
    pub(crate) fn set(&self, kind: WarningKind, text: Option<String>) {
        self.set_about(kind, "", text);
    }

    pub(crate) fn set_about(&self, kind: WarningKind, subject: &'static str, text: Option<String>) {
        match text {
            Some(text) => self.0.lock().insert((kind, subject), text),
            None => self.0.lock().remove(&(kind, subject)),
        };
    }

    pub(crate) fn list(&self) -> Vec<(WarningKind, String)> {
        self.0
            .lock()
            .iter()
            .map(|((kind, _), text)| (*kind, text.clone()))
            .collect()
    }
}
