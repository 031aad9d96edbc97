//! Parses `log.filter`, in which the module paths of released versions keep working.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;

/// The released path of each module that has moved, and the path that its code has now.
const MOVED_MODULES: &[(&str, &str)] = &[
    ("quorate_mysqld::alter", "quorate_schema_change::sql"),
    ("quorate_node::alter", "quorate_schema_change::online"),
    ("quorate_node::context", "quorate_node::core::context"),
    ("quorate_node::control", "quorate_node::core::control"),
    ("quorate_node::control::flow", "quorate_node::backlog::flow"),
    ("quorate_node::control::ports", "quorate_node::ports"),
    ("quorate_node::identity", "quorate_node::core::identity"),
    ("quorate_node::jobs", "quorate_node::core::jobs"),
    ("quorate_node::leader", "quorate_node::core::leader"),
    ("quorate_node::leadership", "quorate_node::core::leadership"),
    ("quorate_node::log", "quorate_node::core::log"),
    ("quorate_node::monitor", "quorate_node::core::monitor"),
    ("quorate_node::peers", "quorate_node::core::peers"),
    ("quorate_node::server", "quorate_node::core::server"),
    (
        "quorate_node::server::account_list",
        "quorate_node::ports::account_list",
    ),
    (
        "quorate_node::server::settings_history",
        "quorate_node::settings::settings_history",
    ),
    (
        "quorate_node::server::shared_settings",
        "quorate_node::settings::shared_settings",
    ),
    (
        "quorate_node::server::statement_settings",
        "quorate_node::settings::statement_settings",
    ),
    (
        "quorate_node::serving_state",
        "quorate_node::core::serving_state",
    ),
    (
        "quorate_node::shared_state",
        "quorate_node::core::shared_state",
    ),
    ("quorate_node::start", "quorate_node::core::start"),
    ("quorate_node::state_file", "quorate_node::core::state_file"),
];

pub(crate) fn parse(filter: &str) -> Result<EnvFilter, ParseError> {
    let moved = MOVED_MODULES.iter();
    let mut directives: Vec<_> = moved
        .flat_map(|(old, new)| translate(filter, old, new))
        .collect();
    // Of two directives for the same target, the last one counts.
    directives.push(filter.to_owned());
    EnvFilter::builder().parse(directives.join(","))
}

/// Returns the directives that do for the module `new` what `filter` does for `old`.
fn translate(filter: &str, old: &str, new: &str) -> Vec<String> {
    // A directive is `TARGET[SPAN]=LEVEL`, and applies to the paths that start with its target.
    let directives = filter
        .split(',')
        .map(|directive| directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len())));
    let (plain, with_span): (Vec<_>, Vec<_>) = directives
        .clone()
        .filter(|(target, _)| old.starts_with(target))
        .partition(|(_, rest)| !rest.starts_with('['));
    let closest = plain.into_iter().max_by_key(|(target, _)| target.len());
    // A directive that names the new location takes precedence over one that merely encloses the old one.
    let names_new = directives
        .clone()
        .any(|(target, _)| new.starts_with(target) && !old.starts_with(target));
    let enclosing = closest
        .into_iter()
        .chain(with_span)
        .filter(|(target, _)| !names_new && !new.starts_with(target));
    let inner = directives.filter_map(|(target, rest)| {
        let submodule = target.strip_prefix(old)?;
        Some(format!("{new}{submodule}{rest}"))
    });
    let enclosing = enclosing.map(|(_, rest)| format!("{new}{rest}"));
    enclosing.chain(inner).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tracing::Level;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn released_paths_select_the_moved_code() {
        for (filter, expected) in [
            ("info", [false, false]),
            ("quorate=debug", [true, true]),
            ("info,quorate_node=debug", [true, false]),
            (
                "quorate_node=warn,quorate_schema_change=debug",
                [true, true],
            ),
            (
                "quorate_node=debug,quorate_node::alter[{table}]=trace",
                [true, false],
            ),
            ("info,quorate_mysqld", [false, true]),
            ("info,quorate_node::alter::worker=debug", [true, false]),
            ("info,quorate_node::alter::state=debug", [false, false]),
            (
                "debug,quorate_node::alter=info,quorate_node=trace",
                [false, true],
            ),
            ("quorate=info,quorate_schema_change=debug", [true, true]),
            (
                "quorate_schema_change::online=info,quorate_node=debug",
                [false, false],
            ),
        ] {
            let subscriber = tracing_subscriber::registry().with(parse(filter).unwrap());
            let enabled = tracing::subscriber::with_default(subscriber, || {
                [
                    tracing::enabled!(target: "quorate_schema_change::online::worker", Level::DEBUG),
                    tracing::enabled!(target: "quorate_schema_change::sql::copy", Level::DEBUG),
                ]
            });
            assert_eq!(enabled, expected, "{filter}");
        }
    }

    #[test]
    fn every_moved_module_exists() {
        for (_, new) in MOVED_MODULES {
            let (name, module) = new.trim_start_matches("quorate_").split_once("::").unwrap();
            let file = format!(
                "../{}/src/{}.rs",
                name.replace('_', "-"),
                module.replace("::", "/")
            );
            assert!(
                Path::new(env!("CARGO_MANIFEST_DIR")).join(file).exists(),
                "{new}"
            );
        }
    }
}
