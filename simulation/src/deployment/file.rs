//! Reads and validates a deployment file. Every error names its line.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_config::{Config, TimingConfig};
use quorate_types::{NodeId, Priority, parse_duration};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use toml::{Spanned, Value};

use super::{Deployment, Fault, FaultKind, NodeChoice};
use crate::node::config_text;

const FILE_BYTES_MAX: u64 = 64 << 10;
const MILLISECOND: Duration = Duration::from_millis(1);
/// With more, the simulated clients would time out.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
const FAULT_DURATION_MAX: Duration = Duration::from_secs(600);
const FAULT_DURATION_DEFAULT: Duration = Duration::from_secs(10);
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum DeploymentFileError {
    #[error("failed to read {}: {reason}", file.display())]
    Read {
        file: PathBuf,
        reason: std::io::Error,
    },
    #[error("{}, line {line}: {message}", file.display())]
    Invalid {
        file: PathBuf,
        line: usize,
        message: String,
    },
}

type Result<T> = std::result::Result<T, DeploymentFileError>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawDeployment {
    voters: Option<Spanned<u64>>,
    witnesses: Option<Spanned<u64>>,
    priorities: Option<Spanned<Vec<u32>>>,
    round_trip: Option<Spanned<Value>>,
    config: Option<Spanned<PathBuf>>,
    #[serde(default)]
    needless_elections_max: u64,
    #[serde(rename = "timing")]
    _timing: Option<IgnoredAny>,
    #[serde(default)]
    link: Vec<RawLink>,
    #[serde(default)]
    fault: Vec<Spanned<RawFault>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawLink {
    between: Spanned<Vec<u64>>,
    round_trip: Spanned<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFault {
    kind: FaultKind,
    nodes: Spanned<Vec<Value>>,
    from: Option<Spanned<Vec<Value>>>,
    one_way: Option<Spanned<bool>>,
    lasts: Option<Spanned<Value>>,
    writes_resume_within: Option<Spanned<Value>>,
    writes_stop: Option<bool>,
    primary_stays: Option<bool>,
    primary_among: Option<Spanned<Vec<u64>>>,
}

#[derive(Deserialize)]
struct TimingSection<T> {
    timing: Option<T>,
}

struct SourceFile {
    path: PathBuf,
    text: String,
}

impl Deployment {
    /// # Errors
    /// Fails if the file, or the node's config file that it names, is unreadable or invalid.
    pub fn load(path: &Path) -> Result<Self> {
        let file = SourceFile::read(path)?;
        let raw: RawDeployment = file.parse()?;
        let voters = file.count(raw.voters, 3..=9, "`voters` includes the witnesses, and")?;
        let witnesses = file.count(
            raw.witnesses,
            0..=(voters - 1) / 2,
            "most voters need a server, so `witnesses`",
        )?;
        let mut links = BTreeMap::new();
        for link in &raw.link {
            let round_trip = file.duration(&link.round_trip, ROUND_TRIP_MAX)?;
            let is_valid = matches!(link.between.get_ref()[..], [a, b] if a != b && a.min(b) > 0 && a.max(b) <= voters
                && links.insert((NodeId(a.min(b)), NodeId(a.max(b))), round_trip).is_none());
            if !is_valid {
                return Err(file.error(
                    link.between.span(),
                    format!("expected a new pair of nodes from 1 to {voters}"),
                ));
            }
        }
        let config = raw
            .config
            .map(|name| {
                let dir = path.parent().unwrap_or(path);
                SourceFile::read(&dir.join(name.get_ref()))
                    .map_err(|error| file.error(name.span(), error.to_string()))
            })
            .transpose()?;
        let keys: Option<BTreeMap<String, IgnoredAny>> =
            config.as_ref().map(SourceFile::parse).transpose()?;
        let faults = raw
            .fault
            .iter()
            .map(|fault| file.fault(fault, voters, voters - witnesses));
        Ok(Self {
            voters,
            witnesses: (voters - witnesses + 1..=voters).map(NodeId).collect(),
            priorities: file.priorities(raw.priorities, voters - witnesses)?,
            round_trip: raw.round_trip.map_or(Ok(MILLISECOND), |value| {
                file.duration(&value, ROUND_TRIP_MAX)
            })?,
            links,
            timing: file.timing(config.as_ref())?,
            ignored_settings: keys
                .unwrap_or_default()
                .into_keys()
                .filter(|key| key != "timing")
                .collect(),
            needless_elections_max: raw.needless_elections_max,
            faults: faults.collect::<Result<_>>()?,
        })
    }
}

impl SourceFile {
    fn read(path: &Path) -> Result<Self> {
        let mut text = String::new();
        let read = std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text));
        let reason = match read {
            Ok(len) if len as u64 > FILE_BYTES_MAX => {
                std::io::Error::other("it is larger than 64 KiB")
            }
            Ok(_) => {
                return Ok(Self {
                    path: path.to_owned(),
                    text,
                });
            }
            Err(reason) => reason,
        };
        Err(DeploymentFileError::Read {
            file: path.to_owned(),
            reason,
        })
    }

    fn line(&self, span: Range<usize>) -> usize {
        1 + self
            .text
            .bytes()
            .take(span.start)
            .filter(|byte| *byte == b'\n')
            .count()
    }

    fn error(&self, span: Range<usize>, message: impl Into<String>) -> DeploymentFileError {
        DeploymentFileError::Invalid {
            file: self.path.clone(),
            line: self.line(span),
            message: message.into(),
        }
    }

    fn parse<T: DeserializeOwned>(&self) -> Result<T> {
        toml::from_str(&self.text).map_err(|error| {
            self.error(
                error.span().unwrap_or_default(),
                error
                    .message()
                    .replace("a sequence", "a list, as in [[fault]] or nodes = [1]"),
            )
        })
    }

    /// The default is the lowest allowed value.
    fn count(
        &self,
        value: Option<Spanned<u64>>,
        allowed: RangeInclusive<u64>,
        subject: &str,
    ) -> Result<u64> {
        match value {
            None => Ok(*allowed.start()),
            Some(value) if allowed.contains(value.get_ref()) => Ok(value.into_inner()),
            Some(value) => Err(self.error(
                value.span(),
                format!(
                    "{subject} must be from {} to {}",
                    allowed.start(),
                    allowed.end()
                ),
            )),
        }
    }

    fn priorities(&self, list: Option<Spanned<Vec<u32>>>, servers: u64) -> Result<Vec<u32>> {
        let Some(list) = list else {
            return Ok(Vec::new());
        };
        let numbers = list.get_ref();
        match numbers.len() as u64 == servers
            && numbers.iter().all(|it| Priority::try_from(*it).is_ok())
        {
            true => Ok(list.into_inner()),
            false => Err(self.error(
                list.span(),
                format!("expected a number from 0 to 100 for each of the {servers} servers"),
            )),
        }
    }

    fn servers(&self, list: Option<&Spanned<Vec<u64>>>, servers: u64) -> Result<Vec<NodeId>> {
        let Some(list) = list else {
            return Ok(Vec::new());
        };
        let ids = list.get_ref();
        match !ids.is_empty() && ids.iter().all(|id| (1..=servers).contains(id)) {
            true => Ok(ids.iter().copied().map(NodeId).collect()),
            false => Err(self.error(
                list.span(),
                format!("expected a list of nodes from 1 to {servers}"),
            )),
        }
    }

    fn duration(&self, value: &Spanned<Value>, max: Duration) -> Result<Duration> {
        let text = value
            .get_ref()
            .as_str()
            .filter(|text| text.ends_with(char::is_alphabetic));
        // The number may have a fraction.
        let duration = text.and_then(|text| {
            let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
            let seconds = number.trim().parse::<f64>().ok()?
                * parse_duration(&format!("1{unit}"))?.as_secs_f64();
            Duration::try_from_secs_f64(seconds).ok()
        });
        let duration = duration
            .filter(|duration| *duration <= max)
            .map(|duration| duration.max(MILLISECOND));
        duration.ok_or_else(|| {
            self.error(
                value.span(),
                format!("expected a time of up to {max:?} with its unit, such as \"80ms\""),
            )
        })
    }

    /// Merges this file's `[timing]` into that of `config`, and validates the result as a node does.
    fn timing(&self, config: Option<&Self>) -> Result<TimingConfig> {
        let mut values = BTreeMap::new();
        for file in config.into_iter().chain([self]) {
            file.parse::<TimingSection<TimingConfig>>()?;
            let section: TimingSection<BTreeMap<String, Spanned<Value>>> = file.parse()?;
            values.extend(
                section
                    .timing
                    .into_iter()
                    .flatten()
                    .map(|(key, value)| (key, (file, value))),
            );
        }
        let lines: Vec<_> = values
            .iter()
            .map(|(key, (_, value))| format!("{key} = {}", value.get_ref()))
            .collect();
        let (key, message) = match Config::parse(
            &config_text(NodeId(1), &[], &lines.join("\n")),
            Path::new("/"),
        ) {
            Ok(config) if config.timing.election_max <= ELECTION_TIMEOUT_MAX => {
                return Ok(config.timing);
            }
            Ok(_) => (
                "timing.election_max_ms".to_owned(),
                format!("can be simulated only up to {ELECTION_TIMEOUT_MAX:?}"),
            ),
            Err(problems) => problems
                .into_iter()
                .next()
                .map(|problem| (problem.key, problem.message))
                .unwrap_or_default(),
        };
        // If the key has its default, another key conflicts with that.
        let cause = values
            .get(key.trim_start_matches("timing."))
            .or(values.values().next());
        let (file, span) = cause.map_or((self, 0..0), |(file, value)| (*file, value.span()));
        Err(file.error(span, format!("`{key}` {message}")))
    }

    fn nodes(&self, list: &Spanned<Vec<Value>>, voters: u64) -> Result<Vec<NodeChoice>> {
        let choices = list.get_ref().iter().map(|value| match value.as_str() {
            Some("primary") => Some(NodeChoice::Primary),
            Some("replica") => Some(NodeChoice::Replica),
            _ => u64::try_from(value.as_integer()?)
                .ok()
                .filter(|id| (1..=voters).contains(id))
                .map(|id| NodeChoice::Id(NodeId(id))),
        });
        let choices = choices
            .collect::<Option<Vec<_>>>()
            .filter(|choices| !choices.is_empty());
        choices.ok_or_else(|| {
            self.error(
                list.span(),
                format!(
                    "expected a list of \"primary\", \"replica\" or numbers from 1 to {voters}"
                ),
            )
        })
    }

    fn fault(&self, fault: &Spanned<RawFault>, voters: u64, servers: u64) -> Result<Fault> {
        let raw = fault.get_ref();
        let duration = |value: &Option<_>| {
            value
                .as_ref()
                .map(|value| self.duration(value, FAULT_DURATION_MAX))
                .transpose()
        };
        let lasts = duration(&raw.lasts)?.unwrap_or(FAULT_DURATION_DEFAULT);
        let writes_resume_within = duration(&raw.writes_resume_within)?;
        let nodes = self.nodes(&raw.nodes, voters)?;
        let from = raw
            .from
            .as_ref()
            .map_or(Ok(Vec::new()), |list| self.nodes(list, voters))?;
        let partition_key = raw
            .from
            .as_ref()
            .map(Spanned::span)
            .or(raw.one_way.as_ref().map(Spanned::span));
        if let Some(span) = partition_key.filter(|_| raw.kind != FaultKind::Partition) {
            return Err(self.error(span, "this key applies only to a partition"));
        }
        let count = |wanted| {
            nodes
                .iter()
                .chain(&from)
                .filter(|choice| **choice == wanted)
                .count() as u64
        };
        let problem = if count(NodeChoice::Replica) >= servers {
            Some("the cluster does not have so many replicas")
        } else if nodes
            .iter()
            .any(|choice| *choice != NodeChoice::Replica && count(*choice) > 1)
        {
            Some("the fault names a node twice")
        } else {
            (raw.kind == FaultKind::Partition && nodes.len() as u64 >= voters)
                .then_some("no node is left for the other side")
        };
        if let Some(problem) = problem {
            return Err(self.error(raw.nodes.span(), problem));
        }
        let is_one_way = raw.one_way.as_ref().is_some_and(|value| *value.get_ref());
        Ok(Fault {
            line: self.line(fault.span()),
            kind: raw.kind,
            nodes,
            from,
            is_one_way,
            lasts,
            writes_resume_within,
            writes_stop: raw.writes_stop,
            primary_stays: raw.primary_stays,
            primary_among: self.servers(raw.primary_among.as_ref(), servers)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<Deployment> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(
            dir.path().join("node.toml"),
            "node = 1\n[timing]\nheartbeat_ms = 20\nelection_min_ms = 70\n[tls]\n",
        )
        .unwrap();
        std::fs::write(dir.path().join("ours.toml"), text).unwrap();
        Deployment::load(&dir.path().join("ours.toml"))
    }

    #[test]
    fn own_timing_overrides_that_of_the_node() {
        let loaded = load("\u{feff}config = 'node.toml'\r\nround_trip = '0.25 s'\r\n[timing]\r\nelection_min_ms = 90").unwrap();
        let times = [
            loaded.timing.heartbeat,
            loaded.timing.election_min,
            loaded.round_trip,
        ];
        assert_eq!(times.map(|time| time.as_millis()), [20, 90, 250]);
        assert_eq!(loaded.ignored_settings, ["node", "tls"]);
    }

    #[test]
    fn error_names_the_line() {
        for text in [
            "voters = 10",
            "voters = ",
            "voter = 3",
            "witnesses = 2",
            "round_trip = 80",
            "round_trip = '1'",
            "round_trip = '-1ms'",
            "round_trip = '80s'",
            "config = 'missing.toml'",
            "[timing]\nelection_ms = 1",
            "[timing]\nheartbeat_ms = 20\nelection_min_ms = 30",
            "[timing]\nelection_max_ms = 900",
            "[[link]]\nround_trip = '1ms'\nbetween = [1, 4]",
            "[[fault]]\nnodes = [1]\nkind = 'flood'",
            "[[fault]]\nkind = 'crash'\nnodes = ['leader']",
            "[[fault]]\nkind = 'crash'\nnodes = [1]\none_way = true",
            "[[fault]]\nkind = 'partition'\nfrom = [1]\nnodes = [1]",
            "[[fault]]\nkind = 'partition'\nnodes = [1, 2, 3]",
        ] {
            let (result, last) = (load(&format!("# ours\n{text}")), text.lines().count() + 1);
            assert!(
                matches!(result, Err(DeploymentFileError::Invalid { line, .. }) if line == last),
                "{text}: {result:?}"
            );
        }
    }
}
