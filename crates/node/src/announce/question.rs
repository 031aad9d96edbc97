//! Parses the path and query string of a request to the health endpoints.

use std::time::Duration;

use quorate_types::parse_duration;

/// A health check that a load balancer can request from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Question {
    /// Passes if this node's mysqld is the primary.
    Primary,
    /// Passes if this node's mysqld is a replica that serves reads, and lags by at most `max_lag`.
    Replica { max_lag: Option<Duration> },
    /// Passes if this node's read-write port routes to a primary that accepts writes.
    ReadWrite,
    /// Passes if this node's read-only port routes to a server that serves reads.
    ReadOnly,
}

/// The reason why an HTTP request is not a valid health probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Misunderstood {
    Path,
    Query(String),
}

pub(super) const PATHS: &str = "/primary, /replica, /read-write, /read-only";

impl Question {
    pub(super) fn parse(path: &str, query: Option<&str>) -> Result<Self, Misunderstood> {
        let question = match path {
            "/primary" => Self::Primary,
            "/replica" => Self::Replica { max_lag: None },
            "/read-write" => Self::ReadWrite,
            "/read-only" => Self::ReadOnly,
            _ => return Err(Misunderstood::Path),
        };
        let Some(query) = query.filter(|query| !query.is_empty()) else {
            return Ok(question);
        };
        if path != "/replica" {
            let why = format!("{path} accepts no query string; only /replica does, as in \
                 /replica?max-lag=2s");
            return Err(Misunderstood::Query(why));
        }
        let lag = query.strip_prefix("max-lag=").and_then(parse_duration);
        let max_lag = lag.ok_or_else(|| {
            let why =
                "invalid query string: expected max-lag=DURATION, as in /replica?max-lag=2s or \
                 max-lag=500ms";
            Misunderstood::Query(why.to_owned())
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
    fn a_question_is_a_path_and_for_replicas_a_bound() {
        let replica = |max_lag| Ok(Question::Replica { max_lag });
        let ms = |ms| replica(Some(Duration::from_millis(ms)));
        for (path, query, wanted) in [
            ("/primary", None, Ok(Question::Primary)),
            ("/primary", Some(""), Ok(Question::Primary)),
            ("/read-write", None, Ok(Question::ReadWrite)),
            ("/read-only", None, Ok(Question::ReadOnly)),
            ("/replica", None, replica(None)),
            ("/replica", Some("max-lag=2s"), ms(2000)),
            ("/replica", Some("max-lag=2"), ms(2000)),
            ("/replica", Some("max-lag=500ms"), ms(500)),
            ("/replica", Some("max-lag=0"), ms(0)),
            ("/replica", Some("max-lag=2m"), ms(120_000)),
            ("/", None, Err(Misunderstood::Path)),
            ("/primary/", None, Err(Misunderstood::Path)),
        ] {
            assert_eq!(Question::parse(path, query), wanted, "{path} {query:?}");
        }
        for query in [
            "max-lag",
            "max-lag=",
            "max-lag=s",
            "max-lag=-1",
            "max-lag=1.5s",
            "maxlag=2s",
            "max-lag=2s&x=1",
            "max-lag=99999999999999999999",
        ] {
            let refused = Question::parse("/replica", Some(query));
            assert!(
                matches!(&refused, Err(Misunderstood::Query(why)) if why.contains("max-lag=2s")),
                "{query}: {refused:?}"
            );
        }
        let refused = Question::parse("/primary", Some("max-lag=2s"));
        assert!(matches!(refused, Err(Misunderstood::Query(_))));
    }
}
