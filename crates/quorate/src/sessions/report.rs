//! The output of `quorate sessions`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::output::table::format_table;
use quorate_client::output::time::format_duration;
use serde::Serialize;

use super::list::{Session, SessionList};

const STATEMENT_CHARS_MAX: usize = 70;
const LISTED_BLOCKERS_MAX: usize = 3;

/// Returns text that a client has chosen as one line, without any character that a terminal would interpret.
fn printable(text: &str) -> String {
    let mut line = String::new();
    for word in text.split_whitespace() {
        line.extend((!line.is_empty()).then_some(' '));
        for character in word.chars() {
            match character {
                '\'' | '"' | '\\' => line.push(character),
                _ => line.extend(character.escape_debug()),
            }
        }
    }
    line
}

fn format_age(seconds: Option<u64>) -> String {
    let age = seconds.map(Duration::from_secs);
    age.map_or_else(|| "-".to_owned(), format_duration)
}

fn count_sessions(count: usize) -> String {
    format!("{count} session{}", if count == 1 { "" } else { "s" })
}

fn describe(session: &Session) -> String {
    let Session {
        id, user, machine, ..
    } = session;
    printable(&format!("{id} ({user} from {machine})"))
}

fn format_gaps(gaps: &[String]) -> String {
    let line = |gap: &String| format!("Incomplete: {}.\n", printable(gap));
    gaps.iter().map(line).collect()
}

fn format_notes(session: &Session) -> String {
    let blockers = session.blocked_by.iter().take(LISTED_BLOCKERS_MAX);
    let blockers = blockers.map(|id| match id.connection {
        0 => "a prepared or recovered transaction".to_owned(),
        _ => id.to_string(),
    });
    let blockers = Vec::from_iter(blockers).join(" and ");
    let change = session.schema_change.as_ref();
    let notes = [
        (session.blocks > 0).then(|| format!("blocks {}", session.blocks)),
        (!blockers.is_empty()).then(|| format!("blocked by {blockers}")),
        change.map(|change| match change.queued {
            true => "queued behind a schema change".to_owned(),
            false => "online schema change".to_owned(),
        }),
        (session.waits_for_freshness).then(|| "waiting for freshness".to_owned()),
        (session.slowed_by_flow_control).then(|| "slowed by flow control".to_owned()),
        (session.pinned_by.as_ref()).map(|reason| format!("pinned by {reason}")),
        session.via.as_ref().map(|proxy| format!("via {proxy}")),
        session.internal.then(|| "internal".to_owned()),
    ];
    Vec::from_iter(notes.into_iter().flatten()).join("; ")
}

#[derive(Serialize)]
pub(super) struct SessionReport {
    sessions: Vec<Session>,
    /// The number of idle sessions that are not listed.
    omitted_idle: usize,
    omitted_by_filters: usize,
    gaps: Vec<String>,
}

impl SessionReport {
    pub(super) fn new(
        SessionList { mut sessions, gaps }: SessionList,
        lists_idle: bool,
        omitted_by_filters: usize,
    ) -> Self {
        let count = sessions.len();
        sessions.retain(|one| lists_idle || !one.is_idle());
        Self {
            omitted_idle: count - sessions.len(),
            omitted_by_filters,
            sessions,
            gaps,
        }
    }

    pub(super) fn format(&self, is_full: bool) -> String {
        let rows = self.sessions.iter().map(|one| {
            let mut statement = printable(one.statement.as_deref().unwrap_or("(idle)"));
            let end = statement.char_indices().nth(STATEMENT_CHARS_MAX);
            if let Some((end, _)) = end.filter(|_| !is_full) {
                statement.replace_range(end.., "…");
            }
            [
                one.id.to_string(),
                printable(&one.machine),
                printable(&one.user),
                printable(&one.schema),
                format_age(one.transaction_age_s),
                format_age(Some(one.duration_s)),
                printable(&format_notes(one)),
                statement,
            ]
        });
        let header = [
            "NODE:ID",
            "MACHINE",
            "USER",
            "SCHEMA",
            "TRANSACTION",
            "TIME",
            "NOTES",
            "STATEMENT",
        ];
        let mut text = match self.sessions.is_empty() {
            true => "No sessions to list.\n".to_owned(),
            false => format_table(header, rows),
        };
        if self.omitted_idle > 0 {
            let idle = count_sessions(self.omitted_idle);
            text +=
                &format!("Not listed: {idle} without a statement or a transaction. Use --all.\n");
        }
        if self.omitted_by_filters > 0 {
            let others = count_sessions(self.omitted_by_filters);
            text += &format!("Not listed because of the filters: {others}.\n");
        }
        let blockers = self.sessions.iter();
        let blockers = blockers.filter(|one| one.blocks > 0 && !one.internal);
        for blocker in blockers.take(LISTED_BLOCKERS_MAX) {
            text += &format!(
                "Session {} blocks {}. To end it: quorate sessions --close {}\n",
                describe(blocker),
                count_sessions(blocker.blocks),
                blocker.id
            );
        }
        text + &format_gaps(&self.gaps)
    }
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum GroupKey {
    Machine,
    User,
}

#[derive(Default, Serialize)]
struct SessionGroup {
    name: String,
    sessions: usize,
    running: usize,
    in_transaction: usize,
    blocked: usize,
    blocking: usize,
    pinned: usize,
    /// The age of the oldest statement or transaction.
    oldest_s: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct GroupReport {
    #[serde(skip)]
    key: GroupKey,
    groups: Vec<SessionGroup>,
    gaps: Vec<String>,
}

impl GroupReport {
    pub(super) fn new(SessionList { sessions, gaps }: SessionList, key: GroupKey) -> Self {
        let mut groups = BTreeMap::<&str, SessionGroup>::new();
        for session in &sessions {
            let name = match key {
                GroupKey::Machine => &session.machine,
                GroupKey::User => &session.user,
            };
            let group = groups.entry(name).or_default();
            group.name.clone_from(name);
            group.sessions += 1;
            group.running += usize::from(session.statement.is_some());
            group.in_transaction += usize::from(session.transaction_age_s.is_some());
            group.blocked += usize::from(!session.blocked_by.is_empty());
            group.blocking += usize::from(session.blocks > 0);
            group.pinned += usize::from(session.pinned_by.is_some());
            group.oldest_s = group.oldest_s.max(session.busy_s());
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|group| Reverse((group.blocking, group.running, group.sessions)));
        Self { key, groups, gaps }
    }

    pub(super) fn format(&self) -> String {
        let rows = self.groups.iter().map(|group| {
            [
                printable(&group.name),
                group.sessions.to_string(),
                group.running.to_string(),
                group.in_transaction.to_string(),
                group.blocked.to_string(),
                group.blocking.to_string(),
                group.pinned.to_string(),
                format_age(group.oldest_s),
            ]
        });
        let key = format!("{:?}", self.key).to_uppercase();
        let header = [
            &key,
            "SESSIONS",
            "RUNNING",
            "IN TRANSACTION",
            "BLOCKED",
            "BLOCKING",
            "PINNED",
            "OLDEST",
        ];
        format_table(header, rows) + &format_gaps(&self.gaps)
    }
}

/// The sessions as they were just before the kill.
#[derive(Serialize)]
pub(super) struct KillReport<'l> {
    pub(super) sessions: Vec<&'l Session>,
    pub(super) gaps: &'l [String],
}

impl KillReport<'_> {
    pub(super) fn format(&self, only_query: bool) -> String {
        let line = |session: &&Session| {
            let name = describe(session);
            match only_query {
                true if session.statement.is_none() && !session.waits_for_freshness => format!(
                    "Session {name} was running no statement. To end its transaction and locks, use --close.\n"
                ),
                true => format!("Cancelled the statement of session {name}.\n"),
                false => format!(
                    "Closed session {name}. It keeps its locks until its rollback has finished.\n"
                ),
            }
        };
        String::from_iter(self.sessions.iter().map(line)) + &format_gaps(self.gaps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_text_becomes_one_harmless_line() {
        let text = "SELECT\n\t'ä\\\x1b[2J\0\u{9b}\u{202e}' \"x\"\r";
        assert_eq!(
            printable(text),
            r#"SELECT 'ä\\u{1b}[2J\0\u{9b}\u{202e}' "x""#
        );
    }
}
