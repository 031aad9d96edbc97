//! GTIDs that a server gave away a second time.
//!
//! A server that starts without its binlog may lack transactions of its own that were accepted. Until the
//! feed has brought them, a statement that needs no write access, such as FLUSH, gets the GTID of one. The
//! feed then passes over it: the server looks whole and lacks a commit.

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

/// What a look found.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Looked {
    /// The process has everything of its own: it gives no such GTID any more.
    Clean,
    /// It was looked at before.
    Before,
    /// Why it must be cloned.
    Taken(String),
}

/// The server's process that was looked at once it had everything. It gives no such GTID after that.
pub(crate) struct TakenGtids<P>(Mutex<Option<Arc<P>>>);

impl<P> Default for TakenGtids<P> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<P> TakenGtids<P> {
    /// Whether a process was looked at. What another one lacks a copy of it would lack, too.
    pub(crate) fn is_clean(&self, process: Option<&Arc<P>>) -> bool {
        process.is_some() && is_same_process(lock(&self.0).as_ref(), process)
    }

    /// Looks at a process that has everything accepted, unless it was looked at. The error says why nothing
    /// is known.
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

/// Has a replica cloned that gave such a GTID away; a promotion looks for itself.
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
                // No job writes the marker meanwhile.
                let state = state.lock().await;
                if let Err(error) = settle(&state.host) {
                    tracing::warn!("the marker file cannot be written: {}", chain(&error));
                }
            }
            Ok(Looked::Taken(why)) => {
                let unmendable = Input::Unmendable(Defect::Damaged, why);
                context.tell_control(unmendable).await;
            }
            Err(why) => tracing::warn!("the server's own statements cannot be looked at: {why}"),
        }
    }
}

/// Whether the server has executed all that it once committed first.
fn has_its_own(context: &Context) -> bool {
    let health = context.latest.health.borrow();
    let lacks = context.accepted().difference(&health.executed);
    health
        .uuid
        .is_some_and(|own| lacks.iter().all(|(source, _)| source.uuid != own))
}

/// Notes that the server owes nothing any more.
fn settle(host: &impl Host) -> Result<(), HostError> {
    match host.read_marker()? {
        Some(marker) if !marker.owed.is_empty() => host.write_marker(&Marker {
            owed: GtidSet::new(),
            ..marker
        }),
        _ => Ok(()),
    }
}

/// Why a server must be cloned that gave a GTID away a second time.
pub(crate) async fn find<H: Host>(context: &Context, host: &H) -> Result<Option<String>, String> {
    let taken = taken(context, host).await?;
    let why =
        format!("it gave the GTIDs {taken} to statements of its own, and lacks the transactions");
    Ok((!taken.is_empty()).then_some(why))
}

/// The GTIDs that a server, which may run, gave away a second time, by its binlog.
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
