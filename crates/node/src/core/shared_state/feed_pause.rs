//! Pauses of the feed, with which a consistency check stops a replica at an exact position in the log.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate_types::{Gtid, GtidSet};
use tokio::sync::watch;

/// The current pauses of the feed for this node's server. Each has the GTIDs that it lets through.
#[derive(Default)]
pub(crate) struct FeedPauses(watch::Sender<Vec<Arc<GtidSet>>>);

/// One pause of the feed, which ends when it is dropped.
pub(crate) struct FeedPause {
    pauses: watch::Sender<Vec<Arc<GtidSet>>>,
    /// Identifies the pause by its address.
    allowed: Arc<GtidSet>,
}

impl FeedPauses {
    /// Holds back every transaction that the feed has not sent yet.
    pub(crate) fn pause(&self) -> FeedPause {
        let allowed = Arc::new(GtidSet::new());
        self.0.send_modify(|pauses| pauses.push(allowed.clone()));
        FeedPause {
            pauses: self.0.clone(),
            allowed,
        }
    }

    /// Returns what the feed must await before it sends `gtid`.
    pub(crate) fn before_transaction(&self, gtid: Gtid) -> Option<BoxFuture<'static, ()>> {
        let is_allowed =
            move |pauses: &Vec<Arc<GtidSet>>| pauses.iter().all(|allowed| allowed.contains(gtid));
        if is_allowed(&self.0.borrow()) {
            return None;
        }
        let mut pauses = self.0.subscribe();
        Some(async move { drop(pauses.wait_for(is_allowed).await) }.boxed())
    }
}

impl FeedPause {
    /// Lets the transactions in `allowed` through.
    pub(crate) fn allow(&mut self, allowed: GtidSet) {
        let previous = std::mem::replace(&mut self.allowed, Arc::new(allowed));
        self.pauses.send_modify(|pauses| {
            pauses.retain(|other| !Arc::ptr_eq(other, &previous));
            pauses.push(self.allowed.clone());
        });
    }
}

impl Drop for FeedPause {
    fn drop(&mut self) {
        self.pauses
            .send_modify(|pauses| pauses.retain(|other| !Arc::ptr_eq(other, &self.allowed)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{gtid, up_to};

    #[test]
    fn transaction_waits_until_every_pause_allows_it() {
        let pauses = FeedPauses::default();
        assert!(pauses.before_transaction(gtid(3)).is_none());
        let (mut first, second) = (pauses.pause(), pauses.pause());
        let mut third_transaction = pauses.before_transaction(gtid(3)).unwrap();
        first.allow(up_to(3));
        assert_eq!((&mut third_transaction).now_or_never(), None);
        drop(second);
        assert_eq!(third_transaction.now_or_never(), Some(()));
        let mut fourth_transaction = pauses.before_transaction(gtid(4)).unwrap();
        assert_eq!((&mut fourth_transaction).now_or_never(), None);
        drop(first);
        assert_eq!(fourth_transaction.now_or_never(), Some(()));
    }
}
