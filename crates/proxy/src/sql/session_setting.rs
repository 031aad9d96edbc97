//! Describes the session variables that a statement sets, and the variables that their values
//! depend on.

use std::collections::BTreeMap;

/// The settings that affect the value of an expression with strings, times or divisions.
const EVALUATION_SETTINGS: [&str; 6] = [
    "character_set_client",
    "character_set_connection",
    "collation_connection",
    "div_precision_increment",
    "sql_mode",
    "time_zone",
];

/// The session variables that one statement sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionSetting {
    /// The expression assigned to each variable, or `None` if only the complete statement describes
    /// the value.
    pub(crate) targets: BTreeMap<Vec<u8>, Option<SetExpression>>,
    pub(crate) server_dependence: ServerDependence,
}

/// The part of a setting's result that its text does not show, so that the proxy has to read the
/// new values from the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServerDependence {
    #[default]
    Nothing,
    /// The setting may enable `ANSI_QUOTES` or `sql_auto_is_null`, or select a client character set
    /// other than UTF-8.
    Dialect,
    /// A value comes from outside the session, as with `DEFAULT`, so a replay may yield another.
    GlobalValue,
}

/// The expression that a `SET` assigns, as a list of tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SetExpression(pub(crate) Vec<ExpressionToken>);

/// One token of an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExpressionToken {
    Text(Vec<u8>),
    /// A reference to a variable, spelled like the keys of [`SessionSetting::targets`].
    Variable(Vec<u8>),
}

impl SetExpression {
    pub(crate) fn refers_to(&self, name: &[u8]) -> bool {
        let is_name =
            |part: &ExpressionToken| matches!(part, ExpressionToken::Variable(one) if one == name);
        self.0.iter().any(is_name)
    }

    /// Returns whether the value may be `NULL`, given the same knowledge about user variables.
    pub(crate) fn may_be_null(&self, variable_may_be_null: impl Fn(&[u8]) -> bool) -> bool {
        const NULL_SOURCES: &str =
            "% / \\ case cast convert div interval mod null nullif regexp_replace select";
        self.0.iter().any(|part| match part {
            ExpressionToken::Text(text) => {
                let mut sources = NULL_SOURCES.split(' ');
                sources.any(|source| text.eq_ignore_ascii_case(source.as_bytes()))
            }
            ExpressionToken::Variable(name) if name.starts_with(b"@") => variable_may_be_null(name),
            ExpressionToken::Variable(name) => name.ends_with(b"character_set_results"),
        })
    }

    /// Returns whether the expression is a plain `NULL`. Variables after it are only dependencies.
    pub(crate) fn is_null(&self) -> bool {
        matches!(
            self.0.as_slice(),
            [ExpressionToken::Text(text)] | [ExpressionToken::Text(text), ExpressionToken::Variable(_)]
                if text.eq_ignore_ascii_case(b"null")
        )
    }

    /// Adds the implicit dependencies of a value that is assigned to a user variable: it is
    /// evaluated in the current character set, SQL mode and time zone.
    pub(super) fn with_implicit_dependencies(mut self) -> Self {
        let is_context_free = |part: &ExpressionToken| match part {
            ExpressionToken::Variable(_) => true,
            ExpressionToken::Text(text) => match text.as_slice() {
                [symbol] => b"+-*(),.".contains(symbol) || symbol.is_ascii_digit(),
                text => text
                    .iter()
                    .all(|byte| byte.is_ascii_digit() || *byte == b'.'),
            },
        };
        if !self.is_null() && !self.0.iter().all(is_context_free) {
            let all = EVALUATION_SETTINGS
                .iter()
                .map(|name| ExpressionToken::Variable(name.as_bytes().to_vec()));
            self.0.extend(all);
        }
        self
    }
}

impl SessionSetting {
    pub(crate) fn for_target(target: &str) -> Self {
        Self::for_targets(&[target])
    }

    pub(super) fn for_targets(targets: &[&str]) -> Self {
        let targets = targets.iter().map(|name| (name.as_bytes().to_vec(), None));
        Self {
            targets: targets.collect(),
            ..Self::default()
        }
    }

    pub(crate) fn sets_database(&self) -> bool {
        self.targets.contains_key(&b"database"[..])
    }

    /// Returns whether the setting may change how the server splits SQL text into tokens.
    pub(crate) fn affects_dialect(&self) -> bool {
        self.targets.contains_key(&b"sql_mode"[..])
            || self.targets.contains_key(&b"character_set_client"[..])
    }

    /// Returns the variables that the assigned values depend on.
    pub(crate) fn dependencies(&self) -> impl Iterator<Item = &[u8]> {
        let parts = self.targets.values().flatten().flat_map(|value| &value.0);
        parts.filter_map(|part| match part {
            ExpressionToken::Variable(name) => Some(&**name),
            ExpressionToken::Text(_) => None,
        })
    }
}
