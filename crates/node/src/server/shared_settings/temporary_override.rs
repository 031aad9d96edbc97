//! Temporarily overrides the settings of a replica's applier at the primary's request.
//!
//! The applier must execute a statement with the primary's settings, even if this node has not yet
//! learned of a recent change to them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_mysqld::{AdminSession, AdminSessionError, Host, SettingsHistory, SharedSettings};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use quorate_types::GtidSet;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::{GlobalVariableSyncState, SettingsSynchronizer};
use crate::server::{SERVER_RESPONSE_TIMEOUT, settings_history};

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

/// Makes this node's applier execute the next statements with the given settings, after it has
/// executed the given GTIDs.
pub(crate) type OverrideSettingsFn = Arc<
    dyn Fn(
            SharedSettings,
            Option<SettingsHistory>,
            GtidSet,
        ) -> BoxFuture<'static, Result<(), SettingsOverrideError>>
        + Send
        + Sync,
>;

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
    Server(AdminSessionError),
}

/// A request from the primary to override the applier's settings for an upcoming statement.
pub(super) struct SettingsOverrideRequest {
    settings: SharedSettings,
    history: Option<SettingsHistory>,
    /// The previous statement, which must first be executed with the old settings. It may not be
    /// accepted on this node yet.
    after: GtidSet,
    reply: oneshot::Sender<Result<(), SettingsOverrideError>>,
}

/// An active override of the applier's settings with values other than the cluster's.
#[derive(Debug)]
pub(super) struct ApplierSettingsOverride {
    /// The server's settings before the override.
    pub(super) original: SharedSettings,
    since: Instant,
}

pub(super) fn override_channel() -> (OverrideSettingsFn, mpsc::Receiver<SettingsOverrideRequest>) {
    let (sender, receiver) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
    let execute_with = move |settings, history, after| {
        let sender = sender.clone();
        async move {
            let (reply, response) = oneshot::channel();
            let request = SettingsOverrideRequest {
                settings,
                history,
                after,
                reply,
            };

            if sender.try_send(request).is_err() {
                return Err(SettingsOverrideError::NotReady);
            }
            response
                .await
                .unwrap_or(Err(SettingsOverrideError::NotReady))
        }
        .boxed()
    };
    (Arc::new(execute_with), receiver)
}

impl<N: Net, H: Host> SettingsSynchronizer<N, H> {
    /// Handles an override request and sends the response. Returns whether `session` is still
    /// usable.
    pub(super) async fn handle_override_request(
        &self,
        request: SettingsOverrideRequest,
        session: &mut AdminSession,
        tracked: &mut GlobalVariableSyncState,
    ) -> bool {
        // Record the history now, so that backups and archives have it if the primary fails right
        // after the statement.
        if let Some(history) = request.history {
            settings_history::store(&self.context, history);
        }
        let result = self.override_settings((&request.settings, &request.after), session, tracked);
        let result = timeout(SERVER_RESPONSE_TIMEOUT, result).await;
        let (response, is_usable) = match result {
            Ok(Ok(response)) => (response, true),
            Ok(Err(error)) => {
                let is_usable = error.session_is_usable();
                (Err(SettingsOverrideError::Server(error)), is_usable)
            }
            Err(_) => (Err(SettingsOverrideError::Timeout), false),
        };
        // The requester may have stopped waiting.
        let _ = request.reply.send(response);
        is_usable
    }

    async fn override_settings(
        &self,
        (settings, after): (&SharedSettings, &GtidSet),
        session: &mut AdminSession,
        tracked: &mut GlobalVariableSyncState,
    ) -> Result<Result<(), SettingsOverrideError>, AdminSessionError> {
        let Ok(_between_jobs) = self.state.try_lock() else {
            return Ok(Err(SettingsOverrideError::RoleChanging));
        };
        if self.context.phase() != MysqldLifecycleState::Replica {
            return Ok(Err(SettingsOverrideError::NotReplica));
        }
        if let Some(defaults) = &tracked.applier_defaults {
            let is_same = defaults
                .iter()
                .all(|(name, value)| settings.get(name) == Some(value));
            return Ok(is_same
                .then_some(())
                .ok_or(SettingsOverrideError::OtherStatement));
        }
        if session.applier_uses_settings(settings).await? {
            if let Some(active) = &mut tracked.active_override {
                active.since = Instant::now();
            }
            return Ok(Ok(()));
        }
        let mut before = GtidSet::clone(&self.context.accepted());
        before.union(after);
        if !session.wait_for_gtids(&before, CATCH_UP_WAIT_S).await? {
            return Ok(Err(SettingsOverrideError::Lagging));
        }
        let current = session.new_session_settings().await?;
        // Record the original values before changing anything, because the change may fail or be
        // cancelled midway.
        let active = tracked
            .active_override
            .get_or_insert_with(|| ApplierSettingsOverride {
                original: current.clone(),
                since: Instant::now(),
            });
        active.since = Instant::now();
        session.set_applier_settings(settings, &current).await?;
        Ok(Ok(()))
    }

    /// Ends the override and restores the server's settings once the statement has had time to
    /// execute.
    pub(super) async fn expire_override(
        &self,
        session: &mut AdminSession,
        tracked: &mut GlobalVariableSyncState,
        phase: &MysqldLifecycleState,
    ) -> Result<(), AdminSessionError> {
        let Some(active) = &tracked.active_override else {
            return Ok(());
        };
        let since = active.since.elapsed();
        let accepted = self.context.accepted();
        let is_needed = *phase == MysqldLifecycleState::Replica
            && (since < OVERRIDE_DURATION
                || since < MAX_OVERRIDE_DURATION
                    && !session.wait_for_gtids(&accepted, NO_WAIT_S).await?);
        if is_needed {
            return Ok(());
        }
        let mut original = active.original.clone();
        if *phase == MysqldLifecycleState::Replica {
            self.update_from_primary(tracked).await;
        }
        // Prefer the cluster's current values. One may have changed meanwhile, and an old value
        // restored on a new primary would spread to every server.
        for (name, value) in &mut original {
            if let Some(cluster_value) = tracked.cluster.get(name) {
                value.clone_from(cluster_value);
            }
        }
        let current = session.new_session_settings().await?;
        let differs = |(name, value): &(&String, &String)| current.get(*name) != Some(*value);
        for (name, value) in original.iter().filter(differs) {
            session.set_global(name, value).await?;
        }
        if *phase == MysqldLifecycleState::Replica
            && !session.applier_uses_settings(&original).await?
        {
            tracked.stale_in_applier.extend(original.into_keys());
        }
        tracked.active_override = None;
        Ok(())
    }
}
