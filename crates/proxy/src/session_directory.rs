//! Lists the server connections of each session on this node's ports, so that `KILL` can find them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use parking_lot::Mutex;
use quorate_types::NodeId;

/// One connection of a session to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionConnection {
    /// The id that the port has assigned to the session.
    pub session_id: u32,
    pub node: NodeId,
    /// The id that the server has assigned to the connection.
    pub connection_id: u32,
    pub user: String,
    pub is_busy: bool,
    /// Whether the client may have read `connection_id` through the read-only port.
    pub is_id_known: bool,
    /// The connection id that the client may have read before the session migrated.
    pub former_id: Option<u32>,
}

/// The id of a session, and the facts about it that change with every command.
#[derive(Debug, Default)]
pub(crate) struct SessionIdentity {
    pub(crate) id: u32,
    pub(crate) is_busy: AtomicBool,
    pub(crate) is_id_known: AtomicBool,
    /// Zero if there is none.
    pub(crate) former_id: AtomicU32,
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
type Entries = BTreeMap<ConnectionKey, (Arc<SessionIdentity>, String)>;

#[derive(Clone, Debug, Default)]
pub(crate) struct SessionDirectory(Arc<Mutex<Entries>>);

/// Keeps a connection listed until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionListing(SessionDirectory, ConnectionKey);

impl SessionDirectory {
    pub(crate) fn list(
        &self,
        session: &Arc<SessionIdentity>,
        user: &str,
        node: NodeId,
        connection_id: u32,
    ) -> ConnectionListing {
        let key = (session.id, node, connection_id);
        self.0
            .lock()
            .insert(key, (session.clone(), user.to_owned()));
        ConnectionListing(self.clone(), key)
    }

    /// Returns all connections of the sessions that have `id` as their own or former id, or as that of one of their
    /// connections.
    pub(crate) fn find(&self, id: u32) -> Vec<SessionConnection> {
        let entries = self.0.lock();
        let matches = entries.iter().filter(|(key, (session, _))| {
            key.0 == id || key.2 == id || session.former_id() == Some(id)
        });
        let sessions: Vec<u32> = matches.map(|(key, _)| key.0).collect();
        let found = entries.iter().filter(|(key, _)| sessions.contains(&key.0));
        found
            .map(
                |(&(session_id, node, connection_id), (session, user))| SessionConnection {
                    session_id,
                    node,
                    connection_id,
                    user: user.clone(),
                    is_busy: session.is_busy.load(Ordering::Relaxed),
                    is_id_known: session.is_id_known.load(Ordering::Relaxed),
                    former_id: session.former_id(),
                },
            )
            .collect()
    }
}

impl Drop for ConnectionListing {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
