//! The promotion job, which turns this node's replica into the primary (protocol 4.1).

use std::time::Duration;

use quorate_mysql_wire::ReplicaConnection;
use quorate_mysqld::{Host, Marker, Session};
use quorate_net::Net;
use quorate_replication::{Capture, CaptureOptions, stable_identity};
use quorate_role::{Defect, Input, JobId};
use quorate_types::{Epoch, GtidSet, Rule, Uuid, Writer};
use tokio::time::timeout;

use super::catch_up::{APPLIER_ERROR_TIMEOUT, CatchUp};
use super::proposer::EpochProposer;
use super::{JobError, Jobs};
use crate::server::state::ServerState;
use crate::server::statement_settings::agree_on_settings;
use crate::server::taken_gtids::Looked;

/// The timeout for each step of a promotion. A server that exceeds it is unusable as a primary. If
/// it is merely slow, leadership has moved to another node before then, which is faster than
/// restarting mysqld.
pub(super) const STEP_MAX: Duration = Duration::from_secs(10);
const SESSIONS_LOOK: Duration = Duration::from_millis(1);
/// How long mysqld may take to start the binlog dump for capture. It does so at once unless it is
/// overloaded.
const ATTACH_MAX: Duration = Duration::from_secs(5);

impl<N: Net, H: Host> Jobs<N, H> {
    /// Promotes the server to primary (protocol 4.1), up to and including `super_read_only=OFF`.
    pub(super) async fn promote(
        &self,
        state: &mut ServerState<N, H>,
        id: JobId,
        epoch: Epoch,
    ) -> Result<(), JobError> {
        self.still_ours(epoch)?;
        // Nothing is accepted in this epoch before capture proposes, so the set cannot change.
        let accepted = self.context.accepted();
        self.doing("waiting for replication to catch up");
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
        self.doing("enabling the semi-sync source");
        self.advanced(id).await;
        let switch = self.become_source(state, id, connection.connection_id());
        timeout(STEP_MAX, switch)
            .await
            .map_err(|_| late("enabling the semi-sync source"))??;
        let taken = &self.server.taken_gtids;
        let taken = taken.look(&self.context, &state.host, state.process());
        if let Looked::Taken(why) = taken.await.map_err(JobError::Failed)? {
            return Err(JobError::MustClone(Defect::Damaged, why));
        }
        let (accepted, first_number) = timeout(STEP_MAX, self.share_inert(state, epoch, &accepted))
            .await
            .map_err(|_| late("replicating local transactions that change no data"))??;
        self.advanced(id).await;
        tracing::debug!("commits now wait for the Raft log");
        // Start the binlog dump and reload the accounts while the marker is being synced.
        let host = state.host.clone();
        let session = state.session().await?;
        let reload = async {
            let reload = timeout(STEP_MAX, session.reload_accounts()).await;
            Ok(reload.map_err(|_| late("reloading the accounts"))??)
        };
        let (capture, (), ()) = tokio::try_join!(
            self.attach(connection, epoch, &accepted, first_number),
            async { mark_primary(&host, epoch) },
            reload,
        )?;
        tracing::debug!("capture is attached");
        self.advanced(id).await;
        let go = async {
            let session = state.session().await?;
            let executed = session.gtid_executed().await?;
            if executed != accepted && Rule::CatchUpBeforePromotion.holds() {
                let errant = executed.difference(&accepted);
                return Err(JobError::Failed(format!(
                    "gtid_executed differs from the accepted set (extra: {errant}; missing: {})",
                    accepted.difference(&executed)
                )));
            }
            self.still_ours(epoch)?;
            capture.release();
            self.let_write(state.session().await?, epoch).await
        };
        timeout(STEP_MAX, go)
            .await
            .map_err(|_| late("enabling writes"))??;
        self.watch_capture(&capture, epoch);
        state.capture = Some(capture);
        self.doing("");
        Ok(())
    }

    /// Makes the server writable, unless the cluster's settings name a writer other than the
    /// clients.
    async fn let_write(&self, session: &mut Session, epoch: Epoch) -> Result<(), JobError> {
        let bytes_max = self.context.config.retention.transaction_bytes_max();
        session.limit_transactions(bytes_max).await?;
        let is_closed = self.context.applied_state().settings.writer != Writer::Clients;
        self.server.closed.send_replace(is_closed.then_some(epoch));
        if !is_closed {
            session.set_writable().await?;
        }
        Ok(())
    }

    fn open_capture(
        &self,
        state: &ServerState<N, H>,
    ) -> impl Future<Output = Result<ReplicaConnection, JobError>> + use<N, H> {
        let (server_id, server_uuid) = self.capture_identity();
        let (net, logins) = (state.net.clone(), state.logins.clone());
        let runtime = self.context.raft_runtime.clone();
        async move {
            let login = logins.replica(&net, server_id, server_uuid);
            Ok(on_runtime(&runtime, login).await?)
        }
    }

    /// Stops replication, closes all sessions except the node's own, and enables semi-sync. After
    /// this every commit waits for an ACK.
    async fn become_source(
        &self,
        state: &mut ServerState<N, H>,
        id: JobId,
        capture: u32,
    ) -> Result<(), JobError> {
        let spare = state.spare.as_ref().map(Session::id);
        let guards = *self.server.guard_sessions.borrow();
        let keep: Vec<u64> = spare
            .into_iter()
            .chain(guards.into_iter().flatten())
            .chain([u64::from(capture)])
            .collect();
        let session = state.session().await?;
        // Let the sessions close while replication stops. Any that connect meanwhile are closed
        // below.
        session.end_foreign_sessions(&keep).await?;
        self.advanced(id).await;
        session.stop_replication().await?;
        self.advanced(id).await;
        tracing::debug!("replication is stopped");
        let cluster = self.context.latest.settings.borrow().clone();
        // Apply the shared settings now, so that the very first client sees them.
        session.take_over_shared(&cluster).await?;
        while session.end_foreign_sessions(&keep).await? > 0 {
            tokio::time::sleep(SESSIONS_LOOK).await;
        }
        if Rule::CommitsWait.holds() {
            session.enable_semi_sync_source().await?;
        }
        Ok(())
    }

    /// Reports progress to role control, which transfers leadership to a more up-to-date node
    /// unless it receives this regularly.
    pub(super) async fn advanced(&self, id: JobId) {
        let advanced = Input::PromotionAdvanced { id };
        self.context.tell_control(advanced).await;
    }

    /// Runs the steps of a promotion that clients need not wait for. Called after the gate has
    /// opened.
    pub(crate) async fn finish_promotion(&self, epoch: Epoch) {
        let forget = async {
            // Hold the job lock, because the next job may start replication.
            let mut state = self.state.lock().await;
            self.still_ours(epoch)?;
            Ok::<_, JobError>(state.session().await?.forget_feed().await?)
        };
        match timeout(STEP_MAX, forget).await {
            Ok(Err(error)) if self.still_ours(epoch).is_ok() => {
                let error = quorate_types::chain(&error);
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

    /// Waits until the server has executed `accepted`. A server that cannot apply a transaction does not become the
    /// primary, and is not killed either.
    async fn catch_up_for_promotion(
        &self,
        session: &mut Session,
        id: JobId,
        accepted: &GtidSet,
    ) -> Result<(), JobError> {
        match self
            .catch_up(session, accepted, APPLIER_ERROR_TIMEOUT, Some(id))
            .await?
        {
            CatchUp::Complete => Ok(()),
            CatchUp::Blocked { error } => Err(JobError::Abandoned(format!(
                "cannot apply an accepted transaction: {error}"
            ))),
        }
    }

    /// Starts capture on `connection`, and waits until mysqld has begun the binlog dump.
    async fn attach(
        &self,
        connection: ReplicaConnection,
        epoch: Epoch,
        accepted: &GtidSet,
        first_number: u64,
    ) -> Result<Capture, JobError> {
        let propose = EpochProposer {
            consensus: self.context.consensus.clone(),
            epoch,
            due: self.context.latest.due.clone(),
            views: self.context.roles.views.clone(),
            agree: agree_on_settings(&self.context, &self.server),
            throttle: self.context.throttle.clone(),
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
            self.context.ack_delay.clone(),
            metrics,
        );
        let mut capture = on_runtime(&self.context.raft_runtime, start)
            .await
            .map_err(|error| JobError::Failed(quorate_types::chain(&error)))?;
        match timeout(ATTACH_MAX, capture.attached()).await {
            Ok(true) => Ok(capture),
            Ok(false) => {
                let why = capture.ended().borrow().as_ref().map(ToString::to_string);
                Err(JobError::Failed(
                    why.unwrap_or_else(|| "capture stopped".to_owned()),
                ))
            }
            Err(_) => Err(late("attaching capture")),
        }
    }

    /// Fails unless this node is still the Raft leader that began `epoch`, and the epoch is still
    /// current.
    pub(super) fn still_ours(&self, epoch: Epoch) -> Result<(), JobError> {
        let view = self.context.consensus.view();
        let leading = view.borrow().is_leader && view.borrow().leader == Some(epoch.0.leader);
        let current = self.context.consensus.applied_state().borrow().epoch == Some(epoch);
        if leading && current {
            Ok(())
        } else {
            Err(JobError::EpochOver)
        }
    }

    /// Returns the server id and UUID with which capture registers as a replica. They differ from
    /// those of any server, and differ slightly from those that the feed uses as a source.
    fn capture_identity(&self) -> (u32, Uuid) {
        let (Uuid(mut uuid), server_id) = stable_identity(self.context.cluster);
        let node = self.context.node().0;
        uuid[15] ^= 0x80 | node as u8;
        (server_id ^ (node as u32) << 1, Uuid(uuid))
    }

    fn watch_capture(&self, capture: &Capture, epoch: Epoch) {
        let (mut ended, inputs) = (capture.ended(), self.context.inputs.clone());
        tokio::spawn(async move {
            match ended.wait_for(Option::is_some).await {
                Ok(why) => {
                    let why = why.as_ref().map(ToString::to_string).unwrap_or_default();
                    tracing::warn!(%epoch, error = %why, "capture stopped");
                }
                // Either a job dropped capture and ends the epoch itself, or capture crashed, which
                // nothing else reports.
                Err(_) => tracing::debug!(%epoch, "capture was dropped or crashed"),
            }
            if Rule::EpochEndsWithCapture.holds() {
                let _ = inputs.send(Input::CaptureStopped { epoch }).await;
            }
        });
    }
}

/// Polls `future` in the current task, but registers the sockets that it opens and the tasks that
/// it spawns with `runtime`.
async fn on_runtime<F: Future>(runtime: &tokio::runtime::Handle, future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|cx| {
        let _entered = runtime.enter();
        future.as_mut().poll(cx)
    })
    .await
}

pub(super) fn late(what: &str) -> JobError {
    JobError::Failed(format!("timed out while {what}"))
}

/// Syncs `epoch` to the marker. This must precede the first commit, because a repair needs to know
/// which epoch's end to wait for.
fn mark_primary<H: Host>(host: &H, epoch: Epoch) -> Result<(), JobError> {
    let marker = host.read_marker()?;
    let marker = marker.ok_or_else(|| JobError::Failed("the marker file is missing from the data directory".to_owned()))?;
    host.write_marker(&Marker {
        last_epoch: Some(epoch),
        // `promote` has already checked for reused GTIDs.
        owed: GtidSet::new(),
        ..marker
    })?;
    Ok(())
}
