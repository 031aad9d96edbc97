//! One worker on each node, which works while the node serves as the primary.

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

/// After a failure that may pass.
const AGAIN: Duration = Duration::from_secs(1);
/// So long whoever ordered a change can ask what came of it.
const KEPT: Duration = Duration::from_secs(60);

pub(super) struct Worker<N> {
    pub(super) context: Arc<Context>,
    pub(super) log: Log,
    net: N,
    logins: Logins,
    /// Some while clients do not write.
    closed: watch::Receiver<Option<Epoch>>,
    /// How often in a row the last step took too long.
    pub(super) holds: AtomicU32,
    pub(super) known: watch::Sender<Known>,
}

/// What the worker knows of changes, for those who wait.
#[derive(Clone, Debug, Default)]
pub(super) enum Known {
    /// It does not serve, or has not read the server's note yet.
    #[default]
    NotYet,
    /// The one that is under way, or ended lately.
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
                        asked.answer(Answer::Unclear("this node does not serve as the primary now".to_owned()));
                    }
                }
                continue;
            };
            let ended = async {
                let _ = serving.wait_for(|serves| *serves != Some(epoch)).await;
            };
            // What is under way in the server ends with its session, or is never accepted.
            let why = tokio::select! {
                biased;
                () = ended => None,
                why = self.serve(&mut orders) => Some(why),
            };
            self.known.send_replace(Known::NotYet);
            match why {
                None => self.tell(None),
                Some(why) => {
                    tracing::info!("a table's change goes on in a moment: {why}");
                    tokio::time::sleep(AGAIN).await;
                }
            }
        }
    }

    /// Obeys until something fails, and says what.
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

    /// The server of a cluster that follows another one has that one's note, and leaves it alone.
    async fn until_clients_write(&self, orders: &mut mpsc::Receiver<Asked>) {
        let mut closed = self.closed.clone();
        while closed.borrow_and_update().is_some() {
            self.know(None);
            tokio::select! {
                biased;
                changed = closed.changed() => if changed.is_err() { return },
                Some(asked) = orders.recv() => {
                    asked.answer(Answer::Unsuitable("the cluster follows a source, and takes no writes".to_owned()));
                }
            }
        }
    }

    /// Keeps the end of a change known for a while, and begins what is ordered.
    async fn wait(
        &self,
        ended: Option<Change>,
        orders: &mut mpsc::Receiver<Asked>,
    ) -> Result<Option<Change>, Failure> {
        self.tell(ended.as_ref().map(|ended| ended.told("")));
        let asked = match timeout(KEPT, orders.recv()).await {
            Ok(Some(asked)) => asked,
            // The node stops.
            Ok(None) => return std::future::pending().await,
            Err(_) if ended.is_some() => {
                let mut session = self.copying_session().await?;
                OwnSchema::remove(&mut session).await?;
                return Ok(None);
            }
            Err(_) => return self.left().await,
        };
        let Order::Start { alteration, ticket } = &asked.order else {
            asked.answer(Answer::NotNow("no table is being changed".to_owned()));
            return Ok(ended);
        };
        // A port that has given up may have said that nothing began.
        if asked.answer.is_closed() {
            return Ok(ended);
        }
        match self.start(alteration, ticket, ended).await {
            Ok((answer, next)) => {
                // Before the answer: whoever gets it asks how the change goes on.
                self.know(next.as_ref());
                asked.answer(answer);
                Ok(next)
            }
            // Part of it may be in the server, and then it goes on from there.
            Err(interrupted) => {
                self.known.send_replace(Known::NotYet);
                asked.answer(Answer::Unclear(interrupted.to_string()));
                Err(interrupted)
            }
        }
    }

    /// Gives the answer, and the change that is the last one then.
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

    /// What an earlier primary, or an earlier session, left.
    async fn left(&self) -> Result<Option<Change>, Failure> {
        let mut looks = self.session().await?;
        Trial::remove_leftovers(&mut looks).await?;
        if OwnSchema::leftovers(&mut looks).await?.is_none() {
            return Ok(None);
        }
        drop(looks);
        // An earlier session may still be about to put the new table in place: what is there counts when it has ended.
        let mut session = self.copying_session().await?;
        let Some(left) = OwnSchema::leftovers(&mut session).await? else {
            return Ok(None);
        };
        let change = left.note.and_then(|note| Change::read(&note));
        let Some(mut change) = change.filter(|change| change.cluster == self.context.cluster.0)
        else {
            tracing::info!("removing what a table's change left that is not known here");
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
        tracing::info!(table = %change.name(), "the table stays as it was: {}", chain(why));
        change.ended = Some(Ending::failed(why, &change.schema));
        self.clear(&mut self.session().await?, &change).await?;
        Ok(change)
    }

    /// Drops what a change that ended needs no more.
    pub(super) async fn clear(
        &self,
        session: &mut Session,
        change: &Change,
    ) -> Result<(), Failure> {
        // First: a table that is gone means nothing by itself.
        OwnSchema::write_note(session, &change.note()).await?;
        session.run("end a change", "COMMIT").await?;
        OwnSchema::drop_tables(session, &change.name()).await?;
        Ok(())
    }

    pub(super) async fn session(&self) -> Result<Session, Failure> {
        let session = self.logins.control(&self.net).await;
        session.map_err(|error| Failure::Interrupted(chain(&error)))
    }

    /// A session that copies rows. A server has one at a time.
    pub(super) async fn copying_session(&self) -> Result<Session, Failure> {
        let mut session = self.session().await?;
        let what = "wait for an earlier session that copies rows";
        let locked = session
            .run(what, "SELECT GET_LOCK('quorate_alter', 10)")
            .await?;
        if locked.scalar().as_deref() != Some("1") {
            return Err(Failure::Interrupted(what.to_owned()));
        }
        TableCopy::prepare(&mut session).await?;
        Ok(session)
    }

    pub(super) fn tell(&self, change: Option<TableChange>) {
        set_if_changed(&self.context.latest.table_change, change);
    }
}
