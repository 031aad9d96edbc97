//! Joins what the servers and the proxies report about the cluster's sessions.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use anyhow::Context;
use quorate_proxy::{STANDALONE, assigns_session_id};
use quorate_wire::v1::{ListSessionsReply, ProxiedConnection, ReportKillRequest, ServerSession};
use serde::{Serialize, Serializer};

/// A node, and the connection ID on its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionId {
    pub(super) node: u64,
    pub(super) connection: u32,
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.node, self.connection)
    }
}

impl FromStr for SessionId {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let parse = |(node, connection): (&str, &str)| {
            Some(Self {
                node: node.parse().ok()?,
                connection: connection.parse().ok()?,
            })
        };
        let id = text.split_once(':').and_then(parse);
        id.context("must be an ID from `quorate sessions`, such as 1:42")
    }
}

impl Serialize for SessionId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[derive(Debug, Serialize)]
pub(super) struct SchemaChange {
    pub(super) table: String,
    pub(super) queued: bool,
}

/// One connection to a server. The field names are those of `--json`.
#[derive(Debug, Serialize)]
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) machine: String,
    /// The machine of the proxy, if only that knows the client's address.
    pub(super) via: Option<String>,
    pub(super) user: String,
    pub(super) schema: String,
    pub(super) statement: Option<String>,
    pub(super) state: String,
    pub(super) duration_s: u64,
    pub(super) transaction_age_s: Option<u64>,
    pub(super) blocked_by: Vec<SessionId>,
    pub(super) blocks: usize,
    pub(super) pinned_by: Option<String>,
    pub(super) slowed_by_flow_control: bool,
    pub(super) waits_for_freshness: bool,
    pub(super) schema_change: Option<SchemaChange>,
    pub(super) internal: bool,
    /// The ID that its proxy has given the session, and the number of its current command.
    #[serde(skip)]
    proxied: Option<(u32, Option<u64>)>,
}

fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

impl Session {
    fn new(server: ServerSession, proxied: Option<ProxiedConnection>) -> Self {
        let id_of = |connection| SessionId {
            node: server.node,
            connection,
        };
        let ids = proxied
            .as_ref()
            .map(|it| (it.session_id, it.command_number));
        let proxied = proxied.unwrap_or_default();
        let change = proxied.schema_change;
        let claimed = non_empty(proxied.client_address).filter(|it| *it != server.machine);
        Self {
            id: id_of(server.connection_id),
            blocked_by: server.blocked_by.iter().copied().map(id_of).collect(),
            via: claimed.is_some().then(|| server.machine.clone()),
            machine: claimed.unwrap_or(server.machine),
            user: server.user,
            schema: server.schema,
            // During an online schema change, the server only sees the proxy's own queries.
            statement: match &change {
                Some(change) => Some(format!("ALTER TABLE {}", change.table)),
                None => non_empty(server.statement),
            },
            state: server.state,
            duration_s: change
                .as_ref()
                .map_or(server.duration_s, |it| it.duration_s),
            transaction_age_s: server.transaction_age_s,
            blocks: 0,
            pinned_by: non_empty(proxied.pinned_by),
            slowed_by_flow_control: server.is_paced,
            waits_for_freshness: proxied.waits_for_freshness,
            schema_change: change.map(|change| SchemaChange {
                table: change.table,
                queued: change.is_queued,
            }),
            internal: server.is_internal,
            proxied: ids,
        }
    }

    /// Returns how long its transaction or its statement has lasted, if it has either.
    pub(super) fn busy_s(&self) -> Option<u64> {
        let statement_s = self.statement.as_ref().map(|_| self.duration_s);
        statement_s.max(self.transaction_age_s)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.busy_s().is_none()
            && self.blocks == 0
            && !self.slowed_by_flow_control
            && !self.waits_for_freshness
    }

    /// Returns the command that its proxy must not repeat after a kill.
    pub(super) fn command(&self, only_query: bool) -> Option<ReportKillRequest> {
        let (session_id, command_number) = self.proxied?;
        Some(ReportKillRequest {
            session_id,
            command_number: command_number?,
            only_query,
        })
    }
}

pub(super) struct SessionList {
    /// Those that block the most others come first, and then those that have been busy for longest.
    pub(super) sessions: Vec<Session>,
    /// For each node or proxy whose part is missing, a sentence with the reason.
    pub(super) gaps: Vec<String>,
}

impl From<ListSessionsReply> for SessionList {
    fn from(reply: ListSessionsReply) -> Self {
        let proxied = reply.connections.into_iter();
        let mut proxied: BTreeMap<_, _> = proxied
            .map(|one| ((one.node, one.connection_id), one))
            .collect();
        let join = |server: ServerSession| {
            let found = proxied.remove(&(server.node, server.connection_id));
            Session::new(server, found)
        };
        let mut sessions: Vec<_> = reply.sessions.into_iter().map(join).collect();
        let mut blocks = BTreeMap::<SessionId, usize>::new();
        for blocker in sessions.iter().flat_map(|one| &one.blocked_by) {
            *blocks.entry(*blocker).or_default() += 1;
        }
        for session in &mut sessions {
            session.blocks = blocks.remove(&session.id).unwrap_or_default();
        }
        sessions.sort_by_key(|one| (Reverse((one.blocks, one.busy_s())), one.id));
        Self {
            sessions,
            gaps: reply.gaps,
        }
    }
}

impl SessionList {
    pub(super) fn find(&self, id: SessionId) -> anyhow::Result<&Session> {
        let found = self.sessions.iter().find(|one| one.id == id);
        found.with_context(|| {
            let gaps = String::from_iter(self.gaps.iter().map(|gap| format!("; {gap}")));
            format!("found no session {id}, so nothing was killed: it may have ended or moved to another server{gaps}")
        })
    }

    /// Returns all connections of a client's session. On the split port, it has one to a replica too.
    pub(super) fn connections_of<'l>(
        &'l self,
        target: &'l Session,
    ) -> impl Iterator<Item = SessionId> {
        // The standalone proxies choose their session IDs independently.
        let client = |one: &'l Session| {
            let id = one.proxied?.0;
            let proxy = one.via.as_ref().unwrap_or(&one.machine);
            Some((
                id,
                assigns_session_id(STANDALONE, id).then_some(proxy),
                &one.user,
            ))
        };
        let others = self.sessions.iter().filter(move |one| {
            one.id.node != target.id.node && client(one).is_some() && client(one) == client(target)
        });
        std::iter::once(target).chain(others).map(|one| one.id)
    }
}
