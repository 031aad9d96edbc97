//! The demo's single address, which forwards each connection to a working node, as a load balancer would.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_mysql_wire::{ConnectError, ConnectOptions, Connection};
use quorate_net::{BoxIo, Endpoint, Listener, Net, TokioNet};
use quorate_standalone_proxy::StandaloneProxy;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::sync::watch;
use tokio::time::timeout;

use super::packet::RawPacket;
use super::proxy::PROXY;
use super::traffic::{ObservedSession, Traffic};
use super::{NodePorts, PortKind};
use crate::machine::demo_control::NodeFault;

/// How long a node may take to greet a client before the next node is tried as well.
const GREETING_WAIT: Duration = Duration::from_millis(300);
/// Longer than the wait of a port for a primary, after which the port sends an error.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The sessions of a frozen node are closed after this time, as with the manual's HAProxy configuration.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A wrong password, an unknown host, and an expired or locked account.
const ACCOUNT_ERRORS: [u16; 5] = [1045, 1130, 1862, 3118, 3955];

#[derive(Clone)]
pub(super) struct Balancer {
    pub(super) port: u16,
    base: u16,
    proxy: Arc<OnceLock<StandaloneProxy>>,
    faults: Arc<BTreeMap<u16, watch::Sender<Option<NodeFault>>>>,
    traffic: Arc<OnceLock<Arc<Traffic>>>,
    login: Arc<OnceLock<ConnectOptions>>,
    /// The nodes that have got the password of `login` since their last fault.
    informed: Arc<Mutex<BTreeSet<u16>>>,
}

/// A connection to a node's read-write port, of which only the first packet has been read.
struct Backend {
    node: u16,
    io: BoxIo,
    greeting: RawPacket,
}

impl Balancer {
    pub(super) fn start(mut listener: Listener, base: u16, ids: &[u16]) -> Self {
        let faults = ids
            .iter()
            .chain([&PROXY])
            .map(|id| (*id, watch::Sender::default()));
        let balancer = Self {
            port: listener.local.port().unwrap_or_default(),
            base,
            faults: Arc::new(faults.collect()),
            traffic: Arc::default(),
            proxy: Arc::default(),
            login: Arc::default(),
            informed: Arc::default(),
        };
        let (handle, mut order) = (balancer.clone(), ids.to_vec());
        tokio::spawn(async move {
            while let Some(client) = listener.incoming.next().await {
                if let Ok(client) = client {
                    tokio::spawn(balancer.clone().serve(client, order.clone()));
                    order.rotate_left(1);
                }
            }
        });
        handle
    }

    /// Forwards all later sessions to `proxy`.
    pub(super) fn use_proxy(&self, proxy: StandaloneProxy) {
        let _ = self.proxy.set(proxy);
    }

    pub(super) fn is_ready(&self) -> bool {
        self.proxy.get().is_none_or(StandaloneProxy::is_ready)
    }

    /// Records all later sessions in `traffic`.
    pub(super) fn observe(&self, traffic: Arc<Traffic>) {
        let _ = self.traffic.set(traffic);
    }

    /// Sends the password of `login` to every port, now and before the first connection after a fault. A driver that
    /// never sends its password on plain TCP, such as mysql2 for Node.js, can log in only where it is cached.
    pub(super) async fn share_password(&self, login: &ConnectOptions) -> anyhow::Result<()> {
        let _ = self.login.set(ConnectOptions {
            database: None,
            ..login.clone()
        });
        let routes = self.faults.keys();
        for node in routes.filter(|id| **id != PROXY || self.proxy.get().is_some()) {
            let sent = async { timeout(CONNECT_TIMEOUT, self.send_password(*node)).await? };
            sent.await
                .with_context(|| format!("failed to log in at {}", self.endpoint(*node)))?;
        }
        Ok(())
    }

    async fn send_password(&self, node: u16) -> io::Result<()> {
        let login = self.login.get();
        let Some(login) = login.filter(|_| !self.informed.lock().contains(&node)) else {
            return Ok(());
        };
        let io = TokioNet.connect(&self.endpoint(node)).await?;
        match Box::pin(Connection::connect(io, login)).await {
            Ok(connection) => drop(connection.close().await),
            // The user may have changed the account.
            Err(ConnectError::Server(error)) if ACCOUNT_ERRORS.contains(&error.code) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
        self.informed.lock().insert(node);
        Ok(())
    }

    fn endpoint(&self, node: u16) -> Endpoint {
        match self.proxy.get() {
            Some(proxy) if node == PROXY => proxy.read_write.clone(),
            _ => NodePorts::for_node(self.base, node).endpoint(PortKind::ReadWrite),
        }
    }

    /// Returns the read-write port of a node without a fault, for sessions that the balancer must not record.
    pub(super) fn working_node(&self) -> Endpoint {
        let mut nodes = self.faults.iter();
        let working = nodes.find(|(id, fault)| **id != PROXY && fault.borrow().is_none());
        self.endpoint(working.map_or(1, |(id, _)| *id))
    }

    /// Records the current fault of a node, and returns the previous one.
    pub(super) fn set_fault(&self, id: u16, fault: Option<NodeFault>) -> Option<NodeFault> {
        self.informed.lock().remove(&id);
        self.faults.get(&id)?.send_replace(fault)
    }

    async fn serve(self, mut client: BoxIo, mut order: Vec<u16>) {
        let session = self
            .traffic
            .get()
            .map(|traffic| ObservedSession::new(traffic));
        if self.proxy.get().is_some() {
            order = vec![PROXY];
        }
        order.sort_by_key(|id| self.faults[id].borrow().is_some());
        let Some(mut backend) = self.connect(order).await else {
            return;
        };
        let fault = self.faults[&backend.node].subscribe();
        let forward = async {
            client.write_all(backend.greeting.bytes()).await?;
            match &session {
                Some(session) => {
                    session
                        .forward(
                            (client, backend.io),
                            &backend.greeting,
                            backend.node,
                            fault.clone(),
                        )
                        .await
                }
                None => copy_bidirectional(&mut client, &mut backend.io)
                    .await
                    .map(drop),
            }
        };
        tokio::select! {
            biased;
            () = wait_until_lost(fault.clone()) => {}
            _ = forward => {}
        }
    }

    /// Returns the first node that sends a greeting, which shows that it reaches the primary. If none does, returns
    /// one that sent an error instead.
    async fn connect(&self, order: Vec<u16>) -> Option<Backend> {
        let (mut order, mut attempts, mut refusal) =
            (order.into_iter(), FuturesUnordered::new(), None);
        loop {
            attempts.extend(
                order
                    .next()
                    .map(|node| timeout(CONNECT_TIMEOUT, self.connect_to(node))),
            );
            match timeout(GREETING_WAIT, attempts.next()).await {
                Ok(None) => return refusal,
                Ok(Some(Ok(Ok(backend)))) if backend.greeting.error().is_none() => {
                    return Some(backend);
                }
                Ok(Some(Ok(Ok(backend)))) => refusal = Some(backend),
                Ok(Some(_)) | Err(_) => {}
            }
        }
    }

    async fn connect_to(&self, node: u16) -> io::Result<Backend> {
        self.send_password(node).await?;
        let mut io = TokioNet.connect(&self.endpoint(node)).await?;
        let greeting = RawPacket::read(&mut io).await?;
        Ok(Backend { node, io, greeting })
    }
}

/// Waits until a load balancer would close the sessions of a node.
async fn wait_until_lost(mut fault: watch::Receiver<Option<NodeFault>>) {
    while fault.changed().await.is_ok() {
        let has_thawed = fault.wait_for(|fault| *fault != Some(NodeFault::Freeze));
        match timeout(SILENCE_MAX, has_thawed).await {
            Ok(Ok(fault)) if *fault != Some(NodeFault::Crash) => {}
            _ => return,
        }
    }
}
