//! Jobs that change the state of mysqld: repair, clone, promotion, demotion and shutdown.
//!
//! Role control (the state machine in `quorate_role`) decides which job is needed, and the driver
//! in `control` runs it. Each job is one future that can be cancelled by dropping it. Only one job
//! runs at a time, which a lock on `ServerState` enforces.

mod catch_up;
mod clone;
mod closed_start;
mod demote;
mod drain;
mod events;
mod force_recovery;
mod limit_writes;
pub(crate) mod new_connections;
mod passed_over;
mod promote;
mod proposer;
mod repair;
mod resume;
mod share_inert;
mod stop;
mod suitability;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_mysqld::{CheckFinding, ControlError, Host};
use quorate_net::Net;
use quorate_role::{Defect, Job, JobId, JobResult};
use quorate_types::chain;
use tokio::sync::Mutex;

use self::clone::Recipient;
use crate::context::Context;
use crate::jobs::new_connections::NewConnections;
use crate::leader::clone_permits::ClonePermits;
use crate::server::Server;
use crate::server::logins::ServerError;
use crate::server::state::ServerState;

/// Runs the jobs that change the state of mysqld, and holds the handles that they need.
pub(crate) struct Jobs<N, H: Host> {
    context: Arc<Context>,
    server: Arc<Server<N, H>>,
    /// The mysqld process and its sessions. The running job holds this lock.
    state: Arc<Mutex<ServerState<N, H>>>,
    recipient: Recipient,
    resume_failures: resume::ResumeFailures,
    pub(crate) connections: NewConnections,
    /// Set while mysqld, started by this node, is left running with a problem that only an operator
    /// can fix.
    waits_for_person: AtomicBool,
    /// The preflight findings that were already logged, so that each is logged only once.
    told: std::sync::Mutex<Vec<CheckFinding>>,
}

/// The reason why a job did not succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("failed to repair the binlog")]
    Repair(#[from] quorate_mysqld::RepairError),
    #[error("mysqld is misconfigured: {0}")]
    Settings(String),
    /// A preflight check found a problem that an operator must fix.
    #[error("{0}")]
    Unsuitable(String),
    #[error("this node's epoch as primary has ended")]
    EpochOver,
    #[error("{0}")]
    Failed(String),
    /// The job ran correctly, but found a defect that only a clone can fix.
    #[error("{1}")]
    MustClone(Defect, String),
    /// The job cannot finish for now, and left the server's data intact.
    #[error("{0}")]
    Abandoned(String),
}

impl From<ControlError> for JobError {
    fn from(error: ControlError) -> Self {
        Self::Server(error.into())
    }
}

impl From<quorate_mysqld::HostError> for JobError {
    fn from(error: quorate_mysqld::HostError) -> Self {
        Self::Server(error.into())
    }
}

impl<N: Net, H: Host> Jobs<N, H> {
    pub(crate) fn new(
        context: &Arc<Context>,
        server: &Arc<Server<N, H>>,
        state: Arc<Mutex<ServerState<N, H>>>,
        permits: Arc<ClonePermits>,
        connections: NewConnections,
    ) -> Arc<Self> {
        Arc::new(Self {
            recipient: Recipient::new(context, permits),
            context: context.clone(),
            server: server.clone(),
            state,
            resume_failures: resume::ResumeFailures::default(),
            connections,
            waits_for_person: AtomicBool::new(false),
            told: std::sync::Mutex::default(),
        })
    }

    /// Runs `job` to completion and converts its outcome for role control.
    pub(crate) async fn run(&self, id: JobId, job: Job) -> JobResult {
        let mut state = self.state.lock().await;
        let state = &mut *state;
        state.is_forced = job == Job::ForceRecovery;
        if matches!(job, Job::Repair { .. } | Job::Clone | Job::ForceRecovery) {
            // The previous job may have been cancelled while a blocking copy, rename or truncation
            // was still running.
            state.host.settled().await;
        }
        let result = match job {
            Job::Repair { adopt } => Box::pin(self.repair(state, adopt)).await,
            Job::Promote { epoch } => Box::pin(self.promote(state, id, epoch)).await,
            Job::Drain { epoch } => {
                Box::pin(self.drain(epoch)).await;
                Ok(())
            }
            Job::Salvage { .. } => Box::pin(self.salvage(state)).await,
            Job::EndWrites { .. } => Box::pin(self.end_writes(state)).await,
            Job::LimitWrites { epoch, stop } => {
                Box::pin(self.limit_writes(state, epoch, stop)).await
            }
            Job::Demote { .. } => Box::pin(self.demote(state)).await,
            Job::Clone => Box::pin(self.clone_server(state)).await,
            Job::ForceRecovery => Box::pin(self.force_recovery(state)).await,
            Job::StopServer { clean } => Box::pin(self.stop_server(state, clean)).await,
        };
        match result {
            Ok(()) => JobResult::Done,
            Err(JobError::MustClone(defect, why)) => JobResult::MustClone(defect, why),
            Err(JobError::Abandoned(why)) => JobResult::Abandoned(why),
            Err(error) => JobResult::Failed(match state.host.start_error() {
                Some(why) => format!("failed to start mysqld: {why}"),
                None => chain(&error),
            }),
        }
    }

    /// Publishes the current step of the running job in the status. An empty string clears it.
    fn doing(&self, what: &str) {
        if !what.is_empty() {
            tracing::info!(step = %what, "job progress");
        }
        self.context.latest.doing.send_replace(what.to_owned());
    }
}
