//! `quorate sessions`: lists the client sessions of the whole cluster, and cancels or closes them.

mod list;
mod report;

use std::time::Duration;

use anyhow::{Context, ensure};
use list::{Session, SessionId, SessionList};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_client::output::json::OutputArgs;
use quorate_client::output::watch::print_repeatedly;
use quorate_types::parse_duration;
use quorate_wire::v1::sessions_client::SessionsClient;
use quorate_wire::v1::{KillSessionRequest, ListSessionsRequest};
use report::{GroupKey, GroupReport, KillReport, SessionReport};
use tonic::transport::Channel;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// List the client sessions of all servers with their machines, or cancel or close one.
///
/// The list shows each running statement and open transaction, the session that blocks another, and whether a session is
/// pinned, slowed by flow control, or waiting for a replica or a schema change. Blockers come first, then the oldest.
/// It needs the certificate of an administrator or a node.
#[derive(Debug, clap::Args)]
pub(crate) struct SessionsArgs {
    #[command(flatten)]
    filter: SessionFilter,
    /// Also list the idle sessions that have no transaction.
    #[arg(long)]
    all: bool,
    /// Count the sessions, including idle ones, for each machine or user.
    #[arg(long, value_name = "KEY")]
    by: Option<GroupKey>,
    /// Do not shorten statements. MySQL keeps about their first 1,000 bytes.
    #[arg(long)]
    full: bool,
    /// Refresh the list every second until Ctrl-C.
    #[arg(long)]
    watch: bool,
    /// Cancel the statements of these sessions, as KILL QUERY does. Their transactions stay open.
    #[arg(long, value_name = "NODE:ID", value_delimiter = ',', conflicts_with_all = ["SessionFilter", "all", "by", "watch"])]
    cancel: Vec<SessionId>,
    /// Close these sessions and roll back their transactions, as KILL does.
    #[arg(long, value_name = "NODE:ID", value_delimiter = ',', conflicts_with_all = ["SessionFilter", "all", "by", "watch", "cancel"])]
    close: Vec<SessionId>,
    #[command(flatten)]
    at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Default, clap::Args)]
struct SessionFilter {
    /// Only the sessions from this machine, as the list names it.
    #[arg(long, value_name = "ADDRESS")]
    machine: Option<String>,
    /// Only the sessions of this MySQL user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only the sessions with this default schema.
    #[arg(long, value_name = "NAME")]
    schema: Option<String>,
    /// Only the sessions on this node's server.
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Only the sessions whose statement or transaction has lasted this long, such as 10s.
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_duration(text).context("must be a duration such as 10s or 5m"))]
    longer_than: Option<Duration>,
    /// Only the sessions that cannot migrate, including idle ones.
    #[arg(long)]
    pinned: bool,
}

impl SessionFilter {
    fn matches(&self, session: &Session) -> bool {
        let is = |wanted: &Option<String>, value| wanted.as_ref().is_none_or(|it| it == value);
        let busy_for = session.busy_s().map(Duration::from_secs);
        is(&self.machine, &session.machine)
            && is(&self.user, &session.user)
            && is(&self.schema, &session.schema)
            && self.node.is_none_or(|node| node == session.id.node)
            && busy_for >= self.longer_than
            && (!self.pinned || session.pinned_by.is_some())
    }
}

async fn call<T>(
    at: &NodeAddressArgs,
    rpc: impl AsyncFnOnce(&mut SessionsClient<Channel>) -> Result<tonic::Response<T>, tonic::Status>,
) -> anyhow::Result<T> {
    let call = async {
        let client = SessionsClient::new(admin::open_channel(at).await?);
        let response = rpc(&mut client.max_decoding_message_size(usize::MAX)).await;
        admin::check_response(at, response).await
    };
    let reply = tokio::time::timeout(RESPONSE_TIMEOUT, call).await;
    reply.with_context(|| format!("{} did not respond", at.addr))?
}

async fn fetch(at: &NodeAddressArgs) -> anyhow::Result<SessionList> {
    let request = ListSessionsRequest { asks_peers: true };
    let reply = call(at, async |client| client.list(request).await).await?;
    Ok(SessionList::from(reply))
}

async fn render(args: &SessionsArgs) -> anyhow::Result<String> {
    let mut list = fetch(&args.at).await?;
    let count = list.sessions.len();
    list.sessions.retain(|one| args.filter.matches(one));
    if let Some(key) = args.by {
        let report = GroupReport::new(list, key);
        return args.output.render(&report, GroupReport::format);
    }
    let omitted = count - list.sessions.len();
    let report = SessionReport::new(list, args.all || args.filter.pinned, omitted);
    args.output.render(&report, |it| it.format(args.full))
}

async fn kill(args: &SessionsArgs, ids: &[SessionId], only_query: bool) -> anyhow::Result<()> {
    let list = fetch(&args.at).await?;
    let targets = ids.iter().map(|id| list.find(*id));
    let targets = targets.collect::<anyhow::Result<Vec<_>>>()?;
    for target in &targets {
        ensure!(
            !target.internal,
            "{} belongs to Quorate or to mysqld, and is not a client's session",
            target.id
        );
    }
    for target in &targets {
        for id in list.connections_of(target) {
            let request = KillSessionRequest {
                node: id.node,
                connection_id: id.connection,
                only_query,
                command: target.command(only_query),
                ordered_by: Some(admin::requester()),
            };
            let killed = call(&args.at, async |client| client.kill(request).await).await;
            let reply = killed.with_context(|| format!("failed to kill connection {id}"))?;
            ensure!(
                reply.is_found || id != target.id,
                "session {id} has just ended or moved to another server; list the sessions again"
            );
        }
    }
    let report = KillReport {
        sessions: targets,
        gaps: &list.gaps,
    };
    args.output.print(&report, |it| it.format(only_query))
}

pub(crate) async fn run(args: &SessionsArgs) -> anyhow::Result<()> {
    match (&args.cancel[..], &args.close[..]) {
        ([], []) if args.watch => {
            print_repeatedly(args.output.json, async || render(args).await).await
        }
        ([], []) => {
            print!("{}", render(args).await?);
            Ok(())
        }
        ([], ids) => kill(args, ids, false).await,
        (ids, _) => kill(args, ids, true).await,
    }
}
