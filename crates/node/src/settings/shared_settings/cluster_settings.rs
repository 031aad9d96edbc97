//! This node's copy of the cluster's shared settings: where it comes from, and how it is stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_mysqld::{
    AdminSession, AdminSessionError, Host, RESTORED_SETTINGS_FILE, SharedSettings, TIME_ZONE_KEY,
    is_shareable_setting, is_shared_setting, option_value, setting_for_apply_error,
};

use crate::core::context::NodeContext;
use crate::core::server::applier::has_serving_primary;
use crate::core::state_file::{self, StateFile};
use crate::feature_state::{FeatureState, SharingRequest};
use crate::settings::settings_history;

static SETTINGS_FILE: StateFile<SharedSettings> = StateFile {
    name: "settings.json",
    description: "cluster settings",
    read_latest: |shared| SharedSettings::clone(&shared.settings.borrow()),
};
/// The file that `SET PERSIST` writes. The servers of a cluster do not load it.
const PERSISTED_VARIABLES_FILE: &str = "mysqld-auto.cnf";

/// The only writer of the settings in the node's shared state, and of their file.
pub(super) struct ClusterSettings<H> {
    context: Arc<NodeContext>,
    host: H,
}

impl<H: Host> ClusterSettings<H> {
    /// Loads the cluster's settings from this node's file. Without that file, uses the settings
    /// that came with the data: from a restore, or from `SET PERSIST` unless `mysqld.extra` has them.
    pub(super) fn load(context: &Arc<NodeContext>, host: &H) -> Self {
        let cluster = Self {
            context: context.clone(),
            host: host.clone(),
        };
        let own = context.config.dir.join(SETTINGS_FILE.name);
        let restored = host.datadir().join(RESTORED_SETTINGS_FILE);
        if let Some(bytes) = state_file::read(&own) {
            cluster.publish(state_file::parse(&own, &bytes).unwrap_or_default());
        } else if let Some(bytes) = state_file::read(&restored)
            && let Some(settings) = state_file::parse::<SharedSettings>(&restored, &bytes)
        {
            // Move them to this node's own file. Left in the data directory, they would be outdated
            // by the time the data is copied elsewhere.
            cluster.publish(settings);
            SETTINGS_FILE.save(context);
            if let Err(error) = std::fs::remove_file(&restored) {
                let path = restored.display();
                tracing::warn!(%error, %path, "failed to remove the restored settings file");
            }
        } else if let Some(bytes) = state_file::read(&host.datadir().join(PERSISTED_VARIABLES_FILE))
        {
            let mut settings = persisted_settings(&bytes);
            settings.retain(|name, _| option_value(&context.config.mysqld.extra, name).is_none());
            cluster.publish(settings);
        }
        cluster
    }

    pub(super) fn get(&self) -> Arc<SharedSettings> {
        self.context.shared.settings.borrow().clone()
    }

    pub(super) fn extend(&self, changes: SharedSettings) {
        let mut settings = SharedSettings::clone(&self.get());
        settings.extend(changes);
        self.replace(settings);
    }

    /// Starts to share the primary's `local` value of each requested setting, or stops sharing it.
    pub(super) fn change_sharing(
        &self,
        requests: BTreeMap<String, SharingRequest>,
        local: &SharedSettings,
    ) {
        for (name, request) in requests {
            let mut settings = SharedSettings::clone(&self.get());
            let is_shared = |value: &&String| !matches!(&request, SharingRequest::UnshareIf(expected) if expected == *value);
            match local.get(&name).filter(is_shared) {
                Some(value) => settings.insert(name, value.clone()),
                None => settings.remove(&name),
            };
            self.replace(settings);
        }
    }

    /// Adopts the settings and the history that the primary publishes. Ignores a primary of an older
    /// release, which publishes none, and one that is not serving yet, whose settings may be outdated.
    pub(super) fn update_from_primary(&self) {
        let view = self.context.cluster_view();
        let Some(primary) = view.primary.filter(|_| has_serving_primary(&view)) else {
            return;
        };
        let state = FeatureState::of(&self.context).peer_state(primary);
        if let Some(history) = state.and_then(|state| state.history.clone()) {
            settings_history::store(&self.context, Arc::unwrap_or_clone(history));
        }
        let node = view.nodes.get(&primary);
        if let Some(node) = node.filter(|node| !node.settings.is_empty()) {
            let mut published = node.settings.clone();
            published.retain(|name, _| is_shareable_setting(name) || name == TIME_ZONE_KEY);
            self.replace(published);
        }
    }

    /// Infers a setting from the applier's error while no primary is serving. A primary that failed
    /// right after a change never published it, but must have had any setting that its transactions
    /// require.
    pub(super) async fn infer_from_applier_error(
        &self,
        session: &mut AdminSession,
    ) -> Result<Option<(&'static str, &'static str)>, AdminSessionError> {
        if has_serving_primary(&self.context.cluster_view()) {
            return Ok(None);
        }
        let status = session.replication_status().await?;
        let needed = setting_for_apply_error(status.apply_error_code).filter(|_| !status.applying);
        if let Some((name, value)) = needed
            && self.get().get(name).is_none_or(|own| own != value)
        {
            tracing::warn!(
                name,
                value,
                why = status.apply_error,
                "an applier error shows that the previous primary had this setting; adopting it"
            );
            let inferred = (name.to_owned(), value.to_owned());
            self.extend([inferred].into());
        }
        Ok(needed)
    }

    fn replace(&self, settings: SharedSettings) {
        if settings != *self.get() {
            self.publish(settings);
            SETTINGS_FILE.save_in_background(&self.context);
        }
    }

    fn publish(&self, settings: SharedSettings) {
        if let Some(zone) = settings.get(TIME_ZONE_KEY) {
            self.host.set_time_zone(zone);
        }
        let current = &self.context.shared.settings;
        current.send_replace(Arc::new(settings));
    }
}

/// Extracts the shared settings from `mysqld-auto.cnf`. That file is JSON with sections of
/// settings, each an object with a `Value`.
fn persisted_settings(bytes: &[u8]) -> SharedSettings {
    let file: serde_json::Value = serde_json::from_slice(bytes).unwrap_or_default();
    let sections = file.as_object().into_iter().flatten();
    let settings = sections.filter_map(|(_, section)| section.as_object());
    let values = settings.flatten().filter_map(|(name, setting)| {
        let value = setting.get("Value")?.as_str()?;
        is_shared_setting(name).then(|| (name.clone(), value.to_owned()))
    });
    values.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_persisted_shared_settings() {
        let file = br#"{"Version": 2,
            "mysql_dynamic_parse_early_variables": {"max_connections": {"Value": "77", "Metadata": {"User": "root"}}},
            "mysql_dynamic_variables": {"sql_mode": {"Value": "ANSI", "Metadata": {}}, "sync_binlog": {"Value": "0"}}}"#;
        let expected = [("max_connections", "77"), ("sql_mode", "ANSI")];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(persisted_settings(file), SharedSettings::from(expected));
        assert_eq!(persisted_settings(b"{"), SharedSettings::new());
    }
}
