//! The set of background tasks that a node owns.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// The background tasks of a node, which are all aborted when this is dropped. Each future is
/// boxed, because tokio's task code is large and would otherwise be compiled once per future type.
#[derive(Debug, Default)]
pub(crate) struct BackgroundTasks(pub(crate) JoinSet<()>);

impl BackgroundTasks {
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(&Handle::current(), task);
    }

    pub(crate) fn spawn_on(
        &mut self,
        runtime: &Handle,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task: BoxFuture<'static, ()> = task.boxed();
        self.0.spawn_on(task, runtime);
    }
}
