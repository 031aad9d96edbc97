//! Tracks a session from the bytes that are forwarded, and stops the pump at every command that
//! [`route`] does not simply forward.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_types::LogIndex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::continuity::Continuity;
use super::pause::SessionPause;
use super::route::{Action, Command, CommandStage, RouteState, route};
use super::state::{CommitMark, ImplicitSnapshot, SessionState};
use crate::StoredPrograms;
use crate::backend::lock_holders::LockHolderGuard;
use crate::backend::pinned::PinnedSessionCountGuard;
use crate::backend::port_kind::PortKind;
use crate::backend::proxy::Proxy;
use crate::cached_watch::CachedWatch;
use crate::fresh::commit_tracker::CommitNotifier;
use crate::login::authenticate::ClientAccount;
use crate::metrics::PortMetrics;
use crate::packets::frames::HEADER_BYTES;
use crate::packets::protocol::{COM_STMT_CLOSE, COM_STMT_SEND_LONG_DATA};
use crate::packets::protocol_tracker::ProtocolTracker;
use crate::pump::PumpHooks;
use crate::session_directory::SessionIdentity;
use crate::sql::analysis::StatementInfo;
use crate::sql::pin_reason::SessionPinReason;

/// Everything that the proxy has learned about a session from its packets. The tracker reports the
/// session's activity, pins and commits to the rest of the proxy.
pub(super) struct SessionTracker<'p> {
    proxy: &'p Proxy,
    port: &'p PortKind,
    pub(super) metrics: &'p PortMetrics,
    pub(super) identity: Arc<SessionIdentity>,
    pub(super) framing: ProtocolTracker,
    pub(super) state: SessionState,
    pub(super) continuity: Continuity,
    /// Whether the session left its previous replica because a freshness wait timed out.
    pub(super) has_left_stale_replica: bool,
    /// The Raft log index that this node had applied before the last command was sent. Any
    /// transaction of that command has a higher index.
    pub(super) sent_after: LogIndex,
    /// When the last command that expects a response was sent.
    pub(super) sent_at: Instant,
    pub(super) pause: SessionPause<'p>,
    /// This session's entry in the counts of pinned sessions.
    pin: PinnedSessionCountGuard<'p>,
    /// Reports to fresh reads when this client may have learned of a commit. `None` on the
    /// read-only port.
    commit_notifier: Option<CommitNotifier>,
    programs: CachedWatch<Arc<StoredPrograms>>,
    /// The entries that announce the session's locks to its client's other connections.
    announced_locks: Vec<LockHolderGuard>,
    /// Whether the command in flight takes a lock or starts a snapshot on the read-only port.
    is_coordinating: bool,
    /// Wakes the main loop while the pump runs. See [`Self::wait_until_query_needed`].
    query_needed: Arc<Notify>,
}

impl<'p> SessionTracker<'p> {
    pub(super) fn new(proxy: &'p Proxy, port: &'p PortKind) -> Self {
        let is_writable = port.is_writable();
        let identity = Arc::new(SessionIdentity {
            id: proxy.migration.new_session_id(),
            freshness_waits: port
                .freshness()
                .map(|it| it.watch_waits())
                .unwrap_or_default(),
            ..SessionIdentity::default()
        });
        Self {
            proxy,
            port,
            metrics: port.metrics(proxy),
            identity: identity.clone(),
            framing: ProtocolTracker::default(),
            state: SessionState::default(),
            continuity: Continuity::Intact,
            has_left_stale_replica: false,
            sent_after: LogIndex(0),
            sent_at: Instant::now(),
            pause: SessionPause::new(proxy, port),
            pin: PinnedSessionCountGuard::new(
                is_writable.then_some(&proxy.migration.pinned),
                identity,
            ),
            commit_notifier: is_writable.then(|| CommitNotifier::new(&proxy.commit_tracker)),
            programs: CachedWatch::new(proxy.parts.role.stored_programs()),
            announced_locks: Vec::new(),
            is_coordinating: false,
            query_needed: Arc::new(Notify::new()),
        }
    }

    /// Routes the command at the start of these client bytes, and keeps its analysis for the moment
    /// when it is sent.
    pub(super) fn route(&mut self, bytes: &[u8], stage: CommandStage) -> Action {
        // Stored programs may have been defined since the session's last command.
        self.state.set_programs(self.programs.get());
        let mut command = Command::new(bytes, stage);
        let mut state = RouteState {
            session: &self.state,
            continuity: self.continuity,
            pause: &mut self.pause,
            splits_reads: matches!(self.port, PortKind::Split(_)),
            is_read_only: !self.port.is_writable(),
            online_alter: self.port.is_writable() && self.proxy.parts.table_changes.is_some(),
        };
        let action = route(&mut command, &mut state);
        let info = command.into_info();
        let needs_no_wait = |info: &Arc<StatementInfo>| {
            self.state.view.makes_wait_useless(info) || info.is_independent_of_data()
        };
        // With TLS, the next command would inherit the wait of one that has no response.
        let has_no_response = matches!(
            bytes.get(HEADER_BYTES),
            Some(&(COM_STMT_CLOSE | COM_STMT_SEND_LONG_DATA))
        );
        self.skip_freshness_waits(
            has_no_response
                || matches!(action, Action::RunFirst(_))
                || info.as_ref().is_some_and(needs_no_wait),
        );
        if let Some(freshness) = self.port.read_only_freshness() {
            let snapshot = info
                .as_ref()
                .map(|info| self.state.view.implicit_snapshot.for_command(info));
            freshness.set_may_have_snapshot(snapshot == Some(ImplicitSnapshot::Possible));
        }
        self.state.set_next_info(info);
        action
    }

    /// Records that a command was not refused, and is about to be sent.
    pub(super) fn on_sending(&mut self, payload: &[u8]) {
        self.continuity.on_sending(payload);
        if self.state.status.may_refuse() {
            let info = self.state.analyze(payload);
            // A client that reads the warnings of its failed `COMMIT` has not moved on yet.
            if self.state.status.is_transaction_lost() || !info.reads_diagnostics {
                self.state.status.on_sending(info.transaction.role);
            }
        }
    }

    /// Sets whether the next requests on the read-only port go to the replica without waiting for it.
    pub(super) fn skip_freshness_waits(&self, skips: bool) {
        if let Some(freshness) = self.port.read_only_freshness() {
            freshness.set_skips_waits(skips);
        }
    }

    /// Records that the next command takes a lock, which `holder` announces, or starts a snapshot.
    pub(super) fn begin_coordinated_command(&mut self, holder: Option<LockHolderGuard>) {
        // A session may take further locks for as long as it holds one.
        self.announced_locks.truncate(1);
        self.announced_locks.extend(holder);
        self.is_coordinating = true;
        self.skip_freshness_waits(true);
    }

    /// Returns whether the session stays on a lagging replica, because it would lose its locks or
    /// its transaction elsewhere, and may be the cause of the lag.
    pub(super) fn ignores_lag(&self) -> bool {
        let state = &self.state;
        let has_results = || match self.framing.is_between_commands() {
            true => state.status.has_results(),
            false => !state.status.autocommits(),
        };
        !self.port.is_writable()
            && (self.is_coordinating || state.view.is_stable() || has_results())
    }

    /// Records that the proxy has released the session's locks.
    pub(super) fn on_unlocked(&mut self) {
        self.state.view.clear();
        self.on_command_end();
    }

    /// Withdraws the announcement of locks that the session has released, or failed to get.
    fn on_command_end(&mut self) {
        self.is_coordinating = false;
        if !self.state.view.has_locks() {
            self.announced_locks.clear();
        }
    }

    /// Counts the session as pinned if it could not log in again. This depends on the account lookup.
    pub(super) fn on_account_recorded(&mut self, account: &ClientAccount) {
        if self.proxy.parts.frontend.keeps_sessions
            && account
                .credential(&self.proxy.migration.passwords)
                .is_none()
        {
            match account.unsupported_plugin() {
                Some(_) => self.pin.mark_plugin_unsupported(),
                None => self.pin.mark_password_unknown(&account.login.user),
            }
        }
    }

    pub(super) fn on_login(&mut self, account: &ClientAccount) {
        self.state.on_login(account);
        if self.port.is_writable() {
            self.state.mark = CommitMark::Absent;
        }
    }

    /// Returns whether the proxy should read settings from the server now. It does not wait for the
    /// next command, because the server may be lost while the session is idle.
    pub(super) fn must_read_settings(&self) -> bool {
        self.state.inherited.may_read_unnoticed() && self.framing.is_between_commands()
    }

    /// Returns a future that resolves when [`Self::must_read_settings`] may have become true, or
    /// when a response leaves the session state stale or changes [`Self::ignores_lag`].
    pub(super) fn wait_until_query_needed(&self) -> impl Future<Output = ()> + use<> {
        let notify = self.query_needed.clone();
        async move { notify.notified().await }
    }

    /// Completes a migration, after the client has received the response to any lost command.
    pub(super) fn on_migrated(&mut self) {
        self.state.on_migrated();
        self.state.connection_id.on_migrated();
        self.on_command_end();
        self.continuity.lose_statement();
        // The session's transaction has ended, so a switchover need not wait for it.
        self.update_activity();
    }

    /// Counts a possible commit for fresh reads, because the closing error may report one.
    pub(super) fn on_closing(&mut self) {
        self.commit_notifier = None;
    }

    /// Returns whether the session state must be refreshed now: a switchover or shutdown is pending,
    /// and the server has not yet reported what changed before its last error.
    pub(super) fn needs_state_refresh(&self) -> bool {
        self.state.status.is_stale()
            && self.framing.is_between_commands()
            && (self.pause.is_in_force() || self.pause.is_draining())
    }

    /// Updates the session's busy flag. A switchover waits for a session that is running a command,
    /// has an open transaction, or needs a state refresh after an error. It cannot wait for the end
    /// of a binlog dump.
    pub(super) fn update_activity(&mut self) {
        let (status, is_idle) = (&self.state.status, self.framing.is_between_commands());
        let is_busy = !is_idle || status.in_transaction() || status.is_stale();
        let ids = &self.state.connection_id;
        let is_id_known = !self.port.is_writable() && ids.was_read() && !ids.has_changed();
        self.identity.command.set_running(!is_idle);
        self.identity
            .is_id_known
            .store(is_id_known, Ordering::Relaxed);
        self.pause
            .set_busy(is_busy && !self.framing.is_dumping_binlog());
    }
}

impl PumpHooks for SessionTracker<'_> {
    fn should_intercept(&mut self, bytes: &[u8]) -> bool {
        self.state.set_next_info(None);
        if !self.framing.is_between_commands() {
            return false;
        }
        self.sent_after = self.proxy.parts.outcomes.applied_index();
        self.pause.is_draining() || self.route(bytes, CommandStage::New) != Action::Forward
    }

    fn forwardable_len(&self, bytes: &[u8]) -> usize {
        // On a socket, `COM_CHANGE_USER` must not pass unchecked behind an unknown command.
        if self.state.sends_clear_password()
            && self.proxy.is_standalone()
            && self.framing.is_server_next()
        {
            return 0;
        }
        self.framing.forwardable_len(bytes)
    }

    fn on_client_login(&mut self, login: &[u8]) {
        if let Some(freshness) = self.port.freshness() {
            freshness.apply_login(login);
        }
    }

    fn on_sent_to_server(&mut self, bytes: &[u8]) {
        self.metrics.to_server.inc_by(bytes.len() as u64);
        let ignored_lag = self.ignores_lag();
        self.framing.observe_client_bytes(bytes, &mut self.state);
        if self.framing.is_awaiting_response() {
            self.sent_at = Instant::now();
            self.state.check_programs(self.programs.get());
            self.state.check_unlisted_programs(self.programs.receiver());
        }
        if ignored_lag != self.ignores_lag() {
            self.query_needed.notify_one();
        }
        self.update_activity();
    }

    fn before_send_to_client(&mut self) {
        if let Some(commit_notifier) = &mut self.commit_notifier {
            commit_notifier.begin_write();
        }
    }

    fn on_sent_to_client(&mut self, bytes: &[u8]) {
        self.metrics.to_client.inc_by(bytes.len() as u64);
        // With TLS, a request counts as sent before its wait has ended.
        if let Some(freshness) = self.port.read_only_freshness()
            && freshness.take_has_snapshot()
        {
            self.state.view.implicit_snapshot = ImplicitSnapshot::Confirmed;
        }
        let ignored_lag = self.ignores_lag();
        self.framing.observe_server_bytes(bytes, &mut self.state);
        if self.framing.is_between_commands() {
            self.on_command_end();
        }
        if let Some(commit_notifier) = &mut self.commit_notifier {
            commit_notifier.end_write(self.state.commits.observed().count);
        }
        let is_stale = self.state.status.is_stale() && self.framing.is_between_commands();
        if is_stale || self.must_read_settings() || ignored_lag != self.ignores_lag() {
            self.query_needed.notify_one();
        }
        self.pin
            .set_reason(self.state.pinned_by().map(SessionPinReason::label));
        self.update_activity();
    }
}
