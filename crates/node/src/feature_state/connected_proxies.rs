//! The standalone proxies that are connected to this node, for the status.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_wire::v1::{ProxyReport, ProxyStatus};

const TEXT_CHARS_MAX: usize = 128;
const PIN_REASONS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct ConnectedProxies(Mutex<Vec<Weak<ListedProxy>>>);

/// A proxy is listed until this is dropped.
pub(crate) struct ListedProxy {
    address: IpAddr,
    report: Mutex<Option<ProxyReport>>,
}

impl ConnectedProxies {
    pub(crate) fn add(&self, address: Option<IpAddr>) -> Arc<ListedProxy> {
        // A proxy on this machine has been given a substitute address.
        let address = address
            .filter(|address| !address.is_loopback())
            .unwrap_or(Ipv4Addr::LOCALHOST.into());
        let proxy = Arc::new(ListedProxy {
            address,
            report: Mutex::default(),
        });
        let mut all = self.0.lock();
        all.retain(|proxy| proxy.strong_count() > 0);
        all.push(Arc::downgrade(&proxy));
        proxy
    }

    /// Returns the proxies in the order of their addresses.
    pub(crate) fn list(&self) -> impl Iterator<Item = ProxyStatus> {
        let mut all: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        all.sort_by_key(|proxy| proxy.address);
        all.into_iter().map(|proxy| ProxyStatus {
            address: proxy.address.to_string(),
            report: proxy.report.lock().clone(),
        })
    }
}

impl ListedProxy {
    pub(crate) fn on_report(&self, mut report: ProxyReport) {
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
