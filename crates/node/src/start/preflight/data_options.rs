//! Checks the options with which mysqld starts only if they suit its data.

use quorate_config::Config;
use quorate_mysqld::{MysqldSettings, PreflightFinding, ServerFacts, Severity, variable_name};
use quorate_types::parse_size;

/// The settings that are fixed when the data is initialized, with their defaults.
const FIXED_SETTINGS: [(&str, u64); 2] = [
    ("lower_case_table_names", 0),
    ("innodb_page_size", 16 << 10),
];

pub(super) fn named_time_zone(config: &Config) -> Option<String> {
    let settings = MysqldSettings {
        extra: config.mysqld.extra.clone(),
        ..MysqldSettings::new(0, 0, Default::default())
    };
    settings.named_time_zone().map(str::to_owned)
}

/// `facts` come from any running server of the cluster, and `knows_zone` from this node's.
pub(super) fn check(
    config: &Config,
    facts: &ServerFacts,
    knows_zone: Option<bool>,
) -> Vec<PreflightFinding> {
    let mut findings = Vec::new();
    for (name, default) in FIXED_SETTINGS {
        let option = config
            .mysqld
            .extra
            .iter()
            .rfind(|option| variable_name(option) == name);
        let wanted = option.and_then(|option| {
            option
                .split_once('=')
                .map_or(Some(1), |(_, value)| parse_size(value, 1024))
        });
        let wanted = wanted.unwrap_or(default);
        let (severity, state) = match facts.get(name).and_then(|value| value.parse::<u64>().ok()) {
            // mysqld chooses 2 by itself on a file system that ignores case.
            Some(2) if option.is_none() => continue,
            Some(actual) if actual != wanted => (
                Severity::Blocking,
                format!("the data was created with {actual}"),
            ),
            None if wanted != default && config.mysql_dir().exists() => (
                Severity::Warning,
                "no server is running to show that the data was created with it".to_owned(),
            ),
            _ => continue,
        };
        let advice = "mysqld starts only with the original value in mysqld.extra. To change it, load a dump into a new cluster";
        findings.push(PreflightFinding::new(
            severity,
            format!("{name} would be {wanted}, but {state}"),
            advice,
        ));
    }
    let has_no_zones = facts
        .get("time_zone_names")
        .is_some_and(|count| count == "0");
    if let Some(zone) = named_time_zone(config)
        .filter(|zone| knows_zone != Some(true) && facts.get("time_zone") != Some(zone))
    {
        let (severity, verb) = match knows_zone.is_some() || has_no_zones {
            true => (Severity::Blocking, "do"),
            false => (Severity::Warning, "may"),
        };
        let problem = format!(
            "mysqld.extra has default-time-zone={zone}, but the time zone tables {verb} not contain that zone"
        );
        let advice = "check the name, and first load the output of `quorate tool mysql_tzinfo_to_sql -- /usr/share/zoneinfo` into the database mysql";
        findings.push(PreflightFinding::new(severity, problem, advice));
    }
    findings
}
