//! Runs one script with one sequence of faults.

use std::cell::Cell;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use quorate_net::BoxIo;
use quorate_types::NodeId;
use tokio::runtime::{Builder, UnhandledPanic};
use tokio::time::{sleep, timeout};

use super::client::{Client, Response, UNPRIVILEGED_USER, USER};
use super::cluster::{Cluster, Fault, Loss, SERVERS};
use super::oracle::{self, Exchange, KillResult, Observation};
use super::script::{Cancel, Command, Killer, Login, Pace, Script};
use super::server::serve;
use crate::backend::port_kind::PortKind;
use crate::packets::frames::{HEADER_BYTES, packet, query};
use crate::session::serve_session;
use crate::sql::kill::KillStatement;
use crate::testing::{FakeRole, MemoryNet, gate_port, new_view, proxy_parts};
use crate::{Cancellation, FrontendConfig, Proxy, ProxyDependencies};

/// A session that takes longer than this hangs.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);
const PASSWORD: &str = "secret";

#[derive(Debug)]
pub(super) struct Case<'s> {
    pub(super) script: &'s Script,
    /// The fault of the first primary, and those of its successors.
    pub(super) faults: Vec<Fault>,
}

/// Runs and checks a case. Returns the number of points that the primary after the last fault has passed.
pub(super) fn run(case: &Case<'_>) -> usize {
    let checked = catch_unwind(AssertUnwindSafe(|| {
        let mut builder = Builder::new_current_thread();
        builder.enable_time().start_paused(true);
        builder.unhandled_panic(UnhandledPanic::ShutdownRuntime);
        builder.build().unwrap().block_on(async {
            let cluster = Cluster::new(case.faults.clone());
            let session = timeout(RUN_TIMEOUT, run_session(&cluster, case.script));
            let observed = session.await.expect("the session hangs");
            let state = cluster.state.lock();
            let losses: Vec<_> = case.faults.iter().map(|fault| fault.loss).collect();
            if let Err(violation) = oracle::check(case.script, &losses, &observed, &state.log) {
                panic!("{violation}\n{observed:?}\n{:?}", state.log);
            }
            let last = SERVERS[case.faults.len()];
            state.points.get(&last).copied().unwrap_or(0)
        })
    }));
    checked.unwrap_or_else(|_| panic!("failed in {case:?}"))
}

async fn start_proxy(cluster: &Arc<Cluster>, login: Login) -> Arc<Proxy> {
    let net = MemoryNet::new();
    for node in SERVERS {
        let cluster = cluster.clone();
        let gate = move |io| serve(cluster.clone(), node, login, io);
        net.serve(&gate_port(node), gate).await;
    }
    let (proxy, handle) = Proxy::new(ProxyDependencies {
        role: cluster.clone(),
        outcomes: cluster.clone(),
        interruptions: cluster.clone(),
        accounts: cluster.clone(),
        peer_contacts: cluster.clone(),
        frontend: FrontendConfig {
            keeps_sessions: true,
            ..FrontendConfig::default()
        },
        ..proxy_parts(&net, &FakeRole::new(&new_view()), NodeId(4))
    });
    cluster.proxy.get_or_init(|| handle);
    if login != Login::Unfaulted {
        proxy.migration.passwords.insert(USER, PASSWORD);
    }
    let watcher = proxy.clone();
    tokio::spawn(async move { watcher.watch_view().await });
    proxy
}

async fn connect(proxy: &Arc<Proxy>, user: &str, script: &Script) -> Result<Client, String> {
    let ((near, far), proxy) = (tokio::io::duplex(4096), proxy.clone());
    tokio::spawn(async move {
        let client = BoxIo::from_peer(far, IpAddr::from([192, 0, 2, 1]));
        let backend = PortKind::ReadWrite
            .connect_new_client(&proxy, client.peer())
            .await;
        serve_session(&proxy, client, backend.unwrap(), PortKind::ReadWrite, false).await;
    });
    let password = if script.login == Login::Unfaulted {
        ""
    } else {
        PASSWORD
    };
    Client::log_in(BoxIo::new(near), user, password, script.is_classic).await
}

async fn run_session(cluster: &Arc<Cluster>, script: &Script) -> Observation {
    let proxy = start_proxy(cluster, script.login).await;
    let mut observed = Observation::default();
    cluster.state.lock().is_armed = script.login != Login::Unfaulted;
    let mut client = match connect(&proxy, USER, script).await {
        Ok(client) => client,
        Err(error) => {
            observed.login_error = Some(error);
            return observed;
        }
    };
    let mut killer = match script.cancel.map(|cancel| cancel.killer) {
        Some(Killer::SameProxy) => connect(&proxy, USER, script).await.ok(),
        Some(Killer::Unprivileged) => connect(&proxy, UNPRIVILEGED_USER, script).await.ok(),
        Some(Killer::Socket) | None => None,
    };
    if script.commands.contains(&Command::Execute) {
        client.send(&packet(0, &Command::Prepare.payload(0))).await;
        assert_eq!(client.read_response().await, Response::Prepared);
    }
    for (position, command) in script.steps() {
        sleep(script.pace.think_time()).await;
        cluster.state.lock().is_armed =
            (script.unfaulted..script.commands.len()).contains(&position);
        send(&mut client, script, position).await;
        let (id, has_response) = (client.session_id, Cell::new(false));
        let cancel = script.cancel.filter(|_| command == Command::SlowInsert);
        let kill = cancel.map(async |cancel| {
            sleep(cancel.delay).await;
            match has_response.get() {
                true => KillResult::Missed,
                false => kill(cluster, cancel, killer.as_mut(), id).await,
            }
        });
        let response = client.read_response().inspect(|_| has_response.set(true));
        let (response, kill) = tokio::join!(response, OptionFuture::from(kill));
        observed.kill = observed.kill.or(kill);
        let is_last = oracle::closes_session(&response);
        observed.exchanges.push(Exchange {
            command,
            response,
            is_partial: client.has_partial_response,
        });
        if is_last {
            break;
        }
    }
    observed
}

/// Sends the command at this position of the script, or in a pipeline all remaining ones.
async fn send(client: &mut Client, script: &Script, position: usize) {
    let rest = script.steps().skip(position);
    let rest: Vec<_> = rest
        .map(|(at, command)| packet(0, &command.payload(at)))
        .collect();
    match script.pace {
        Pace::Pipelined if position > script.unfaulted => {}
        Pace::Pipelined if position == script.unfaulted => client.send(&rest.concat()).await,
        Pace::Fragmented => {
            client.send(&rest[0][..HEADER_BYTES]).await;
            sleep(Duration::from_millis(1)).await;
            client.send(&rest[0][HEADER_BYTES..]).await;
        }
        _ => client.send(&rest[0]).await,
    }
}

async fn kill(
    cluster: &Cluster,
    cancel: Cancel,
    killer: Option<&mut Client>,
    id: u32,
) -> KillResult {
    let Some(killer) = killer else {
        let target = cluster.state.lock().slow_connection;
        let target = target.filter(|(node, _)| !cluster.losses.borrow().contains_key(node));
        let Some(target) = target else {
            return KillResult::Missed;
        };
        cluster.kill(target, cancel.kind);
        // Only a server that is still running can report the cancellation.
        sleep(Duration::from_millis(100)).await;
        return match cluster.losses.borrow().get(&target.0) {
            Some(Loss::Crash | Loss::Kill | Loss::Silence) => KillResult::Unknown,
            Some(Loss::Switchover) | None => KillResult::Accepted,
        };
    };
    let only_query = cancel.kind == Cancellation::Query;
    let sql = KillStatement { only_query, id }.to_sql();
    killer.send(&packet(0, &query(sql, false))).await;
    match killer.read_response().await {
        Response::Ok { .. } => KillResult::Accepted,
        Response::Error {
            code: 1094 | 1095, ..
        } => KillResult::Missed,
        _ if !cluster.state.lock().cancelled.is_empty() => KillResult::Accepted,
        _ => KillResult::Unknown,
    }
}
