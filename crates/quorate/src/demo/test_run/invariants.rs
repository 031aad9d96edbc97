//! Evaluates the user's invariants, and explains a broken one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_mysql_wire::{ConnectOptions, QueryError, QueryResult, Row, ServerError};
use quorate_sql::{SqlToken, SqlTokenizer};
use tokio::time::{Instant, sleep, timeout};

use crate::demo::balancer::Balancer;
use crate::machine::heartbeat::HeartbeatDatabase;

const QUERY_TIMEOUT: Duration = Duration::from_secs(300);
/// Between the runs of `--repeat`, a query can meet a fault.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// No primary, a lost transaction, and a closed session.
const INTERRUPTION_CODES: [u16; 5] = [1053, 1213, 1927, 2006, 2013];
/// An unknown database, column, table or routine.
const MISSING_OBJECT_CODES: [u16; 4] = [1049, 1054, 1146, 1305];
/// How long the first fault waits for the program to create the objects of an invariant.
const CREATION_WAIT: Duration = Duration::from_secs(10);
const SHOWN_CHARS_MAX: usize = 100;

pub(super) struct InvariantChecker<'a> {
    pub(super) queries: &'a [String],
    pub(super) balancer: Balancer,
    pub(super) login: ConnectOptions,
    /// The results of the queries that have failed between two runs.
    pub(super) failed_earlier: RefCell<BTreeMap<String, anyhow::Result<Option<String>>>>,
}

impl InvariantChecker<'_> {
    /// Fails for a query that cannot become a valid invariant. It need not hold before the program has run.
    pub(super) async fn validate(&self) -> anyhow::Result<()> {
        for query in self.queries {
            match self.find_violation(query).await {
                Ok(_) => {}
                Err(error) if is_missing_object(&error) => {
                    eprintln!("quorate: the invariant `{query}` cannot run yet: {error:#}");
                }
                Err(error) => return Err(error.context(format!("invalid invariant `{query}`"))),
            }
        }
        Ok(())
    }

    /// Fails unless the tables and columns of all invariants exist soon.
    pub(super) async fn wait_for_objects(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + CREATION_WAIT;
        for query in self.queries {
            while let Err(error) = self.find_violation(query).await
                && is_missing_object(&error)
            {
                ensure!(
                    Instant::now() < deadline,
                    "invalid invariant `{query}`: {error:#}. Correct it, or create what it needs with --schema or --setup"
                );
                sleep(RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    pub(super) async fn all_hold(&self) -> bool {
        for query in self.queries {
            let result = self.find_violation(query).await;
            if !matches!(result, Ok(None)) {
                let failed = &mut *self.failed_earlier.borrow_mut();
                failed.insert(query.clone(), result);
            }
        }
        self.failed_earlier.borrow().is_empty()
    }

    /// Like [`Self::find_violation`], but an invariant also stays broken once it has failed after a run.
    pub(super) async fn final_violation(&self, query: &str) -> anyhow::Result<Option<String>> {
        let earlier = self.failed_earlier.borrow_mut().remove(query);
        match earlier {
            Some(result) => result,
            None => self.find_violation(query).await,
        }
    }

    /// Describes the result of an invariant that is broken. Any result other than a truth value is an error.
    async fn find_violation(&self, query: &str) -> anyhow::Result<Option<String>> {
        let result = self.run(query).await?;
        let advice =
            "it must return one column with 1 or 0, as in SELECT COUNT(*) = 0 FROM duplicates";
        let columns = result.columns.len();
        ensure!(
            columns == 1,
            "the query returned {columns} columns; {advice}"
        );
        let values = result.rows.iter().map(|row| show_value(row, 0));
        let broken: Vec<_> = values.filter(|value| value != "1").collect();
        for value in &broken {
            ensure!(
                value == "0" || value == "NULL",
                "the query returned {value}; {advice}"
            );
        }
        let text = match (broken.first(), result.rows.len()) {
            (None, 0) => return Ok(Some("the query returned no row".to_owned())),
            (None, _) => return Ok(None),
            (Some(value), 1) => format!("the query returned {value}"),
            (Some(value), rows) => {
                format!("{} of {rows} rows are not 1. One is {value}", broken.len())
            }
        };
        let operands = self.describe_operands(query).await;
        Ok(Some(text + &operands.unwrap_or_default()))
    }

    /// Runs the query again with its operands as further columns. The server rejects that if they were split wrongly.
    async fn describe_operands(&self, query: &str) -> Option<String> {
        let (operands, rest) = split_operands(query)?;
        let sql = format!("SELECT {}, {rest}", operands.join(", "));
        let rows = self.run(&sql).await.ok()?.rows;
        let is_broken = |row: &&Row| show_value(row, operands.len()) != "1";
        let row = rows.iter().find(is_broken)?;
        let values = operands.iter().enumerate();
        let values = values.map(|(at, operand)| format!("{operand} is {}", show_value(row, at)));
        Some(format!(
            ", where {}",
            values.collect::<Vec<_>>().join(" and ")
        ))
    }

    async fn run(&self, query: &str) -> anyhow::Result<QueryResult> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let attempt = async {
                let database =
                    HeartbeatDatabase::with_login(self.balancer.working_node(), self.login.clone());
                anyhow::Ok(database.connect().await?.query(query).await?)
            };
            let result = timeout(QUERY_TIMEOUT, attempt).await;
            match result.context("the query timed out")? {
                Err(error) if is_interruption(&error) && Instant::now() < deadline => {
                    sleep(RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }
}

fn error_code(error: &anyhow::Error) -> Option<u16> {
    let of_query = error.downcast_ref().and_then(QueryError::server_error);
    let of_login = || {
        error
            .chain()
            .find_map(|it| it.downcast_ref::<ServerError>())
    };
    Some(of_query.or_else(of_login)?.code)
}

fn is_interruption(error: &anyhow::Error) -> bool {
    error_code(error).is_none_or(|code| INTERRUPTION_CODES.contains(&code))
}

fn is_missing_object(error: &anyhow::Error) -> bool {
    error_code(error).is_some_and(|code| MISSING_OBJECT_CODES.contains(&code))
}

fn show_value(row: &Row, column: usize) -> String {
    let Some(Some(value)) = row.0.get(column) else {
        return "NULL".to_owned();
    };
    let text = String::from_utf8_lossy(value).replace(char::is_control, " ");
    text.chars().take(SHOWN_CHARS_MAX).collect()
}

/// Returns the sides of the comparisons that a query selects, apart from constants, and its text after `SELECT`.
fn split_operands(query: &str) -> Option<(Vec<&str>, &str)> {
    let mut tokens = SqlTokenizer::new(query.as_bytes(), true).with_spans();
    let (select, _) = tokens.next().filter(|(_, token)| token.is_word("SELECT"))?;
    // The byte range of each operand, and whether it names anything.
    let mut operands = vec![(None, select.end, false)];
    let mut depth = 0;
    for (span, token) in tokens {
        let is_json_path = query
            .get(..span.start)?
            .trim_end_matches('>')
            .ends_with('-');
        let is_operator = match token {
            SqlToken::Symbol(b'=' | b'<' | b'>' | b'!') => !is_json_path,
            _ => token.is_any(&["AND", "BETWEEN", "IS", "OR"]),
        };
        if depth == 0 && (token.is_any(&["AS", "FROM"]) || token == SqlToken::Symbol(b';')) {
            break;
        } else if depth == 0 && is_operator {
            operands.push((None, span.end, false));
        } else if let Some((start, end, has_name)) = operands.last_mut() {
            (*start, *end) = (start.or(Some(span.start)), span.end);
            *has_name |= matches!(token, SqlToken::Word(_) | SqlToken::Quoted([b'`', ..]))
                && !token.is_any(&["FALSE", "NOT", "NULL", "TRUE"]);
        }
        depth += token.depth_change();
    }
    let has_comparison = operands.len() > 1;
    let named = operands.into_iter().filter(|(.., has_name)| *has_name);
    let texts: Vec<_> = named
        .filter_map(|(start, end, _)| query.get(start?..end))
        .collect();
    (has_comparison && !texts.is_empty()).then_some((texts, query.get(select.end..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_are_split_into_their_variable_sides() {
        let cases: [(&str, &[&str]); 7] = [
            ("SELECT SUM(a) = 100 FROM t WHERE b = c", &["SUM(a)"]),
            (
                "select (SELECT n FROM t WHERE a<1)<=>`m` AS ok FROM u;",
                &["(SELECT n FROM t WHERE a<1)", "`m`"],
            ),
            (
                "SELECT d->>'$.é' != 'x' AND e IS NOT NULL FROM t",
                &["d->>'$.é'", "e"],
            ),
            ("SELECT n BETWEEN -1 AND 2;", &["n"]),
            ("SELECT ok FROM t", &[]),
            ("SELECT 1 = 2", &[]),
            ("CALL check_all()", &[]),
        ];
        for (query, operands) in cases {
            let found = split_operands(query).unwrap_or_default().0;
            assert_eq!(found, operands, "{query}");
        }
    }
}
