//! Compares one table by taking snapshots at the same log position on the primary and the replicas,
//! and computing their checksums.

use std::time::Duration;

use quorate_mysqld::{BaseTable, KeyRange, Session, TableName};
use quorate_net::Net;
use quorate_proxy::RoleWatch;
use quorate_types::{Epoch, NodeId, chain};
use quorate_wire::v1::{self, ChecksumTableReply, ChecksumTableRequest};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use super::snapshot::{Content, Snapshot};
use super::verdicts::{Outcome, Verdict};
use super::{HOLD_MAX, Verifier};

/// The time limit for all servers to take their snapshots when no lock is used. A replica waits up
/// to [`HOLD_MAX`] for its applier.
const UNLOCKED_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limits for the table lock that gives all servers the same snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteLock {
    /// How long to wait for open transactions. New writers queue behind the request meanwhile.
    wait_max: Duration,
    /// When to stop waiting for replicas, measured from the lock request.
    replicas_max: Duration,
    /// How long writers may be blocked in total.
    total_max: Duration,
}

impl WriteLock {
    const FOREGROUND: Self = Self {
        wait_max: Duration::from_millis(400),
        replicas_max: Duration::from_millis(800),
        total_max: HOLD_MAX,
    };
    pub(super) const BACKGROUND: Self = Self {
        wait_max: Duration::from_millis(100),
        replicas_max: Duration::from_millis(200),
        total_max: Duration::from_millis(250),
    };
}

/// The rows of a table to checksum, and whether to block writes while the snapshots are taken.
#[derive(Clone, Debug)]
pub(super) struct ReadScope {
    /// The key range to read. `None` reads the entire table, which older nodes support too.
    pub(super) range: Option<KeyRange>,
    /// Without a lock, a replica's snapshot may include later writes than the primary's.
    pub(super) lock: Option<WriteLock>,
}

/// The checksums of a table on the primary and on the replicas.
pub(super) struct TableChecksums {
    /// The primary's checksum. Empty if no replica took a snapshot.
    pub(super) own: Content,
    pub(super) replicas: Vec<(NodeId, Result<ChecksumTableReply, String>)>,
    /// How long the primary waited for the replicas' snapshots.
    pub(super) replica_wait: Duration,
    /// How long the primary took to read its rows.
    pub(super) read_time: Duration,
}

/// A replica that has taken its snapshot: its first reply, and the stream on which the checksum
/// will follow.
struct Ready {
    first: ChecksumTableReply,
    rest: tonic::Streaming<ChecksumTableReply>,
}

/// The snapshots of one table on the primary and on the replicas, with an error for each replica
/// that has none.
struct Frozen<N: Net> {
    own: Snapshot<N>,
    others: Vec<(NodeId, Result<Ready, String>)>,
    replica_wait: Duration,
}

impl<N: Net> Verifier<N> {
    /// Compares one table on the primary with the same table on `nodes`. Returns no results if the
    /// table was dropped.
    pub(super) async fn table(&self, table: &BaseTable, nodes: &[NodeId]) -> Vec<Outcome> {
        let outcome = |node: NodeId, verdict| Outcome {
            node,
            table: table.name.to_string(),
            verdict,
        };
        let not_compared = |why: &str| {
            let verdict = || Verdict::NotCompared(why.to_owned());
            let nodes = nodes.iter();
            nodes.map(|node| outcome(*node, verdict())).collect()
        };
        if nodes.is_empty() {
            return Vec::new();
        }
        if !table.has_snapshots() {
            return not_compared("the table's storage engine does not support consistent snapshots");
        }
        let scope = ReadScope {
            range: None,
            lock: Some(WriteLock::FOREGROUND),
        };
        let read = match self.read_table(&table.name, nodes, &scope).await {
            Ok(Some(read)) => read,
            // The table was dropped after the tables were listed.
            Ok(None) => return Vec::new(),
            Err(why) => return not_compared(&why),
        };
        let verdict = |reply| match reply {
            Ok(reply) => Verdict::of(&read.own, &reply),
            Err(why) => Verdict::NotCompared(why),
        };
        let replies = read.replicas.into_iter();
        replies
            .map(|(node, reply)| outcome(node, verdict(reply)))
            .collect()
    }

    /// Computes the checksums on the primary and on `nodes`. Returns `None` if the primary has no such table.
    pub(super) async fn read_table(
        &self,
        table: &TableName,
        nodes: &[NodeId],
        scope: &ReadScope,
    ) -> Result<Option<TableChecksums>, String> {
        let epoch = self.serves()?;
        let frozen = match scope.lock {
            Some(lock) => self.freeze((table, scope), nodes, epoch, lock).await?,
            None => {
                let sessions = (self.session().await?, self.session().await?);
                let until = Instant::now() + UNLOCKED_SNAPSHOT_TIMEOUT;
                let frozen = self.snapshots((table, scope), nodes, epoch, sessions, until);
                let frozen = timeout_at(until + HOLD_MAX, frozen).await;
                frozen.map_err(|_| "timed out taking a snapshot on the primary".to_owned())??
            }
        };
        let Some(frozen) = frozen else {
            return Ok(None);
        };
        let began = Instant::now();
        let own = match frozen.others.iter().any(|(_, ready)| ready.is_ok()) {
            true => {
                frozen
                    .own
                    .checksum(&self.context, epoch, scope.range.as_ref())
                    .await
            }
            // No replica has a snapshot, so skip the read. This placeholder is never reported.
            false => Ok(Content::default()),
        };
        let own = own.map_err(|why| format!("the primary could not compute its checksum: {why}"))?;
        let read_time = began.elapsed();
        let mut replicas = Vec::new();
        for (node, ready) in frozen.others {
            let reply = match ready {
                Ok(ready) => ready.result(self.table_max()).await,
                Err(why) => Err(why),
            };
            replicas.push((node, reply));
        }
        Ok(Some(TableChecksums {
            own,
            replicas,
            replica_wait: frozen.replica_wait,
            read_time,
        }))
    }

    /// Blocks writes to the table while the primary and the replicas take their snapshots. Returns
    /// `None` if the table does not exist. Writes resume when the future completes or is dropped.
    async fn freeze(
        &self,
        (table, scope): (&TableName, &ReadScope),
        nodes: &[NodeId],
        epoch: Epoch,
        lock: WriteLock,
    ) -> Result<Option<Frozen<N>>, String> {
        let mut locking = self.session().await?;
        let sessions = (self.session().await?, self.session().await?);
        let mut serving = self.context.roles.serving();
        let began = Instant::now();
        let until = began + lock.total_max;
        let end = self.server.ends_with_us(&locking);
        let frozen = async {
            match timeout(lock.wait_max, locking.lock_table(table)).await {
                Ok(Ok(true)) => {}
                Ok(Ok(false)) => return Ok(None),
                Ok(Err(error)) => return Err(chain(&error)),
                Err(_) => return Err("timed out waiting for a transaction that holds the table".to_owned()),
            }
            let replicas_until = began + lock.replicas_max;
            let frozen = self.snapshots((table, scope), nodes, epoch, sessions, replicas_until);
            let frozen = frozen.await?;
            // If unlocking fails, the lock may have been lost before the snapshots were taken.
            let unlocked = locking.unlock_table().await;
            unlocked.map_err(|error| format!("the table lock may have been lost early: {}", chain(&error)))?;
            Ok(frozen)
        };
        let frozen = tokio::select! {
            biased;
            // Release the lock as soon as the gate closes, because a demotion may be about to make
            // mysqld read-only.
            _ = serving.wait_for(|serves| *serves != Some(epoch)) => {
                return Err("the primary changed during the comparison".to_owned());
            }
            frozen = timeout_at(until, frozen) => frozen,
        };
        let frozen = frozen.map_err(|_| "the primary's mysqld did not take its snapshot within the \
             time limit".to_owned())??;
        end.disarm();
        match self.serves() {
            Ok(now) if now == epoch => Ok(frozen),
            _ => Err("the primary changed during the comparison".to_owned()),
        }
    }

    /// Takes a snapshot on the primary, then asks each replica for a snapshot that includes the
    /// same transactions. Waits for the replicas up to the deadline `until`.
    async fn snapshots(
        &self,
        (table, scope): (&TableName, &ReadScope),
        nodes: &[NodeId],
        epoch: Epoch,
        (session, mut watching): (Session, Session),
        until: Instant,
    ) -> Result<Option<Frozen<N>>, String> {
        let identity = watching.identity().await.map_err(|error| chain(&error))?;
        let own = self
            .server
            .snapshot(session, watching, table, self.table_max());
        let Some(mut own) = own.await.map_err(|error| chain(&error))? else {
            return Ok(None);
        };
        let executed = own.session.gtid_executed().await;
        let request = ChecksumTableRequest {
            schema: table.schema.clone(),
            table: table.table.clone(),
            executed_gtid_set: executed.map_err(|error| chain(&error))?.to_wire().into(),
            epoch: Some(epoch.into()),
            server_version: identity.version_text,
            range: scope.range.clone().map(|range| v1::KeyRange {
                after: range.after,
                up_to: range.up_to,
            }),
        };
        let began = Instant::now();
        let asked = nodes.iter().map(|node| async {
            let ready = self.ask(*node, request.clone(), until);
            (*node, ready.await)
        });
        let others = futures_util::future::join_all(asked).await;
        Ok(Some(Frozen {
            own,
            others,
            replica_wait: began.elapsed(),
        }))
    }

    /// Sends the checksum request to a replica, and waits until the replica has taken its snapshot.
    async fn ask(
        &self,
        node: NodeId,
        request: ChecksumTableRequest,
        until: Instant,
    ) -> Result<Ready, String> {
        let mut client = self
            .context
            .clients
            .of(node)
            .ok_or("the primary does not know the node's address")?;
        let needs_range = request.range.is_some();
        let ready = async {
            let mut rest = client.checksum_table(request).await?.into_inner();
            let first = rest.message().await?;
            let first = first.ok_or_else(|| Status::unavailable("the node did not respond"))?;
            if needs_range && !first.supports_range {
                return Err(Status::unimplemented(
                    "the node is too old to compare key ranges",
                ));
            }
            Ok::<_, Status>(Ready { first, rest })
        };
        match timeout_at(until, ready).await {
            Ok(ready) => ready.map_err(|status| status.message().to_owned()),
            Err(_) => Err("the replica is lagging, and did not take its snapshot in time".to_owned()),
        }
    }
}

impl Ready {
    /// Waits for the reply with the checksum. Returns the first reply instead if the replica does
    /// not have the table.
    async fn result(mut self, longest: Duration) -> Result<ChecksumTableReply, String> {
        if self.first.missing {
            return Ok(self.first);
        }
        match timeout(longest, self.rest.message()).await {
            Ok(Ok(Some(reply))) => Ok(reply),
            Ok(Ok(None)) => Err("the node did not respond".to_owned()),
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err("the comparison timed out".to_owned()),
        }
    }
}
