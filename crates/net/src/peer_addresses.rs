//! Remembers the addresses of the other nodes' host names, so that no connection waits for DNS.
//!
//! The system's resolver waits 5 s for a silent name server, which is longer than an election or a
//! login may take. A connection therefore goes to the last known address, while the name is looked
//! up again in the background.

use std::collections::BTreeMap;
use std::io::{Error, Result};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// The minimum time between the starts of two lookups of a name whose addresses are known.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// A blocking function that returns the addresses of a host name. Their ports are ignored.
type Lookup = Arc<dyn Fn(&str) -> Result<Vec<SocketAddr>> + Send + Sync>;

/// The state of one host name.
#[derive(Default)]
struct HostRecord {
    /// The result of the last successful lookup. Empty before the first.
    addresses: Vec<SocketAddr>,
    /// The cause of the last failed lookup.
    error: String,
    started_at: Option<Instant>,
    is_looking_up: bool,
}

/// A cache of addresses by host name. Each name has at most one lookup in progress, which continues
/// if the connection attempt that started it is cancelled.
pub(crate) struct PeerAddressCache {
    lookup: Lookup,
    hosts: Mutex<BTreeMap<String, watch::Sender<HostRecord>>>,
}

impl PeerAddressCache {
    /// Creates a cache that uses the system's resolver.
    pub(crate) fn system() -> Self {
        Self::new(Arc::new(|host| Ok((host, 0).to_socket_addrs()?.collect())))
    }

    fn new(lookup: Lookup) -> Self {
        Self {
            lookup,
            hosts: Mutex::default(),
        }
    }

    /// Calls `dial` with the last known addresses of `host`, and starts again if a lookup returns
    /// other addresses meanwhile. Waits for the lookup only if no address is known.
    pub(crate) async fn connect<T, F: Future<Output = Result<T>>>(
        &self,
        host: &str,
        port: u16,
        dial: impl Fn(Vec<SocketAddr>) -> F,
    ) -> Result<T> {
        let sender = self.refresh(host);
        let mut record = sender.subscribe();
        let mut known = {
            let is_decided =
                |record: &HostRecord| !record.addresses.is_empty() || !record.is_looking_up;
            let first = record.wait_for(is_decided).await.map_err(Error::other)?;
            if first.addresses.is_empty() {
                return Err(Error::other(first.error.clone()));
            }
            first.addresses.clone()
        };
        loop {
            let mut targets = known.clone();
            targets.iter_mut().for_each(|target| target.set_port(port));
            // A name server may rotate the order of the addresses.
            let is_moved = |record: &HostRecord| {
                let mut addresses = record.addresses.iter();
                addresses.any(|address| !known.contains(address))
            };
            known = tokio::select! {
                biased;
                result = dial(targets) => return result,
                moved = record.wait_for(is_moved) => moved.map_err(Error::other)?.addresses.clone(),
            };
        }
    }

    /// Starts a lookup of `host`, unless one is in progress or was started very recently.
    fn refresh(&self, host: &str) -> watch::Sender<HostRecord> {
        let record = {
            let mut hosts = self.hosts.lock();
            hosts.entry(host.to_owned()).or_default().clone()
        };
        let is_due = record.send_if_modified(|record| {
            let started_at = record.started_at.filter(|_| !record.addresses.is_empty());
            let is_recent = started_at.is_some_and(|at| at.elapsed() < REFRESH_INTERVAL);
            if record.is_looking_up || is_recent {
                return false;
            }
            (record.is_looking_up, record.started_at) = (true, Some(Instant::now()));
            true
        });
        if is_due {
            let (lookup, host, shared) = (self.lookup.clone(), host.to_owned(), record.clone());
            // A task of tokio's blocking pool would delay the exit of the process.
            let thread = std::thread::Builder::new().name("dns-lookup".to_owned());
            if let Err(error) = thread.spawn(move || finish_lookup(&shared, lookup(&host))) {
                finish_lookup(&record, Err(error));
            }
        }
        record
    }
}

/// Stores the result of a lookup. A failure leaves the known addresses in place.
fn finish_lookup(record: &watch::Sender<HostRecord>, result: Result<Vec<SocketAddr>>) {
    record.send_modify(|record| {
        record.is_looking_up = false;
        match result {
            Ok(addresses) if !addresses.is_empty() => record.addresses = addresses,
            Ok(_) => record.error = "the host name has no address".to_owned(),
            Err(error) => record.error = error.to_string(),
        }
    });
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::io::ErrorKind;
    use std::sync::mpsc;

    use futures_util::FutureExt;

    use super::*;

    /// Returns a cache whose lookups block until the test sends their results.
    fn cache() -> (PeerAddressCache, mpsc::Sender<Result<Vec<SocketAddr>>>) {
        let (results, next) = mpsc::channel();
        let next = Mutex::new(next);
        let lookup = move |_: &str| next.lock().recv().map_err(Error::other)?;
        (PeerAddressCache::new(Arc::new(lookup)), results)
    }

    fn address(last: u8, port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([192, 0, 2, last], port))]
    }

    /// Returns the addresses that a connection to the host dials.
    async fn dialed(cache: &PeerAddressCache, port: u16) -> Result<Vec<SocketAddr>> {
        cache.connect("db1", port, |to| ready(Ok(to))).await
    }

    async fn wait_for_lookup(cache: &PeerAddressCache) {
        let mut record = cache.hosts.lock()["db1"].subscribe();
        let finished = record.wait_for(|record| !record.is_looking_up).await;
        finished.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn slow_or_failed_lookups_leave_the_last_address_in_use() {
        let (cache, results) = cache();
        // The first attempt is cancelled, but its lookup serves the next.
        assert!(dialed(&cache, 1).now_or_never().is_none());
        results.send(Ok(address(1, 0))).unwrap();
        assert_eq!(dialed(&cache, 1).await.unwrap(), address(1, 1));

        tokio::time::advance(REFRESH_INTERVAL).await;
        let during_lookup = dialed(&cache, 2).now_or_never();
        assert_eq!(during_lookup.unwrap().unwrap(), address(1, 2));
        results.send(Err(ErrorKind::TimedOut.into())).unwrap();
        wait_for_lookup(&cache).await;
        assert_eq!(dialed(&cache, 3).await.unwrap(), address(1, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn attempt_at_a_silent_address_moves_to_the_new_address() {
        let (cache, results) = cache();
        results.send(Ok(address(1, 0))).unwrap();
        dialed(&cache, 1).await.unwrap();
        tokio::time::advance(REFRESH_INTERVAL).await;
        let connected = cache.connect("db1", 1, async |to| match to == address(1, 1) {
            true => {
                results.send(Ok(address(2, 0))).unwrap();
                pending().await
            }
            false => Ok(to),
        });
        assert_eq!(connected.await.unwrap(), address(2, 1));
    }

    #[tokio::test]
    async fn unknown_name_reports_the_cause_and_is_looked_up_again() {
        let (cache, results) = cache();
        results.send(Err(Error::other("no such name"))).unwrap();
        let error = dialed(&cache, 1).await.unwrap_err();
        assert_eq!(error.to_string(), "no such name");
        results.send(Ok(address(1, 0))).unwrap();
        assert_eq!(dialed(&cache, 1).await.unwrap(), address(1, 1));
    }
}
