//! Parses the path and query string of a request to the health endpoints.

use std::time::Duration;

use quorate_types::parse_duration;

/// A health check that a load balancer can request from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HealthProbe {
    /// Passes if this node's mysqld is the primary.
    Primary,
    /// Passes if this node's mysqld is a replica that serves reads, and lags by at most `max_lag`.
    Replica { max_lag: Option<Duration> },
    /// Passes if this node's read-write port routes to a primary that accepts writes.
    ReadWrite,
    /// Passes if this node's read-only port routes to a server that serves reads.
    ReadOnly,
    /// Passes if this node is healthy and up to date, so that a rollout may stop the next one.
    Ready,
    /// Passes whenever the process responds.
    Live,
}

/// The reason why an HTTP request is not a valid health probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProbeParseError {
    UnknownPath,
    InvalidQuery(String),
}

pub(super) const PATHS: &str = "/primary, /replica, /read-write, /read-only, /ready, /live";

/// The query string that asks for status 404 instead of 503. See `drain_status`.
pub(super) const DRAIN_QUERY: &str = "drain";

impl HealthProbe {
    pub(super) fn parse(path: &str, query: Option<&str>) -> Result<Self, ProbeParseError> {
        let probe = match path {
            "/primary" => Self::Primary,
            "/replica" => Self::Replica { max_lag: None },
            "/read-write" => Self::ReadWrite,
            "/read-only" => Self::ReadOnly,
            "/ready" => Self::Ready,
            "/live" => Self::Live,
            _ => return Err(ProbeParseError::UnknownPath),
        };
        let Some(query) = query.filter(|query| !query.is_empty()) else {
            return Ok(probe);
        };
        let may_drain = matches!(probe, Self::ReadWrite | Self::ReadOnly | Self::Ready);
        if may_drain && query == DRAIN_QUERY {
            return Ok(probe);
        }
        if path != "/replica" {
            let reason = match may_drain {
                true => format!("invalid query string: expected {path} or {path}?{DRAIN_QUERY}"),
                false => format!("{path} accepts no query string"),
            };
            return Err(ProbeParseError::InvalidQuery(reason));
        }
        let lag = query.strip_prefix("max-lag=").and_then(parse_duration);
        let max_lag = lag.ok_or_else(|| {
            let reason =
                "invalid query string: expected max-lag=DURATION, as in /replica?max-lag=2s or \
                 max-lag=500ms";
            ProbeParseError::InvalidQuery(reason.to_owned())
        })?;
        Ok(Self::Replica {
            max_lag: Some(max_lag),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_path_and_max_lag() {
        let replica = |max_lag| Ok(HealthProbe::Replica { max_lag });
        let ms = |ms| replica(Some(Duration::from_millis(ms)));
        for (path, query, expected) in [
            ("/primary", None, Ok(HealthProbe::Primary)),
            ("/primary", Some(""), Ok(HealthProbe::Primary)),
            ("/read-write", None, Ok(HealthProbe::ReadWrite)),
            ("/read-write", Some("drain"), Ok(HealthProbe::ReadWrite)),
            ("/read-only", None, Ok(HealthProbe::ReadOnly)),
            ("/replica", None, replica(None)),
            ("/replica", Some("max-lag=2s"), ms(2000)),
            ("/replica", Some("max-lag=2"), ms(2000)),
            ("/replica", Some("max-lag=500ms"), ms(500)),
            ("/replica", Some("max-lag=0"), ms(0)),
            ("/replica", Some("max-lag=2m"), ms(120_000)),
            ("/", None, Err(ProbeParseError::UnknownPath)),
            ("/primary/", None, Err(ProbeParseError::UnknownPath)),
        ] {
            assert_eq!(
                HealthProbe::parse(path, query),
                expected,
                "{path} {query:?}"
            );
        }
        for query in [
            "max-lag",
            "max-lag=",
            "max-lag=s",
            "max-lag=-1",
            "max-lag=1,5s",
            "maxlag=2s",
            "max-lag=2s&x=1",
            "max-lag=99999999999999999999",
        ] {
            let result = HealthProbe::parse("/replica", Some(query));
            assert!(
                matches!(&result, Err(ProbeParseError::InvalidQuery(reason)) if reason.contains("max-lag=2s")),
                "{query}: {result:?}"
            );
        }
        for (path, query) in [
            ("/primary", "max-lag=2s"),
            ("/primary", "drain"),
            ("/ready", "drain=1"),
        ] {
            let result = HealthProbe::parse(path, Some(query));
            assert!(matches!(result, Err(ProbeParseError::InvalidQuery(_))));
        }
    }
}
