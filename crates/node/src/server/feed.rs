//! Starts the feed, the binlog server from which this node's mysqld and external consumers
//! replicate (protocol 5).

mod behind;

use std::sync::Arc;

use quorate_mysqld::{FEED_USER, FOLLOWER_USER, Host, ReplicationSource};
use quorate_net::{Endpoint, Listener, Net, Tls};
use quorate_replication::{Feed, FeedOptions, OwnReaders, stable_identity};
use quorate_types::Secret;

use crate::config::Secrets;
use crate::context::Context;
use crate::findings::turns::before_transaction;
use crate::log::{Applies, Log};
use crate::server::Server;
use crate::server::ddl_barriers::with_ddl_barriers;
use crate::tasks::Tasks;
use behind::ServerBehind;

/// The accounts with which the node reads its own feed: one for log exports, and one for its
/// mysqld, which contains only what it received from the feed. External consumers do not know the
/// password, and the accounts do not exist in MySQL.
const SERVER_USER: &str = "quorate_replica";
const EXPORT_USER: &str = "quorate_export";

pub(crate) fn export_login(secrets: &Secrets) -> (&'static str, Secret) {
    (EXPORT_USER, secrets.capture.clone())
}

/// Returns the address and credentials with which this node's mysqld replicates from the feed.
pub(crate) fn source(feed: &Endpoint, secrets: &Secrets) -> ReplicationSource {
    ReplicationSource {
        // Use the address that was bound, because 127.0.0.1 is not the only loopback address.
        host: feed.host().unwrap_or("127.0.0.1").to_owned(),
        port: feed.port().unwrap_or_default(),
        user: SERVER_USER.to_owned(),
        password: secrets.capture.clone(),
    }
}

/// Starts the feed. `own_feed` is a separate listener for this node's mysqld, present if it cannot
/// use `feed`.
pub(crate) fn start<N: Net, H: Host>(
    context: &Arc<Context>,
    server: &Arc<Server<N, H>>,
    (feed, own_feed): (Listener, Option<Listener>),
    tasks: &mut Tasks,
) {
    // A witness has no MySQL version to announce, and no mysqld to read the feed.
    if context.config.witness {
        return;
    }
    let tls = context.tls.as_ref();
    let tls = tls.filter(|_| !context.config.listen.feed.is_local());
    serve(context, server, (feed, tls), tasks);
    // This listener has no TLS, and is reachable only from this machine.
    if let Some(own_feed) = own_feed {
        serve(context, server, (own_feed, None), tasks);
    }
}

/// Serves the feed on `listener`. If `tls` is given, consumers must use TLS.
fn serve<N: Net, H: Host>(
    context: &Arc<Context>,
    server: &Arc<Server<N, H>>,
    (listener, tls): (Listener, Option<&Tls>),
    tasks: &mut Tasks,
) {
    let (server_uuid, server_id) = stable_identity(context.cluster);
    let (consumers, own) = (
        context.secrets.feed.clone(),
        context.secrets.capture.clone(),
    );
    let clock = context.clock.clone();
    let (of_inert, of_variables) = (server.clone(), server.clone());
    let mut random = context.random;
    let options = FeedOptions {
        server_version: context.server_version.clone(),
        server_uuid,
        server_id,
        tls: tls.cloned(),
        accounts: Arc::new(move |user: &str| match user {
            FEED_USER | FOLLOWER_USER => Some(consumers.clone()),
            SERVER_USER | EXPORT_USER => Some(own.clone()),
            _ => None,
        }),
        unix_seconds: Arc::new(move || clock.wall_ms() / 1000),
        inert: Arc::new(move || of_inert.own_transactions.inert()),
        parallel_max: context.config.mysqld.parallel_workers(),
        seed: random.next_u64(),
        workarounds: server.workarounds.clone(),
    };
    let log = Log::new(context.consensus.clone()).for_server(Applies {
        views: context.roles.views.clone(),
    });
    let state = context.consensus.applied_state();
    let servers = move || {
        let members = state.borrow().members.clone();
        members.values().filter_map(|one| one.server_uuid).collect()
    };
    let own = OwnReaders {
        follower: (FOLLOWER_USER, Arc::new(servers)),
        server: SERVER_USER,
        export: EXPORT_USER,
        before_transaction: with_ddl_barriers(
            context,
            server,
            before_transaction(
                context.latest.settings_history.subscribe(),
                context.latest.turn.clone(),
            ),
        ),
    };
    let feed = Feed::new(log, options, context.metrics.feed.clone())
        .with_server_variables(Arc::new(move |name: &str| of_variables.variables.get(name)))
        .with_removal(context.participation.removed())
        .with_server(ServerBehind::new(context, server), own);
    tasks.spawn(feed.run(listener));
}
