//! The result of a run: its timeline and its checks, as text and as JUnit XML.

use std::fmt::Write as _;
use std::time::Duration;

use super::schedule::FaultKind;
use crate::demo::traffic::{ClientFailure, CriticalPoint, TrafficCounts, TrafficSummary};

pub(super) const COMPLETION_CHECK: &str = "the run completes";

/// The reason why a run failed. If there are several, the earliest variant decides, because it may cause the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum RunFailure {
    #[error("the run was interrupted")]
    Interrupted,
    #[error("the cluster itself failed")]
    Cluster,
    #[error("the program failed")]
    Program,
    #[error("an invariant is broken")]
    Invariant,
    #[error("the run could not be completed")]
    Setup,
    #[error("not every fault has tested the program")]
    NoFault,
}

impl RunFailure {
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Self::Setup => 1,
            Self::Program => 3,
            Self::Invariant => 4,
            Self::Cluster => 5,
            Self::NoFault => 6,
            Self::Interrupted => 130,
        }
    }
}

pub(super) struct FaultRecord {
    pub(super) kind: FaultKind,
    /// The time since the program's start.
    pub(super) at: Duration,
    pub(super) node: u16,
    pub(super) was_primary: bool,
    /// The point at which a session of the program was, unless it was idle.
    pub(super) hit: Option<CriticalPoint>,
    pub(super) counts_before: TrafficCounts,
    /// The time until the node was healed.
    pub(super) lasted: Option<Duration>,
    /// The pause of the cluster's writes, and the primary afterwards.
    pub(super) recovery: Option<(Duration, u16)>,
    /// What the program saw from this fault until the next.
    pub(super) traffic: TrafficSummary,
}

impl FaultRecord {
    pub(super) fn describe(&self) -> String {
        let role = if self.was_primary {
            "primary"
        } else {
            "replica"
        };
        let mut text = format!("{} of node {} ({role})", self.kind.name(), self.node);
        if let Some(lasted) = self.lasted {
            let _ = write!(text, " for {:.1} s", lasted.as_secs_f64());
        }
        text + match self.hit {
            Some(CriticalPoint::AfterCommit) => ", between a commit and its response",
            Some(CriticalPoint::BeforeCommit) => ", just before a COMMIT",
            Some(CriticalPoint::InTransaction) => ", in an open transaction",
            Some(CriticalPoint::Statement) | None => "",
        }
    }
}

struct Check {
    name: String,
    failure: Option<(RunFailure, String)>,
}

#[derive(Default)]
pub(super) struct RunResult {
    before_faults: TrafficSummary,
    pub(super) faults: Vec<FaultRecord>,
    /// How long the program ran, if it exited by itself.
    pub(super) program_time: Option<Duration>,
    pub(super) runs: u64,
    checks: Vec<Check>,
}

impl RunResult {
    /// Assigns the traffic since the last fault to that fault.
    pub(super) fn end_period(&mut self, traffic: TrafficSummary) {
        *self
            .faults
            .last_mut()
            .map_or(&mut self.before_faults, |fault| &mut fault.traffic) = traffic;
    }

    /// Records a check, which counts as `failure` if `result` is an error.
    pub(super) fn check(&mut self, name: &str, failure: RunFailure, result: anyhow::Result<()>) {
        let failure = result.err().map(|error| (failure, format!("{error:#}")));
        self.checks.push(Check {
            name: name.to_owned(),
            failure,
        });
    }

    pub(super) fn failure(&self) -> Option<RunFailure> {
        self.checks
            .iter()
            .filter_map(|check| Some(check.failure.as_ref()?.0))
            .min()
    }

    /// After another failure, the user has nothing to change for the faults that were left out.
    fn is_skipped(&self, failure: RunFailure) -> bool {
        failure == RunFailure::NoFault && self.failure() != Some(failure)
    }

    pub(super) fn to_text(&self, seed: u64) -> String {
        let mut text = format!("Timeline of seed {seed}:\n");
        if !self.before_faults.failures.is_empty() {
            text += "    0.0 s  before any fault\n";
            append_failures(&mut text, &self.before_faults);
        }
        for fault in &self.faults {
            let _ = writeln!(
                text,
                "{:7.1} s  {}",
                fault.at.as_secs_f64(),
                fault.describe()
            );
            if let Some((pause, primary)) = fault.recovery {
                let _ = writeln!(
                    text,
                    "{INDENT}writes paused for {:.1} s, and node {primary} is the primary",
                    pause.as_secs_f64()
                );
            }
            if fault.hit.is_none() {
                let _ = writeln!(text, "{INDENT}the program was not working at that time");
            }
            if !fault.traffic.longest_wait.is_zero() {
                let _ = writeln!(
                    text,
                    "{INDENT}the program waited up to {:.1} s for a response",
                    fault.traffic.longest_wait.as_secs_f64()
                );
            }
            append_failures(&mut text, &fault.traffic);
        }
        if let Some(time) = self.program_time {
            let _ = write!(text, "{:7.1} s  the program exited", time.as_secs_f64());
            let _ = match self.runs {
                ..=1 => writeln!(text),
                runs => writeln!(text, " after {runs} runs"),
            };
        }
        text.push('\n');
        for Check { name, failure } in &self.checks {
            let _ = match failure {
                None => writeln!(text, "ok      {name}"),
                Some((failure, _)) if self.is_skipped(*failure) => writeln!(text, "skipped {name}"),
                Some((_, reason)) => writeln!(text, "FAILED  {name}: {reason}"),
            };
        }
        text
    }

    pub(super) fn to_junit(&self, seed: u64) -> String {
        let failed = || self.checks.iter().flat_map(|check| &check.failure);
        let skipped = failed().filter(|(it, _)| self.is_skipped(*it)).count();
        let failures = failed().count() - skipped;
        let (tests, time) = (
            self.checks.len(),
            self.program_time.unwrap_or_default().as_secs_f64(),
        );
        let mut xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
             <testsuite name=\"quorate.seed{seed}\" tests=\"{tests}\" failures=\"{failures}\" errors=\"0\" \
             skipped=\"{skipped}\" time=\"{time:.3}\">\n"
        );
        let text = escape_xml(&self.to_text(seed));
        for Check { name, failure } in &self.checks {
            let _ = write!(
                xml,
                "<testcase classname=\"quorate.seed{seed}\" name=\"{}\">",
                escape_xml(name)
            );
            let _ = match failure {
                None => Ok(()),
                Some((failure, _)) if self.is_skipped(*failure) => write!(xml, "<skipped/>"),
                Some((_, reason)) => write!(
                    xml,
                    "<failure message=\"{}\">{text}</failure>",
                    escape_xml(reason)
                ),
            };
            xml += "</testcase>\n";
        }
        xml + "<system-out>" + &text + "</system-out>\n</testsuite>\n</testsuites>\n"
    }
}

const INDENT: &str = "             ";

fn append_failures(text: &mut String, traffic: &TrafficSummary) {
    for (failure, (count, message)) in &traffic.failures {
        let description = match failure {
            // A message can quote the application's data.
            ClientFailure::Error { code, sqlstate, .. } => {
                &format!("error {code} ({sqlstate}): {message}").replace(char::is_control, " ")
            }
            ClientFailure::LostAfterCommit => "connection lost after its commit had succeeded",
            ClientFailure::LostDuringRequest => "connection lost during a request",
            ClientFailure::LostWhileIdle => "connection lost between requests",
        };
        let _ = writeln!(text, "{INDENT}{count} × {description}");
    }
}

fn escape_xml(text: &str) -> String {
    let is_forbidden =
        |c: char| (c.is_control() && c != '\n') || matches!(c, '\u{fffe}' | '\u{ffff}');
    text.replace(is_forbidden, " ")
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn likely_cause_decides_the_exit_code() {
        let mut result = RunResult::default();
        result.check("fine", RunFailure::Cluster, Ok(()));
        assert_eq!(result.failure(), None);
        for (failure, code) in [
            (RunFailure::NoFault, 6),
            (RunFailure::Invariant, 4),
            (RunFailure::Program, 3),
            (RunFailure::Cluster, 5),
        ] {
            result.check("bad", failure, Err(anyhow!("why")));
            assert_eq!(result.failure().map(RunFailure::exit_code), Some(code));
        }
    }

    #[test]
    fn missing_fault_fails_unless_another_failure_explains_it() {
        let mut result = RunResult::default();
        result.check("crash", RunFailure::NoFault, Err(anyhow!("too short")));
        assert!(result.to_junit(1).contains("name=\"crash\"><failure"));
        result.check("sum", RunFailure::Invariant, Err(anyhow!("0")));
        let xml = result.to_junit(1);
        assert!(xml.contains("name=\"crash\"><skipped/>"), "{xml}");
        assert!(xml.contains("failures=\"1\" errors=\"0\" skipped=\"1\""));
    }

    #[test]
    fn user_text_stays_text_in_xml() {
        let mut result = RunResult::default();
        result.check(
            "a<b & \"c\"",
            RunFailure::Invariant,
            Err(anyhow!("</failure>\u{1}")),
        );
        let xml = result.to_junit(1);
        assert!(xml.contains("name=\"a&lt;b &amp; &quot;c&quot;\""), "{xml}");
        assert_eq!(xml.matches("</failure>").count(), 1);
        assert!(!xml.contains('\u{1}'));
    }
}
