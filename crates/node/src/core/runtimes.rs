//! The async runtimes on which a node runs its tasks (decision 4).

use tokio::runtime::Handle;

/// The runtimes that a node uses besides the one on which it is started.
#[derive(Debug, Clone)]
pub struct NodeRuntimes {
    /// Runs Raft, requests from peers and capture. With its own thread, a busy node does not lose its leadership, and a
    /// commit wakes no other thread between capture and Raft.
    pub raft: Handle,
    /// Runs the proxy and the gate, and nothing that waits for the disk. Such a wait moves a runtime's worker to another
    /// thread, and glibc keeps freed memory per thread, so each move could add the memory of all sessions again.
    pub sessions: Handle,
}

impl NodeRuntimes {
    /// Uses the current runtime for everything.
    #[must_use]
    pub fn current() -> Self {
        Self {
            raft: Handle::current(),
            sessions: Handle::current(),
        }
    }
}

/// Polls `future` in the current task, but registers the sockets that it opens and the tasks that
/// it spawns with `runtime`.
pub(crate) async fn on_runtime<F: Future>(runtime: &Handle, future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|cx| {
        let _entered = runtime.enter();
        future.as_mut().poll(cx)
    })
    .await
}
