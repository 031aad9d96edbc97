//! `quorate settings`: shows MySQL's settings with their origins, and changes the shared ones on all servers.

mod report;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::{admin, status};
use quorate_client::output::json::OutputArgs;
use quorate_mysqld::{
    conflicts_with_quorate, is_replica_override, is_shareable_setting, is_shared_setting,
    linked_settings, variable_name,
};
use quorate_wire::status_json::{NodeJson, StatusJson};
use quorate_wire::v1::setting_edit::Action;
use quorate_wire::v1::{ServerSetting, SettingEdit, SettingsReply, SettingsRequest};
use report::SettingsReport;
use tokio::time::{Instant, sleep, timeout};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SettingsCommand {
    /// Show the settings that you have changed, with the origin of each value.
    Show {
        /// Show the variables whose names contain this text, even those with their defaults.
        name: Option<String>,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Change a shared setting, or one for tuning or logging, on all servers. For any other, print the line for the config files.
    ///
    /// A shared value survives restarts, and takes precedence over the files. Open connections may keep the old one.
    Set {
        /// The name of a global variable.
        name: String,
        /// The new value. A size may have a unit, as in 64M.
        #[arg(allow_hyphen_values = true)]
        value: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Return a shared setting to the value in the config files, or to its default.
    Reset {
        /// The name of a global variable.
        name: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    at: NodeAddressArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The settings of each running server, by node.
type ServerSettings = BTreeMap<u64, SettingsReply>;

pub(crate) async fn run(command: &SettingsCommand) -> anyhow::Result<()> {
    let (SettingsCommand::Show { cluster, .. }
    | SettingsCommand::Set { cluster, .. }
    | SettingsCommand::Reset { cluster, .. }) = command;
    let status = status::fetch(&cluster.at).await?;
    for node in status.nodes.iter().filter(|node| is_missing(node)) {
        eprintln!(
            "quorate: node {} is {}, so its settings are not shown",
            node.id, node.role
        );
    }
    let report = match command {
        SettingsCommand::Show { name, .. } => {
            let part = name.as_deref().map(variable_name);
            let report =
                SettingsReport::new(&cluster.fetch(&status).await?, |setting| match &part {
                    Some(part) => setting.name.contains(part),
                    None => {
                        setting.is_customized
                            || setting.cluster_value.is_some()
                            || setting.file_value.is_some()
                    }
                });
            ensure!(
                !report.is_empty(),
                "no running server has a variable that matches `{}`",
                part.unwrap_or_default()
            );
            report
        }
        SettingsCommand::Set { name, value, .. } => {
            cluster
                .change(&status, &variable_name(name), Some(value))
                .await?
        }
        SettingsCommand::Reset { name, .. } => {
            cluster.change(&status, &variable_name(name), None).await?
        }
    };
    cluster.output.print(&report, SettingsReport::format)
}

fn is_missing(node: &NodeJson) -> bool {
    !matches!(node.role.as_str(), "primary" | "replica" | "witness")
}

fn find<'a>(reply: &'a SettingsReply, name: &str) -> Option<&'a ServerSetting> {
    reply.settings.iter().find(|setting| setting.name == name)
}

impl ClusterArgs {
    async fn send(&self, node: u64, change: Option<SettingEdit>) -> anyhow::Result<SettingsReply> {
        let request = SettingsRequest {
            node,
            change,
            by: Some(admin::requester()),
        };
        let call = admin::call(&self.at, async |client| client.settings(request).await);
        timeout(RESPONSE_TIMEOUT, call)
            .await
            .with_context(|| format!("node {node} did not respond"))?
    }

    async fn fetch(&self, status: &StatusJson) -> anyhow::Result<ServerSettings> {
        let mut servers = ServerSettings::new();
        for node in status
            .nodes
            .iter()
            .filter(|node| !is_missing(node) && node.role != "witness")
        {
            servers.insert(node.id, self.send(node.id, None).await?);
        }
        Ok(servers)
    }

    /// Sets a setting, or resets it if there is no `value`.
    async fn change(
        &self,
        status: &StatusJson,
        name: &str,
        value: Option<&str>,
    ) -> anyhow::Result<SettingsReport> {
        let before = self.fetch(status).await.context("nothing was changed")?;
        let (primary, own) = status
            .primary
            .and_then(|id| before.get_key_value(&id))
            .context("the cluster has no primary")?;
        let old =
            find(own, name).with_context(|| format!("MySQL has no global variable `{name}`"))?;
        ensure_shareable(status, &before, name, value)?;
        // A server that is away would return with the old value, and nothing would correct it.
        ensure!(
            value.is_some() || !status.nodes.iter().any(is_missing),
            "nothing was changed: a reset needs all nodes"
        );
        let file_value = |reply| find(reply, name).and_then(|setting| setting.file_value.as_ref());
        ensure!(
            value.is_some()
                || before
                    .values()
                    .all(|reply| file_value(reply) == file_value(own)),
            "nothing was changed: give {name} the same value in all config files first"
        );
        let send = |action| {
            self.send(
                *primary,
                Some(SettingEdit {
                    name: name.to_owned(),
                    action: Some(action),
                }),
            )
        };
        let changed = send(value.map_or(Action::UseFile(true), |value| {
            Action::Value(value.to_owned())
        }))
        .await?;
        let new = find(&changed, name).map(|setting| &setting.value);
        let mut after = self
            .wait_for(status, name, |setting| {
                Some(&setting.value) == new && setting.cluster_value.as_ref() == new
            })
            .await?;
        if value.is_none() && !is_replica_override(name) {
            send(Action::Unshare(new.cloned().unwrap_or_default())).await?;
            after = self
                .wait_for(status, name, |setting| setting.cluster_value.is_none())
                .await?;
        }
        let is_linked =
            |setting: &ServerSetting| linked_settings(name).contains(&setting.name.as_str());
        Ok(SettingsReport::new(&after, is_linked).with_old_value(&old.value))
    }

    /// Waits until the setting `is_done` on all running servers that have it.
    async fn wait_for(
        &self,
        status: &StatusJson,
        name: &str,
        is_done: impl Fn(&ServerSetting) -> bool,
    ) -> anyhow::Result<ServerSettings> {
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        loop {
            sleep(POLL_INTERVAL).await;
            let servers = self
                .fetch(status)
                .await
                .context("the change is unconfirmed; run the command again")?;
            let Some((node, _)) = servers
                .iter()
                .find(|(_, reply)| !find(reply, name).is_none_or(&is_done))
            else {
                return Ok(servers);
            };
            ensure!(
                Instant::now() < deadline,
                "node {node} has not applied the change; check `quorate status`, and run the command again"
            );
        }
    }
}

/// Fails unless all nodes can share the variable `name`. A node of an older version would drop a tuning variable.
fn ensure_shareable(
    status: &StatusJson,
    servers: &ServerSettings,
    name: &str,
    value: Option<&str>,
) -> anyhow::Result<()> {
    let is_outdated = |reply| find(reply, name).is_some_and(|setting| !setting.is_shareable);
    let outdated = servers.iter().find(|(_, reply)| is_outdated(reply));
    let missing = status.nodes.iter().find(|node| is_missing(node));
    let reason = match (outdated, missing) {
        _ if is_shared_setting(name) => return Ok(()),
        _ if !is_shareable_setting(name) => format!("{name} is kept in the config files"),
        (Some((node, _)), _) => format!("node {node} must be upgraded before it can share {name}"),
        (_, Some(node)) => bail!(
            "nothing was changed, because node {} is {}, and may be too old to share {name}",
            node.id,
            node.role
        ),
        (None, None) => return Ok(()),
    };
    bail!(
        "nothing was changed, because {reason}. Edit [mysqld] on each node, and then run `quorate restart --pending`:\n\n{}",
        config_edit(name, value)?
    )
}

/// Returns the edit of a config file that gives the variable `name` this value, or its default.
fn config_edit(name: &str, value: Option<&str>) -> anyhow::Result<String> {
    if name == "innodb_buffer_pool_size" {
        return Ok(format!(
            "buffer_pool = {}",
            toml::Value::from(value.unwrap_or("128M"))
        ));
    }
    ensure!(!name.starts_with("version"), "{name} cannot be set");
    // A component's variables are unknown until it is loaded.
    let prefix = if name.contains('.') { "loose-" } else { "" };
    let option = value.map(|value| format!("--{prefix}{}={value}", name.replace('_', "-")));
    ensure!(
        !option.as_deref().is_some_and(conflicts_with_quorate),
        "Quorate manages {name}; see [mysqld] in the configuration reference"
    );
    Ok(match option {
        Some(option) => format!(
            "extra = [{}]  # or at the end of an existing list",
            toml::Value::from(option)
        ),
        None => format!("remove --{} from `extra`", name.replace('_', "-")),
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn edit_is_offered_unless_quorate_manages_the_option() {
        let edit = |name| super::config_edit(name, Some("2")).ok();
        assert!(
            edit("back_log")
                .unwrap()
                .starts_with(r#"extra = ["--back-log=2"]"#)
        );
        assert_eq!(edit("server_id"), None);
    }
}
