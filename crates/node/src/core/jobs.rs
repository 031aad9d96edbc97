//! Jobs that change the state of mysqld: repair, clone, promotion, demotion and shutdown.
//!
//! Role control (the state machine in `quorate_role`) decides which job is needed, and the driver
//! in `control` runs it. Each job is one future that can be cancelled by dropping it. Only one job
//! runs at a time, which a lock on `MysqldProcessAndSessions` enforces.

mod catch_up;
mod clone;
pub(crate) mod connection_hold;
mod demote;
mod drain;
mod error;
mod force_recovery;
pub(crate) mod gtid_recovery;
mod limit_writes;
mod preflight;
mod promote;
mod proposer;
mod read_only_start;
mod repair;
mod scheduled_events;
mod stalled_applier;
mod stop;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_mysqld::{Host, PreflightFinding};
use quorate_net::Net;
use quorate_role::{MysqldJob, MysqldJobId, MysqldJobResult};
use quorate_types::error_chain;
use tokio::sync::Mutex;

use self::clone::CloneRecipient;
use self::error::{CloneError, JobAbortReason, JobError, MustCloneReason};
use self::gtid_recovery::resume;
use crate::core::context::NodeContext;
use crate::core::hooks::JobHooks;
use crate::core::jobs::connection_hold::ClientConnectionPauser;
use crate::core::leader::clone_permits::ClonePermitManager;
use crate::core::server::ManagedServer;
use crate::core::server::state::MysqldProcessAndSessions;

/// Runs the jobs that change the state of mysqld, and holds the handles that they need.
pub(crate) struct JobRunner<N, H: Host> {
    context: Arc<NodeContext>,
    server: Arc<ManagedServer<N, H>>,
    /// The mysqld process and its sessions. The running job holds this lock.
    state: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
    hooks: JobHooks,
    recipient: CloneRecipient,
    resume_failures: resume::MysqldStartFailureCounter,
    pub(crate) connections: ClientConnectionPauser,
    /// Set while mysqld, started by this node, is left running with a problem that only an operator
    /// can fix.
    awaits_operator: AtomicBool,
    optional_clone: parking_lot::Mutex<OptionalClone>,
    /// The preflight findings that were already logged, so that each is logged only once.
    logged_findings: parking_lot::Mutex<Vec<PreflightFinding>>,
}

/// The one attempt to clone an empty server that could also replay the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OptionalClone {
    Unused,
    Requested,
    Used,
}

impl<N: Net, H: Host> JobRunner<N, H> {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        server: &Arc<ManagedServer<N, H>>,
        state: Arc<Mutex<MysqldProcessAndSessions<N, H>>>,
        permits: Arc<ClonePermitManager>,
        connections: ClientConnectionPauser,
        hooks: JobHooks,
    ) -> Arc<Self> {
        Arc::new(Self {
            recipient: CloneRecipient::new(context, permits),
            context: context.clone(),
            server: server.clone(),
            state,
            hooks,
            resume_failures: resume::MysqldStartFailureCounter::default(),
            connections,
            awaits_operator: AtomicBool::new(false),
            optional_clone: parking_lot::Mutex::new(OptionalClone::Unused),
            logged_findings: parking_lot::Mutex::default(),
        })
    }

    /// Runs `job` to completion and converts its outcome for role control.
    pub(crate) async fn run(&self, id: MysqldJobId, job: MysqldJob) -> MysqldJobResult {
        let mut state = self.state.lock().await;
        let state = &mut *state;
        state.is_forced = job == MysqldJob::ForceRecovery;
        let starts_mysqld = matches!(
            job,
            MysqldJob::Repair { .. } | MysqldJob::Clone | MysqldJob::ForceRecovery
        );
        if starts_mysqld {
            // The previous job may have been cancelled while a blocking copy, rename or truncation
            // was still running.
            state.host.wait_for_file_changes().await;
        }
        let result = match job {
            MysqldJob::Repair { adopt } => Box::pin(self.repair(state, adopt)).await,
            MysqldJob::Promote { epoch } => Box::pin(self.promote(state, id, epoch)).await,
            MysqldJob::Drain { epoch } => {
                Box::pin(self.drain(epoch)).await;
                Ok(())
            }
            MysqldJob::Salvage { .. } => Box::pin(self.salvage(state)).await,
            MysqldJob::EndWrites { .. } => Box::pin(self.end_writes(state)).await,
            MysqldJob::LimitWrites { epoch, stop } => {
                Box::pin(self.limit_writes(state, epoch, stop)).await
            }
            MysqldJob::Demote { .. } => Box::pin(self.demote(state)).await,
            MysqldJob::Clone => Box::pin(self.clone_server(state)).await,
            MysqldJob::ForceRecovery => Box::pin(self.force_recovery(state)).await,
            MysqldJob::StopServer { clean } => Box::pin(self.stop_server(state, clean)).await,
        };
        match result {
            Ok(()) => MysqldJobResult::Done,
            Err(JobError::MustClone(reason)) => {
                MysqldJobResult::MustClone(reason.defect(), reason.to_string())
            }
            Err(JobError::Abandoned(reason)) => MysqldJobResult::Abandoned(reason.to_string()),
            Err(error) => MysqldJobResult::Failed(match state.host.start_error() {
                Some(reason) => format!("failed to start mysqld: {reason}"),
                // A dying mysqld closes its sockets before its exit is reported, and any step can be the first to notice.
                None if !starts_mysqld && error.is_connection_failure() => {
                    format!("mysqld has become unreachable: {}", error_chain(&error))
                }
                None => error_chain(&error),
            }),
        }
    }

    /// Publishes the current step of the running job in the status. An empty string clears it.
    fn set_progress(&self, step: &str) {
        if !step.is_empty() {
            tracing::info!(step = %step, "job progress");
        }
        self.context
            .shared
            .job_progress
            .send_replace(step.to_owned());
    }
}
