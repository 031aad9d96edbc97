//! Deserializes the config file and reports all errors, not only the first.
//!
//! serde stops at the first error. So after each error, the offending key is patched in the parsed
//! TOML tree, and the tree is deserialized again.

use std::ops::Range;

use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer, Error};

use super::Finding;
use super::finding::line_column;

/// Maximum number of problems to report for one config file.
const FINDINGS_MAX: usize = 50;

/// Placeholder values for all required keys. They replace missing or invalid values without causing
/// further errors.
const VALID: &str = r#"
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
pub(super) fn read<T: DeserializeOwned>(text: &str) -> (Option<T>, Vec<Finding>) {
    let finding = |error: &Error| Finding {
        at: error.span().map(|span| line_column(text, span.start)),
        key: String::new(),
        message: error.message().to_owned(),
    };
    let (mut tree, broken) = DeTable::parse_recoverable(text);
    if !broken.is_empty() {
        return (None, broken.iter().map(finding).collect());
    }
    let mut findings = Vec::new();
    loop {
        let error = match T::deserialize(Deserializer::from(tree.clone())) {
            Ok(value) => return (Some(value), findings),
            Err(error) => error,
        };
        findings.push(finding(&error));
        let top = tree.span();
        if findings.len() >= FINDINGS_MAX || !put_right(tree.get_mut(), &top, &error) {
            return (None, findings);
        }
    }
}

/// Removes the key that `error` refers to from `table` or a nested table, or sets it to a
/// placeholder if it is required. Returns false if the key was not found.
fn put_right(table: &mut DeTable<'_>, own: &Range<usize>, error: &Error) -> bool {
    for (_, value) in table.iter_mut() {
        let span = value.span();
        if let DeValue::Table(inner) = value.get_mut()
            && put_right(inner, &span, error)
        {
            return true;
        }
    }
    let at = error.span().unwrap_or_else(|| own.clone());
    let missing = error.message().strip_prefix("missing field `");
    if let Some(name) = missing.and_then(|rest| rest.strip_suffix('`')) {
        let Some(value) = valid(name).filter(|_| at == *own && !table.contains_key(name)) else {
            return false;
        };
        table.insert(Spanned::new(0..0, name.to_owned().into()), value);
        return true;
    }
    let wrong = |value: &Range<usize>| value.start <= at.start && at.end <= value.end;
    let found = table
        .iter()
        .find(|(key, value)| key.span() == at || wrong(&value.span()));
    let Some((key, value)) = found else {
        return false;
    };
    let (name, known) = (key.get_ref().to_string(), wrong(&value.span()));
    table.remove(name.as_str());
    if let Some(value) = valid(&name).filter(|_| known) {
        table.insert(Spanned::new(0..0, name.into()), value);
    }
    true
}

fn valid(name: &str) -> Option<Spanned<DeValue<'static>>> {
    DeTable::parse(VALID).ok()?.into_inner().remove(name)
}
