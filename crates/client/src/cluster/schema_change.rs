//! Formats the state of an online schema change for `quorate alter` and `quorate status`.

use quorate_wire::status_json::SchemaChangeJson;

/// Returns a one-line description of the progress or result of an online schema change.
pub fn format_schema_change(change: &SchemaChangeJson) -> String {
    let SchemaChangeJson { table, rows, .. } = change;
    match &change.ended {
        Some(reason) if reason.is_empty() => {
            format!("schema change of {table} completed: {}", change.change)
        }
        Some(reason) => format!(
            "schema change of {table} did not complete, and the table is \
             unchanged: {reason}"
        ),
        None => {
            let percent = rows * 100 / change.rows_in_all.max(1);
            let activity = &change.doing;
            format!("schema change of {table} {activity}: {rows} rows copied ({percent}%)")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_progress_and_result() {
        let mut change = SchemaChangeJson {
            table: "app.t".to_owned(),
            change: "ADD a INT".to_owned(),
            rows: 50,
            rows_in_all: 200,
            doing: "copies rows".to_owned(),
            ..SchemaChangeJson::default()
        };
        assert_eq!(
            format_schema_change(&change),
            "schema change of app.t copies rows: 50 rows copied (25%)"
        );
        change.ended = Some("it was stopped".to_owned());
        assert_eq!(
            format_schema_change(&change),
            "schema change of app.t did not complete, and the table is \
             unchanged: it was stopped"
        );
        change.ended = Some(String::new());
        assert_eq!(
            format_schema_change(&change),
            "schema change of app.t completed: ADD a INT"
        );
    }
}
