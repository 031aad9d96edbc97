//! Fetches the configuration of a running node, which has all edits since `quorate init`.

use std::time::Duration;

use anyhow::{Context, anyhow};
use quorate_client::cluster::address::NodeAddressArgs;
use quorate_client::cluster::admin;
use quorate_client::files::init_dir::{
    ClusterConfigDirectory, NodeConfigDirectory, is_issued_by_quorate, names_in_certificate,
};
use quorate_config::Config;
use quorate_wire::status_json::StatusJson;
use quorate_wire::v1::TemplateRequest;
use toml_edit::{DocumentMut, value};

use super::NodeAddition;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the primary's configuration, and the names in its certificate for applications. The primary is also the Raft
/// leader, so its response shows that it can add a voter.
pub(super) async fn fetch(
    at: &NodeAddressArgs,
    status: &StatusJson,
    cluster: &ClusterConfigDirectory,
    addition: &NodeAddition,
) -> anyhow::Result<(NodeConfigDirectory, Vec<String>)> {
    let node = status.primary.context("the cluster has no primary")?;
    let call = admin::call(at, async |client| {
        client.template(TemplateRequest { node }).await
    });
    let reply = tokio::time::timeout(RESPONSE_TIMEOUT, call)
        .await
        .with_context(|| format!("node {node} did not respond"))??;
    let config = Config::parse(&reply.config, "/etc/quorate".as_ref()).map_err(|_| {
        anyhow!(
            "failed to parse the config of node {node}; use the version of quorate that it runs"
        )
    })?;
    let certificate = reply.application_certificate.as_bytes();
    if !certificate.is_empty() && !is_issued_by_quorate(certificate) {
        eprintln!(
            "warning: the application ports have a certificate from your own CA. Replace applications.pem and its key in the new node's files"
        );
    }
    let template = NodeConfigDirectory {
        dir: cluster.template_for(&addition.machine).dir.clone(),
        text: generalize(
            &reply.config,
            addition.machine.id,
            addition.votes,
            addition.is_reporting,
        )?,
        config,
    };
    Ok((
        template,
        names_in_certificate(certificate).unwrap_or_default(),
    ))
}

/// Replaces the keys that describe how the template node was set up with those of the added node `id`.
fn generalize(text: &str, id: u64, votes: bool, is_reporting: bool) -> anyhow::Result<String> {
    let mut file: DocumentMut = text.parse()?;
    for key in ["peers", "auto_bootstrap", "learner"] {
        file.remove(key);
    }
    file["join_only"] = value(true);
    if !votes {
        file["learner"] = value(true);
    }
    if is_reporting {
        file.entry("placement").or_insert_with(toml_edit::table)["reporting"] = value(true);
    }
    file["secrets"] = value("secrets.toml");
    file["tls"]["ca"] = value("ca.pem");
    for (section, name) in [
        ("tls", format!("node-{id}")),
        ("applications", "applications".to_owned()),
    ] {
        if let Some(table) = file
            .get_mut(section)
            .filter(|table| table.get("cert").is_some())
        {
            table["cert"] = value(format!("{name}.pem"));
            table["key"] = value(format!("{name}-key.pem"));
        }
    }
    Ok(file.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn added_node_keeps_settings_but_not_the_setup_of_its_template() {
        let text = "auto_bootstrap = true\nlearner = true\nmysqld.buffer_pool = '9G'\ntls.cert = '/etc/ssl/db1.crt'\npeers.7.grpc = 'old:1'";
        let expected = toml::toml! {
            join_only = true
            secrets = "secrets.toml"
            mysqld = { buffer_pool = "9G" }
            tls = { ca = "ca.pem", cert = "node-4.pem", key = "node-4-key.pem" }
        };
        assert_eq!(
            super::generalize(text, 4, true, false).unwrap().parse(),
            Ok(expected)
        );
    }
}
