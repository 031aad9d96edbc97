//! Connects online schema changes, which are in `quorate_schema_change`, to this node.

use std::error::Error;
use std::sync::Arc;

use quorate_mysqld::AdminSession;
use quorate_proxy::{OnlineSchemaChanges, RoleWatch};
use quorate_schema_change::{
    AlterRequestHandler, AlterTableHandler, SchemaChangeClient, SchemaChangeHost, SharedLog,
};
use quorate_types::{
    ClusterId, ClusterView, Epoch, GtidSet, LogIndex, NodeId, SchemaChangeProgress,
};
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::core::context::NodeContext;
use crate::core::leadership::require_apply_level;
use crate::core::log::RaftLogTransactionReader;
use crate::core::server::ServerHandle;
use crate::core::shared_state::set_if_changed;
use crate::feature_state::FeatureState;
use crate::tasks::BackgroundTasks;

/// The apply level of the binaries that finish the cutover of a table with triggers.
const TRIGGER_CUTOVER_LEVEL: u32 = 6;

/// The ways into the schema change worker.
pub(crate) struct SchemaChangeHandlers {
    /// For `quorate alter`.
    pub(crate) admin: AlterTableHandler,
    /// For the proxies of other nodes.
    pub(crate) remote: AlterRequestHandler,
    /// For this node's proxy, unless it passes every `ALTER TABLE` to mysqld unchanged.
    pub(crate) client: Option<Arc<dyn OnlineSchemaChanges>>,
}

/// Spawns the online schema change worker.
pub(crate) fn start(
    context: &Arc<NodeContext>,
    server: Arc<dyn ServerHandle>,
    tasks: &mut BackgroundTasks,
) -> SchemaChangeHandlers {
    let log = SharedLog::new(RaftLogTransactionReader::new(context.raft.clone()));
    let host: Arc<dyn SchemaChangeHost> = Arc::new(NodeHost {
        context: context.clone(),
        server,
    });
    let (worker, admin, remote) = quorate_schema_change::start(host.clone(), log);
    tasks.spawn(worker);
    SchemaChangeHandlers {
        client: SchemaChangeClient::if_enabled(&host, &context.config.applications, &remote),
        admin,
        remote,
    }
}

struct NodeHost {
    context: Arc<NodeContext>,
    server: Arc<dyn ServerHandle>,
}

#[tonic::async_trait]
impl SchemaChangeHost for NodeHost {
    fn node(&self) -> NodeId {
        self.context.node()
    }

    fn cluster(&self) -> ClusterId {
        self.context.cluster
    }

    fn can_all_members_restore_triggers(&self) -> bool {
        require_apply_level(&self.context.members(), TRIGGER_CUTOVER_LEVEL).is_ok()
    }

    fn wall_ms(&self) -> u64 {
        self.context.clock.wall_ms()
    }

    fn cluster_view(&self) -> Arc<ClusterView> {
        self.context.cluster_view()
    }

    fn applied_position(&self) -> (LogIndex, Arc<GtidSet>) {
        let state = self.context.applied_state();
        (state.index(), state.accepted.clone())
    }

    fn channel_to(&self, node: NodeId) -> Option<Channel> {
        self.context.clients.channel(node)
    }

    async fn open_session(&self) -> Result<AdminSession, Box<dyn Error + Send + Sync>> {
        Ok(self.server.open_session().await?)
    }

    fn serving_epoch(&self) -> watch::Receiver<Option<Epoch>> {
        self.context.serving.serving_epoch()
    }

    fn has_other_writer(&self) -> bool {
        self.server.watch_write_state().borrow().has_other_writer()
    }

    async fn wait_for_client_writes(&self) {
        // This cannot fail, because `self` keeps the sender alive.
        let mut writes = self.server.watch_write_state();
        let _ = writes.wait_for(|state| !state.has_other_writer()).await;
    }

    fn publish_progress(&self, change: Option<SchemaChangeProgress>) {
        set_if_changed(&FeatureState::of(&self.context).schema_change, change);
    }

    fn on_queued(&self, table: String) {
        FeatureState::of(&self.context).queued_changes.record(table);
    }

    async fn on_cutover_interrupted(&self, epoch: Epoch) {
        self.context
            .role_requests
            .end_epoch_after_interrupted_cutover(epoch)
            .await;
    }
}
