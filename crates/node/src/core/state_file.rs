//! The JSON files in the node's directory that preserve parts of the shared state across restarts.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use quorate_consensus::write_in_background;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::core::context::NodeContext;
use crate::core::shared_state::NodeStatusChannels;

/// A file that holds one value of the shared state.
pub(crate) struct StateFile<T> {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) read_latest: fn(&NodeStatusChannels) -> T,
}

impl<T: Serialize + DeserializeOwned + 'static> StateFile<T> {
    /// Returns `None` if the file is missing, unreadable or corrupt.
    pub(crate) fn load(&self, context: &NodeContext) -> Option<T> {
        let path = context.config.dir.join(self.name);
        parse(&path, &read(&path)?)
    }

    pub(crate) fn save(&self, context: &NodeContext) {
        context.persist_state(self.name, self.description, self.read_latest);
    }

    /// Saves the value without waiting. A hung disk must not block other tasks, especially those
    /// that detect it.
    pub(crate) fn save_in_background(&'static self, context: &Arc<NodeContext>) {
        let context = context.clone();
        write_in_background(move || self.save(&context));
    }
}

/// Reads a file that need not exist, and logs any other error.
pub(crate) fn read(path: &Path) -> Option<Vec<u8>> {
    let result = std::fs::read(path).inspect_err(|error| {
        if error.kind() != ErrorKind::NotFound {
            tracing::warn!(%error, path = %path.display(), "failed to read state file");
        }
    });
    result.ok()
}

/// Parses the contents of the file at `path`, and logs an error.
pub(crate) fn parse<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Option<T> {
    let result = serde_json::from_slice::<T>(bytes).inspect_err(|error| {
        tracing::warn!(%error, path = %path.display(), "ignoring corrupt state file");
    });
    result.ok()
}
