//! The promotion job, which turns this node's replica into the primary (protocol 4.1).

use std::time::Duration;

use quorate_mysql_wire::ReplicaConnection;
use quorate_mysqld::{AdminSession, BinlogFiles, DatadirMarker, Host};
use quorate_net::Net;
use quorate_replication::{Capture, CaptureOptions, feed_identity};
use quorate_role::{MysqldJobId, RoleInput};
use quorate_types::{ClusterWriteMode, Epoch, GtidSet, Rule, Uuid};
use tokio::time::timeout;

use super::gtid_recovery::reused_gtids;
use super::proposer::RaftProposalSubmitter;
use super::{JobAbortReason, JobError, JobRunner};
use crate::core::mark_file;
use crate::core::runtimes::on_runtime;
use crate::core::server::state::MysqldProcessAndSessions;
use crate::core::server::writability::WriteBlocker;

/// The timeout for each step of a promotion. A server that exceeds it is unusable as a primary. If
/// it is merely slow, leadership has moved to another node before then, which is faster than
/// restarting mysqld.
pub(super) const PROMOTION_STEP_TIMEOUT: Duration = Duration::from_secs(10);
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long mysqld may take to start the binlog dump for capture. It does so at once unless it is
/// overloaded.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a promotion reports progress while it enables writes. The steps before that can take seconds.
const ENABLE_PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// A promotion rotates a binlog file of at least this size. mysqld reads the current file from its
/// start for capture's dump, and the first commit waits for that.
const ROTATE_FROM_BYTES: u64 = 8 << 20;

impl<N: Net, H: Host> JobRunner<N, H> {
    /// Promotes the server to primary (protocol 4.1), up to and including `super_read_only=OFF`.
    pub(super) async fn promote(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        id: MysqldJobId,
        epoch: Epoch,
    ) -> Result<(), JobError> {
        self.ensure_promotable(epoch).await?;
        // Nothing is accepted in this epoch before capture proposes, so the set cannot change.
        let accepted = self.context.accepted();
        self.set_progress("waiting for replication to catch up");
        let connection = self.open_capture(state);
        let catch_up = async {
            match Rule::CatchUpBeforePromotion.holds() {
                true => {
                    self.catch_up_for_promotion(state.session().await?, id, &accepted)
                        .await
                }
                false => Ok(()),
            }
        };
        // Log capture in before commits start to wait for ACKs: a waiting account statement blocks
        // every login.
        let (connection, ()) = tokio::try_join!(connection, catch_up)?;
        // This reads the binlog, so it must precede the rotation, which purges expired files.
        reused_gtids::check_once(&self.context, &self.server, state.process()).await?;
        self.set_progress("enabling the semi-sync source");
        self.report_promotion_progress(id).await;
        let switch = self.become_source(state, id, connection.connection_id());
        timeout(PROMOTION_STEP_TIMEOUT, switch)
            .await
            .map_err(|_| step_timeout("turning the replica into a semi-sync source"))??;
        let inert = timeout(
            PROMOTION_STEP_TIMEOUT,
            self.share_inert(state, epoch, &accepted),
        )
        .await
        .map_err(|_| step_timeout("replicating local transactions that change no data"))??;
        // The inert transactions were the first ones that this epoch accepted.
        let (mut accepted, first_number) = (GtidSet::clone(&accepted), inert.count() + 1);
        accepted.union(&inert);
        self.report_promotion_progress(id).await;
        tracing::debug!("commits now wait for the Raft log");
        // Start the binlog dump and reload the accounts while the marker is being synced.
        let host = state.host.clone();
        let session = state.session().await?;
        let reload = async {
            let reload = timeout(PROMOTION_STEP_TIMEOUT, session.reload_accounts()).await;
            self.context.serving.views.accounts.on_reloaded();
            Ok(reload.map_err(|_| step_timeout("reloading the accounts"))??)
        };
        let (capture, (), ()) = tokio::try_join!(
            self.attach_capture(connection, epoch, &accepted, first_number),
            self.record_epoch(&host, epoch),
            reload,
        )?;
        tracing::debug!("capture is attached");
        self.report_promotion_progress(id).await;
        let validate = async {
            let session = state.session().await?;
            let executed = session.gtid_executed().await?;
            if executed != accepted && Rule::CatchUpBeforePromotion.holds() {
                return Err(JobError::ExecutedDiffers {
                    extra: executed.difference(&accepted),
                    missing: accepted.difference(&executed),
                });
            }
            let bytes_max = self.context.config.retention.transaction_bytes_max();
            session.limit_transaction_size(bytes_max).await?;
            self.ensure_epoch_current(epoch)
        };
        timeout(PROMOTION_STEP_TIMEOUT, validate)
            .await
            .map_err(|_| step_timeout("checking the executed transactions"))??;
        capture.release();
        self.watch_capture(&capture, epoch);
        state.capture = Some(capture);
        self.enable_writes(state, id, epoch).await?;
        self.set_progress("");
        self.hand_marks_to_replicas().await
    }

    /// Waits for a mark that is being stored. No later one is accepted, because the epoch of its comparison has ended.
    async fn ensure_promotable(&self, epoch: Epoch) -> Result<(), JobError> {
        self.ensure_epoch_current(epoch)?;
        match mark_file::update_in_memory(&self.context, |marks| marks.prevents_promotion()).await {
            true => Err(JobAbortReason::Marked.into()),
            false => Ok(()),
        }
    }

    async fn record_epoch(&self, host: &H, epoch: Epoch) -> Result<(), JobError> {
        mark_primary(host, epoch)?;
        let (unlogged, now_ms) = (
            &self.context.shared.unlogged_writes,
            self.context.clock.wall_ms(),
        );
        unlogged.send_modify(|report| (report.promoted_at_ms, report.assigned_by) = (now_ms, None));
        mark_file::update_in_memory(&self.context, |marks| marks.set_last_epoch(Some(epoch))).await;
        Ok(())
    }

    /// Turns the marks that an operator has overruled into a comparison of the other servers. This is the last step, so
    /// that a promotion which fails leaves the server marked.
    async fn hand_marks_to_replicas(&self) -> Result<(), JobError> {
        let suspects = self.context.shared.data_marks.get().suspects();
        if !suspects.is_empty() {
            let pending = &self.context.shared.pending_checks;
            pending.send_modify(|pending| pending.add_suspects(&suspects));
            let cleared = mark_file::update(&self.context, |_, marks| marks.clear());
            cleared.await.map_err(JobError::MarksNotStored)?;
        }
        Ok(())
    }

    /// Makes the server writable, unless the cluster's settings name a writer other than the clients.
    async fn enable_writes(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        id: MysqldJobId,
        epoch: Epoch,
    ) -> Result<(), JobError> {
        let writability = &self.server.writability;
        let writer = &self.context.applied_state().settings.writer;
        writability.begin_epoch(epoch, *writer != ClusterWriteMode::Clients);
        let report_progress = async {
            loop {
                self.report_promotion_progress(id).await;
                tokio::time::sleep(ENABLE_PROGRESS_INTERVAL).await;
            }
        };
        let enable = async {
            let session = state.session().await?;
            self.try_enable_writes(session, epoch).await
        };
        tokio::select! {
            biased;
            result = timeout(PROMOTION_STEP_TIMEOUT, enable) => result.map_err(|_| step_timeout("enabling writes"))?,
            never = report_progress => never,
        }
    }

    /// Makes the server writable if there is no reason against that. Fails if the epoch has ended.
    pub(super) async fn try_enable_writes(
        &self,
        session: &mut AdminSession,
        epoch: Epoch,
    ) -> Result<(), JobError> {
        match self
            .server
            .writability
            .enable(&self.context, session, epoch)
            .await?
        {
            Some(WriteBlocker::EpochEnded) => Err(JobError::EpochEnded),
            Some(WriteBlocker::OtherWriter | WriteBlocker::LogFull) | None => Ok(()),
        }
    }

    fn open_capture(
        &self,
        state: &MysqldProcessAndSessions<N, H>,
    ) -> impl Future<Output = Result<ReplicaConnection, JobError>> + use<N, H> {
        let (server_id, server_uuid) = self.capture_identity();
        let (net, logins) = (state.net.clone(), state.connector.clone());
        let runtime = self.context.runtimes.raft.clone();
        async move {
            let login = logins.replica_connection(&net, server_id, server_uuid);
            Ok(on_runtime(&runtime, login).await?)
        }
    }

    /// Stops replication, closes all sessions except the node's own, and enables semi-sync. After
    /// this every commit waits for an ACK.
    async fn become_source(
        &self,
        state: &mut MysqldProcessAndSessions<N, H>,
        id: MysqldJobId,
        capture: u32,
    ) -> Result<(), JobError> {
        let spare = state.spare.as_ref().map(AdminSession::id);
        // After a repair, a monitor may log in during the promotion.
        let keep = || -> Vec<u64> {
            let monitors = self.server.monitor_session_ids().into_iter();
            monitors.chain(spare).chain([u64::from(capture)]).collect()
        };
        let needs_rotation = state.host.with_binlogs(is_current_file_large).await;
        let session = state.session().await?;
        // Let the sessions close while replication stops. Any that connect meanwhile are closed
        // below.
        session.kill_other_sessions(&keep()).await?;
        self.report_promotion_progress(id).await;
        session.stop_replication().await?;
        self.report_promotion_progress(id).await;
        tracing::debug!("replication is stopped");
        if self.context.accepted().is_empty() && !self.context.identity.has_existing_data {
            // Like any change on a primary, this becomes a shared setting.
            session
                .default_to_utf8mb4(&self.context.config.mysqld.extra)
                .await?;
        }
        let cluster_settings = self.context.shared.settings.borrow().clone();
        // Apply the shared settings now, so that the very first client sees them.
        session.apply_shared_settings(&cluster_settings).await?;
        while session.kill_other_sessions(&keep()).await? > 0 {
            tokio::time::sleep(SESSION_POLL_INTERVAL).await;
        }
        if needs_rotation {
            // An error means that mysqld cannot write its GTID table, so it fails the promotion.
            session.rotate_binlog().await?;
            self.report_promotion_progress(id).await;
        }
        if Rule::CommitsWait.holds() {
            session.enable_semi_sync_source().await?;
        }
        Ok(())
    }

    /// Reports progress to role control, which transfers leadership to a more up-to-date node
    /// unless it receives this regularly.
    pub(super) async fn report_promotion_progress(&self, id: MysqldJobId) {
        let advanced = RoleInput::PromotionAdvanced { id };
        self.context.notify_control(advanced).await;
    }

    /// Runs the steps of a promotion that clients need not wait for. Called after the gate has
    /// opened.
    pub(crate) async fn finish_promotion(&self, epoch: Epoch) {
        let reset_channel = async {
            // Hold the job lock, because the next job may start replication.
            let mut state = self.state.lock().await;
            self.ensure_epoch_current(epoch)?;
            Ok::<_, JobError>(state.session().await?.remove_feed_channel().await?)
        };
        match timeout(PROMOTION_STEP_TIMEOUT, reset_channel).await {
            Ok(Err(error)) if self.ensure_epoch_current(epoch).is_ok() => {
                let error = quorate_types::error_chain(&error);
                tracing::warn!(
                    error,
                    "failed to remove the unused replication source from the primary"
                );
            }
            // If the source was not removed, the next demotion reconfigures it.
            _ => {}
        }
        self.enable_events(epoch).await;
    }

    /// Starts capture on `connection`, and waits until mysqld has begun the binlog dump.
    async fn attach_capture(
        &self,
        connection: ReplicaConnection,
        epoch: Epoch,
        accepted: &GtidSet,
        first_number: u64,
    ) -> Result<Capture, JobError> {
        let propose = RaftProposalSubmitter {
            consensus: self.context.consensus().clone(),
            epoch,
            observer: self.hooks.proposals.observer_for(epoch),
        };
        let metrics = self.context.metrics.capture.clone();
        let start = Capture::start(
            connection,
            epoch,
            accepted,
            propose,
            CaptureOptions {
                first_number,
                ..self.context.capture
            },
            self.context.ack_delay().clone(),
            metrics,
        );
        let mut capture = on_runtime(&self.context.runtimes.raft, start)
            .await
            .map_err(JobError::StartCapture)?;
        match timeout(ATTACH_TIMEOUT, capture.wait_attached()).await {
            Ok(true) => Ok(capture),
            Ok(false) => {
                let reason = capture.stop_reason().borrow().clone();
                Err(reason.map_or(
                    JobError::CaptureStoppedWithoutReason,
                    JobError::CaptureStopped,
                ))
            }
            Err(_) => Err(step_timeout("attaching capture")),
        }
    }

    /// Fails unless this node is still the Raft leader that began `epoch`, and the epoch is still
    /// current.
    pub(super) fn ensure_epoch_current(&self, epoch: Epoch) -> Result<(), JobError> {
        if self.context.led_epoch() == Some(epoch) {
            Ok(())
        } else {
            Err(JobError::EpochEnded)
        }
    }

    /// Returns the server id and UUID with which capture registers as a replica. They differ from
    /// those of any server, and differ slightly from those that the feed uses as a source.
    fn capture_identity(&self) -> (u32, Uuid) {
        let (Uuid(mut uuid), server_id) = feed_identity(self.context.cluster);
        let node = self.context.node().0;
        uuid[15] ^= 0x80 | node as u8;
        (server_id ^ (node as u32) << 1, Uuid(uuid))
    }

    fn watch_capture(&self, capture: &Capture, epoch: Epoch) {
        let (mut ended, inputs) = (capture.stop_reason(), self.context.control_inputs().clone());
        tokio::spawn(async move {
            match ended.wait_for(Option::is_some).await {
                Ok(reason) => {
                    let reason = reason.as_ref().map(ToString::to_string).unwrap_or_default();
                    tracing::warn!(%epoch, error = %reason, "capture stopped");
                }
                // Either a job dropped capture and ends the epoch itself, or capture crashed, which
                // nothing else reports.
                Err(_) => tracing::debug!(%epoch, "capture was dropped or crashed"),
            }
            if Rule::EpochEndsWithCapture.holds() {
                let _ = inputs.send(RoleInput::CaptureStopped { epoch }).await;
            }
        });
    }
}

pub(super) fn step_timeout(step: &'static str) -> JobError {
    JobError::StepTimeout { step }
}

/// Returns false if the size is unknown, because the rotation only saves time.
fn is_current_file_large<B: BinlogFiles>(binlogs: &B) -> bool {
    let current = binlogs.list().unwrap_or_default().pop();
    let length = current.and_then(|file| binlogs.length(&file).ok());
    length.is_some_and(|length| length >= ROTATE_FROM_BYTES)
}

/// Syncs `epoch` to the marker. This must precede the first commit, because a repair needs to know
/// which epoch's end to wait for.
fn mark_primary<H: Host>(host: &H, epoch: Epoch) -> Result<(), JobError> {
    let marker = host.read_marker()?;
    let marker = marker.ok_or(JobError::MarkerLost)?;
    host.write_marker(&DatadirMarker {
        last_epoch: Some(epoch),
        // `promote` has already checked for reused GTIDs.
        missing_own_gtids: GtidSet::new(),
        ..marker
    })?;
    Ok(())
}
