//! Compares the configuration of a cluster's server with that of the standalone server that it has replaced.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{AdoptedOptions, KEPT_UNLESS};
use crate::session::configuration::without_text;
use crate::session::inspection::ServerDescription;
use crate::settings::option_values::is_same_value;
use crate::settings::shared::{is_replica_override, is_shared_setting};

/// The prefixes of the variables that describe a machine, a build or the server's state, and configure nothing.
const DESCRIPTIVE_PREFIXES: [&str; 8] = [
    "build_id",
    "gtid_executed",
    "gtid_owned",
    "hostname",
    "innodb_version",
    "server_uuid",
    "system_time_zone",
    "version",
];

/// The variables and extensions that a cluster should have taken over from a server. It has no secrets.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExpectedConfiguration {
    variables: BTreeMap<String, String>,
    /// The variables whose values were not left to mysqld.
    configured: BTreeSet<String>,
    extensions: BTreeSet<String>,
}

/// Replaces a value that is SQL, which may contain a secret, with its checksum.
fn without_secret(name: &str, value: &str) -> String {
    match name {
        "init_connect" => without_text(value.to_owned()),
        _ => value.to_owned(),
    }
}

fn extensions_of(server: &ServerDescription) -> BTreeSet<String> {
    let plugins = server
        .kept_plugins()
        .map(|(name, _)| format!("plugin {name}"));
    let components = server
        .components
        .iter()
        .map(|urn| format!("component {urn}"));
    plugins.chain(components).collect()
}

impl ExpectedConfiguration {
    #[must_use]
    pub fn new(server: &ServerDescription, options: &AdoptedOptions) -> Self {
        let mut variables = options.expected.clone();
        variables.retain(|name, _| !DESCRIPTIVE_PREFIXES.iter().any(|it| name.starts_with(it)));
        for (name, value) in &mut variables {
            *value = without_secret(name, value);
        }
        Self {
            variables,
            configured: server.configured.clone(),
            extensions: extensions_of(server),
        }
    }

    /// Describes each difference. Also returns the names of the differing variables that mysqld has chosen by itself on both
    /// servers, from its machine, its build or other variables.
    #[must_use]
    pub fn compare(&self, server: &ServerDescription) -> (Vec<String>, Vec<String>) {
        let (mut differences, mut other_defaults) = (Vec::new(), Vec::new());
        let is_replica = server.variable("super_read_only") == "ON";
        for (name, expected) in &self.variables {
            let was_configured = self.configured.contains(name);
            let Some(actual) = server.variables.get(name) else {
                differences
                    .extend(was_configured.then(|| format!("the variable {name} is missing")));
                continue;
            };
            let actual = &without_secret(name, actual);
            if is_same_value(expected, actual) || is_replica && is_replica_override(name) {
                continue;
            }
            let affects_results =
                is_shared_setting(name) || KEPT_UNLESS.iter().any(|(it, _)| it == name);
            match was_configured || affects_results || server.configured.contains(name) {
                true => differences.push(format!("{name} is `{actual}` instead of `{expected}`")),
                false => other_defaults.push(name.clone()),
            }
        }
        let extensions = extensions_of(server);
        let missing = self.extensions.difference(&extensions);
        differences.extend(missing.map(|name| format!("the {name} is missing")));
        (differences, other_defaults)
    }
}
