//! The record of an existing server that `quorate init --from` leaves in the first node's directory, and with which
//! `quorate check` compares the cluster. It has no secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_client::output::size::format_size;
use quorate_client::output::time::{now, to_unix_ms};
use quorate_config::Config;
use quorate_migration::CLOUD_USERS;
use quorate_mysqld::{
    AdminSession, AdoptedOptions, DANGEROUS_PRIVILEGES, ExpectedConfiguration, PreflightFinding,
    ServerDescription, Severity, Version, abbreviate_list,
};
use serde::{Deserialize, Serialize};

use super::account_copy::AccountGrants;
use super::accounts::{self, AccountReview, LoginRules};
use super::addresses::AccountAddresses;

pub(in crate::init) const RECORD_FILE: &str = "old-server.json";

type Privileges = BTreeSet<String>;

#[derive(Serialize, Deserialize)]
pub(crate) struct SourceRecord {
    #[serde(skip)]
    path: PathBuf,
    series: String,
    /// The server's TCP port, which a node on its machine takes over.
    pub(crate) port: Option<u16>,
    pub(super) data_bytes: u64,
    configuration: ExpectedConfiguration,
    addresses: AccountAddresses,
    /// The accounts and roles that have a copy, or that the report does not ask to change.
    accounts: BTreeMap<String, Privileges>,
    /// The name and the privileges of the copy that may stand for an account.
    copies: BTreeMap<String, (String, Privileges)>,
    events: BTreeMap<String, RecordedEvent>,
}

#[derive(Serialize, Deserialize)]
struct RecordedEvent {
    is_enabled: bool,
    /// When MySQL drops or disables the event, in seconds since the Unix epoch.
    ends_s: Option<u64>,
}

async fn privileges_of(
    session: &mut AdminSession,
    server: &ServerDescription,
) -> anyhow::Result<BTreeMap<String, Privileges>> {
    let mut all = BTreeMap::new();
    for account in &server.accounts {
        let mut grants = AccountGrants::read(session, account).await?;
        grants.remove_stale(session).await?;
        all.insert(account.to_string(), grants.describe(account));
    }
    Ok(all)
}

/// Returns whether the report advises to revoke this privilege.
fn is_to_be_revoked(privilege: &str) -> bool {
    let global = privilege.strip_suffix(" ON *.*");
    global.is_some_and(|name| DANGEROUS_PRIVILEGES.contains(&name))
}

/// Describes a server without the accounts of its cloud provider, which no migration copies.
pub(super) async fn describe_server(
    session: &mut AdminSession,
) -> anyhow::Result<ServerDescription> {
    let mut server = session.describe_server().await?;
    server
        .accounts
        .retain(|account| !CLOUD_USERS.contains(&account.user.as_str()));
    Ok(server)
}

impl SourceRecord {
    pub(super) async fn take(
        session: &mut AdminSession,
        (server, options): (&ServerDescription, &AdoptedOptions),
        (review, addresses): (&AccountReview, &AccountAddresses),
        data_bytes: u64,
    ) -> anyhow::Result<Self> {
        let mut accounts = privileges_of(session, server).await?;
        // The report advises to use `root` differently, and a live migration gives it other privileges.
        accounts.remove("'root'@'localhost'");
        let copies = review.proposals.copies.clone();
        accounts.retain(|name, _| copies.contains_key(name) || !review.unusable.contains(name));
        let events = session.scheduled_events().await?.into_iter();
        let events = events.filter(|event| !event.is_replicated).map(|event| {
            let recorded = RecordedEvent {
                is_enabled: event.is_enabled,
                ends_s: event.execute_at_s.or(event.ends_s),
            };
            (event.quoted_name(), recorded)
        });
        Ok(Self {
            path: PathBuf::new(),
            series: server.version.series_name(),
            port: server.variable("port").parse().ok(),
            data_bytes,
            configuration: ExpectedConfiguration::new(server, options),
            addresses: addresses.clone(),
            accounts,
            copies,
            events: events.collect(),
        })
    }

    /// Reads the record next to a node's config file, if there is one.
    pub(crate) fn load(config_file: &Path) -> anyhow::Result<Option<Self>> {
        let path = config_file.with_file_name(RECORD_FILE);
        let read = || match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => anyhow::Ok(None::<Self>),
            bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
        };
        let record = read().with_context(|| format!("failed to read {}", path.display()))?;
        Ok(record.map(|record| Self { path, ..record }))
    }

    /// Warns if a disk with `free_bytes` cannot take a copy of the data.
    pub(crate) fn check_space(&self, free_bytes: u64) -> Option<PreflightFinding> {
        let [needed, free] = [self.data_bytes, free_bytes].map(format_size);
        (free_bytes < self.data_bytes).then(|| {
            PreflightFinding::new(
                Severity::Warning,
                format!("a copy of the old server needs {needed}, but only {free} is free"),
                "free up space before the downtime. On the same file system, you can instead move the data directory with `mv`",
            )
        })
    }

    /// Compares the server of `session` with the record, and checks that the accounts can log in.
    pub(crate) async fn compare(
        &self,
        session: &mut AdminSession,
        config: &Config,
    ) -> anyhow::Result<Vec<PreflightFinding>> {
        let server = describe_server(session).await?;
        let rules = LoginRules {
            is_transparent: config.applications.is_transparent(),
            ends_tls: config.applications.cert.is_some(),
        };
        let review = accounts::review(session, &server.accounts, &self.addresses, rules).await?;
        let (mut differences, other_defaults) = self.configuration.compare(&server);
        differences.extend(self.compare_accounts(&privileges_of(session, &server).await?));
        differences.extend(self.compare_events(session).await?);
        let delete = format!("delete {}, which ends this comparison", self.path.display());
        let mut findings = self.to_findings(differences, server.version, &delete);
        if config.applications.enforces_hosts() {
            findings.extend(account_findings(review));
        }
        if !other_defaults.is_empty() {
            findings.push(PreflightFinding::new(
                Severity::Info,
                format!(
                    "mysqld has chosen other defaults than on the old server: {}",
                    other_defaults.join(", ")
                ),
                "to keep a value, add it to mysqld.extra on all nodes",
            ));
        }
        if findings
            .iter()
            .all(|finding| finding.severity == Severity::Info)
        {
            let problem =
                "the settings, extensions, accounts and events match those of the old server";
            findings.push(PreflightFinding::new(Severity::Info, problem, delete));
        }
        Ok(findings)
    }

    fn to_findings(
        &self,
        differences: Vec<String>,
        version: Version,
        delete: &str,
    ) -> Vec<PreflightFinding> {
        // Another series has other variables, defaults and privileges.
        let severity = match version.series_name() == self.series {
            true => Severity::Blocking,
            false => Severity::Warning,
        };
        let advice = format!("restore it. If all differences are intended, {delete}");
        let to_finding = |text| {
            PreflightFinding::new(
                severity,
                format!("unlike on the old server, {text}"),
                &advice,
            )
        };
        differences.into_iter().map(to_finding).collect()
    }

    fn compare_accounts(&self, actual: &BTreeMap<String, Privileges>) -> Vec<String> {
        let mut differences = BTreeSet::new();
        for original in &self.accounts {
            let copy = self
                .copies
                .get(original.0)
                .filter(|(name, _)| actual.contains_key(name));
            let (name, expected) = copy.map_or(original, |(name, privileges)| (name, privileges));
            let Some(actual) = actual.get(name) else {
                differences.insert(format!("the account {name} is missing"));
                continue;
            };
            let lost = expected
                .difference(actual)
                .filter(|it| !is_to_be_revoked(it));
            let lists = [
                ("is missing", Vec::from_iter(lost.cloned())),
                ("has", Vec::from_iter(actual.difference(expected).cloned())),
            ];
            for (verb, list) in lists.iter().filter(|(_, list)| !list.is_empty()) {
                differences.insert(format!("{name} {verb} {}", abbreviate_list(list)));
            }
        }
        differences.into_iter().collect()
    }

    async fn compare_events(&self, session: &mut AdminSession) -> anyhow::Result<Vec<String>> {
        let events = session.scheduled_events().await?;
        let actual = BTreeMap::from_iter(events.iter().map(|event| (event.quoted_name(), event)));
        let (now_s, is_replica) = (to_unix_ms(now()) / 1000, session.is_read_only().await?);
        let current = self
            .events
            .iter()
            .filter(|(_, event)| event.ends_s.is_none_or(|at| at > now_s));
        let describe = |(name, expected): (&String, &RecordedEvent)| match actual.get(name) {
            None => Some(format!("the event {name} is missing")),
            // Only the primary shows whether an event runs.
            Some(event) if is_replica || event.is_enabled == expected.is_enabled => None,
            Some(event) if event.is_enabled => Some(format!("the event {name} is enabled")),
            Some(_) => Some(format!("the event {name} is disabled")),
        };
        Ok(current.filter_map(describe).collect())
    }
}

/// Returns an error for each account that cannot log in, including those that still need a copy.
fn account_findings(review: AccountReview) -> Vec<PreflightFinding> {
    let mut findings = review.problems;
    findings.retain(|finding| finding.severity == Severity::Blocking);
    let uncopied = review
        .proposals
        .copies
        .into_keys()
        .filter(|name| !review.unusable.contains(name));
    findings.extend(uncopied.map(|name| {
        PreflightFinding::new(
            Severity::Blocking,
            format!("{name} cannot log in to the cluster"),
            "run the statements of accounts.sql on the primary, or lock the account",
        )
    }));
    findings
}
