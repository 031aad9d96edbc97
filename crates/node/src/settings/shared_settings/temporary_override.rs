//! Temporarily overrides the settings of a replica's applier at the primary's request.
//!
//! The applier must execute a statement with the primary's global settings, even if this node has
//! not yet learned of a recent change to them. The request does not name the statement, so the
//! override ends after a timeout. `applier_barrier` handles the settings of a client's session.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_mysqld::{AdminSession, AdminSessionError, SettingsHistory, SharedSettings};
use quorate_types::GtidSet;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::diff::differing;
use crate::core::context::NodeContext;

/// How long to wait, in seconds, for the server to execute the transactions before the statement. A
/// server that needs longer is busy, so its applier is not stopped.
pub(super) const CATCH_UP_WAIT_S: f64 = 0.2;
/// How long an override waits for its statement to arrive. The cluster's settings are then
/// restored.
const OVERRIDE_DURATION: Duration = Duration::from_secs(2);
/// How long an override may last while the server still has transactions to apply, which may be
/// waiting for another setting.
const MAX_OVERRIDE_DURATION: Duration = Duration::from_secs(10);
/// The timeout, in seconds, for checking whether the server has executed a GTID set without waiting
/// for it.
pub(super) const NO_WAIT_S: f64 = 0.001;
/// The capacity of the request queue. It is small because only the primary sends requests, one
/// statement at a time.
const REQUEST_QUEUE_CAPACITY: usize = 4;

/// The reason why the applier's settings were not overridden.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingsOverrideError {
    #[error("the server is not ready")]
    NotReady,
    #[error("the server's role is changing")]
    RoleChanging,
    #[error("the server is not a replica")]
    NotReplica,
    #[error("the server is executing a statement with other settings")]
    OtherStatement,
    #[error("the server has too much replication lag")]
    Lagging,
    #[error("mysqld is not responding")]
    Timeout,
    #[error(transparent)]
    Server(#[from] AdminSessionError),
}

/// A request from the primary to override the applier's settings for an upcoming statement.
pub(crate) struct OverrideRequest {
    pub(crate) settings: SharedSettings,
    pub(crate) history: Option<SettingsHistory>,
    /// The previous statement, which must first be executed with the old settings. It may not be
    /// accepted on this node yet.
    pub(crate) after: GtidSet,
}

pub(super) struct QueuedOverride {
    pub(super) request: OverrideRequest,
    pub(super) reply: oneshot::Sender<Result<(), SettingsOverrideError>>,
}

/// Passes the primary's override requests to the settings task.
#[derive(Clone)]
pub(crate) struct SettingsOverrideHandle(mpsc::Sender<QueuedOverride>);

impl SettingsOverrideHandle {
    pub(super) fn channel() -> (Self, mpsc::Receiver<QueuedOverride>) {
        let (sender, receiver) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        (Self(sender), receiver)
    }

    /// Returns once the applier uses the requested settings.
    pub(crate) async fn send(&self, request: OverrideRequest) -> Result<(), SettingsOverrideError> {
        let (reply, response) = oneshot::channel();
        // If the queue is full, this drops `reply`.
        let _ = self.0.try_send(QueuedOverride { request, reply });
        let response = response.await;
        response.unwrap_or(Err(SettingsOverrideError::NotReady))
    }
}

/// The state of the override on one mysqld process.
#[derive(Default)]
pub(super) struct TemporaryOverride {
    /// The time of the latest request. `None` if no override is active.
    since: Option<Instant>,
    /// The server's settings before the override. Empty if none is active.
    original: SharedSettings,
}

impl TemporaryOverride {
    pub(super) fn original(&self) -> &SharedSettings {
        &self.original
    }

    /// Begins or prolongs the override. The caller must exclude jobs. If the applier's settings change, their names are
    /// added to `overridden`, because open tables keep the old values.
    pub(super) async fn apply(
        &mut self,
        context: &NodeContext,
        session: &mut AdminSession,
        request: &OverrideRequest,
        overridden: &mut BTreeSet<String>,
    ) -> Result<(), SettingsOverrideError> {
        let settings = &request.settings;
        if session.applier_uses_settings(settings).await? {
            self.since = self.since.map(|_| Instant::now());
            return Ok(());
        }
        let mut before = GtidSet::clone(&context.accepted());
        before.union(&request.after);
        if !session.wait_for_gtids(&before, CATCH_UP_WAIT_S).await? {
            return Err(SettingsOverrideError::Lagging);
        }
        let current = session.new_session_settings().await?;
        // Record the original values before changing anything, because the change may fail or be
        // cancelled midway.
        if self.since.replace(Instant::now()).is_none() {
            self.original.clone_from(&current);
        }
        overridden.extend(settings.keys().cloned());
        Ok(session.set_applier_settings(settings, &current).await?)
    }

    /// Returns whether an override is active, and its statement has had time to execute.
    pub(super) async fn has_expired(
        &self,
        context: &NodeContext,
        session: &mut AdminSession,
        is_replica: bool,
    ) -> Result<bool, AdminSessionError> {
        let Some(age) = self.since.map(|since| since.elapsed()) else {
            return Ok(false);
        };
        let accepted = context.accepted();
        Ok(!is_replica
            || age >= MAX_OVERRIDE_DURATION
            || age >= OVERRIDE_DURATION && session.wait_for_gtids(&accepted, NO_WAIT_S).await?)
    }

    /// Restores the server's settings. Returns the names of those that the applier may not use yet.
    pub(super) async fn end(
        &mut self,
        session: &mut AdminSession,
        cluster: &SharedSettings,
        is_replica: bool,
    ) -> Result<Vec<String>, AdminSessionError> {
        // Prefer the cluster's current values. One may have changed meanwhile, and an old value
        // restored on a new primary would spread to every server.
        let mut wanted = self.original.clone();
        for (name, value) in &mut wanted {
            if let Some(cluster_value) = cluster.get(name) {
                value.clone_from(cluster_value);
            }
        }
        let current = session.new_session_settings().await?;
        for (name, value) in differing(&wanted, &current) {
            session.set_global(&name, &value).await?;
        }
        let is_stale = is_replica && !session.applier_uses_settings(&wanted).await?;
        *self = Self::default();
        Ok(wanted.into_keys().filter(|_| is_stale).collect())
    }
}
