//! Starts the proxy ports that applications connect to, and the gate in front of the local mysqld.

mod account_list;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_binlog::TransactionChangeSummary;
use quorate_mysqld::Host;
use quorate_net::{Endpoint, Listener, Net};
use quorate_proxy::{
    CommitOutcomes, FrontendConfig, Gate, GateAddressResolver, GateDependencies, GateHandle,
    GateHostSettings, LoggedCommit, OnlineSchemaChanges, PeerContacts, PeerPermissions, Proxy,
    ProxyDependencies, ProxyHandle, ProxySettings, TicketedConnection, WriteThrottle,
};
use quorate_replication::LocalFeedPace;
use quorate_types::{Epoch, Gtid, LogIndex, NodeId, Rule};
use tokio::sync::watch;

use crate::clock::Clock;
use crate::core::context::NodeContext;
use crate::core::handles::RaftReader;
use crate::core::log::RaftLogTransactionReader;
use crate::core::server::ManagedServer;
use crate::feature_state::FeatureState;
use crate::interruptions::NodeInterruptions;
use crate::outcome::{accepted_by_connection, effects_of, is_epoch_over};
use crate::password_cache::{self, LocalAccountLookup, MysqlPasswordVerifier};
use crate::peer_silence::peer_silence_timeout;
use crate::ports::account_list::MysqldAccountLister;
use crate::proxies::{self, ProxyListener, ProxyRequestHandlers};
use crate::tasks::BackgroundTasks;

const READER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Looks up in the Raft log whether a commit was accepted, for clients whose server was lost before
/// it responded.
struct RaftCommitOutcomeLookup {
    raft: RaftReader,
    applied: watch::Receiver<LogIndex>,
}

impl CommitOutcomes for RaftCommitOutcomeLookup {
    fn applied_index(&self) -> LogIndex {
        *self.applied.borrow()
    }

    fn accepted_commits(
        &self,
        epoch: Epoch,
        connection: u32,
        after: LogIndex,
    ) -> BoxFuture<'_, Option<Vec<LoggedCommit>>> {
        async move {
            let mut applied = self.applied.clone();
            if !Rule::LostCommitsAreLookedUp.holds() {
                return Some(Vec::new());
            }
            while !is_epoch_over(epoch, &self.raft) {
                applied.changed().await.ok()?;
            }
            let log = RaftLogTransactionReader::new(self.raft.clone());
            let found =
                accepted_by_connection(&log, epoch, connection, LogIndex(after.0 + 1)).await;
            let found = found.inspect_err(|error| {
                tracing::warn!(
                    %epoch,
                    connection,
                    %error,
                    "failed to determine the outcome of a commit"
                );
            });
            found.ok()
        }
        .boxed()
    }

    fn wait_until_accepted(&self, gtid: Gtid) -> BoxFuture<'_, ()> {
        let mut state = self.raft.applied_state();
        async move {
            let is_stopped = state
                .wait_for(|state| state.accepted.contains(gtid))
                .await
                .is_err();
            if is_stopped {
                std::future::pending().await
            }
        }
        .boxed()
    }

    fn effects(
        &self,
        gtid: Gtid,
        after: LogIndex,
        _writer: Option<TicketedConnection>,
    ) -> BoxFuture<'_, Option<TransactionChangeSummary>> {
        let log = RaftLogTransactionReader::new(self.raft.clone());
        async move {
            let found = effects_of(&log, gtid, after).await;
            let found = found.inspect_err(|error| {
                tracing::debug!(
                    %gtid,
                    %error,
                    "failed to read the effects of a statement from the log"
                );
            });
            found.ok()?
        }
        .boxed()
    }
}

/// Admits the members and the clone recipients that the Raft log names to this node's gate.
struct GatePermissions<N: Net, H: Host> {
    raft: RaftReader,
    own: NodeId,
    server: Arc<ManagedServer<N, H>>,
}

impl<N: Net, H: Host> PeerPermissions for GatePermissions<N, H> {
    fn is_member(&self, node: NodeId) -> bool {
        let view = self.raft.view();
        let view = view.borrow();
        node == self.own || view.voters.contains(&node) || view.learners.contains(&node)
    }

    fn may_clone(&self, node: NodeId) -> bool {
        let (state, donor) = (self.raft.applied_state(), &self.server);
        let permit = state.borrow().permits.open;
        permit.is_some_and(|permit| (permit.recipient, permit.donor) == (node, self.own))
            && donor
                .gtid_reuse_check
                .is_clean(donor.ready_process().as_ref())
    }
}

impl GateAddressResolver for NodeContext {
    fn gate_address(&self, node: NodeId) -> Option<Endpoint> {
        match node == self.config.node {
            true => Some(self.config.listen.gate.clone()),
            false => self.address_book.gate(node),
        }
    }
}

/// Starts the gate, through which the proxies of all members reach this node's mysqld.
pub(crate) fn start_gate<N: Net, H: Host>(
    context: &Arc<NodeContext>,
    server: &Arc<ManagedServer<N, H>>,
    peer_contacts: Arc<dyn PeerContacts>,
    throttle: &WriteThrottle,
    listener: Listener,
    tasks: &mut BackgroundTasks,
) -> GateHandle {
    let config = &context.config;
    let server_ipv6 = Endpoint::Tcp(format!("[::1]:{}", config.mysqld.port));
    let (gate, handle) = Gate::new(GateDependencies {
        net: Arc::new(server.net.clone()),
        role: Arc::new(context.serving.clone()),
        tls: context.tls.clone(),
        node: context.node(),
        peers: Arc::new(GatePermissions {
            raft: context.raft.clone(),
            own: context.node(),
            server: server.clone(),
        }),
        peer_contacts,
        peer_silence_timeout: peer_silence_timeout(config),
        // Use TCP rather than the Unix socket. On the socket, mysqld would let any client log in as
        // the passwordless root account, and would treat a login without TLS as secure.
        server: Endpoint::Tcp(format!("127.0.0.1:{}", config.mysqld.port)),
        hosts: GateHostSettings {
            is_enforced: context.enforces_hosts(),
            is_transparent: config.applications.is_transparent(),
            server_ipv6: config.serves_ipv6_clients().then_some(server_ipv6),
            accounts: Arc::new(MysqldAccountLister::new(
                server.clone(),
                context.serving.views.accounts.clone(),
                server.variables.clone(),
            )),
        },
        server_sessions: server.client_sessions.clone(),
        throttle: throttle.clone(),
        metrics: context.metrics.ports.clone(),
    });
    tasks.spawn_on(&context.runtimes.sessions, gate.run(listener));
    let (clock, pace) = (context.clock.clone(), server.feed_pace.clone());
    tasks.spawn(hurry_feed_for_readers(handle.clone(), pace, clock));
    handle
}

/// Keeps the replication lag short while clients read from this replica. They can wait for a
/// transaction by SQL, which the node does not notice.
async fn hurry_feed_for_readers(gate: GateHandle, pace: LocalFeedPace, clock: Clock) {
    loop {
        clock.sleep_aligned(READER_POLL_INTERVAL).await;
        if gate.read_only_sessions() > 0 {
            pace.hurry();
        }
    }
}

/// The listeners of the ports that applications connect to.
pub(crate) struct ApplicationListeners {
    pub(crate) read_write: Listener,
    pub(crate) read_only: Listener,
    pub(crate) split: Option<Listener>,
    pub(crate) proxies: Option<ProxyListener>,
}

/// The node's components that the proxy calls.
pub(crate) struct ProxyServices<'a> {
    pub(crate) accounts: &'a LocalAccountLookup,
    pub(crate) table_changes: Option<Arc<dyn OnlineSchemaChanges>>,
    pub(crate) own_gate: &'a GateHandle,
    pub(crate) peer_contacts: Arc<dyn PeerContacts>,
}

/// Starts the read-write and read-only ports, and the read/write split port if it is configured.
pub(crate) fn start_proxy<N: Net>(
    context: &Arc<NodeContext>,
    net: &N,
    services: ProxyServices<'_>,
    ports: ApplicationListeners,
    tasks: &mut BackgroundTasks,
) -> ProxyHandle {
    let config = &context.config;
    let accounts = Arc::new(MysqlPasswordVerifier::new(context, services.accounts));
    let handlers = ProxyRequestHandlers {
        accounts: services.accounts.clone(),
        verifier: accounts.clone(),
        interruptions: NodeInterruptions::new(context, services.own_gate),
        outcomes: Arc::new(RaftCommitOutcomeLookup {
            raft: context.raft.clone(),
            applied: context.raft.applied(),
        }),
        table_changes: services.table_changes.clone(),
    };
    let (proxy, handle) = Proxy::new(ProxyDependencies {
        instance: context.node(),
        net: Arc::new(net.clone()),
        role: Arc::new(context.serving.clone()),
        gate_resolver: context.clone(),
        tls: context.tls.clone(),
        frontend: FrontendConfig {
            enforces_hosts: context.enforces_hosts(),
            ..context.frontend.clone()
        },
        node: config.node,
        local_gate: Some(services.own_gate.clone()),
        settings: ProxySettings {
            connection_wait: config.timing.connection_wait,
            max_lag_transactions: config.read_only.max_lag_transactions,
            read_only_falls_back: config.read_only.fall_back_to_primary,
            requires_rollback: config.applications.require_rollback,
        },
        outcomes: handlers.outcomes.clone(),
        interruptions: Arc::new(handlers.interruptions.clone()),
        accounts: accounts.clone(),
        peer_contacts: services.peer_contacts,
        table_changes: services.table_changes,
        metrics: context.metrics.ports.clone(),
    });
    let (prober, problem) = (
        proxy.clone(),
        FeatureState::of(context).unreachable_gate.clone(),
    );
    tasks.spawn(async move { prober.watch_primary_gate(&problem).await });
    if let Some(listener) = ports.proxies {
        proxies::start(
            context,
            listener,
            services.own_gate,
            &proxy,
            handlers,
            tasks,
        );
    }
    if let Some(split) = ports.split {
        tasks.spawn_on(&context.runtimes.sessions, proxy.clone().run_split(split));
    }
    let (mut read_only, runtime) = (Some(ports.read_only), &context.runtimes.sessions);
    if let Some(listener) = read_only.take_if(|_| config.placement.reporting) {
        tasks.spawn_on(runtime, proxy.clone().run_reporting(listener));
    }
    tasks.spawn_on(runtime, proxy.run(ports.read_write, read_only));
    if context.frontend.keeps_sessions {
        tasks.spawn(password_cache::sync_passwords(
            context.clone(),
            handle.clone(),
            accounts,
        ));
    }
    handle
}
