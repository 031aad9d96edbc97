//! Detects GTIDs that a server has assigned a second time (protocol 4.6).
//!
//! A former primary that restarts without its binlog may be missing accepted transactions that
//! originated on it. Until the feed has delivered them, a statement that is allowed on a read-only
//! server, such as FLUSH, can be assigned one of their GTIDs. The feed then skips that transaction,
//! so the server appears complete but is missing a commit.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_binlog::is_accepted_inert;
use quorate_mysqld::{Host, HostError, Marker, local_statements};
use quorate_net::Net;
use quorate_role::{Defect, Input, Phase};
use quorate_types::{GtidSet, LogIndex, chain};

use crate::context::Context;
use crate::lock::lock;
use crate::server::Server;
use crate::server::state::{ServerState, is_same_process};

const LOOK: Duration = Duration::from_secs(1);

/// The result of checking a mysqld process for reused GTIDs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Looked {
    /// No GTID was reused. The server has all of its own transactions, so none can be reused from
    /// now on.
    Clean,
    /// This process has already passed the check.
    Before,
    /// GTIDs were reused, so the server must be cloned. The string is the reason for the status.
    Taken(String),
}

/// Remembers the mysqld process that passed the check for reused GTIDs. It had all of its own
/// transactions by then, so it cannot reuse a GTID later.
pub(crate) struct TakenGtids<P>(Mutex<Option<Arc<P>>>);

impl<P> Default for TakenGtids<P> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<P> TakenGtids<P> {
    /// Returns whether `process` has passed the check. If it has not, it may be missing a
    /// transaction, and so would any copy of it.
    pub(crate) fn is_clean(&self, process: Option<&Arc<P>>) -> bool {
        process.is_some() && is_same_process(lock(&self.0).as_ref(), process)
    }

    /// Checks `process` for reused GTIDs, unless it has already passed. The process must have
    /// executed all of its own accepted transactions. The error says why the check could not run.
    pub(crate) async fn look<H: Host<Process = P>>(
        &self,
        context: &Context,
        host: &H,
        process: Option<Arc<P>>,
    ) -> Result<Looked, String> {
        if self.is_clean(process.as_ref()) {
            return Ok(Looked::Before);
        }
        if let Some(taken) = find(context, host).await? {
            return Ok(Looked::Taken(taken));
        }
        *lock(&self.0) = process;
        Ok(Looked::Clean)
    }
}

/// Checks a replica for reused GTIDs, and requests a clone if it has any. A promotion runs the same
/// check itself.
pub(crate) async fn watch<N: Net, H: Host>(
    context: Arc<Context>,
    server: Arc<Server<N, H>>,
    state: Arc<tokio::sync::Mutex<ServerState<N, H>>>,
) {
    loop {
        tokio::time::sleep(LOOK).await;
        let process = server.ready_process();
        let is_replica = context.phase() == Phase::Replica;
        if process.is_none() || !is_replica || !has_its_own(&context) {
            continue;
        }
        match server
            .taken_gtids
            .look(&context, &server.host, process)
            .await
        {
            Ok(Looked::Before) => {}
            Ok(Looked::Clean) => {
                // Hold the job lock, so that no job writes the marker concurrently.
                let state = state.lock().await;
                if let Err(error) = settle(&state.host) {
                    tracing::warn!(error = %chain(&error), "failed to write the marker file");
                }
            }
            Ok(Looked::Taken(why)) => {
                let unmendable = Input::Unmendable(Defect::Damaged, why);
                context.tell_control(unmendable).await;
            }
            Err(why) => tracing::warn!(error = %why, "failed to check the server for reused GTIDs"),
        }
    }
}

/// Returns whether the server has executed all accepted transactions that originated on it.
fn has_its_own(context: &Context) -> bool {
    let health = context.latest.health.borrow();
    let lacks = context.accepted().difference(&health.executed);
    health
        .uuid
        .is_some_and(|own| lacks.iter().all(|(source, _)| source.uuid != own))
}

/// Records in the marker that the server is no longer missing any of its own transactions.
fn settle(host: &impl Host) -> Result<(), HostError> {
    match host.read_marker()? {
        Some(marker) if !marker.owed.is_empty() => host.write_marker(&Marker {
            owed: GtidSet::new(),
            ..marker
        }),
        _ => Ok(()),
    }
}

/// Returns the reason for cloning the server, if it has reused any GTIDs.
pub(crate) async fn find<H: Host>(context: &Context, host: &H) -> Result<Option<String>, String> {
    let taken = taken(context, host).await?;
    let why =
        format!("the server reused the GTIDs {taken} for local statements, and is missing the \
             original transactions");
    Ok((!taken.is_empty()).then_some(why))
}

/// Returns the GTIDs that the server has reused, according to its binlog. mysqld may be running.
pub(crate) async fn taken<H: Host>(context: &Context, host: &H) -> Result<GtidSet, String> {
    let own = local_statements(host).await;
    let mut own = own.map_err(|error| chain(&error))?;
    let accepted = context.accepted();
    own.retain(|(gtid, _)| accepted.contains(*gtid));
    if own.is_empty() {
        return Ok(GtidSet::new());
    }
    let others = accepted.difference(&own.iter().map(|(gtid, _)| *gtid).collect::<GtidSet>());
    let log = context.consensus.accepted_log();
    let checksums = log.checksums(&others, LogIndex::ZERO).await;
    let checksums = checksums.map_err(|error| chain(&error))?;
    let is_other = |(gtid, checksum): &(_, u32)| {
        let accepted = checksums.get(gtid);
        accepted.is_some_and(|accepted| !is_accepted_inert(*gtid, *checksum, accepted))
    };
    let taken = own.into_iter().filter(is_other);
    Ok(taken.map(|(gtid, _)| gtid).collect())
}
