//! Postpones a cutover while a client of a replica is reading a parent or a child of the altered table.
//!
//! The cutover's statements lock these tables exclusively on every server. On a replica they would wait for that client,
//! stall replication, and finally have it killed.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_mysqld::{AdminSession, AdminSessionError};
use quorate_types::{NodeId, Role};
use quorate_wire::v1::AlterRequest;
use quorate_wire::v1::alter_reply::Answer;
use quorate_wire::v1::alter_request::Step;
use quorate_wire::v1::statements_client::StatementsClient;
use tokio::time::{sleep, timeout};

use crate::host::SchemaChangeHost;
use crate::sql::ShadowTableCopy;

/// After this long, the cutover proceeds, because overlapping reports may never leave the tables free.
pub(super) const READER_WAIT_MAX: Duration = Duration::from_secs(600);
/// A lock that is released within this time causes no noticeable lag.
const BRIEF_LOCK: Duration = Duration::from_millis(500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Describes a client of the local server that keeps one of `tables` locked.
pub(super) async fn find_local_reader(
    session: &mut AdminSession,
    tables: &[String],
) -> Result<Option<String>, AdminSessionError> {
    let before = session.table_readers(tables).await?;
    if before.is_empty() {
        return Ok(None);
    }
    sleep(BRIEF_LOCK).await;
    let mut after = session.table_readers(tables).await?.into_iter();
    Ok(after.find(|reader| before.contains(reader)).map(|reader| {
        let (id, user, table) = (reader.connection_id, reader.user, reader.table);
        format!("connection {id} of {user}, which is reading the related table {table}")
    }))
}

/// Describes a client of any replica that is in the way of the cutover. Ignores nodes that do not respond.
pub(super) async fn find_replica_reader(
    host: &dyn SchemaChangeHost,
    copy: &ShadowTableCopy,
) -> Option<String> {
    let tables = copy.related_tables();
    let request = AlterRequest {
        step: Step::FindReader.into(),
        locked_tables: tables
            .map(|name| format!("{}.{}", name.schema, name.table))
            .collect(),
        ..AlterRequest::default()
    };
    if request.locked_tables.is_empty() {
        return None;
    }
    let view = host.cluster_view();
    let replicas = view
        .nodes
        .iter()
        .filter(|(_, node)| node.role == Role::Replica && !node.placement.is_reporting);
    let replies = replicas.map(|(id, _)| ask(host, *id, request.clone()));
    join_all(replies).await.into_iter().flatten().next()
}

async fn ask(host: &dyn SchemaChangeHost, node: NodeId, request: AlterRequest) -> Option<String> {
    let mut client = StatementsClient::new(host.channel_to(node)?);
    let reply = timeout(RESPONSE_TIMEOUT, client.alter(request)).await;
    let reply = reply.ok()?.ok()?.into_inner();
    (reply.answer() == Answer::Later).then(|| format!("{} on node {node}", reply.message))
}
