//! The standalone proxies that are connected to this node, for the status and for `quorate sessions`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_proxy::{PROXY_SILENCE_TIMEOUT, is_proxy_instance};
use quorate_types::NodeId;
use quorate_wire::v1::{
    ProxiedConnection, ProxyReport, ProxySessionsReport, ProxySessionsRequest, ProxyStatus,
    ReportKillRequest,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

const SESSIONS_TIMEOUT: Duration = Duration::from_millis(700);
/// A proxy with more unsent requests counts as not responding.
const SESSION_REQUESTS_MAX: usize = 16;
const TEXT_CHARS_MAX: usize = 128;
const PIN_REASONS_MAX: usize = 16;

/// The time of each proxy's last report, by its instance ID.
pub(crate) type ProxyContacts = Mutex<BTreeMap<NodeId, Instant>>;

#[derive(Default)]
pub(crate) struct ConnectedProxies {
    pub(crate) contacts: Arc<ProxyContacts>,
    all: Mutex<Vec<Weak<ListedProxy>>>,
    requests: Mutex<SessionRequests>,
}

#[derive(Default)]
struct SessionRequests {
    last_id: u64,
    /// The key is the proxy's address and the ID of the request.
    unanswered: BTreeMap<(IpAddr, u64), mpsc::Sender<ProxySessionsReport>>,
}

/// A proxy is listed until this is dropped.
pub(crate) struct ListedProxy {
    /// For a proxy on this machine, this is the substitute address that the gate sees too.
    address: IpAddr,
    report: Mutex<Option<ProxyReport>>,
    /// Only the first report counts, so that one stream cannot fill `contacts`.
    instance: OnceLock<NodeId>,
    contacts: Arc<ProxyContacts>,
    requests: mpsc::Sender<ProxySessionsRequest>,
}

impl ConnectedProxies {
    /// Also returns the requests that the caller must send to the proxy.
    pub(crate) fn add(
        &self,
        address: Option<IpAddr>,
    ) -> (Arc<ListedProxy>, mpsc::Receiver<ProxySessionsRequest>) {
        let (requests, receiver) = mpsc::channel(SESSION_REQUESTS_MAX);
        let proxy = Arc::new(ListedProxy {
            address: address.unwrap_or(Ipv4Addr::LOCALHOST.into()),
            report: Mutex::default(),
            instance: OnceLock::new(),
            contacts: self.contacts.clone(),
            requests,
        });
        self.contacts
            .lock()
            .retain(|_, at| at.elapsed() < 2 * PROXY_SILENCE_TIMEOUT);
        let mut all = self.all.lock();
        all.retain(|proxy| proxy.strong_count() > 0);
        all.push(Arc::downgrade(&proxy));
        (proxy, receiver)
    }

    fn connected(&self) -> Vec<Arc<ListedProxy>> {
        self.all.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Asks the proxies at `address`, or else all, for their connections to this node's server, or to cancel a command.
    /// Returns each one's address and, if it has responded in time, its connections that `is_credible` accepts.
    pub(crate) async fn ask_for_sessions(
        &self,
        address: Option<IpAddr>,
        cancel: Option<ReportKillRequest>,
        is_credible: impl Fn(IpAddr, &ProxiedConnection) -> bool,
    ) -> Vec<(IpAddr, Option<Vec<ProxiedConnection>>)> {
        let mut proxies = self.connected();
        proxies.retain(|proxy| address.is_none_or(|address| address == proxy.address));
        let ask = |proxy: Arc<ListedProxy>| {
            let (address, mut reports) = (proxy.address, self.send_request(&proxy, cancel));
            let is_credible = &is_credible;
            let collect = async move {
                let mut connections = BTreeMap::new();
                loop {
                    let report = reports.recv().await?;
                    let credible = report
                        .connections
                        .into_iter()
                        .filter(|one| is_credible(address, one));
                    connections.extend(credible.map(|one| (one.connection_id, one)));
                    if !report.has_more {
                        return Some(connections.into_values().collect());
                    }
                }
            };
            timeout(SESSIONS_TIMEOUT, collect).map(move |result| (address, result.ok().flatten()))
        };
        join_all(proxies.into_iter().map(ask)).await
    }

    fn send_request(
        &self,
        proxy: &ListedProxy,
        cancel: Option<ReportKillRequest>,
    ) -> mpsc::Receiver<ProxySessionsReport> {
        let (requests, (sender, reports)) = (&mut *self.requests.lock(), mpsc::channel(1));
        requests.unanswered.retain(|_, sender| !sender.is_closed());
        requests.last_id += 1;
        let id = requests.last_id;
        if proxy
            .requests
            .try_send(ProxySessionsRequest { id, cancel })
            .is_ok()
        {
            requests.unanswered.insert((proxy.address, id), sender);
        }
        reports
    }

    /// Returns `None` if no request is waiting for this report.
    pub(crate) async fn on_sessions_report(
        &self,
        address: Option<IpAddr>,
        report: ProxySessionsReport,
    ) -> Option<()> {
        let key = (
            address.unwrap_or(Ipv4Addr::LOCALHOST.into()),
            report.request_id,
        );
        let sender = self.requests.lock().unanswered.get(&key)?.clone();
        sender.send(report).await.ok()
    }

    /// Returns the proxies in the order of their addresses.
    pub(crate) fn list(&self) -> impl Iterator<Item = ProxyStatus> {
        let mut all = self.connected();
        all.sort_by_key(|proxy| proxy.address);
        all.into_iter().map(|proxy| ProxyStatus {
            address: display_address(proxy.address),
            report: proxy.report.lock().clone(),
        })
    }
}

/// Hides the substitute address of a proxy on this machine.
pub(crate) fn display_address(proxy: IpAddr) -> String {
    match proxy.is_loopback() {
        true => Ipv4Addr::LOCALHOST.to_string(),
        false => proxy.to_string(),
    }
}

impl ListedProxy {
    pub(crate) fn on_report(&self, mut report: ProxyReport) {
        let instance = *self.instance.get_or_init(|| NodeId(report.instance));
        report.instance = 0;
        if is_proxy_instance(instance) {
            self.contacts.lock().insert(instance, Instant::now());
        }
        // A proxy is not trusted, and its texts are printed on terminals.
        let printable = |text: &str| -> String {
            text.chars()
                .filter(|c| (' '..='~').contains(c))
                .take(TEXT_CHARS_MAX)
                .collect()
        };
        report.version = printable(&report.version);
        let reasons = report.pinned_sessions.iter().take(PIN_REASONS_MAX);
        report.pinned_sessions = reasons
            .map(|(reason, count)| (printable(reason), *count))
            .collect();
        *self.report.lock() = Some(report);
    }
}
