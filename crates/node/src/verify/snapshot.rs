//! One table of this node's server as it was at one moment, and its checksum.
//!
//! A server does not notice that nobody waits for a checksum any more, and what changes a table's
//! definition waits for it, on a replica the applier. So whoever stops waiting ends it, and it is
//! ended when something waits for a table.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{ControlError, KeyRange, Session, TableName};
use quorate_net::Net;
use quorate_types::{Epoch, chain};
use quorate_wire::v1::ChecksumTableReply;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::{STEP_MAX, within};
use crate::context::Context;
use crate::server::logins::{Logins, ServerError};

/// So much time passes between two looks whether a checksum is in somebody's way.
const LOOK: Duration = Duration::from_millis(200);
/// How often it is tried to end a checksum that nobody waits for. Between two tries: [`STEP_MAX`].
const TRIES: u32 = 60;

/// What a table holds, as far as it is compared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    /// Their number and checksum.
    pub(crate) rows: String,
    /// By what its full-text indexes leave words out; empty if it has none, or if that is not known.
    pub(crate) stop_words: String,
}

impl Content {
    /// Stands for the rows of a key range that does not fit the table's key.
    pub(super) const OTHER_KEY: &str = "rows with another primary key";
    const NO_TABLE: &str = "no table";

    /// Returns `None` if the reply has no result.
    pub(super) fn of_reply(reply: ChecksumTableReply) -> Option<Self> {
        let rows = match reply.missing {
            true => Self::NO_TABLE.to_owned(),
            false => reply.checksum,
        };
        let stop_words = reply.stop_words;
        (!rows.is_empty()).then_some(Self { rows, stop_words })
    }

    /// Stopwords count only if both servers reported them.
    pub(super) fn matches(&self, other: &Self) -> bool {
        let (own, theirs) = (&self.stop_words, &other.stop_words);
        self.rows == other.rows && (own.is_empty() || theirs.is_empty() || own == theirs)
    }
}

/// How to get into the server, and where it is noted that checksums may be under way in it.
#[derive(Clone)]
pub(crate) struct Access<N> {
    pub(crate) net: N,
    pub(crate) logins: Logins,
    pub(crate) note: PathBuf,
    /// Serializes reads of stopwords, which go through a global variable of the server.
    pub(crate) stop_words_lock: Arc<Mutex<()>>,
}

/// Dropped while it is read, it ends what the server does for it.
pub(super) struct Snapshot<N: Net> {
    table: TableName,
    pub(super) session: Session,
    /// Another session, which sees whom this one holds up.
    watching: Session,
    /// How long it may be read.
    longest: Duration,
    server: Access<N>,
}

impl<N: Net> Access<N> {
    pub(super) async fn session(&self) -> Result<Session, ServerError> {
        self.logins.control(&self.net).await
    }

    /// None if there is no such table. Whoever has it changed waits from now on, until the snapshot
    /// is read or dropped.
    pub(super) async fn snapshot(
        &self,
        mut session: Session,
        watching: Session,
        table: &TableName,
        longest: Duration,
    ) -> Result<Option<Snapshot<N>>, ControlError> {
        session.begin_snapshot(longest).await?;
        if !session.keep_definition(table).await? {
            return Ok(None);
        }
        Ok(Some(Snapshot {
            table: table.clone(),
            session,
            watching,
            longest,
            server: self.clone(),
        }))
    }

    /// From here until it is dropped or told that it is over, the statement of this session is ended
    /// with whoever waits for it.
    pub(super) fn ends_with_us(&self, session: &Session) -> EndOnDrop<N> {
        EndOnDrop {
            server: self.clone(),
            id: Some(session.id()),
        }
    }

    /// Whether a server that went on without its sidecar may still compute what a comparison before
    /// this start asked for.
    pub(crate) fn may_have_some_left(&self) -> bool {
        self.note.exists()
    }

    pub(crate) async fn end_what_is_left(self) {
        if self.end_comparing(None).await {
            let _ = std::fs::remove_file(&self.note);
        }
    }

    /// Whether the server said that there is none any more.
    async fn end_comparing(&self, only: Option<u64>) -> bool {
        for _ in 0..TRIES {
            let ended = async {
                let mut session = self.session().await.ok()?;
                session.end_comparing(only).await.ok()
            };
            if let Ok(Some(_)) = timeout(STEP_MAX, ended).await {
                return true;
            }
            tokio::time::sleep(STEP_MAX).await;
        }
        false
    }
}

impl<N: Net> Snapshot<N> {
    /// Reads it, while this is the epoch here.
    ///
    /// # Errors
    /// Why there is none, in words for people.
    pub(super) async fn checksum(
        mut self,
        context: &Context,
        epoch: Epoch,
        range: Option<&KeyRange>,
    ) -> Result<Content, String> {
        // Before anything is under way that it is to tell of.
        // Written only once, so that a stalled disk does not block the runtime at every range.
        if !self.server.note.exists() {
            std::fs::write(&self.server.note, "")
                .map_err(|error| format!("it cannot note what it does: {error}"))?;
        }
        let end = self.server.ends_with_us(&self.session);
        let read = async {
            match range {
                Some(range) => self.session.checksum_range(&self.table, range).await,
                None => self.session.checksum_table(&self.table).await.map(Some),
            }
        };
        let read = tokio::select! {
            biased;
            read = read => read,
            why = in_the_way(&mut self.watching, context, epoch) => return Err(why),
            () = tokio::time::sleep(self.longest) => {
                return Err(format!("it takes longer than {} s", self.longest.as_secs()));
            }
        };
        end.disarm();
        let rows = read.map_err(|error| chain(&error))?;
        let rows = rows.unwrap_or_else(|| Content::OTHER_KEY.to_owned());
        // The stopwords belong to the table's first range.
        if range.is_some_and(|range| !range.after.is_empty()) {
            return Ok(Content {
                rows,
                ..Content::default()
            });
        }
        let _only_reader = self.server.stop_words_lock.lock().await;
        // Not all versions say it, and then the rows are compared all the same.
        let stop_words = within(STEP_MAX, self.session.stop_words(&self.table)).await;
        Ok(Content {
            rows,
            stop_words: stop_words.ok().flatten().unwrap_or_default(),
        })
    }
}

/// Returns when a checksum must end, and says why.
async fn in_the_way(watching: &mut Session, context: &Context, epoch: Epoch) -> String {
    loop {
        tokio::time::sleep(LOOK).await;
        if context.applied_state().epoch != Some(epoch) {
            return "the primary changed".to_owned();
        }
        match within(STEP_MAX, watching.somebody_waits_for_a_table()).await {
            Ok(false) => {}
            Ok(true) => return "a statement waited for a table".to_owned(),
            Err(why) => return why,
        }
    }
}

pub(super) struct EndOnDrop<N: Net> {
    server: Access<N>,
    /// The id of the session; none when there is nothing to end.
    id: Option<u64>,
}

impl<N: Net> EndOnDrop<N> {
    pub(super) fn disarm(mut self) {
        self.id = None;
    }
}

impl<N: Net> Drop for EndOnDrop<N> {
    fn drop(&mut self) {
        let (Some(id), Ok(runtime)) = (self.id, tokio::runtime::Handle::try_current()) else {
            return;
        };
        let server = self.server.clone();
        runtime.spawn(async move {
            server.end_comparing(Some(id)).await;
        });
    }
}
