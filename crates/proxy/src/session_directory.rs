//! Lists the server connections of each session on this node's ports, so that `KILL` and `quorate sessions` can find them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_types::{Epoch, NodeId};
use quorate_wire::v1::{ProxiedConnection, SchemaChangeWait};
use tokio::time::Instant;

use crate::cancellation::{CancelledCommand, CommandStatus};

/// One connection of a session to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionConnection {
    /// The id that the port has assigned to the session.
    pub session_id: u32,
    pub node: NodeId,
    /// The id that the server has assigned to the connection.
    pub connection_id: u32,
    pub user: String,
    /// The number of the command whose response the client is waiting for, if any. Older nodes report any as 0.
    pub command_number: Option<u64>,
    /// Whether the client may have read `connection_id` through the read-only port.
    pub is_id_known: bool,
    /// The connection id that the client may have read before the session migrated.
    pub former_id: Option<u32>,
}

/// The id of a session, and the facts about it that change with every command.
#[derive(Debug, Default)]
pub(crate) struct SessionIdentity {
    pub(crate) id: u32,
    pub(crate) command: CommandStatus,
    pub(crate) is_id_known: AtomicBool,
    /// Zero if there is none.
    pub(crate) former_id: AtomicU32,
    /// Has more than one strong reference while the session waits for a replica to catch up.
    pub(crate) freshness_waits: Weak<()>,
    pub(crate) notes: Mutex<SessionNotes>,
}

/// The facts about a session that only operators need.
#[derive(Debug, Default)]
pub(crate) struct SessionNotes {
    /// `None` for a client on this machine.
    pub(crate) client_address: Option<IpAddr>,
    pub(crate) pinned_by: Option<&'static str>,
    /// Whether its password was not cached at its login.
    pub(crate) needs_password: bool,
    /// The table of the online schema change for which it waits, and since when.
    pub(crate) schema_change: Option<(String, Instant)>,
    /// Whether that change waits for another.
    pub(crate) is_queued: bool,
}

impl SessionIdentity {
    pub(crate) fn set_former_id(&self, id: u32) {
        self.former_id.store(id, Ordering::Relaxed);
    }

    fn former_id(&self) -> Option<u32> {
        Some(self.former_id.load(Ordering::Relaxed)).filter(|id| *id != 0)
    }
}

/// A session id, the node of a server, and that server's connection id.
type ConnectionKey = (u32, NodeId, u32);
type Entries = BTreeMap<ConnectionKey, Entry>;

#[derive(Debug)]
struct Entry {
    session: Arc<SessionIdentity>,
    user: String,
    /// The epoch in which the server is the primary, if the session uses it as such.
    epoch: Option<Epoch>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct SessionDirectory(Arc<Mutex<Entries>>);

/// Keeps a connection listed until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionListing(SessionDirectory, ConnectionKey);

/// The sessions that a `KILL` may refer to. They send no delayed command until this is dropped.
#[derive(Debug)]
pub(crate) struct UnansweredKill(Vec<Arc<SessionIdentity>>);

/// Returns the connections that have `id` as their own id, or as the id or the former id of their session.
fn matching(entries: &Entries, id: u32) -> impl Iterator<Item = &Entry> {
    let matches = entries.iter().filter(move |(key, entry)| {
        key.0 == id || key.2 == id || entry.session.former_id() == Some(id)
    });
    matches.map(|(_, entry)| entry)
}

fn of_session(entries: &Entries, id: u32) -> impl Iterator<Item = &Entry> {
    let connections = entries.range((id, NodeId(0), 0)..=(id, NodeId(u64::MAX), u32::MAX));
    connections.map(|(_, entry)| entry)
}

impl SessionDirectory {
    pub(crate) fn list(
        &self,
        session: &Arc<SessionIdentity>,
        user: &str,
        node: NodeId,
        epoch: Option<Epoch>,
        connection_id: u32,
    ) -> ConnectionListing {
        let key = (session.id, node, connection_id);
        let entry = Entry {
            session: session.clone(),
            user: user.to_owned(),
            epoch,
        };
        self.0.lock().insert(key, entry);
        ConnectionListing(self.clone(), key)
    }

    /// Returns all connections of the sessions that have `id` as their own or former id, or as that of one of their
    /// connections.
    pub(crate) fn find(&self, id: u32) -> Vec<SessionConnection> {
        let entries = self.0.lock();
        let sessions: Vec<u32> = matching(&entries, id).map(|one| one.session.id).collect();
        let found = entries.iter().filter(|(key, _)| sessions.contains(&key.0));
        found
            .map(
                |(&(session_id, node, connection_id), entry)| SessionConnection {
                    session_id,
                    node,
                    connection_id,
                    user: entry.user.clone(),
                    command_number: entry.session.command.number(),
                    is_id_known: entry.session.is_id_known.load(Ordering::Relaxed),
                    former_id: entry.session.former_id(),
                },
            )
            .collect()
    }

    /// Describes every connection. `has_password` returns whether a user's password is cached.
    pub(crate) fn describe(&self, has_password: impl Fn(&str) -> bool) -> Vec<ProxiedConnection> {
        let describe = |(&(session_id, node, connection_id), entry): (&ConnectionKey, &Entry)| {
            let (session, notes) = (&entry.session, entry.session.notes.lock());
            let is_password_unknown = notes.needs_password && !has_password(&entry.user);
            let pinned_by = notes
                .pinned_by
                .or(is_password_unknown.then_some("an unknown password"));
            let change = notes.schema_change.as_ref();
            ProxiedConnection {
                node: node.0,
                connection_id,
                session_id,
                command_number: session.command.number(),
                client_address: notes
                    .client_address
                    .map(|it| it.to_string())
                    .unwrap_or_default(),
                pinned_by: pinned_by.unwrap_or_default().to_owned(),
                waits_for_freshness: entry.epoch.is_none()
                    && session.freshness_waits.strong_count() > 1,
                schema_change: change.map(|(table, since)| SchemaChangeWait {
                    table: table.clone(),
                    is_queued: notes.is_queued,
                    duration_s: since.elapsed().as_secs(),
                }),
            }
        };
        self.0.lock().iter().map(describe).collect()
    }

    /// Announces a `KILL` of `id` to the sessions that it may refer to.
    pub(crate) fn begin_kill(&self, id: u32) -> UnansweredKill {
        let entries = self.0.lock();
        let sessions = matching(&entries, id).map(|one| one.session.clone());
        UnansweredKill(sessions.inspect(|one| one.command.begin_kill()).collect())
    }

    /// Returns `false` if the session is not on this proxy.
    pub(crate) fn cancel(&self, command: CancelledCommand) -> bool {
        let entries = self.0.lock();
        let found = of_session(&entries, command.session_id).next();
        let cancel = |one: &Entry| {
            one.session
                .command
                .cancel(command.command_number, command.cancellation)
        };
        found.map(cancel).is_some()
    }

    /// Returns whether a session has a command, and has yet to leave the primary of an epoch before `epoch`.
    pub(crate) fn is_migrating_to(&self, session_id: u32, epoch: Epoch) -> bool {
        of_session(&self.0.lock(), session_id).any(|one| {
            one.epoch.is_some_and(|own| own < epoch) && one.session.command.number().is_some()
        })
    }
}

impl Drop for UnansweredKill {
    fn drop(&mut self) {
        self.0.iter().for_each(|one| one.command.end_kill());
    }
}

impl Drop for ConnectionListing {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
