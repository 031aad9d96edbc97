//! The health monitor, which polls this node's mysqld and publishes its health.
//!
//! Each check reads the replication status, and periodically the settings, and passes them to the
//! evaluator in `health.rs`. The monitor then reports serious problems to role control, and fixes
//! smaller ones itself, such as stopped replication threads.

mod blocked;
mod changed_back;
mod offline_mode;
mod slow_response;
mod stall_detector;
mod stalled_applier;

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{ControlError, Host, ReplicationStatus, Session, forbid_resume};
use quorate_net::Net;
use quorate_role::{Input, Phase, ServerEvent};
use quorate_types::{GtidSet, Rule, chain};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use self::blocked::blocked_logins;
use self::offline_mode::OfflineMode;
use self::slow_response::await_status;
use self::stall_detector::StallDetector;
use crate::context::Context;
use crate::findings::{Health, set_if_changed};
use crate::leadership::catch_up;
use crate::server::health::{Judge, Judgement, Snapshot};
use crate::server::pulse::UNRESPONSIVE;
use crate::server::state::ServerState;
use crate::server::{ANSWER_MAX, Server};
use crate::tasks::Tasks;

const LOOK: Duration = Duration::from_millis(100);
/// The interval between checks of all the MySQL settings that Quorate depends on.
const SETTINGS_LOOK: Duration = Duration::from_secs(3);

/// The task that polls mysqld, publishes its health, and fixes replication between jobs.
pub(crate) struct Observer<N, H: Host> {
    context: Arc<Context>,
    server: Arc<Server<N, H>>,
    /// Locked while a job runs, so holding the lock excludes jobs.
    state: Arc<Mutex<ServerState<N, H>>>,
    judge: Judge,
    /// A second session, kept open so that the monitor can still query mysqld while logins are
    /// blocked.
    spare: Option<Session>,
    /// The time of the last settings check, and the problem that it found.
    settings: (Instant, Option<String>),
    offline_mode: OfflineMode,
    stall_detector: StallDetector,
}

impl<N: Net, H: Host> Observer<N, H> {
    pub(crate) fn start(
        context: &Arc<Context>,
        server: &Arc<Server<N, H>>,
        state: Arc<Mutex<ServerState<N, H>>>,
        tasks: &mut Tasks,
    ) {
        let observer = Self {
            context: context.clone(),
            server: server.clone(),
            state,
            judge: Judge::new(
                context.node(),
                format!("{}:{}", server.feed.host, server.feed.port),
            ),
            spare: None,
            settings: (Instant::now(), None),
            offline_mode: OfflineMode::default(),
            stall_detector: StallDetector::default(),
        };
        tasks.spawn(observer.run());
    }

    async fn run(mut self) {
        let mut session: Option<Session> = None;
        let mut was_ended = false;
        loop {
            tokio::time::sleep(LOOK).await;
            let identity = {
                let running = self.server.running.borrow();
                running.as_ref().and_then(|one| one.identity.clone())
            };
            let Some(identity) = identity else {
                (session, self.spare) = (None, None);
                self.stall_detector.reset();
                self.publish_unfit(None);
                continue;
            };
            if session.is_none() {
                session = self.log_in().await;
            }
            let Some(open) = &mut session else { continue };
            match self.look(open).await {
                Ok((seen, judgement)) => {
                    was_ended = false;
                    let fit = judgement.fit;
                    let health = Health {
                        executed: seen.replication.executed,
                        version: identity.version_text,
                        uuid: Some(identity.uuid),
                        fit,
                        is_blocked: judgement.is_blocked,
                        message: judgement.message,
                    };
                    set_if_changed(&self.context.latest.health, health);
                    if seen.is_replica && self.is_replica() {
                        let event = ServerEvent::ReplicaHealth(fit);
                        self.context.tell_control(Input::Server(event)).await;
                    }
                }
                Err(unseen) => {
                    // Query this before closing the session, whose own statement may be the
                    // evidence of the blockage.
                    let blocked = blocked_logins(&mut self.spare).await;
                    session = None;
                    // A promotion closes all sessions but its own, so one lost session is not a
                    // failure. The next session shows the server's health.
                    let is_first = !std::mem::replace(&mut was_ended, unseen.session_ended);
                    if !(unseen.session_ended && is_first) {
                        self.publish_unfit(Some(blocked.unwrap_or(unseen.why)));
                    }
                }
            }
        }
    }

    /// Runs one health check: observes mysqld, evaluates the observation, and takes the resulting
    /// actions.
    async fn look(&mut self, session: &mut Session) -> Result<(Snapshot, Judgement), Unseen> {
        let seen = self.observe(session).await?;
        let mut judgement = self.judge.judge(&seen, Instant::now());
        for input in judgement.news.drain(..) {
            self.context.tell_control(input).await;
        }
        if let Some(mend) = &judgement.mend {
            self.mend(session, mend, &seen.replication).await?;
        }
        self.watch_applier(session, &seen.replication).await?;
        if let Some(problem) = self.other_problem().filter(|_| judgement.fit) {
            (judgement.fit, judgement.message) = (false, problem);
        }
        Ok((seen, judgement))
    }

    /// Returns why the server is unhealthy although its settings are right and its replication threads run.
    fn other_problem(&self) -> Option<String> {
        self.applier_stall()
            .or_else(|| self.offline_mode.problem())
            .or_else(|| self.context.latest.outdated_secrets.borrow().clone())
    }

    async fn observe(&mut self, session: &mut Session) -> Result<Snapshot, Unseen> {
        let as_replica = self.is_replica();
        let (context, mut spare) = (self.context.clone(), self.spare.take());
        let ask = async {
            self.check_settings(session, as_replica).await?;
            let is_offline = session.variable("offline_mode").await?.as_deref() == Some("1");
            self.offline_mode.update(&self.context, is_offline).await;
            // A promotion waits for the applier, so it needs the replication status too.
            if as_replica || self.is_promoting() {
                return session.replication_status().await;
            }
            Ok(ReplicationStatus {
                executed: session.gtid_executed().await?,
                ..ReplicationStatus::default()
            })
        };
        let replication = await_status(&context, &mut spare, ask).await;
        self.spare = spare;
        let replication = replication?;
        // Check the role again, because role control may have changed it during the query.
        let is_replica = as_replica && self.is_replica();
        let wrong_settings = self.settings.1.clone();
        let replicates = self.is_replica() || self.is_promoting();
        let refused = match wrong_settings.is_none() && replicates {
            true => self.server.replica_mode.refused(&replication),
            false => None,
        };
        let log = self.context.consensus.accepted_log();
        let (code, error) = (replication.apply_error_code, &replication.apply_error);
        Ok(Snapshot {
            is_replica,
            has_workaround: self.server.workarounds.has_next(code, error),
            wrong_settings,
            refused,
            log_has_the_rest: !is_replica || log.can_serve(&replication.executed),
            errant: match as_replica {
                true => self.errant(&replication.executed).await,
                false => Ok(GtidSet::default()),
            },
            cluster: self.context.cluster_view(),
            replication,
        })
    }

    /// Checks the settings if a check is due. Logs a problem once when it appears and once when it
    /// clears.
    async fn check_settings(
        &mut self,
        session: &mut Session,
        as_replica: bool,
    ) -> Result<(), ControlError> {
        if self.settings.0.elapsed() < SETTINGS_LOOK {
            return Ok(());
        }
        let variables = self.server.variables.read(session).await?;
        let takes_no_writes = variables
            .get("read_only")
            .is_some_and(|value| value == "ON");
        let findings = session.judge_settings(&variables).await?;
        if !findings.is_empty()
            && let Err(error) = forbid_resume(&self.server.host)
        {
            tracing::warn!(error = chain(&error), "failed to disable resumed recovery");
        }
        let mut wrong = findings
            .first()
            .map(|finding| format!("mysqld is misconfigured: {finding}"));
        if wrong.is_none() && as_replica && !session.is_safe_replica().await? {
            wrong = self.end_writes(session).await?;
        }
        if wrong.is_none() && takes_no_writes {
            wrong = self.resume_writes(session).await?;
        }
        if wrong != self.settings.1 {
            match &wrong {
                Some(wrong) => tracing::warn!(problem = %wrong, "the check of mysqld's settings found a problem"),
                None => tracing::info!("mysqld's settings are correct again"),
            }
        }
        self.settings = (Instant::now(), wrong);
        Ok(())
    }

    /// Returns the executed transactions that are neither accepted nor inert. A GTID set may be
    /// validated only after applying a read index that was obtained after the set was read.
    async fn errant(&self, executed: &GtidSet) -> Result<GtidSet, String> {
        let more = || executed.difference(&self.context.accepted());
        if more().is_empty() || !Rule::ErrantIsCloned.holds() {
            return Ok(GtidSet::default());
        }
        if catch_up(&self.context.consensus, ANSWER_MAX).await.is_err() {
            // No read index is available, so leave the decision to the next check.
            return Ok(GtidSet::default());
        }
        let own = &self.server.own_transactions;
        let errant = own.errant(&self.server.host, &more()).await;
        errant.map_err(|error| format!("failed to check the server for errant transactions: {}", chain(&error)))
    }

    fn is_replica(&self) -> bool {
        self.context.phase() == Phase::Replica
    }

    fn is_promoting(&self) -> bool {
        matches!(self.context.phase(), Phase::Promoting { .. })
    }

    /// Marks the server as unhealthy, but keeps its last known `gtid_executed`.
    fn publish_unfit(&self, message: Option<String>) {
        let mut health = self.context.latest.health.borrow().clone();
        health.fit = false;
        health.message = message.unwrap_or(health.message);
        set_if_changed(&self.context.latest.health, health);
    }
}

/// The reason why a health check produced no result.
#[derive(Debug)]
struct Unseen {
    /// A human-readable message for the status.
    why: String,
    session_ended: bool,
}

impl From<ControlError> for Unseen {
    fn from(error: ControlError) -> Self {
        Self {
            why: chain(&error),
            session_ended: !error.session_is_usable(),
        }
    }
}

/// Awaits the query `ask` with the standard response timeout.
async fn answer<T>(ask: impl Future<Output = Result<T, ControlError>>) -> Result<T, Unseen> {
    match timeout(ANSWER_MAX, ask).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(Unseen {
            why: UNRESPONSIVE.to_owned(),
            session_ended: false,
        }),
    }
}
