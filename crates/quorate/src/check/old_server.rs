//! The checks of a node that replaces a standalone server, before and after the move.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use quorate_config::{Config, Secrets};
use quorate_mysqld::{CONTROL_USER, PreflightFinding, Severity};
use quorate_net::Endpoint;
use quorate_storage::free_bytes;
use tokio::time::timeout;

use crate::init::SourceRecord;
use crate::machine::local_mysqld::{STATEMENT_TIMEOUT, connect_local};

const COMPARISON_TIMEOUT: Duration = Duration::from_secs(300);

/// Before the move, the old server still has its port, so `config` gets any free one for the other checks.
pub(super) async fn check(
    config_file: &Path,
    config: &mut Config,
    secrets: Option<&Secrets>,
) -> Vec<PreflightFinding> {
    let checked = async {
        let Some(record) = SourceRecord::load(config_file)? else {
            return Ok(Vec::new());
        };
        if config.mysql_dir().exists() {
            let compared = timeout(COMPARISON_TIMEOUT, compare(&record, config, secrets)).await;
            return compared.context("mysqld did not respond in time")?;
        }
        if let Endpoint::Tcp(address) = &mut config.listen.read_write
            && let Some(host) = record
                .port
                .and_then(|port| address.strip_suffix(&format!(":{port}")))
        {
            *address = format!("{host}:0");
        }
        let dir = config.dir.ancestors().find(|dir| dir.exists());
        let free = free_bytes(dir.unwrap_or(&config.dir))?;
        Ok(Vec::from_iter(record.check_space(free)))
    };
    checked.await.unwrap_or_else(|error| {
        let problem = format!("failed to compare this node with the old server ({error:#})");
        let advice = "run the check again. Once the move is verified, delete old-server.json";
        vec![PreflightFinding::new(Severity::Blocking, problem, advice)]
    })
}

async fn compare(
    record: &SourceRecord,
    config: &Config,
    secrets: Option<&Secrets>,
) -> anyhow::Result<Vec<PreflightFinding>> {
    // Another check reports the secrets.
    let Some(secrets) = secrets else {
        return Ok(Vec::new());
    };
    let login = connect_local(config, CONTROL_USER, secrets.control.clone());
    match timeout(STATEMENT_TIMEOUT, login).await {
        Ok(Ok(mut session)) => record.compare(&mut session, config).await,
        // `quorate install` runs this check before the node has started, or created its accounts.
        _ => Ok(vec![PreflightFinding::new(
            Severity::Warning,
            "this node has not been compared with the old server yet",
            "run `quorate check` again once the node is running",
        )]),
    }
}
