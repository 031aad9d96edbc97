//! The stream on which a standalone proxy receives the routing state, and the requests to pause.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use quorate_config::{AlterTablePolicy, Config};
use quorate_proxy::ClusterWatch;
use quorate_types::release::unsupported_peer_reason;
use quorate_types::{ClusterView, NodeId, NodeView, ReadFreshness};
use quorate_wire::v1::{ProxyHoldReply, ProxyUpdate, ProxyView, Role, proxy_view};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::{ReceiverStream, WatchStream};
use tonic::{Status, Streaming};

use crate::core::context::NodeContext;
use crate::feature_state::FeatureState;
use crate::tasks::BackgroundTasks;

/// A proxy treats a node as vanished after 700 ms without an update.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A proxy gives up a silent node after the same time.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the task that builds the view once for all proxies.
pub(super) fn publish_views(
    context: &Arc<NodeContext>,
    tasks: &mut BackgroundTasks,
) -> watch::Receiver<ProxyView> {
    let (context, mut views) = (context.clone(), context.serving.view());
    let (sender, receiver) = watch::channel(build_view(&context, &context.cluster_view()));
    tasks.spawn(async move {
        let mut due_at = Instant::now();
        while !matches!(timeout_at(due_at, views.changed()).await, Ok(Err(_))) {
            let view = build_view(&context, &context.cluster_view());
            if Instant::now() >= due_at || routing(&view) != routing(&sender.borrow()) {
                sender.send_replace(view);
                due_at = Instant::now() + REPEAT_INTERVAL;
            }
        }
    });
    receiver
}

/// Returns the view without the numbers that change with every transaction or login.
fn routing(view: &ProxyView) -> ProxyView {
    let mut view = ProxyView {
        applied_index: 0,
        ..view.clone()
    };
    // A replica gets no new sessions above the limit, and loses its sessions above twice the limit.
    let limit = view.settings.unwrap_or_default().max_lag_transactions;
    for node in &mut view.nodes {
        let is_above = |factor| u64::from(node.lag_transactions > limit.saturating_mul(factor));
        (node.lag_transactions, node.sessions) = (is_above(1) + is_above(2), 0);
    }
    view
}

fn build_view(context: &NodeContext, view: &ClusterView) -> ProxyView {
    let node = |(id, node): (&NodeId, &NodeView)| {
        let port = node.service.proxy_port;
        let host = node.gate_address.rsplit_once(':').filter(|_| port != 0);
        proxy_view::Node {
            id: id.0,
            address: host
                .map(|(host, _)| format!("{host}:{port}"))
                .unwrap_or_default(),
            role: Role::from(node.role).into(),
            is_fit: node.healthy && !node.is_stale && !node.is_marked(),
            is_stopping: node.is_stopping,
            is_full: !node.service.admits_clients(),
            lag_transactions: node.lag_transactions,
            sessions: node.sessions,
            placement: quorate_wire::placement_to_wire(node.placement),
        }
    };
    ProxyView {
        cluster_id: context.cluster.0,
        node: context.node().0,
        has_leader_contact: context.participation.has_leader_contact(),
        applied_index: view.applied.0,
        epoch: view.epoch.map(Into::into),
        primary: view.primary.map(|id| id.0),
        nodes: view.nodes.iter().map(node).collect(),
        settings: Some(settings(&context.config)),
    }
}

fn settings(config: &Config) -> proxy_view::Settings {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let freshness = config
        .read_only
        .freshness
        .unwrap_or(ReadFreshness::LINEARIZABLE);
    proxy_view::Settings {
        connection_wait_ms: millis(config.timing.connection_wait),
        max_lag_transactions: config.read_only.max_lag_transactions,
        read_only_falls_back: config.read_only.fall_back_to_primary,
        requires_rollback: config.applications.require_rollback,
        max_staleness_ms: match freshness {
            ReadFreshness::None | ReadFreshness::Session => None,
            // The clients that would have shared a node have a proxy each.
            ReadFreshness::Node => Some(0),
            ReadFreshness::Within(age) => Some(millis(age)),
        },
        reads_own_commits: freshness != ReadFreshness::None,
        alters_online: config.applications.alter_table != AlterTablePolicy::Plain,
        allows_plain_alter: config.applications.alter_table != AlterTablePolicy::Online,
    }
}

/// Returns the updates for one proxy. A slow one skips outdated updates, so nothing queues up for it.
pub(super) fn stream(
    context: &NodeContext,
    views: watch::Receiver<ProxyView>,
    address: Option<IpAddr>,
    replies: Streaming<ProxyHoldReply>,
) -> BoxStream<'static, Result<ProxyUpdate, Status>> {
    let mut programs = context.serving.stored_programs();
    let first = ProxyUpdate {
        view: Some(views.borrow().clone()),
        programs: Some((&**programs.borrow_and_update()).into()),
        ..ProxyUpdate::default()
    };
    let views = WatchStream::from_changes(views).map(|view| ProxyUpdate {
        view: Some(view),
        ..ProxyUpdate::default()
    });
    let programs = WatchStream::from_changes(programs).map(|programs| ProxyUpdate {
        programs: Some((&*programs).into()),
        ..ProxyUpdate::default()
    });
    let ((exchange, requests), mut sent_id) = (context.shared.proxy_holds.register(), 0);
    let holds = WatchStream::from_changes(requests).filter_map(move |latest| {
        let is_new = std::mem::replace(&mut sent_id, latest.id) != latest.id;
        std::future::ready(is_new.then(|| ProxyUpdate {
            hold: Some(latest.request),
            hold_id: latest.id,
            ..ProxyUpdate::default()
        }))
    });
    let (listed, requests) = FeatureState::of(context).proxies.add(address);
    let sessions = ReceiverStream::new(requests).map(|request| ProxyUpdate {
        sessions: Some(request),
        ..ProxyUpdate::default()
    });
    // Every supported proxy reports its version in response to the first update.
    let receive = async move {
        let mut replies = replies;
        let mut next = timeout(FIRST_REPORT_TIMEOUT, replies.message()).await;
        while let Ok(Ok(Some(reply))) = next {
            exchange.send_modify(|exchange| exchange.on_reply(reply.hold_id, reply.is_idle));
            listed.on_report(reply.report?);
            next = Ok(replies.message().await);
        }
        next.ok().map(drop)
    };
    let refusal = receive.map(|reported| {
        let reason = format!(
            "this proxy is not responding, or {}",
            unsupported_peer_reason()
        );
        reported
            .is_none()
            .then(|| Err(Status::failed_precondition(reason)))
    });
    let updates = stream::iter([first]).chain(stream::select(
        stream::select(programs, sessions),
        stream::select(views, holds),
    ));
    let items = stream::select(
        updates.map(|update| Some(Ok(update))),
        stream::once(refusal),
    );
    // gRPC ends the stream at an error.
    items.scan((), |(), item| std::future::ready(item)).boxed()
}
