//! The `SCHEMA.TABLE` argument of commands.

use std::fmt;
use std::str::FromStr;

use anyhow::Context;

/// A table's qualified name, without quotes.
#[derive(Clone, Debug)]
pub struct TableName {
    pub schema: String,
    pub name: String,
}

impl FromStr for TableName {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let parts = text.split_once("`.").or_else(|| text.split_once('.'));
        let parts = parts
            .map(|(schema, name)| [schema, name].map(|part| part.trim_matches('`').to_owned()));
        let [schema, name] = parts
            .filter(|parts| !parts.contains(&String::new()))
            .context("expected DATABASE.TABLE")?;
        Ok(Self { schema, name })
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.name)
    }
}
