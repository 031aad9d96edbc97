//! A table at one moment of the log, on the primary and on its replicas.

use std::time::Duration;

use quorate_mysqld::{BaseTable, Session, TableName};
use quorate_net::Net;
use quorate_proxy::RoleWatch;
use quorate_types::{Epoch, NodeId, chain};
use quorate_wire::v1::{ChecksumTableReply, ChecksumTableRequest};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use super::snapshot::{Content, Snapshot};
use super::verdicts::{Outcome, Verdict};
use super::{HOLD_MAX, Verifier};

/// How much of it the lock may be waited for.
const LOCK_WAIT: Duration = Duration::from_millis(400);
/// How much of it remains when the last replica's answer is waited for.
const TO_LET_GO: Duration = Duration::from_millis(100);
/// A replica that has its snapshot, and what it sends next.
struct Ready {
    first: ChecksumTableReply,
    rest: tonic::Streaming<ChecksumTableReply>,
}

/// All sides of a table at one moment, and why some are missing.
struct Frozen<N: Net> {
    own: Snapshot<N>,
    others: Vec<(NodeId, Result<Ready, String>)>,
}

impl<N: Net> Verifier<N> {
    /// Compares one table with those of `nodes`.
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
            return not_compared("its engine has no snapshots");
        }
        let epoch = match self.serves() {
            Ok(epoch) => epoch,
            Err(why) => return not_compared(&why),
        };
        let frozen = match self.freeze(&table.name, nodes, epoch).await {
            Ok(Some(frozen)) => frozen,
            // It was dropped since the tables were listed.
            Ok(None) => return Vec::new(),
            Err(why) => return not_compared(&why),
        };
        let Frozen { own, others } = frozen;
        let own = match others.iter().any(|(_, ready)| ready.is_ok()) {
            true => own.checksum(&self.context, epoch).await,
            // Nothing to compare it with: nobody is told of it.
            false => Ok(Content::default()),
        };
        let own = match own {
            Ok(own) => own,
            Err(why) => return not_compared(&format!("on the primary {why}")),
        };
        let mut outcomes = Vec::new();
        for (node, ready) in others {
            let verdict = match ready {
                Ok(ready) => ready.verdict(&own, self.table_max()).await,
                Err(why) => Verdict::NotCompared(why),
            };
            outcomes.push(outcome(node, verdict));
        }
        outcomes
    }

    /// Snapshots of the table as it is at one moment, here and on the replicas. None if it is not
    /// there. Writes to it go on when this returns, and when it is dropped.
    async fn freeze(
        &self,
        table: &TableName,
        nodes: &[NodeId],
        epoch: Epoch,
    ) -> Result<Option<Frozen<N>>, String> {
        let mut locking = self.session().await?;
        let (session, watching) = (self.session().await?, self.session().await?);
        let mut serving = self.context.roles.serving();
        let until = Instant::now() + HOLD_MAX;
        let end = self.server.ends_with_us(&locking);
        let frozen = async {
            match timeout(LOCK_WAIT, locking.lock_table(table)).await {
                Ok(Ok(true)) => {}
                Ok(Ok(false)) => return Ok(None),
                Ok(Err(error)) => return Err(chain(&error)),
                Err(_) => return Err("a transaction holds it".to_owned()),
            }
            let frozen = self.snapshots(table, nodes, epoch, (session, watching), until);
            let frozen = frozen.await?;
            // A lock that could not be given back was perhaps not held any more.
            let unlocked = locking.unlock_table().await;
            unlocked.map_err(|error| format!("it was perhaps not held: {}", chain(&error)))?;
            Ok(frozen)
        };
        let frozen = tokio::select! {
            biased;
            // Whoever closes the gate may be about to end writes.
            _ = serving.wait_for(|serves| *serves != Some(epoch)) => {
                return Err("the primary changed".to_owned());
            }
            frozen = timeout_at(until, frozen) => frozen,
        };
        let frozen = frozen.map_err(|_| "the primary's server is too slow now".to_owned())??;
        end.disarm();
        match self.serves() {
            Ok(now) if now == epoch => Ok(frozen),
            _ => Err("the primary changed".to_owned()),
        }
    }

    /// The same, while the table is locked.
    async fn snapshots(
        &self,
        table: &TableName,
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
        };
        let asked = nodes.iter().map(|node| async {
            let ready = self.ask(*node, request.clone(), until - TO_LET_GO);
            (*node, ready.await)
        });
        let others = futures_util::future::join_all(asked).await;
        Ok(Some(Frozen { own, others }))
    }

    /// Returns when the replica has its snapshot.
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
            .ok_or("it is not known here")?;
        let ready = async {
            let mut rest = client.checksum_table(request).await?.into_inner();
            let first = rest.message().await?;
            let first = first.ok_or_else(|| Status::unavailable("it gave no answer"))?;
            Ok::<_, Status>(Ready { first, rest })
        };
        match timeout_at(until, ready).await {
            Ok(ready) => ready.map_err(|status| status.message().to_owned()),
            Err(_) => Err("it lags".to_owned()),
        }
    }
}

impl Ready {
    async fn verdict(mut self, own: &Content, longest: Duration) -> Verdict {
        if self.first.missing {
            return Verdict::of(own, &self.first);
        }
        match timeout(longest, self.rest.message()).await {
            Ok(Ok(Some(reply))) => Verdict::of(own, &reply),
            Ok(Ok(None)) => Verdict::NotCompared("it gave no answer".to_owned()),
            Ok(Err(status)) => Verdict::NotCompared(status.message().to_owned()),
            Err(_) => Verdict::NotCompared("it takes too long".to_owned()),
        }
    }
}
