use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::JoinSet;

/// The tasks of a node's parts; all end when it is dropped. Each is boxed: tokio's code around a task
/// is large, and would be compiled once for each part otherwise.
#[derive(Debug, Default)]
pub(crate) struct Tasks(pub(crate) JoinSet<()>);

impl Tasks {
    pub(crate) fn spawn(&mut self, part: impl Future<Output = ()> + Send + 'static) {
        let part: BoxFuture<'static, ()> = part.boxed();
        self.0.spawn(part);
    }
}
