//! A node's side of `quorate settings`. A change takes the same path to the other servers as `SET GLOBAL` does.

use quorate_config::Config;
use quorate_mysqld::{
    AdminSession, as_variable_value, is_number_or_switch, is_replica_override, is_same_value,
    is_secret_setting, is_shareable_setting, linked_settings, option_value,
};
use quorate_role::MysqldLifecycleState;
use quorate_types::{NodeId, error_chain};
use quorate_wire::v1::setting_edit::Action;
use quorate_wire::v1::{ServerSetting, SettingEdit, SettingsReply, SettingsRequest};
use tonic::Status;

use crate::api::audit::describe_requester;
use crate::api::forward::{client_of, reply_from};
use crate::core::context::NodeContext;
use crate::core::server::ServerHandle;
use crate::core::server::connection_limit::RESERVED_CONNECTIONS;
use crate::feature_state::{FeatureState, SharingRequest};
use crate::rpc::{invalid, unavailable};

/// `SHOW VARIABLES` cuts longer values.
const VALUE_BYTES_MAX: usize = 1024;
/// The lowest `max_connections` at which the node has its full reserve.
const MIN_CONNECTIONS: i64 = 2 * RESERVED_CONNECTIONS as i64;
/// The endings of the shared settings that count bytes. In a timeout, MySQL would read `10m` as ten million.
const SIZE_SUFFIXES: [&str; 8] = [
    "_concat_max_len",
    "_log_capacity",
    "_max_mmap",
    "_max_ram",
    "_packet",
    "_size",
    "_sort_length",
    "_stack_limit",
];

pub(super) async fn handle(
    context: &NodeContext,
    server: &dyn ServerHandle,
    request: SettingsRequest,
) -> Result<SettingsReply, Status> {
    let node = NodeId(request.node);
    if node != context.node() {
        return reply_from(node, client_of(context, node)?.settings(request).await);
    }
    // The file may have been edited since the start.
    let edited = context
        .config
        .source
        .as_ref()
        .map(|source| Config::load(source.path()))
        .transpose()
        .map_err(|_| {
            Status::failed_precondition(format!(
                "the config file of node {node} is invalid; run `quorate check` there"
            ))
        })?;
    let config = &edited.as_ref().unwrap_or(&context.config).mysqld;
    let mut session = server.open_session().await.map_err(unavailable)?;
    if let Some(change) = &request.change {
        let values = apply(context, &mut session, change, &config.extra).await?;
        if let Some(text) = describe_change(change, &values) {
            let requester = describe_requester(request.by.as_ref());
            context.recent.record_admin_request(node, &text, requester);
        }
    }
    let mut customized = session
        .configuration(&context.config.mysqld.extra, &[])
        .await
        .map_err(unavailable)?
        .customized;
    let variables = session.global_variables().await.map_err(unavailable)?;
    // MySQL also counts a variable as changed if a session has set it for itself.
    let initial = server.initial_settings();
    customized.retain(|name| initial.get(name) != variables.get(name));
    let cluster = context.shared.settings.borrow().clone();
    let options = [
        &config.extra[..],
        &[format!("innodb_buffer_pool_size={}", config.buffer_pool)],
    ]
    .concat();
    let settings = variables.into_iter().map(|(name, value)| {
        let cluster_value = cluster
            .get(&name)
            .filter(|_| is_shareable_setting(&name))
            .cloned();
        ServerSetting {
            // A replica has these values only once it is promoted.
            value: cluster_value
                .clone()
                .filter(|_| is_replica_override(&name) && !is_primary(context))
                .unwrap_or(value),
            cluster_value,
            file_value: option_value(&options, &name),
            is_customized: customized.contains(&name),
            is_shareable: is_shareable_setting(&name),
            name,
        }
    });
    Ok(SettingsReply {
        settings: settings
            .filter(|setting| !is_secret_setting(&setting.name, &setting.value))
            .collect(),
    })
}

/// Returns the entry for the history. It has no value that is text, because that can be a secret.
fn describe_change(change: &SettingEdit, [old, new]: &[String; 2]) -> Option<String> {
    let verb = match change.action.as_ref()? {
        Action::Value(_) => "change",
        Action::UseFile(_) => "reset",
        Action::Unshare(_) => return None,
    };
    let text = format!("{verb} the setting {}", change.name);
    Some(match is_number_or_switch(old) && is_number_or_switch(new) {
        true => format!("{text} from {old} to {new}"),
        false => text,
    })
}

/// Refuses the values that MySQL would accept, but that would shut out clients or reach the replicas changed.
fn check_value(name: &str, value: &str) -> Result<(), Status> {
    if value.eq_ignore_ascii_case("default") {
        Err(invalid("use `quorate settings reset` for the default"))
    } else if value.len() > VALUE_BYTES_MAX {
        Err(invalid(format!(
            "a shared value has at most {VALUE_BYTES_MAX} bytes"
        )))
    } else if name == "max_connections"
        && value
            .parse::<i64>()
            .is_ok_and(|count| count < MIN_CONNECTIONS)
    {
        Err(invalid(format!(
            "max_connections must be at least {MIN_CONNECTIONS}, because the node needs connections too"
        )))
    } else {
        Ok(())
    }
}

fn is_primary(context: &NodeContext) -> bool {
    matches!(context.phase(), MysqldLifecycleState::Primary { .. })
}

/// InnoDB adjusts some numbers with only a warning, even in strict mode, so the result is read back.
async fn set_exactly(
    session: &mut AdminSession,
    name: &str,
    value: &str,
    previous: &str,
) -> Result<(), Status> {
    let changed = session.set_global_exactly(name, value).await;
    changed.map_err(|error| invalid(error_chain(&error)))?;
    let actual = session
        .global_variables()
        .await
        .map_err(unavailable)?
        .remove(name);
    let numbers = value.parse::<f64>().ok().zip(previous.parse::<f64>().ok());
    match actual.filter(|actual| numbers.is_some() && !is_same_value(value, actual)) {
        None => Ok(()),
        Some(actual) => {
            session
                .set_global(name, previous)
                .await
                .map_err(unavailable)?;
            Err(invalid(format!(
                "MySQL would adjust {name} to {actual}; choose that value, or first change the setting that limits it"
            )))
        }
    }
}

/// Returns the old and the new value.
async fn apply(
    context: &NodeContext,
    session: &mut AdminSession,
    change: &SettingEdit,
    extra: &[String],
) -> Result<[String; 2], Status> {
    // The name becomes part of a statement.
    let name = Some(&change.name)
        .filter(|name| is_shareable_setting(name))
        .ok_or_else(|| invalid("this is not a shared setting"))?;
    if !is_primary(context) {
        return Err(Status::failed_precondition(
            "the primary has changed; run the command again",
        ));
    }
    let variables = session.global_variables().await.map_err(unavailable)?;
    let value_of = |name: &str| variables.get(name).cloned().unwrap_or_default();
    let current = value_of(name);
    let action = change
        .action
        .as_ref()
        .ok_or_else(|| invalid("the request has no action"))?;
    match action {
        Action::Value(value) => {
            check_value(name, value)?;
            let has_unit = current.parse::<f64>().is_ok() && value.parse::<f64>().is_err();
            if has_unit && !SIZE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) {
                return Err(invalid(format!("{name} takes a number without a unit")));
            }
            if name == "init_connect" {
                let checked = session.check_syntax(value).await;
                checked.map_err(|error| invalid(error_chain(&error)))?;
            }
            set_exactly(session, name, &as_variable_value(value, &current), &current).await?;
            Ok(())
        }
        Action::UseFile(_) => {
            check_value(name, &option_value(extra, name).unwrap_or_default())?;
            let linked = linked_settings(name);
            if linked.len() > 1 && linked.iter().all(|name| option_value(extra, name).is_none()) {
                return Err(invalid("the default character set depends on the build of MySQL; choose one with `quorate settings set`"));
            }
            session.reset_global(name, extra).await
        }
        Action::Unshare(expected) if *expected == current => Ok(()),
        Action::Unshare(_) => return Err(invalid(format!("another session has just changed {name}"))),
    }
    .map_err(|error| invalid(error_chain(&error)))?;
    // Replicas need the cluster's value of a setting that they override.
    let is_shared = !matches!(action, Action::Unshare(_)) || is_replica_override(name);
    let requests = linked_settings(name)
        .into_iter()
        .map(|name| match is_shared {
            true => (name.to_owned(), SharingRequest::Share),
            false => (name.to_owned(), SharingRequest::UnshareIf(value_of(name))),
        });
    FeatureState::of(context)
        .sharing_requests
        .send_modify(|all| all.extend(requests));
    let mut variables = session.global_variables().await.map_err(unavailable)?;
    Ok([current, variables.remove(name).unwrap_or_default()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_has_only_numbers_and_switches() {
        let change = SettingEdit {
            name: "x".to_owned(),
            action: Some(Action::UseFile(true)),
        };
        let describe = |values: [&str; 2]| describe_change(&change, &values.map(str::to_owned));
        assert!(describe(["OFF", "ON"]).unwrap().ends_with("OFF to ON"));
        assert!(describe(["DO 'secret'", "1"]).unwrap().ends_with(" x"));
    }

    #[test]
    fn limit_of_a_value_is_in_bytes() {
        assert!(check_value("init_connect", &"é".repeat(512)).is_ok());
        assert!(check_value("init_connect", &"é".repeat(513)).is_err());
    }

    #[test]
    fn credentials_are_secret_but_switches_are_not() {
        for (name, value, expected) in [
            ("authentication_ldap_simple_bind_root_pwd", "x", true),
            ("disconnect_on_expired_password", "ON", false),
            ("password_history", "3", false),
        ] {
            assert_eq!(is_secret_setting(name, value), expected, "{name}");
        }
    }
}
