//! The settings that affect the result of a statement but are not recorded in the binlog, such as
//! `div_precision_increment`.

/// The unlogged settings with session scope. An applier keeps the values that it had when it
/// started.
///
/// `explicit_defaults_for_timestamp` is logged only if the statement contains the type `TIMESTAMP`, although it lets any
/// `ALTER TABLE` add `ON UPDATE` to an existing column. An applier's worker keeps a logged value for later statements.
pub(crate) const SESSION_SCOPED: [&str; 5] = [
    "block_encryption_mode",
    "default_week_format",
    "div_precision_increment",
    "explicit_defaults_for_timestamp",
    "max_points_in_geometry",
];
/// Session settings that choose the stopwords of a new full-text index. A thread copies InnoDB's settings from the global
/// values when it first uses one, so the global values must stay in place until the applier has executed the statement.
pub(crate) const STOPWORD_SETTINGS: [&str; 2] =
    ["innodb_ft_enable_stopword", "innodb_ft_user_stopword_table"];
/// The unlogged settings whose global value at execution time applies.
pub(crate) const GLOBAL_SCOPED: [&str; 8] = [
    "automatic_sp_privileges",
    "innodb_default_row_format",
    "innodb_file_per_table",
    "innodb_ft_server_stopword_table",
    "mandatory_roles",
    "partial_revokes",
    "password_history",
    "password_reuse_interval",
];

/// Returns whether `name` is an unlogged session setting, for which the applier must restart to
/// pick up a new value.
#[must_use]
pub fn is_session_scoped(name: &str) -> bool {
    SESSION_SCOPED.contains(&name)
}

/// Returns whether an open table may evaluate its generated columns with the setting `name` of the session that opened it.
#[must_use]
pub fn affects_expressions(name: &str) -> bool {
    is_session_scoped(name) && name != "explicit_defaults_for_timestamp"
}

/// Returns whether the setting `name` can change the result of a statement without being recorded
/// in the binlog.
#[must_use]
pub fn is_unlogged_setting(name: &str) -> bool {
    is_session_scoped(name) || GLOBAL_SCOPED.contains(&name) || STOPWORD_SETTINGS.contains(&name)
}
