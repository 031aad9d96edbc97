//! Turns a panic in any of openraft's tasks into a fatal error.
//!
//! openraft only supervises its core task. If the state machine task or a heartbeat task panicked
//! unnoticed, the node would remain leader while commits wait forever.

use std::panic::{AssertUnwindSafe, resume_unwind};

use futures_util::FutureExt;
use tokio::sync::watch;

use crate::fatal::FatalError;

type ToFatal = watch::Sender<Option<FatalError>>;

tokio::task_local! {
    /// The fatal error channel of the node that the current task belongs to.
    static TO_FATAL: ToFatal;
}

/// Wraps `future` so that a panic is fatal in every openraft task that it spawns, directly or
/// indirectly.
pub(crate) fn fatal_in_tasks<F: Future>(
    future: F,
    to_fatal: ToFatal,
) -> impl Future<Output = F::Output> + use<F> {
    TO_FATAL.scope(to_fatal, future)
}

/// Wraps a task that is about to be spawned, so that its panic is reported on the spawning task's
/// fatal error channel, if it has one.
pub(crate) fn guarded<F: Future>(task: F) -> impl Future<Output = F::Output> + use<F> {
    let to_fatal = TO_FATAL.try_with(Clone::clone);
    async move {
        let Ok(to_fatal) = to_fatal else {
            return task.await;
        };
        let task = fatal_in_tasks(task, to_fatal.clone());
        let ended = AssertUnwindSafe(task).catch_unwind().await;
        ended.unwrap_or_else(|panic| {
            let why = "an openraft task panicked".to_owned();
            tell(&to_fatal, FatalError::Raft(why));
            resume_unwind(panic)
        })
    }
}

/// Reports a fatal error. Only the first one is kept, because later errors are usually its
/// consequences.
pub(crate) fn tell(to_fatal: &ToFatal, why: FatalError) {
    to_fatal.send_if_modified(|told| {
        let is_first = told.is_none();
        told.get_or_insert(why);
        is_first
    });
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use crate::lone::lone_leader;

    #[tokio::test]
    async fn a_panic_of_the_state_machine_is_fatal_though_nothing_is_written() {
        let consensus = lone_leader().await;
        let raft = consensus.service().raft;
        let panics = raft.external_state_machine_request(|_| Box::pin(async { panic!("panic injected by the test") }));
        panics.await.unwrap();
        let mut fatal = consensus.fatal();
        let told = timeout(Duration::from_secs(5), fatal.wait_for(Option::is_some)).await;
        assert!(told.expect("the panic is reported as fatal").is_ok());
    }
}
