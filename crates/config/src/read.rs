//! Deserializes the config file and reports all errors, not only the first.
//!
//! serde stops at the first error. So after each error, the offending key is patched in the parsed
//! TOML tree, and the tree is deserialized again.

use std::ops::Range;

use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer, Error};

use super::ConfigProblem;
use super::problem::line_column;

/// Maximum number of problems to report for one config file.
const MAX_PROBLEMS: usize = 50;
/// One unclosed bracket makes every later line a syntax error.
const MAX_SYNTAX_ERRORS: usize = 3;

/// Placeholder values for all required keys. They replace missing or invalid values without causing
/// further errors.
const PLACEHOLDERS: &str = r#"
node = 1
dir = "dir"
secrets = "secrets"
port = 1
ca = "ca"
cert = "cert"
key = "key"
read_write = "127.0.0.1:0"
read_only = "127.0.0.1:0"
feed = "127.0.0.1:0"
grpc = "127.0.0.1:0"
http = "127.0.0.1:0"
gate = "127.0.0.1:0"
[listen]
read_write = "127.0.0.1:0"
read_only = "127.0.0.1:0"
feed = "127.0.0.1:0"
grpc = "127.0.0.1:0"
http = "127.0.0.1:0"
gate = "127.0.0.1:0"
"#;

/// Deserializes `text`, and returns the value together with all errors. The value is `None` if the
/// text is not valid TOML or the errors could not all be patched.
pub(super) fn deserialize_leniently<T: DeserializeOwned>(
    text: &str,
) -> (Option<T>, Vec<ConfigProblem>) {
    let to_problem = |error: &Error| {
        ConfigProblem {
        position: error.span().map(|span| line_column(text, span.start)),
        key: String::new(),
        message: match error.message() {
            "duplicate key" => "duplicate key: each section and key may appear only once, so move these lines to the earlier one".to_owned(),
            message => hide_quoted_url(message),
        },
    }
    };
    let (mut tree, syntax_errors) = DeTable::parse_recoverable(text);
    if !syntax_errors.is_empty() {
        return (
            None,
            syntax_errors
                .iter()
                .take(MAX_SYNTAX_ERRORS)
                .map(to_problem)
                .collect(),
        );
    }
    let mut problems = Vec::new();
    loop {
        let error = match T::deserialize(Deserializer::from(tree.clone())) {
            Ok(value) => return (Some(value), problems),
            Err(error) => error,
        };
        problems.push(to_problem(&error));
        let top = tree.span();
        if problems.len() >= MAX_PROBLEMS || !patch_error(tree.get_mut(), &top, &error) {
            return (None, problems);
        }
    }
}

/// Hides the value that serde quotes in a type error if it has a URL, which may hold credentials.
fn hide_quoted_url(message: &str) -> String {
    match (message.find('"'), message.rfind('"')) {
        (Some(start), Some(end)) if message[start..end].contains("://") => {
            format!("{}…{}", &message[..=start], &message[end..])
        }
        _ => message.to_owned(),
    }
}

/// Removes the key that `error` refers to from `table` or a nested table, or sets it to a
/// placeholder if it is required. Returns false if the key was not found.
fn patch_error(table: &mut DeTable<'_>, table_span: &Range<usize>, error: &Error) -> bool {
    for (_, value) in table.iter_mut() {
        let span = value.span();
        if let DeValue::Table(inner) = value.get_mut()
            && patch_error(inner, &span, error)
        {
            return true;
        }
    }
    let error_span = error.span().unwrap_or_else(|| table_span.clone());
    let missing = error.message().strip_prefix("missing field `");
    if let Some(name) = missing.and_then(|rest| rest.strip_suffix('`')) {
        let Some(value) =
            placeholder(name).filter(|_| error_span == *table_span && !table.contains_key(name))
        else {
            return false;
        };
        table.insert(Spanned::new(0..0, name.to_owned().into()), value);
        return true;
    }
    let contains_error =
        |value: &Range<usize>| value.start <= error_span.start && error_span.end <= value.end;
    let found = table
        .iter()
        .find(|(key, value)| key.span() == error_span || contains_error(&value.span()));
    let Some((key, value)) = found else {
        return false;
    };
    let (name, is_known_key) = (key.get_ref().to_string(), contains_error(&value.span()));
    table.remove(name.as_str());
    if let Some(value) = placeholder(&name).filter(|_| is_known_key) {
        table.insert(Spanned::new(0..0, name.into()), value);
    }
    true
}

fn placeholder(name: &str) -> Option<Spanned<DeValue<'static>>> {
    DeTable::parse(PLACEHOLDERS).ok()?.into_inner().remove(name)
}
