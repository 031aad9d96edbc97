//! Implementations of [`Net`] on top of turmoil's simulated TCP, with a separate clock for each
//! machine.

use std::io::Result;
use std::time::Duration;

use futures_util::stream;
use quorate_net::{BoxIo, Endpoint, Listener, Net};
use quorate_types::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::{TcpListener, TcpStream};

use crate::stall::{FreezableStream, MachineFreezeSwitch};

/// A plain [`Net`] that uses the network and clock of the current turmoil host. Endpoints are
/// `HOST:PORT` with turmoil host names; Unix sockets are not supported.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimulatedNet;

/// The loopback TCP port of mysqld, as set in the node's config.
pub(crate) const SERVER_PORT: u16 = 3306;
/// TCP port that stands in for the Unix socket of mysqld.
pub(crate) const SOCKET_PORT: u16 = 3305;
/// TCP port that stands in for the Unix socket of a temporary mysqld that runs or validates a
/// clone.
pub(crate) const CLONE_SOCKET_PORT: u16 = 3307;
/// File name of the Unix socket of a temporary mysqld that runs or validates a clone.
pub(crate) const CLONE_SOCKET: &str = "clone.sock";

/// The network and clock of one node's machine. Its sidecar and its mysqld are separate turmoil
/// hosts, so that one can crash without the other, but they are never partitioned from each other.
#[derive(Clone, Debug)]
pub struct MachineNet {
    node: NodeId,
    clock: Clock,
    stall: MachineFreezeSwitch,
}

/// The simulated clock of a machine (`Net::boot_time`), which can run fast, run slow or stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    /// Rate error of the clock, in parts per million. A positive value makes it run fast.
    pub drift: i32,
    /// Whether the clock stops 4 s after the start, so that leases measured with it never expire.
    pub stands_still: bool,
}

/// Time at which a stopping clock stops. The cluster has started by then.
const CLOCK_STOP_TIME: Duration = Duration::from_secs(4);

impl Clock {
    pub(crate) fn read(self, now: Duration) -> Duration {
        if self.stands_still && now > CLOCK_STOP_TIME {
            return CLOCK_STOP_TIME;
        }
        let drift = now.as_secs_f64() * f64::from(self.drift) / 1e6;
        Duration::from_secs_f64(now.as_secs_f64() + drift)
    }
}

/// Returns the turmoil host name of a node's sidecar.
#[must_use]
pub(crate) fn sidecar_host(node: NodeId) -> String {
    format!("n{node}")
}

/// Returns the turmoil host name of a node's mysqld.
#[must_use]
pub(crate) fn server_host(node: NodeId) -> String {
    format!("m{node}")
}

/// Returns the address of a port of a node's sidecar. It is a loopback address, so that the node
/// requires no TLS certificates.
#[must_use]
pub(crate) fn address(node: NodeId, port: u16) -> String {
    format!("127.0.1.{node}:{port}")
}

impl MachineNet {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            node,
            clock: Clock::default(),
            stall: MachineFreezeSwitch::default(),
        }
    }

    /// Returns whether the machine is running, as opposed to frozen.
    pub(crate) fn is_running(&self) -> bool {
        self.stall.since().is_none()
    }

    /// Freezes the machine as of time `since`, or resumes it if `since` is `None`.
    pub(crate) fn set_stall(&self, since: Option<Duration>) {
        self.stall.set(since);
    }

    /// Sets or removes the size limit for the messages that this machine sends to `peer`.
    pub(crate) fn set_message_limit(&self, peer: std::net::IpAddr, bytes_max: Option<usize>) {
        self.stall.set_message_limit(peer, bytes_max);
    }

    /// Sets whether `peer` resets the connections that this machine opens to it.
    pub(crate) fn set_resetting(&self, peer: std::net::IpAddr, resets: bool) {
        self.stall.set_resetting(peer, resets);
    }

    /// Returns the machine's clock reading at simulated time `now`. The clock stops during a
    /// freeze, and jumps forward afterwards.
    pub(crate) fn time(&self, now: Duration) -> Duration {
        self.clock.read(self.stall.since().unwrap_or(now))
    }

    #[must_use]
    pub(crate) fn with_clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }

    fn resolve(&self, endpoint: &Endpoint) -> Result<(String, u16)> {
        let address = match endpoint {
            Endpoint::Unix(path) if path.ends_with(CLONE_SOCKET) => {
                return Ok((server_host(self.node), CLONE_SOCKET_PORT));
            }
            Endpoint::Unix(_) => return Ok((server_host(self.node), SOCKET_PORT)),
            Endpoint::Tcp(address) => address,
        };
        let unknown = || std::io::Error::other(format!("unknown simulated address {address}"));
        let (host, port) = address.rsplit_once(':').ok_or_else(unknown)?;
        let port: u16 = port.parse().map_err(|_| unknown())?;
        if let Some(node) = host.strip_prefix("127.0.1.") {
            let node = node.parse().map_err(|_| unknown())?;
            return Ok((sidecar_host(NodeId(node)), port));
        }
        match port {
            SERVER_PORT => Ok((server_host(self.node), port)),
            _ => Ok((sidecar_host(self.node), port)),
        }
    }
}

impl Net for MachineNet {
    /// Simulated connections have no source addresses.
    async fn connect_from(&self, _: quorate_net::BindAddress, to: &Endpoint) -> Result<BoxIo> {
        self.connect(to).await
    }

    async fn connect(&self, to: &Endpoint) -> Result<BoxIo> {
        let (host, port) = self.resolve(to)?;
        self.stall.wait_until_running().await;
        self.stall.check_reset(turmoil::lookup(host.as_str()))?;
        let stream = TcpStream::connect((host.as_str(), port)).await?;
        finish_connect(self.stall.wrap_outgoing(stream)).await
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Listener> {
        listen(endpoint, endpoint.port().unwrap_or_default(), &self.stall).await
    }

    fn boot_time(&self) -> Duration {
        self.time(turmoil::sim_elapsed().unwrap_or_default())
    }
}

fn host_and_port(endpoint: &Endpoint) -> Result<&str> {
    match endpoint {
        Endpoint::Tcp(address) => Ok(address),
        Endpoint::Unix(_) => Err(std::io::ErrorKind::Unsupported.into()),
    }
}

/// Byte that a listener sends on each new connection. Turmoil's handshake has no return trip over
/// the network, so without this byte a connect could succeed although no reply can ever arrive.
const HANDSHAKE_BYTE: u8 = 6;

async fn finish_connect(mut stream: FreezableStream) -> Result<BoxIo> {
    match stream.read_u8().await? {
        HANDSHAKE_BYTE => Ok(BoxIo::new(stream)),
        _ => Err(std::io::ErrorKind::InvalidData.into()),
    }
}

async fn accept_connection(listener: &TcpListener, stall: &MachineFreezeSwitch) -> Result<BoxIo> {
    let (stream, _) = listener.accept().await?;
    let mut stream = stall.wrap(stream);
    stream.write_u8(HANDSHAKE_BYTE).await?;
    Ok(BoxIo::new(stream))
}

/// Listens on `port`. The address is ignored, because a turmoil host has only one.
async fn listen(endpoint: &Endpoint, port: u16, stall: &MachineFreezeSwitch) -> Result<Listener> {
    let listener = TcpListener::bind(("0.0.0.0", port)).await?;
    let local = match port {
        0 => Endpoint::Tcp(format!("127.0.0.1:{}", listener.local_addr()?.port())),
        _ => endpoint.clone(),
    };
    let incoming = stream::unfold((listener, stall.clone()), |(listener, stall)| async move {
        Some((
            accept_connection(&listener, &stall).await,
            (listener, stall),
        ))
    });
    Ok(Listener {
        local,
        incoming: Box::pin(incoming),
    })
}

impl Net for SimulatedNet {
    async fn connect(&self, to: &Endpoint) -> Result<BoxIo> {
        let stream = TcpStream::connect(host_and_port(to)?).await?;
        finish_connect(MachineFreezeSwitch::default().wrap(stream)).await
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Listener> {
        host_and_port(endpoint)?;
        listen(
            endpoint,
            endpoint.port().unwrap_or_default(),
            &MachineFreezeSwitch::default(),
        )
        .await
    }

    fn boot_time(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_default()
    }
}
