//! Finds the edits of a config file that a running node has not loaded.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use toml::Table;

/// A config file, and its content when it was loaded.
#[derive(Clone)]
pub struct ConfigSource {
    path: PathBuf,
    text: String,
    loaded: Table,
}

/// Omits the content, which can have secrets.
impl std::fmt::Debug for ConfigSource {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(formatter)
    }
}

impl ConfigSource {
    pub(super) fn new(path: PathBuf, text: &str) -> Self {
        let loaded = text.parse().unwrap_or_default();
        Self {
            path,
            text: text.to_owned(),
            loaded,
        }
    }

    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Describes how the file differs now, if it does.
    pub async fn pending_edits(&self) -> Option<String> {
        let text = tokio::fs::read_to_string(&self.path).await;
        let Some(current) = text.ok().and_then(|text| text.parse().ok()) else {
            return Some(
                "the config file is unreadable or invalid, so the node could not restart"
                    .to_owned(),
            );
        };
        let mut keys = changed_keys(&self.loaded, &current);
        // A running node gets its peers from the cluster.
        keys.retain(|key| key != "peers" && !key.starts_with("peers."));
        (!keys.is_empty()).then(|| format!("needs a restart for the edits of {}", keys.join(", ")))
    }
}

fn changed_keys(old: &Table, new: &Table) -> Vec<String> {
    let keys: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    let changed = keys
        .into_iter()
        .filter(|key| old.get(*key) != new.get(*key));
    let each = changed.flat_map(
        |key| match [old, new].map(|table| table.get(key)?.as_table()) {
            [Some(old), Some(new)] => changed_keys(old, new)
                .iter()
                .map(|inner| format!("{key}.{inner}"))
                .collect(),
            _ => vec![key.clone()],
        },
    );
    each.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reports_changed_values_but_not_comments_or_peers() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        let source = ConfigSource::new(path.clone(), "node = 1\n[mysqld]\nport = 1\nextra = []");
        for (text, expected) in [
            (
                "node=1 # db1\nmysqld = { extra = [], port = 1 }\n[peers.4]",
                None,
            ),
            (
                "node = 1\n[log]\n[mysqld]\nport = 2",
                Some("log, mysqld.extra, mysqld.port"),
            ),
            ("node =", Some("could not restart")),
        ] {
            std::fs::write(&path, text).unwrap();
            let edits = source.pending_edits().await;
            assert_eq!(edits.is_some(), expected.is_some(), "{edits:?}");
            assert!(
                edits
                    .unwrap_or_default()
                    .ends_with(expected.unwrap_or_default()),
                "{text}"
            );
        }
    }
}
