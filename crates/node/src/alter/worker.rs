//! The task that runs online schema changes. Every node has one, and it is active only while the
//! node serves as the primary.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use quorate_mysqld::{AlterError, Host, OwnSchema, Session, TableCopy, Trial};
use quorate_net::Net;
use quorate_proxy::RoleWatch;
use quorate_types::{Alteration, Epoch, TableChange, chain};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::begin::Begun;
use super::change::{Change, Ending, Failure};
use super::orders::{Answer, Asked, Order};
use super::work::Work;
use crate::context::Context;
use crate::findings::set_if_changed;
use crate::log::Log;
use crate::server::Server;
use crate::server::logins::Logins;

/// The delay before the worker resumes after a transient failure.
const AGAIN: Duration = Duration::from_secs(1);
/// How long the outcome of a finished change is kept, so that the requester can still query it.
const KEPT: Duration = Duration::from_secs(60);

/// Runs online schema changes, one at a time, while this node is the primary.
pub(super) struct Worker<N> {
    pub(super) context: Arc<Context>,
    pub(super) log: Log,
    net: N,
    logins: Logins,
    /// `Some` while clients cannot write, because the cluster follows an external source.
    closed: watch::Receiver<Option<Epoch>>,
    /// The number of consecutive steps under the table lock that were interrupted, usually by the
    /// time limit.
    pub(super) holds: AtomicU32,
    pub(super) known: watch::Sender<Known>,
}

/// The latest online schema change, as the worker publishes it to the requests that wait for its
/// outcome.
#[derive(Clone, Debug, Default)]
pub(super) enum Known {
    /// This node is not serving as the primary, or has not read the progress row yet.
    #[default]
    NotYet,
    /// The change that is running or ended recently, if any.
    Last(Option<Box<Change>>),
}

impl<N: Net> Worker<N> {
    pub(super) fn new<H: Host>(context: &Arc<Context>, server: &Server<N, H>) -> Self {
        Self {
            context: context.clone(),
            log: Log::new(context.consensus.clone()),
            net: server.net.clone(),
            logins: server.logins.clone(),
            closed: server.closed.subscribe(),
            holds: AtomicU32::new(0),
            known: watch::Sender::default(),
        }
    }

    pub(super) async fn run(self: Arc<Self>, mut orders: mpsc::Receiver<Asked>) {
        let mut serving = self.context.roles.serving();
        loop {
            let epoch = *serving.borrow_and_update();
            let Some(epoch) = epoch else {
                tokio::select! {
                    changed = serving.changed() => if changed.is_err() { return },
                    Some(asked) = orders.recv() => {
                        asked.answer(Answer::Unclear("this node is not currently serving as the primary".to_owned()));
                    }
                }
                continue;
            };
            let ended = async {
                let _ = serving.wait_for(|serves| *serves != Some(epoch)).await;
            };
            // Cancelling is safe: work in flight on mysqld either stops with its session or is
            // never accepted.
            let why = tokio::select! {
                biased;
                () = ended => None,
                why = self.serve(&mut orders) => Some(why),
            };
            self.known.send_replace(Known::NotYet);
            match why {
                None => self.tell(None),
                Some(why) => {
                    tracing::info!(error = %why, "online schema change interrupted, will retry");
                    tokio::time::sleep(AGAIN).await;
                }
            }
        }
    }

    /// Resumes any unfinished change and handles requests until an error occurs. Returns that
    /// error.
    async fn serve(&self, orders: &mut mpsc::Receiver<Asked>) -> Failure {
        self.until_clients_write(orders).await;
        let mut change = match self.left().await {
            Ok(left) => left,
            Err(failure) => return failure,
        };
        loop {
            self.know(change.as_ref());
            let next = match change {
                Some(open) if open.ended.is_none() => {
                    match Work::resume(self, open.clone()).await {
                        Ok(work) => work.run(orders).await.map(Some),
                        Err(Failure::Final(why)) => self.give_up(open, &why).await.map(Some),
                        Err(failure) => Err(failure),
                    }
                }
                ended => self.wait(ended, orders).await,
            };
            change = match next {
                Ok(next) => next,
                Err(failure) => return failure,
            };
        }
    }

    /// Rejects requests for as long as the cluster follows an external source. A progress row on
    /// such a cluster was replicated from the source, and must not be touched.
    async fn until_clients_write(&self, orders: &mut mpsc::Receiver<Asked>) {
        let mut closed = self.closed.clone();
        while closed.borrow_and_update().is_some() {
            self.know(None);
            tokio::select! {
                biased;
                changed = closed.changed() => if changed.is_err() { return },
                Some(asked) = orders.recv() => {
                    asked.answer(Answer::Unsuitable("the cluster is following an external source \
                         and does not accept writes".to_owned()));
                }
            }
        }
    }

    /// Waits for the next request while no change is running, and starts the requested change. The
    /// outcome of the `ended` change remains available until no request has arrived for [`KEPT`].
    async fn wait(
        &self,
        ended: Option<Change>,
        orders: &mut mpsc::Receiver<Asked>,
    ) -> Result<Option<Change>, Failure> {
        self.tell(ended.as_ref().map(|ended| ended.told("")));
        let asked = match timeout(KEPT, orders.recv()).await {
            Ok(Some(asked)) => asked,
            // The node is shutting down.
            Ok(None) => return std::future::pending().await,
            Err(_) if ended.is_some() => {
                let mut session = self.copying_session().await?;
                OwnSchema::remove(&mut session).await?;
                return Ok(None);
            }
            Err(_) => return self.left().await,
        };
        let Order::Start { alteration, ticket } = &asked.order else {
            asked.answer(Answer::NotNow("no online schema change is running".to_owned()));
            return Ok(ended);
        };
        // A proxy that has stopped waiting may have reported to its client that nothing was
        // started.
        if asked.answer.is_closed() {
            return Ok(ended);
        }
        match self.start(alteration, ticket, ended).await {
            Ok((answer, next)) => {
                // Publish before responding, because the requester will ask for the progress next.
                self.know(next.as_ref());
                asked.answer(answer);
                Ok(next)
            }
            // The change may be partly set up on mysqld. In that case the worker resumes it after
            // the retry delay.
            Err(interrupted) => {
                self.known.send_replace(Known::NotYet);
                asked.answer(Answer::Unclear(interrupted.to_string()));
                Err(interrupted)
            }
        }
    }

    /// Handles a start request. Returns the response, and the change that is the latest one
    /// afterwards.
    async fn start(
        &self,
        alteration: &Alteration,
        ticket: &str,
        last: Option<Change>,
    ) -> Result<(Answer, Option<Change>), Failure> {
        let known = last.as_ref().and_then(|last| last.ending_of(ticket));
        if let Some(ending) = known.filter(|_| !ticket.is_empty()) {
            return Ok((Answer::Ended(ending), last));
        }
        let earlier = last.as_ref().map(Change::endings).unwrap_or_default();
        let answer = match self.begin(alteration, ticket, earlier).await {
            Ok(Begun::Runs(next)) => {
                let (id, ticket) = (next.id, next.ticket.clone());
                return Ok((Answer::Runs { id, ticket }, Some(*next)));
            }
            Ok(Begun::AtOnce) => Answer::Ended(Ending::Changed),
            Ok(Begun::Unsuitable(why)) => Answer::Unsuitable(why),
            Err(Failure::Final(why) | Failure::Duplicate(why)) => {
                Answer::Ended(Ending::failed(&why, &alteration.schema))
            }
            Err(passing @ (Failure::Interrupted(_) | Failure::Anew(_))) => return Err(passing),
        };
        Ok((answer, last))
    }

    fn know(&self, last: Option<&Change>) {
        self.known
            .send_replace(Known::Last(last.cloned().map(Box::new)));
    }

    /// Recovers the change that an earlier primary or session left on mysqld, if any. Drops
    /// leftovers that cannot be resumed.
    async fn left(&self) -> Result<Option<Change>, Failure> {
        let mut looks = self.session().await?;
        Trial::remove_leftovers(&mut looks).await?;
        if OwnSchema::leftovers(&mut looks).await?.is_none() {
            return Ok(None);
        }
        drop(looks);
        // An earlier session may still be executing the cutover. Take the copy lock, which waits
        // for that session to close, and read the state again.
        let mut session = self.copying_session().await?;
        let Some(left) = OwnSchema::leftovers(&mut session).await? else {
            return Ok(None);
        };
        let change = left.note.and_then(|note| Change::read(&note));
        let Some(mut change) = change.filter(|change| change.cluster == self.context.cluster.0)
        else {
            tracing::info!("dropping the leftovers of an unrecognized online schema change");
            OwnSchema::remove(&mut session).await?;
            return Ok(None);
        };
        if left.is_renamed {
            change.ended.get_or_insert(Ending::Changed);
        }
        if change.ended.is_some() {
            self.clear(&mut session, &change).await?;
        }
        Ok(Some(change))
    }

    async fn give_up(&self, mut change: Change, why: &AlterError) -> Result<Change, Failure> {
        tracing::info!(table = %change.name(), error = %chain(why), "online schema change aborted; the table was not changed");
        change.ended = Some(Ending::failed(why, &change.schema));
        self.clear(&mut self.session().await?, &change).await?;
        Ok(change)
    }

    /// Records the outcome of a finished change, and drops the shadow table or the replaced
    /// original.
    pub(super) async fn clear(
        &self,
        session: &mut Session,
        change: &Change,
    ) -> Result<(), Failure> {
        // Commit the outcome first, because a missing table does not show whether the change
        // succeeded.
        OwnSchema::write_note(session, &change.note()).await?;
        session.run("commit the outcome of the online schema change", "COMMIT").await?;
        OwnSchema::drop_tables(session, &change.name()).await?;
        Ok(())
    }

    pub(super) async fn session(&self) -> Result<Session, Failure> {
        let session = self.logins.control(&self.net).await;
        session.map_err(|error| Failure::Interrupted(chain(&error)))
    }

    /// Opens a session for copying rows. A user lock ensures that each mysqld has only one such
    /// session at a time.
    pub(super) async fn copying_session(&self) -> Result<Session, Failure> {
        let mut session = self.session().await?;
        let what = "acquire the online schema change lock";
        let locked = session
            .run(what, "SELECT GET_LOCK('quorate_alter', 10)")
            .await?;
        if locked.scalar().as_deref() != Some("1") {
            return Err(Failure::Interrupted(format!("failed to {what}: an earlier session still holds it")));
        }
        TableCopy::prepare(&mut session).await?;
        Ok(session)
    }

    pub(super) fn tell(&self, change: Option<TableChange>) {
        set_if_changed(&self.context.latest.table_change, change);
    }
}
