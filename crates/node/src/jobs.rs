//! The effects of role control on the server: each job is one future, and one runs at a time.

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

/// What every job works with.
pub(crate) struct Jobs<N, H: Host> {
    context: Arc<Context>,
    server: Arc<Server<N, H>>,
    /// Locked by the job that runs.
    state: Arc<Mutex<ServerState<N, H>>>,
    recipient: Recipient,
    resume_failures: resume::ResumeFailures,
    pub(crate) connections: NewConnections,
    /// The server runs as this node started it, and is not taken for something that only a person can change.
    waits_for_person: AtomicBool,
    /// What was said already of what speaks against the server.
    told: std::sync::Mutex<Vec<CheckFinding>>,
}

/// Why a job did not succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("repair the binlog")]
    Repair(#[from] quorate_mysqld::RepairError),
    #[error("mysqld runs with {0}")]
    Settings(String),
    /// What a person must change.
    #[error("{0}")]
    Unsuitable(String),
    #[error("this epoch is over")]
    EpochOver,
    #[error("{0}")]
    Failed(String),
    /// The job did not fail: what it found only a clone can mend.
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

    /// Runs a job to its end.
    pub(crate) async fn run(&self, id: JobId, job: Job) -> JobResult {
        let mut state = self.state.lock().await;
        let state = &mut *state;
        state.is_forced = job == Job::ForceRecovery;
        if matches!(job, Job::Repair { .. } | Job::Clone | Job::ForceRecovery) {
            // The job before may have been ended while it copied, renamed or cut.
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
                Some(why) => format!("mysqld does not start: {why}"),
                None => chain(&error),
            }),
        }
    }

    fn doing(&self, what: &str) {
        if !what.is_empty() {
            tracing::info!("{what}");
        }
        self.context.latest.doing.send_replace(what.to_owned());
    }
}
