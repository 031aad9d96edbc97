//! Takes a consistent snapshot of one table on this node's mysqld, and computes its checksum.
//!
//! mysqld keeps running a checksum query after its client has gone away, and DDL on the table waits
//! for that query; on a replica, that blocks the applier. The query is therefore killed when its
//! caller stops waiting, and whenever any statement waits for a table lock.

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

/// The interval at which a running checksum checks whether it must be aborted, for example because
/// it blocks another statement.
const LOOK: Duration = Duration::from_millis(200);
/// The maximum number of attempts to kill an abandoned checksum query, with a pause of [`STEP_MAX`]
/// between them.
const TRIES: u32 = 60;

/// A summary of a table's content that is compared between servers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    /// The row count and the checksum of the rows, as text.
    pub(crate) rows: String,
    /// Identifies the stopwords of the table's full-text indexes. Empty if it has no such index, or
    /// if the stopwords are unknown.
    pub(crate) stop_words: String,
}

impl Content {
    /// The value of `rows` when the requested key range does not match the table's primary key. It
    /// is sent to other nodes and compared as a checksum, so the text must not change.
    pub(super) const OTHER_KEY: &str = "rows with another primary key";
    const NO_TABLE: &str = "no table";

    /// Extracts the digest from a replica's reply. Returns `None` if the reply contains no result.
    pub(super) fn of_reply(reply: ChecksumTableReply) -> Option<Self> {
        let rows = match reply.missing {
            true => Self::NO_TABLE.to_owned(),
            false => reply.checksum,
        };
        let stop_words = reply.stop_words;
        (!rows.is_empty()).then_some(Self { rows, stop_words })
    }

    /// Returns whether two servers have the same content. Stopwords count only if both servers
    /// reported them.
    pub(super) fn matches(&self, other: &Self) -> bool {
        let (own, theirs) = (&self.stop_words, &other.stop_words);
        self.rows == other.rows && (own.is_empty() || theirs.is_empty() || own == theirs)
    }
}

/// Opens the sessions for consistency checks on this node's mysqld, and kills abandoned ones.
#[derive(Clone)]
pub(crate) struct Access<N> {
    pub(crate) net: N,
    pub(crate) logins: Logins,
    /// A file whose existence means that checksum queries may be running on mysqld, even after a
    /// restart of the node.
    pub(crate) note: PathBuf,
    /// Serializes reads of stopwords, which go through a global variable of the server.
    pub(crate) stop_words_lock: Arc<Mutex<()>>,
}

/// An open snapshot of one table. If it is dropped while its checksum is being computed, the query
/// is killed on mysqld.
pub(super) struct Snapshot<N: Net> {
    table: TableName,
    pub(super) session: Session,
    /// A second session, which detects whether the snapshot blocks other statements.
    watching: Session,
    /// The time limit for computing the checksum.
    longest: Duration,
    server: Access<N>,
}

impl<N: Net> Access<N> {
    pub(super) async fn session(&self) -> Result<Session, ServerError> {
        self.logins.control(&self.net).await
    }

    /// Opens a snapshot of `table`, or returns `None` if the table does not exist. DDL on the table
    /// waits until the snapshot has been read or dropped.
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

    /// Returns a guard that, unless it is disarmed, kills the comparison running in `session` when
    /// it is dropped.
    pub(super) fn ends_with_us(&self, session: &Session) -> EndOnDrop<N> {
        EndOnDrop {
            server: self.clone(),
            id: Some(session.id()),
        }
    }

    /// Returns whether mysqld may still be running checksum queries that a previous process of this
    /// node started.
    pub(crate) fn may_have_some_left(&self) -> bool {
        self.note.exists()
    }

    /// Kills the comparisons that a previous process of this node left running on mysqld.
    pub(crate) async fn end_what_is_left(self) {
        if self.end_comparing(None).await {
            let _ = std::fs::remove_file(&self.note);
        }
    }

    /// Kills the comparison in the session `only`, or all comparisons, with retries. Returns
    /// whether mysqld confirmed that.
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
    /// Computes the checksum of `range`, or of the whole table. Aborts if this node leaves `epoch`.
    ///
    /// # Errors
    /// Returns a message for the user that explains why there is no checksum.
    pub(super) async fn checksum(
        mut self,
        context: &Context,
        epoch: Epoch,
        range: Option<&KeyRange>,
    ) -> Result<Content, String> {
        // Create the flag file before the query starts. It is written only once, so that a stalled
        // disk does not block the runtime at every range.
        if !self.server.note.exists() {
            std::fs::write(&self.server.note, "")
                .map_err(|error| format!("failed to create the file that records running \
                     comparisons: {error}"))?;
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
                return Err(format!("reading the table took longer than {} s (verify.table_max_s)", self.longest.as_secs()));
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
        // Not all MySQL versions report stopwords. The rows are compared regardless.
        let stop_words = within(STEP_MAX, self.session.stop_words(&self.table)).await;
        Ok(Content {
            rows,
            stop_words: stop_words.ok().flatten().unwrap_or_default(),
        })
    }
}

/// Waits until a running checksum must be aborted, and returns the reason.
async fn in_the_way(watching: &mut Session, context: &Context, epoch: Epoch) -> String {
    loop {
        tokio::time::sleep(LOOK).await;
        if context.applied_state().epoch != Some(epoch) {
            return "the primary changed during the comparison".to_owned();
        }
        match within(STEP_MAX, watching.somebody_waits_for_a_table()).await {
            Ok(false) => {}
            Ok(true) => return "the comparison was aborted because another statement was waiting \
                 for a table lock".to_owned(),
            Err(why) => return why,
        }
    }
}

/// A guard that kills a comparison's session on mysqld when it is dropped.
pub(super) struct EndOnDrop<N: Net> {
    server: Access<N>,
    /// The id of the session to kill, or `None` once the guard is disarmed.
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
