//! Finds what would change unnoticed in a failover or a restart: plugins and settings
//! that differ from the primary's, edits of the config file, and `SET PERSIST`.

use std::time::Duration;

use quorate_mysqld::{Host, is_same_value, is_shareable_setting, option_value};
use quorate_net::Net;
use quorate_role::MysqldLifecycleState;
use tonic::Code;

use crate::api::catalog;
use crate::core::monitor::runner::{CheckResult, CheckRun, PeriodicCheck};
use crate::core::server::connector::ServerAccessError;
use crate::core::shared_state::set_if_changed;
use crate::feature_state::FeatureState;

/// Publishes its findings in `FeatureState::configuration_differences`.
#[derive(Default)]
pub(super) struct ConfigurationCheck {
    /// The findings about the server in the previous run.
    previous: Vec<String>,
    /// The findings that two runs in a row have had. A shared setting differs for a moment after
    /// each change.
    confirmed: Vec<String>,
}

impl<N: Net, H: Host> PeriodicCheck<N, H> for ConfigurationCheck {
    const NAME: &'static str = "configuration";
    const INTERVAL: Duration = Duration::from_secs(5);
    const TIMEOUT: Option<Duration> = Some(Duration::from_secs(30));

    async fn run(&mut self, mut run: CheckRun<'_, N, H>) -> CheckResult {
        use MysqldLifecycleState::{Primary, Replica};
        let context = run.context;
        let mut result = Ok(());
        if !context.config.witness && matches!(context.phase(), Primary { .. } | Replica) {
            let found = check_server(&mut run).await.unwrap_or_else(|error| {
                result = Err(error);
                vec!["cannot read the configuration of its server".to_owned()]
            });
            self.confirmed = found.clone();
            self.confirmed.retain(|one| self.previous.contains(one));
            self.previous = found;
        }
        let mut differences = self.confirmed.clone();
        if let Some(source) = &context.config.source {
            differences.extend(source.pending_edits().await);
        }
        set_if_changed(
            &FeatureState::of(context).configuration_differences,
            differences,
        );
        result
    }
}

async fn check_server<N: Net, H: Host>(
    run: &mut CheckRun<'_, N, H>,
) -> Result<Vec<String>, ServerAccessError> {
    let (context, config) = (run.context, &run.context.config.mysqld);
    let session = run.session().await?;
    let own = session
        .configuration(&config.extra, &config.may_differ)
        .await?;
    FeatureState::of(context)
        .configuration
        .send_replace(Some(own.clone()));
    let persisted = session.persisted_in_vain(&config.extra).await?.into_iter();
    let mut found: Vec<_> = persisted
        .map(|name| {
            format!("SET PERSIST {name} is ignored at startup: add it to mysqld.extra, or run RESET PERSIST")
        })
        .collect();
    let shared = context.shared.settings.borrow().clone();
    for (name, value) in shared.iter().filter(|(name, _)| is_shareable_setting(name)) {
        if option_value(&config.extra, name).is_some_and(|own| !is_same_value(&own, value)) {
            found.push(format!("the cluster's value of {name} overrides mysqld.extra: remove it there, or run `quorate settings reset {name}`"));
        }
    }
    let primary = context.applied_state().primary;
    if let Some(primary) = primary.filter(|primary| *primary != context.node()) {
        match catalog::configuration_of(context, primary).await {
            Ok(theirs) => found.extend(own.differences(&theirs)),
            // The status reports an older version, and an unreachable primary, in other ways.
            Err(status) if status.code() != Code::NotFound => {}
            Err(_) => found.push("cannot compare its configuration with the primary's".to_owned()),
        }
    }
    Ok(found)
}
