//! Both sides of the `Catalog` service, through which other nodes learn about the objects on the
//! primary.

use std::sync::Arc;
use std::time::Duration;

use quorate_mysqld::{ServerConfiguration, StoredProgramNames};
use quorate_sql::ExpressionSetting;
use quorate_types::NodeId;
use quorate_wire::v1::catalog_client::CatalogClient;
use quorate_wire::v1::catalog_server::Catalog;
use quorate_wire::v1::{
    ConfigurationReply, ConfigurationRequest, ScheduledEventStatus, ScheduledEventsReply,
    ScheduledEventsRequest, Setting, SettingReader, StoredProgramList, StoredProgramsReply,
    StoredProgramsRequest,
};
use tonic::{Request, Response, Status};

use crate::core::context::NodeContext;
use crate::core::shared_state::stored_programs::ProgramListing;
use crate::feature_state::FeatureState;
use crate::rpc::{RpcResult, require_node_caller};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct CatalogService {
    pub(crate) context: Arc<NodeContext>,
}

#[tonic::async_trait]
impl Catalog for CatalogService {
    async fn configuration(
        &self,
        request: Request<ConfigurationRequest>,
    ) -> RpcResult<ConfigurationReply> {
        require_node_caller(request)?;
        let own = FeatureState::of(&self.context)
            .configuration
            .borrow()
            .clone();
        let own = own
            .ok_or_else(|| Status::not_found("the node has not read its server's configuration"))?;
        let settings = own.settings.into_iter();
        Ok(Response::new(ConfigurationReply {
            extensions: own.extensions.into_iter().collect(),
            settings: settings
                .map(|(name, value)| Setting { name, value })
                .collect(),
            customized: own.customized.into_iter().collect(),
        }))
    }

    async fn scheduled_events(
        &self,
        request: Request<ScheduledEventsRequest>,
    ) -> RpcResult<ScheduledEventsReply> {
        require_node_caller(request)?;
        let record = self.context.shared.event_record.borrow().clone();
        let record =
            record.ok_or_else(|| Status::unavailable("the node has no record of the events"))?;
        let events = record.events.into_iter().map(|event| ScheduledEventStatus {
            schema: event.schema,
            name: event.name,
            is_enabled: event.is_enabled,
            is_unknown: event.is_unknown,
        });
        Ok(Response::new(ScheduledEventsReply {
            executed: record.executed,
            last_commit_s: record.last_commit_s,
            events: events.collect(),
        }))
    }

    async fn stored_programs(
        &self,
        request: Request<StoredProgramsRequest>,
    ) -> RpcResult<StoredProgramsReply> {
        let known = require_node_caller(request)?.version;
        let programs = &self.context.serving.views.programs;
        // Read first, so that the list is never older than its version.
        let version = programs.version();
        if known == Some(version) {
            return Ok(Response::new(StoredProgramsReply {
                version,
                list: None,
            }));
        }
        let listing = programs.current();
        let ProgramListing { names, pending_ddl } =
            listing.ok_or_else(|| Status::unavailable("the node has not listed them"))?;
        let list = Some(StoredProgramList {
            all: names.all,
            procedures: names.procedures,
            untracked: names.untracked,
            insert_id_readers: names.insert_id_readers,
            connection_id_readers: names.connection_id_readers,
            pending_ddl: pending_ddl.into_iter().map(Into::into).collect(),
            setting_readers: programs.subscribe().borrow().setting_readers.to_wire(),
        });
        Ok(Response::new(StoredProgramsReply { version, list }))
    }
}

/// Returns the version of a node's list of stored programs, and the list unless that is `version`.
pub(crate) async fn stored_programs_of(
    context: &NodeContext,
    node: NodeId,
    version: Option<u64>,
) -> Result<(u64, Option<ProgramListing>), Status> {
    let mut client = CatalogClient::new(context.clients.channel(node).ok_or_else(unknown_address)?);
    let reply = within_timeout(client.stored_programs(StoredProgramsRequest { version })).await?;
    let listing = reply.list.map(|list| ProgramListing {
        names: StoredProgramNames {
            all: list.all,
            procedures: list.procedures,
            untracked: list.untracked,
            insert_id_readers: list.insert_id_readers,
            connection_id_readers: list.connection_id_readers,
            setting_readers: list
                .setting_readers
                .iter()
                .filter_map(setting_reader)
                .collect(),
        },
        pending_ddl: list.pending_ddl.into_iter().map(Vec::from).collect(),
    });
    Ok((reply.version, listing))
}

fn setting_reader(reader: &SettingReader) -> Option<(ExpressionSetting, String)> {
    let name = String::from_utf8_lossy(&reader.name).into_owned();
    Some((ExpressionSetting::from_name(&reader.setting)?, name))
}

pub(crate) async fn configuration_of(
    context: &NodeContext,
    node: NodeId,
) -> Result<ServerConfiguration, Status> {
    let mut client = CatalogClient::new(context.clients.channel(node).ok_or_else(unknown_address)?);
    let reply = within_timeout(client.configuration(ConfigurationRequest {})).await?;
    let settings = reply.settings.into_iter();
    Ok(ServerConfiguration {
        extensions: reply.extensions.into_iter().collect(),
        settings: settings.map(|one| (one.name, one.value)).collect(),
        customized: reply.customized.into_iter().collect(),
    })
}

fn unknown_address() -> Status {
    Status::unavailable("the node's address is unknown")
}

async fn within_timeout<T>(call: impl Future<Output = RpcResult<T>>) -> Result<T, Status> {
    let reply = tokio::time::timeout(REQUEST_TIMEOUT, call).await;
    Ok(reply
        .map_err(|_| Status::deadline_exceeded("timed out"))??
        .into_inner())
}
