//! MySQL's system schemas, whose tables describe the server and not the application's data.

/// The system schemas, as an SQL list for `IN`.
pub const SYSTEM_SCHEMAS: &str = "('information_schema', 'mysql', 'performance_schema', 'sys')";

/// Returns whether an unquoted name is one of the [`SYSTEM_SCHEMAS`], ignoring case.
#[must_use]
pub fn is_system_schema(name: &[u8]) -> bool {
    NAMES
        .iter()
        .any(|schema| name.eq_ignore_ascii_case(schema.as_bytes()))
}

const NAMES: [&str; 4] = ["information_schema", "mysql", "performance_schema", "sys"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sql_list_has_the_same_names() {
        assert_eq!(SYSTEM_SCHEMAS, format!("('{}')", NAMES.join("', '")));
        assert!(is_system_schema(b"MySQL") && !is_system_schema(b"system"));
    }
}
