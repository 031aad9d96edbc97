//! Pauses the sidecars of a cluster briefly and repeatedly, as a busy machine does.

use std::time::Duration;

use tokio::time::sleep;

use crate::{Cluster, Signal};

const STOP: Duration = Duration::from_millis(100);

impl Cluster {
    /// Stops all running sidecars for 100 ms again and again, until `work` is done.
    pub async fn with_stalls<T>(&self, work: impl Future<Output = T>) -> T {
        let running = || self.nodes.values().filter(|node| node.pid().is_some());
        let signal_all = |signal| running().for_each(|node| node.signal(signal));
        let stall = async {
            loop {
                signal_all(Signal::STOP);
                sleep(STOP).await;
                signal_all(Signal::CONT);
                sleep(2 * STOP).await;
            }
        };
        let result = tokio::select! {
            biased;
            () = stall => unreachable!(),
            result = work => result,
        };
        signal_all(Signal::CONT);
        result
    }
}
