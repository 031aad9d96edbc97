use std::collections::BTreeSet;

use quorate_mysql_wire::Row;

use crate::session::control::{ControlError, Session, quote};

/// Everything that a statement may run without naming what it does.
const PROGRAMS: &str = "SELECT ROUTINE_NAME AS name, ROUTINE_DEFINITION AS definition FROM information_schema.ROUTINES \
                        WHERE ROUTINE_SCHEMA <> 'sys' UNION ALL SELECT EVENT_OBJECT_TABLE, ACTION_STATEMENT FROM \
                        information_schema.TRIGGERS WHERE TRIGGER_SCHEMA <> 'sys' UNION ALL SELECT TABLE_NAME, \
                        VIEW_DEFINITION FROM information_schema.VIEWS WHERE TABLE_SCHEMA <> 'sys'";

/// Texts whose effects on a session no tracker of the server names, as a regular expression.
const SILENT: &str = "get_lock|create[[:space:]]+temporary|flush[[:space:]]|lock[[:space:]]+instance|\
                      handler[[:space:]]+[^[:space:]]+[[:space:]]+open|set[[:space:]]+(role|resource|names|char)|\
                      collation_connection|rand_seed|last_insert_id[[:space:]]*[(][[:space:]]*[^)[:space:]]|\
                      execute[[:space:]]|@[^@[:space:]]*[[:space:]]*:=|into[^;]*@";

impl Session {
    /// Names all views but the server's own, each with its definition.
    ///
    /// # Errors
    /// If the server does not answer so.
    pub async fn views(&mut self) -> Result<Vec<(String, String)>, ControlError> {
        let what = "list the views";
        let sql = "SELECT TABLE_NAME, VIEW_DEFINITION FROM information_schema.VIEWS \
                   WHERE TABLE_SCHEMA NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')";
        let listed = self.run(what, sql).await?;
        let view = |row: &Row| Some((row.text(0)?, row.text(1).unwrap_or_default()));
        let views: Option<_> = listed.rows.iter().map(view).collect();
        views.ok_or(ControlError::Answer { what })
    }

    /// Names the functions, procedures and views that may leave something in a session of which the server says nothing, and
    /// of tables whose triggers may: by their own texts, or by those of others that they run.
    ///
    /// # Errors
    /// If the server does not answer so.
    pub async fn silent_programs(&mut self) -> Result<BTreeSet<String>, ControlError> {
        let what = "list programs that leave something unsaid";
        let mut found = BTreeSet::new();
        let mut wanted = SILENT.to_owned();
        loop {
            let sql = format!(
                "SELECT DISTINCT LOWER(name) FROM ({PROGRAMS}) programs WHERE definition IS NULL OR \
                 REGEXP_LIKE(definition, {}, 'i')",
                quote(&wanted)
            );
            let listed = self.run(what, &sql).await?;
            let listed = listed.rows.iter().filter_map(|row| row.text(0));
            let new: BTreeSet<_> = listed.filter(|name| !found.contains(name)).collect();
            if new.is_empty() {
                return Ok(found);
            }
            let names: Vec<_> = new.iter().map(|name| pattern(name)).collect();
            wanted = format!("(^|[^[:alnum:]_$])({})($|[^[:alnum:]_$])", names.join("|"));
            found.extend(new);
        }
    }

    /// Names all functions and views, and tables with triggers, but the server's own: statements run them without
    /// saying so.
    ///
    /// # Errors
    /// If the server does not answer so.
    pub async fn run_by_statements(&mut self) -> Result<Vec<String>, ControlError> {
        let sql = format!("SELECT DISTINCT name FROM ({PROGRAMS}) programs");
        self.list("list all programs", &sql, |row| row.text(0))
            .await
    }

    /// Names all procedures but the server's own.
    ///
    /// # Errors
    /// If the server does not answer so.
    pub async fn procedures(&mut self) -> Result<Vec<String>, ControlError> {
        let sql = "SELECT DISTINCT ROUTINE_NAME FROM information_schema.ROUTINES \
                   WHERE ROUTINE_TYPE = 'PROCEDURE' AND ROUTINE_SCHEMA <> 'sys'";
        let what = "list the procedures";
        self.list(what, sql, |row| row.text(0)).await
    }
}

/// A name as a regular expression, where any character stands for one that could mean something else there.
fn pattern(name: &str) -> String {
    let plain = |letter: char| match letter {
        letter if letter.is_ascii_alphanumeric() || letter == '_' => letter,
        _ => '.',
    };
    name.chars().map(plain).collect()
}
