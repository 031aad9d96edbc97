//! The result of `quorate settings`, as text and as JSON.

use std::collections::BTreeMap;

use quorate_client::output::table::format_table;
use quorate_mysqld::is_same_value;
use quorate_wire::v1::ServerSetting;
use serde::Serialize;

use super::ServerSettings;

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct SettingState {
    name: String,
    value: String,
    origin: &'static str,
    /// The value in the config file, if that is not in effect.
    file_value: Option<String>,
}

impl SettingState {
    fn new(setting: &ServerSetting) -> Self {
        let other_value = setting
            .file_value
            .clone()
            .filter(|value| !is_same_value(value, &setting.value));
        let origin = match setting {
            _ if setting.cluster_value.as_ref() == Some(&setting.value) => "cluster",
            _ if setting.file_value.is_some() && other_value.is_none() => "file",
            _ if setting.is_customized
                || other_value.is_some()
                || setting.cluster_value.is_some() =>
            {
                "server"
            }
            _ => "default",
        };
        Self {
            name: setting.name.clone(),
            value: setting.value.clone(),
            origin,
            file_value: other_value,
        }
    }
}

#[derive(Serialize)]
struct SettingRow {
    #[serde(flatten)]
    state: SettingState,
    nodes: Vec<u64>,
}

#[derive(Serialize)]
pub(super) struct SettingsReport {
    settings: Vec<SettingRow>,
    /// The primary's value before `set` or `reset`.
    #[serde(skip_serializing_if = "Option::is_none")]
    old_value: Option<String>,
}

impl SettingsReport {
    /// Lists the variables that are selected on any server, with one row for all nodes that agree.
    pub(super) fn new(
        servers: &ServerSettings,
        is_selected: impl Fn(&ServerSetting) -> bool,
    ) -> Self {
        let all = || {
            servers
                .iter()
                .flat_map(|(node, reply)| reply.settings.iter().map(|setting| (*node, setting)))
        };
        let names: Vec<_> = all()
            .filter(|(_, setting)| is_selected(setting))
            .map(|(_, setting)| &setting.name)
            .collect();
        let mut rows: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (node, setting) in all().filter(|(_, setting)| names.contains(&&setting.name)) {
            rows.entry(SettingState::new(setting))
                .or_default()
                .push(node);
        }
        Self {
            settings: rows
                .into_iter()
                .map(|(state, nodes)| SettingRow { state, nodes })
                .collect(),
            old_value: None,
        }
    }

    pub(super) fn with_old_value(self, value: &str) -> Self {
        let old_value = Some(value.to_owned());
        Self { old_value, ..self }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.settings.is_empty()
    }

    pub(super) fn format(&self) -> String {
        let rows = self.settings.iter().map(|SettingRow { state, nodes }| {
            let nodes: Vec<_> = nodes.iter().map(u64::to_string).collect();
            let note = state
                .file_value
                .as_ref()
                .map(|value| format!(" (the file has {value})"))
                .unwrap_or_default();
            [
                state.name.clone(),
                nodes.join(","),
                state.origin.to_owned(),
                format!("{}{note}", state.value).replace(char::is_control, " "),
            ]
        });
        let old = self.old_value.as_ref();
        let old = old.map(|value| format!("The old value was {value:?}.\n"));
        format_table(["NAME", "NODES", "ORIGIN", "VALUE"], rows) + &old.unwrap_or_default()
    }
}
