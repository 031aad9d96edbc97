//! Stores the marks of this node's server, so that a mark counts only once it survives a restart.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use quorate_consensus::write_in_background;
use quorate_mysqld::Host;
use tokio::sync::oneshot;

use crate::core::context::NodeContext;
use crate::core::shared_state::data_marks::DataMarks;
use crate::core::state_file;

const FILE: &str = "marks.json";

/// Loads the marks. Must precede role control.
pub(crate) fn load(context: &NodeContext, host: &impl Host) {
    let path = context.config.dir.join(FILE);
    let mut marks = match std::fs::read(&path) {
        Ok(bytes) => state_file::parse(&path, &bytes).unwrap_or_else(DataMarks::unknown),
        Err(error) if error.kind() == ErrorKind::NotFound => DataMarks::default(),
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "failed to read state file");
            DataMarks::unknown()
        }
    };
    // A server whose marker is unreadable does not start.
    let marker = host.read_marker().ok().flatten();
    marks.set_last_epoch(marker.and_then(|marker| marker.last_epoch));
    marks.remove_ignored(|name| context.config.verify.ignores(name));
    context.shared.data_marks.current.send_replace(marks);
}

/// Changes the marks, stores them, and only then publishes them. The change continues if the caller is cancelled.
pub(crate) async fn update<T: Send + 'static>(
    context: &Arc<NodeContext>,
    change: impl FnOnce(&NodeContext, &mut DataMarks) -> T + Send + 'static,
) -> io::Result<T> {
    let context = context.clone();
    let task = tokio::spawn(async move {
        let store = &context.shared.data_marks;
        let _guard = store.change_lock.lock().await;
        let mut marks = store.get().clone();
        let result = change(&context, &mut marks);
        if marks != *store.get() {
            let (writer, (done, is_done)) = (context.clone(), oneshot::channel());
            write_in_background(move || {
                let written = writer.write_state_file(FILE, "the server's marks", &marks);
                drop(done.send(written.map(|()| marks)));
            });
            let marks = is_done.await.map_err(io::Error::other)??;
            store.current.send_replace(marks);
        }
        Ok(result)
    });
    task.await.map_err(io::Error::other)?
}

/// Changes the marks without storing them. Only for a change whose loss in a restart is safe.
pub(crate) async fn update_in_memory<T: Default>(
    context: &NodeContext,
    change: impl FnOnce(&mut DataMarks) -> T,
) -> T {
    let store = &context.shared.data_marks;
    let _guard = store.change_lock.lock().await;
    let mut result = T::default();
    store.current.send_modify(|marks| result = change(marks));
    result
}
