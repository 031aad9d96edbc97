//! The repair job, which turns a mysqld in an unknown state into a running replica (protocol 4.6).
//!
//! A mysqld that is already a read-only replica can be adopted. Any other is killed, and restarted
//! without its unaccepted transactions. The job then validates the server's settings and GTIDs and
//! starts replication, or reports that the server must be cloned.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_binlog::CloneReason;
use quorate_mysqld::{
    Host, Marker, RepairReport, Repaired, SOURCE_CHANNEL, Session, ensure_stopped, finish_resume,
    forget_lost_inert, give_up_binlog, is_shared, known_to_agree, on_a_replica,
    remove_lost_schemas, wait_until_free,
};
use quorate_net::Net;
use quorate_role::{Defect, Input, ServerEvent};
use quorate_types::{Epoch, GtidSet, LogIndex, Rule, chain};
use tokio::time::timeout;

use super::closed_start::Passwords;
use super::passed_over::unreadable;
use super::{JobError, Jobs};
use crate::log::Index;
use crate::server::applier::primary_serves;
use crate::server::health::never_accepted;
use crate::server::state::{Running, ServerState};
use crate::server::taken_gtids;
use crate::verify::late;

/// A running mysqld must respond within this time to be adopted. Otherwise it is killed (protocol
/// 4.5).
const ADOPT_MAX: Duration = Duration::from_secs(2);
/// The delay before requesting a read index again after a failure.
const BARRIER_RETRY: Duration = Duration::from_millis(50);

impl<N: Net, H: Host> Jobs<N, H> {
    /// Turns the server, whatever its state, into a replica that replicates from the feed.
    pub(super) async fn repair(
        &self,
        state: &mut ServerState<N, H>,
        adopt: bool,
    ) -> Result<(), JobError> {
        // mysqld stays up while it waits for an operator, who needs its socket to fix the problem.
        let waited = self.waits_for_person.swap(false, Ordering::Relaxed);
        let mut started = waited && state.process().is_some();
        if !started {
            let brought_up = self.bring_up(state, adopt).await;
            started = brought_up.map_err(|error| self.clone_if_resume_fails(&state.host, error))?;
            self.resume_failures.reset();
        }
        let followed = self.follow(state, started).await;
        // An adopted mysqld may only need a restart with the right options, so it does not wait for
        // an operator.
        let waits = started
            && matches!(
                followed,
                Err(JobError::Settings(_) | JobError::Unsuitable(_))
            );
        self.waits_for_person.store(waits, Ordering::Relaxed);
        followed
    }

    /// Ensures that mysqld is running. Returns true if it was started, and false if it was adopted.
    pub(super) async fn bring_up(
        &self,
        state: &mut ServerState<N, H>,
        adopt: bool,
    ) -> Result<bool, JobError> {
        state.forget_sessions();
        super::clone::clear_beside(&state.host).await?;
        self.server.own_transactions.forget();
        if state.host.data_folder_exists() && !state.host.claim()? {
            return Err(JobError::Failed(
                "another process has locked the data directory".to_owned(),
            ));
        }
        self.check_forced_recovery(state).await?;
        if adopt && self.adopt(state).await? {
            return Ok(false);
        }
        self.restart(state).await?;
        Ok(true)
    }

    /// Kills mysqld if it is running, validates its data, and starts it. Returns whether the node
    /// can log in.
    pub(super) async fn start_anew(
        &self,
        state: &mut ServerState<N, H>,
        passwords: Passwords,
    ) -> Result<bool, JobError> {
        self.doing("stopping mysqld");
        state.kill().await?;
        ensure_stopped(&state.host).await?;
        self.context.latest.durable.send_replace(GtidSet::new());
        wait_until_free(&state.host).await?;
        if state.host.data_folder_exists() {
            let report = self.give_up_binlog(state).await?;
            self.server.own_transactions.note_repair(&report);
            return self.start_closed(state, passwords).await;
        }
        self.doing("creating the data directory");
        state.host.plant().await?;
        state.host.write_marker(&Marker {
            executed: Some(GtidSet::new()),
            ..self.context.new_marker()
        })?;
        self.start_closed(state, Passwords::Set).await
    }

    /// Adopts a mysqld that an earlier node process left running, if it is a read-only replica.
    /// Returns whether it was adopted.
    async fn adopt(&self, state: &mut ServerState<N, H>) -> Result<bool, JobError> {
        if !state.host.data_folder_exists() {
            return Ok(false);
        }
        let marker = self.own_marker(state)?;
        if marker.executed.is_none() {
            // An older release may have started it, with options under which it commits out of log
            // order.
            return Ok(false);
        }
        let Some(process) = state.host.adopt().await? else {
            return Ok(false);
        };
        state.running.send_replace(Some(Running {
            process: process.into(),
            identity: None,
            began_with: Arc::default(),
            doomed: false,
        }));
        let ask = async {
            let mut session = self.server.session().await.ok()?;
            let safe = session.is_safe_replica().await.ok()?;
            (safe || !Rule::AdoptOnlyReplicas.holds()).then_some(session)
        };
        let Ok(Some(session)) = timeout(ADOPT_MAX, ask).await else {
            tracing::warn!(
                "found a running mysqld that is not a read-only replica; killing it before repair"
            );
            return Ok(false);
        };
        self.doing("adopting the running mysqld");
        state.control = Some(session);
        self.watch_exit(state);
        Ok(true)
    }

    /// Reads the marker file, and verifies that the data directory belongs to this node, cluster
    /// and Raft directory.
    pub(super) fn own_marker(&self, state: &ServerState<N, H>) -> Result<Marker, JobError> {
        let marker = state.host.read_marker()?.ok_or_else(|| {
            JobError::Failed(
                "the data directory has no marker file, so its data does not belong to this node"
                    .to_owned(),
            )
        })?;
        if marker.cluster == self.context.cluster && marker.node != self.context.node() {
            let why = format!("the data directory is a copy from node {}", marker.node);
            return Err(JobError::MustClone(Defect::Damaged, why));
        }
        if marker.cluster != self.context.cluster {
            return Err(JobError::Failed(format!(
                "the data directory belongs to node {} of cluster {}, but this is node {} of \
                 cluster {}, so it is left untouched. Move it away, and this node will fetch the \
                 data again",
                marker.node,
                marker.cluster,
                self.context.node(),
                self.context.cluster,
            )));
        }
        // If the two directories belong together, this start was counted in both before Raft began.
        if marker.incarnation != self.context.identity.incarnation
            || marker.start_counter != self.context.identity.start_counter
        {
            return Err(JobError::MustClone(
                Defect::Damaged,
                "the data directory does not match the Raft directory; one of them may have been \
                 restored from a disk image"
                    .to_owned(),
            ));
        }
        Ok(marker)
    }

    /// Waits until it is known which transactions in the binlog are accepted, then prepares the
    /// server to start without that binlog, or with a resumed recovery.
    async fn give_up_binlog(
        &self,
        state: &mut ServerState<N, H>,
    ) -> Result<RepairReport, JobError> {
        let marker = self.own_marker(state)?;
        self.doing("waiting for the Raft log to determine the accepted transactions");
        self.settle(marker.last_epoch).await;
        self.doing("reading the binlog");
        if !marker.owed.is_empty() {
            let taken = taken_gtids::find(&self.context, &state.host).await;
            if let Some(why) = taken.map_err(JobError::Failed)? {
                return Err(JobError::MustClone(Defect::Damaged, why));
            }
        }
        let applied = self.context.applied_state().index();
        let label = format!("{applied}-{}", self.context.identity.start_counter);
        let known = known_to_agree(&state.host, self.context.accepted()).await?;
        if let Some(file) = known.last_file() {
            tracing::info!(%file, "skipping the binlog files that were already verified, up to this file");
        }
        let index = Index::beyond(&known, &self.context.consensus).await;
        let mut index = index.map_err(|error| {
            let why = chain(&error);
            JobError::Failed(format!("failed to read the index of accepted transactions: {why}"))
        })?;
        index.allows_irreversible = state.is_forced;
        let resumed = self.resume_if_needed(&state.host, &marker, &label, &index, &known);
        if let Some(report) = resumed.await? {
            return Ok(report);
        }
        match give_up_binlog(&state.host, label, index, known).await? {
            Repaired::MustClone(reason @ CloneReason::NotRollbackable { .. }) => Err(
                JobError::MustClone(Defect::IrreversibleChange, reason.to_string()),
            ),
            Repaired::MustClone(reason) => {
                Err(JobError::MustClone(Defect::Damaged, reason.to_string()))
            }
            Repaired::MayStart(report) => Ok(report),
        }
    }

    /// Waits until this node has applied a fresh read index and the end of `last_epoch`. Until
    /// then, transactions of that epoch may still be accepted (protocol 4.6).
    pub(super) async fn settle(&self, last_epoch: Option<Epoch>) {
        while let Err(error) = self.context.consensus.barrier().await {
            tracing::debug!(
                error = &error as &dyn std::error::Error,
                "no read index yet"
            );
            tokio::time::sleep(BARRIER_RETRY).await;
        }
        let mut applied = self.context.consensus.applied_state();
        let ended = |set_primary| last_epoch.is_none_or(|epoch| set_primary > Some(epoch.0));
        // The first entry of every new leader ends all earlier epochs.
        let _ = applied.wait_for(|applied| ended(applied.set_primary)).await;
    }

    /// Returns the reason why replaying the missing transactions could give different results than
    /// on the other servers, if there is one.
    async fn executes_otherwise(
        &self,
        next: LogIndex,
        executed: &GtidSet,
    ) -> Result<Option<String>, JobError> {
        let catching_up = late::before_catching_up(&self.context, next).await;
        let catching_up = catching_up.map_err(unreadable)?;
        if catching_up.computes && executed.is_empty() {
            let why = "the server has no data yet, and replaying old statements could number its \
                 rows differently";
            return Ok(Some(why.to_owned()));
        }
        let other = catching_up.other_setting;
        Ok(other.map(|name| {
            format!("the server would replay statements that originally ran with a different value \
                 of {name}")
        }))
    }

    /// Removes the leftover directories of schemas that no longer exist. A directory that cannot be
    /// removed, such as a mount point, does not fail the repair.
    async fn remove_lost_schemas(state: &mut ServerState<N, H>) -> Result<(), JobError> {
        let host = state.host.clone();
        if let Err(error) = remove_lost_schemas(&host, state.session().await?).await {
            tracing::warn!(error = %chain(&error), "failed to remove leftover schema directories");
        }
        Ok(())
    }

    async fn remove_other_channels(session: &mut Session) -> Result<(), JobError> {
        let removed = session.remove_other_channels().await?;
        // A primary that followed an external source leaves that channel behind, also in its
        // clones. That needs no warning.
        for channel in removed.iter().filter(|one| one.name != SOURCE_CHANNEL) {
            tracing::warn!(
                %channel,
                "removed a replication channel: a cluster server may replicate only from its own node"
            );
        }
        Ok(())
    }

    /// Validates the settings and data of the running mysqld, and starts replication from the feed.
    /// `started` is false if mysqld was adopted.
    pub(super) async fn follow(
        &self,
        state: &mut ServerState<N, H>,
        started: bool,
    ) -> Result<(), JobError> {
        self.doing("checking mysqld");
        let process = state.process();
        let feed = self.server.feed.clone();
        let session = state.session().await?;
        let mut variables = self.server.variables.read(session).await?;
        let findings = session.judge_settings(&variables).await?;
        if let Some(finding) = findings.first() {
            return Err(JobError::Settings(finding.to_string()));
        }
        variables.retain(|name, _| is_shared(name));
        let mut began_with = variables;
        Self::remove_other_channels(session).await?;
        self.preflight(session).await?;
        if started {
            Self::remove_lost_schemas(state).await?;
        }
        let session = state.session().await?;
        if !session.is_safe_replica().await? {
            session.make_safe_replica().await?;
        }
        let identity = session.identity().await?;
        let mut executed = session.gtid_executed().await?;
        self.settle(None).await;
        let more = executed.difference(&self.context.accepted());
        let errant = self
            .server
            .own_transactions
            .errant(&state.host, &more)
            .await?;
        if !errant.is_empty() && Rule::ErrantIsCloned.holds() {
            return Err(JobError::MustClone(Defect::Errant, never_accepted(&errant)));
        }
        self.server.own_transactions.retain(&executed);
        forget_lost_inert(&state.host, executed.clone()).await?;
        self.note_executed(state, &mut executed, identity.uuid, started)
            .await?;
        finish_resume(&state.host)?;
        let sought = self.context.consensus.accepted_log().seek(&executed).await;
        let next = sought.map_err(unreadable)?;
        if let Some(why) = self.executes_otherwise(next, &executed).await?
            && primary_serves(&self.context.cluster_view())
        {
            return Err(JobError::MustClone(Defect::Outdated, why));
        }
        self.doing("loading foreign keys");
        state.session().await?.load_foreign_keys().await?;
        self.doing("starting replication");
        let session = state.session().await?;
        let stream = self.server.replica_mode.stream();
        let settings = on_a_replica(&self.context.latest.settings.borrow());
        began_with.extend(session.take_over_shared(&settings).await?);
        session.start_replication(&feed, stream).await?;
        self.recipient.keep_permit_of_earlier_start();
        state.spare = Some(self.server.session().await?);
        if let Some(process) = process {
            state.running.send_replace(Some(Running {
                process,
                identity: Some(identity),
                began_with: began_with.into(),
                doomed: false,
            }));
        }
        self.doing("");
        Ok(())
    }

    /// Notifies role control when the current mysqld process exits unexpectedly.
    pub(super) fn watch_exit(&self, state: &ServerState<N, H>) {
        let Some(process) = state.process() else {
            return;
        };
        let (host, running) = (state.host.clone(), state.running.clone());
        // Do not capture the context, because this task may outlive the node.
        let inputs = self.context.inputs.clone();
        tokio::spawn(async move {
            host.exited(&process).await;
            let ours = running
                .borrow()
                .as_ref()
                .is_some_and(|now| Arc::ptr_eq(&now.process, &process) && !now.doomed);
            // An exit that a job caused is expected, and is not reported.
            if ours {
                tracing::warn!("mysqld exited");
                let _ = inputs.send(Input::Server(ServerEvent::Exited)).await;
            }
        });
    }
}
