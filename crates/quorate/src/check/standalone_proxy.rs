//! `quorate check` for the config file of a standalone proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use quorate_mysqld::{PreflightFinding, Severity};
use quorate_net::TokioNet;
use quorate_standalone_proxy::{ProxyConfig, preflight};
use rustix::fs::{Access, access};

use super::report::PreflightCheckReport;

/// Returns `None` unless `file` is meant for a proxy.
pub(super) async fn check(file: &Path) -> Option<PreflightCheckReport> {
    let text = std::fs::read_to_string(file).ok()?;
    let keys: toml::Table = text.parse().unwrap_or_default();
    let has_proxy_key = ["nodes", "cert"].iter().any(|key| keys.contains_key(*key));
    if keys.get("node").is_some_and(toml::Value::is_integer)
        || !has_proxy_key && !file.ends_with("proxy.toml")
    {
        return None;
    }
    let config = match ProxyConfig::parse(&text, file.parent()?) {
        Ok(config) => config,
        Err(error) => {
            let advice = format!("fix the config file {}", file.display());
            let finding =
                PreflightFinding::new(Severity::Blocking, error.to_string().trim_end(), advice);
            return Some(PreflightCheckReport::of_proxy(
                &BTreeMap::new(),
                vec![finding],
            ));
        }
    };
    let (reached, mut findings) = preflight(TokioNet, &config).await;
    let socket_dirs = config.listen.sockets().filter_map(Path::parent);
    let dirs: BTreeSet<_> = socket_dirs.chain(config.dir.as_deref()).collect();
    findings.extend(dirs.into_iter().filter_map(|dir| {
        let error = access(dir, Access::WRITE_OK).err()?;
        Some(PreflightFinding::new(
            Severity::Warning,
            format!("cannot write to the directory {}: {error}", dir.display()),
            "create it for the proxy's user, unless the quorate-proxy service does so at its start",
        ))
    }));
    findings.sort();
    Some(PreflightCheckReport::of_proxy(&reached, findings))
}
