//! Publishes this node's role to software outside the cluster.
//!
//! Load balancers poll the health endpoints in `health`. `hooks` runs a command or calls a webhook
//! when this node becomes the primary.

mod drain_status;
mod health;
mod hooks;
mod port_service;
mod probe;

use std::sync::Arc;

use quorate_net::Net;

use crate::core::context::NodeContext;
use crate::tasks::BackgroundTasks;
pub(crate) use health::{HealthListener, serve_unjoined};

/// Starts the hooks, and the health endpoints if they have a listener.
pub(crate) fn start<N: Net>(
    context: &Arc<NodeContext>,
    net: &N,
    health: Option<HealthListener>,
    tasks: &mut BackgroundTasks,
) {
    if let Some(listener) = health {
        health::start(context, listener, tasks);
    }
    hooks::start(context, net, tasks);
}
