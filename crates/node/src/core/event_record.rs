//! Determines the status of the scheduled events from a record and the Raft log (protocol 4.1).

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{DatadirStateFile, EventHistory, EventRecord, Host, RecordedEvent};
use quorate_types::{GtidSet, LogIndex, LogReadError, NodeId};
use quorate_wire::v1::ScheduledEventsRequest;
use quorate_wire::v1::catalog_client::CatalogClient;
use tokio::time::timeout;

use crate::core::context::NodeContext;
use crate::core::log::scan_transactions;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Loads the record that came with the data directory. Without a readable one, the status of its events is unknown.
pub(super) fn load_initial(context: &NodeContext, host: &impl Host) {
    let text = host.read_state_file(DatadirStateFile::ScheduledEvents);
    let record = text
        .ok()
        .flatten()
        .and_then(|text| serde_json::from_str(&text).ok());
    context.shared.initial_event_record.send_replace(record);
}

/// Returns the transactions that this node's record covers.
pub(crate) fn position(context: &NodeContext) -> Option<GtidSet> {
    let record = context.shared.event_record.borrow();
    let record = record
        .as_ref()
        .filter(|_| context.config.mysqld.enable_events)?;
    record.executed.parse().ok()
}

/// Returns `None` if `node` is unreachable or has no record.
pub(crate) async fn fetch(context: &NodeContext, node: NodeId) -> Option<EventRecord> {
    let mut client = CatalogClient::new(context.clients.channel(node)?);
    let reply = timeout(
        REQUEST_TIMEOUT,
        client.scheduled_events(ScheduledEventsRequest {}),
    );
    let reply = reply.await.ok()?.ok()?.into_inner();
    let events = reply.events.into_iter().map(|event| RecordedEvent {
        schema: event.schema,
        name: event.name,
        is_enabled: event.is_enabled,
        is_unknown: event.is_unknown,
    });
    Some(EventRecord {
        executed: reply.executed,
        events: events.collect(),
        last_commit_s: reply.last_commit_s,
    })
}

/// Returns the status after all transactions that are accepted now, and those transactions.
pub(crate) async fn current_history(
    context: &NodeContext,
) -> Result<(EventHistory, Arc<GtidSet>), LogReadError> {
    let state = context.applied_state();
    let history = history_until(context, state.index()).await?;
    Ok((history, state.accepted.clone()))
}

/// Returns the status after the log entry `last`. It knows no event if no node has a record that the log continues.
pub(crate) async fn history_until(
    context: &NodeContext,
    last: LogIndex,
) -> Result<EventHistory, LogReadError> {
    let shared = &context.shared;
    let local =
        [&shared.event_record, &shared.initial_event_record].map(|record| record.borrow().clone());
    for record in local.iter().flatten() {
        if let Some(history) = continue_record(context, record, last).await? {
            return Ok(history);
        }
    }
    // This node may have been away during a purge. A new cluster has no record yet, but its complete log.
    let peers = context.address_book.nodes().into_iter();
    let records = futures_util::future::join_all(peers.map(|peer| fetch(context, peer))).await;
    for record in records
        .into_iter()
        .flatten()
        .chain([EventRecord::default()])
    {
        if let Some(history) = continue_record(context, &record, last).await? {
            return Ok(history);
        }
    }
    Ok(EventHistory::default())
}

/// Returns `None` if the log since `record` is gone, or if the record is from before a restore.
async fn continue_record(
    context: &NodeContext,
    record: &EventRecord,
    last: LogIndex,
) -> Result<Option<EventHistory>, LogReadError> {
    let executed = record.executed.parse::<GtidSet>().ok();
    let Some(executed) = executed.filter(|set| context.accepted().contains_set(set)) else {
        return Ok(None);
    };
    let mut history = EventHistory::default();
    history.include(record);
    let scan = async {
        let next = context.consensus().accepted_log().seek(&executed).await?;
        let apply = |gtid, events: &[u8]| {
            if !executed.contains(gtid) {
                history.apply(events);
            }
        };
        scan_transactions(&context.raft, next, last, apply).await
    };
    match scan.await {
        Ok(()) => Ok(Some(history)),
        Err(LogReadError::Purged { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
