//! The steps of an online schema change, as requests to the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_proxy::{OnlineAlterStep, OnlineAlterStepResult, OnlineSchemaChanges, SharedRequests};
use quorate_schema_change::CLIENT_SETTINGS;
use quorate_types::{NodeId, SchemaChangeSpec};
use quorate_wire::v1::{AlterRequest, CheckSizeReply, CheckSizeRequest};
use tonic::Code;

use crate::cluster::RemoteCluster;
use crate::link::RequestKind;

/// The node, and the schema, table, clauses and settings of a change.
type SizeCheckKey = (NodeId, [String; 3], BTreeMap<String, String>);

pub(crate) struct RemoteSchemaChanges {
    pub(crate) cluster: Arc<RemoteCluster>,
    pub(crate) allows_plain_alter: bool,
    pub(crate) size_checks: SharedRequests<SizeCheckKey, Option<CheckSizeReply>>,
}

impl RemoteSchemaChanges {
    /// This step needs no ticket.
    async fn check_size(&self, request: AlterRequest) -> Option<OnlineAlterStepResult> {
        let request = CheckSizeRequest {
            schema: request.schema,
            table: request.table,
            change: request.change,
            settings: request.settings,
        };
        let primary = self.cluster.view.borrow().primary?;
        let texts = [&request.schema, &request.table, &request.change].map(String::clone);
        let key = (
            primary,
            texts,
            request.settings.clone().into_iter().collect(),
        );
        let call = self
            .cluster
            .call(primary, RequestKind::TableSize, |mut node| async move {
                node.check_size(request).await
            });
        let reply = self.size_checks.get(key, call.map(Result::ok)).await?;
        Some(match reply.plain_reason {
            Some(reason) => OnlineAlterStepResult::PassThrough(reason),
            None if reply.must_wait => OnlineAlterStepResult::RetryLater,
            None => OnlineAlterStepResult::NextStep,
        })
    }

    async fn run_ticketed(&self, request: AlterRequest) -> Option<OnlineAlterStepResult> {
        for node in self.cluster.connected_nodes() {
            let request = request.clone();
            // Dropping the step cancels it, so that no change starts after its session has given up.
            let call = self.cluster.with_link(node, |link| async move {
                let (mut client, _permit) = link.reserve(RequestKind::SchemaChange).await?;
                let mut replies = client.alter(request).await?.into_inner();
                let reply = replies.message().await?;
                replies.trailers().await.map(|_| reply)
            });
            match call.await {
                // If this one has online schema changes turned off, or other internal passwords, another node may accept the ticket.
                Err(status)
                    if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {}
                reply => return OnlineAlterStepResult::from_proxy_reply(reply.ok()??),
            }
        }
        None
    }
}

impl OnlineSchemaChanges for RemoteSchemaChanges {
    fn relevant_settings(&self) -> &'static [&'static str] {
        &CLIENT_SETTINGS
    }

    fn allows_plain_alter(&self) -> bool {
        self.allows_plain_alter
    }

    /// Only a node can issue a ticket.
    fn new_ticket(&self) -> String {
        String::new()
    }

    fn run_step<'a>(
        &'a self,
        step: OnlineAlterStep,
        ticket: &'a str,
        alteration: &'a SchemaChangeSpec,
    ) -> BoxFuture<'a, Option<OnlineAlterStepResult>> {
        let request = step.to_request(ticket, alteration);
        match step {
            OnlineAlterStep::CheckSize => self.check_size(request).boxed(),
            _ => self.run_ticketed(request).boxed(),
        }
    }
}
