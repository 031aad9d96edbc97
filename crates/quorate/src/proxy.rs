//! `quorate proxy`: runs a standalone proxy in the foreground.

use std::fs::Permissions;
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::pin::pin;

use anyhow::{Context, bail};
use futures_util::future::select;
use quorate_config::LogConfig;
use quorate_net::{Endpoint, Net, TokioNet, limit_pending};
use quorate_node::telemetry::{self, LogFormat};
use quorate_standalone_proxy::{ProxyConfig, StandaloneProxy, listen_on_all};
use tokio::signal::unix::{SignalKind, signal};

use crate::machine::open_files;

const HTTP_CONNECTIONS_MAX: usize = 64;
/// A proxy shares its machine with the application.
const WORKERS_MAX: usize = 4;
/// As with mysqld's socket, every user may connect, and the password decides.
const SOCKET_MODE: u32 = 0o777;

/// Run a proxy beside an application, so that its connections survive the loss of any node.
///
/// The proxy offers the application ports on TCP and Unix sockets, and follows the primary and the members. It has no
/// data and no vote. On SIGTERM it lets open transactions finish. `quorate add-proxy` generates its files.
#[derive(Debug, clap::Args)]
pub(crate) struct ProxyArgs {
    /// Path to the proxy's config file.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/etc/quorate/proxy/proxy.toml"
    )]
    config: PathBuf,
}

pub(crate) fn run(args: &ProxyArgs) -> anyhow::Result<()> {
    quorate_mysqld::exclude_memory_from_core_dumps();
    let name = args.config.display();
    let text = std::fs::read_to_string(&args.config)
        .with_context(|| format!("failed to read config file {name}"))?;
    let config = ProxyConfig::parse(&text, args.config.parent().unwrap_or(Path::new("")))
        .with_context(|| format!("invalid config file {name}"))?;
    let _messages = telemetry::init(&LogConfig::default(), LogFormat::Text)?;
    open_files::raise_limit();
    let workers = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .div_ceil(2)
        .min(WORKERS_MAX);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_all()
        .build()?;
    let result = runtime.block_on(serve(config));
    // Do not wait for a name lookup.
    runtime.shutdown_background();
    result
}

async fn serve(config: ProxyConfig) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
    );
    let mut stop_request = async || {
        select(pin!(terminate.recv()), pin!(interrupt.recv())).await;
    };
    let (mut hangup, listen) = (signal(SignalKind::hangup())?, config.listen.clone());
    for path in listen.sockets() {
        anyhow::ensure!(
            path.parent().is_some_and(Path::is_dir),
            "the directory of {} does not exist; create it, or change [listen]",
            path.display()
        );
        remove_stale_socket(path).await?;
    }
    let mut proxy =
        StandaloneProxy::start(TokioNet, config, RandomState::new().hash_one(()) as u32).await?;
    let mut http = listen_on_all(&TokioNet, &listen.http).await?;
    http.incoming = limit_pending(http.incoming, HTTP_CONNECTIONS_MAX);
    for path in listen.sockets() {
        std::fs::set_permissions(path, Permissions::from_mode(SOCKET_MODE))?;
    }
    tokio::spawn(quorate_node::http::serve(http, proxy.router()));
    tracing::info!("the proxy is listening");
    loop {
        tokio::select! {
            biased;
            () = proxy.failed() => bail!("a task of the proxy has failed; its log has the details"),
            () = stop_request() => break,
            _ = hangup.recv() => {}
        }
        match proxy.reload_certificates() {
            Ok(()) => tracing::info!("reloaded the certificates"),
            Err(error) => tracing::warn!(
                error = quorate_types::error_chain(&error),
                "failed to reload the proxy's certificates"
            ),
        }
    }
    tracing::info!("shutting down after the open transactions");
    tokio::select! {
        biased;
        () = proxy.drain() => {}
        () = stop_request() => {}
    }
    Ok(())
}

async fn remove_stale_socket(path: &Path) -> anyhow::Result<()> {
    let is_socket = path
        .symlink_metadata()
        .is_ok_and(|file| file.file_type().is_socket());
    if is_socket
        && TokioNet
            .connect(&Endpoint::Unix(path.to_owned()))
            .await
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    {
        std::fs::remove_file(path)
            .with_context(|| format!("failed to remove the old socket {}", path.display()))?;
    }
    Ok(())
}
