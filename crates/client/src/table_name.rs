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
        let unquote = |part: &str| match part
            .strip_prefix('`')
            .and_then(|rest| rest.strip_suffix('`'))
        {
            Some(name) => name.replace("``", "`"),
            None => part.to_owned(),
        };
        let dot = match text.starts_with('`') {
            true => text.find("`.").map(|at| at + 1),
            false => text.find('.'),
        };
        let parts = dot.map(|at| [&text[..at], &text[at + 1..]].map(unquote));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_enclosing_backticks_are_quotes() {
        for (text, schema, name) in [
            ("a.b.c", "a", "b.c"),
            ("`a.b`.`c``d`", "a.b", "c`d"),
            ("a.b`", "a", "b`"),
        ] {
            let table: TableName = text.parse().unwrap();
            assert_eq!((&*table.schema, &*table.name), (schema, name));
        }
        assert!("a.``".parse::<TableName>().is_err());
    }
}
