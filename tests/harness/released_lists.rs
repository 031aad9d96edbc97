//! The lists of released interfaces in `tests/compatibility/released`, and matchers for their entries.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

/// A sorted list with one released item per line.
pub struct ReleasedList {
    file: &'static str,
    text: String,
}

impl ReleasedList {
    /// # Panics
    /// If the file is missing, empty or not sorted.
    #[must_use]
    pub fn load(file: &'static str) -> Self {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("compatibility/released");
        let text = std::fs::read_to_string(dir.join(file));
        let text = text.unwrap_or_else(|error| panic!("failed to read {file}: {error}"));
        assert!(!text.is_empty(), "{file} is empty");
        let is_sorted = text.lines().is_sorted_by(|first, second| first < second);
        assert!(is_sorted, "sort {file} with `LC_ALL=C sort -u`");
        Self { file, text }
    }

    pub fn entries(&self) -> impl Iterator<Item = &str> {
        self.text.lines()
    }

    /// Returns the entries for which `exists` is false, each prefixed with the name of the list.
    pub fn missing(&self, mut exists: impl FnMut(&str) -> bool) -> Vec<String> {
        let missing = self.entries().filter(|entry| !exists(entry));
        missing
            .map(|entry| format!("{}: {entry}", self.file))
            .collect()
    }

    /// # Panics
    /// If `exists` is false for any entry. The message lists all such entries.
    #[track_caller]
    pub fn assert_all(&self, exists: impl FnMut(&str) -> bool) {
        let missing = self.missing(exists).join("\n");
        assert!(missing.is_empty(), "released, but missing:\n{missing}");
    }
}

/// JSON documents, grouped by the endpoint or command that produced them.
#[derive(Debug, Default)]
pub struct JsonDocuments(BTreeMap<String, Vec<Value>>);

impl JsonDocuments {
    /// Ignores text that is not JSON, so that its fields are reported as missing.
    pub fn add(&mut self, source: &str, text: &str) {
        let documents = self.0.entry(source.to_owned()).or_default();
        documents.extend(serde_json::from_str::<Value>(text));
    }

    /// Returns true if any document matches an entry of the form `SOURCE PATH EXPECTED`.
    ///
    /// In the path, `[]` selects all elements of an array and `*` all values of an object. `EXPECTED` is `number`,
    /// `string`, `boolean`, or a JSON value.
    #[must_use]
    pub fn contains(&self, entry: &str) -> bool {
        let parts: Vec<&str> = entry.split(' ').collect();
        let [source, path, expected] = parts[..] else {
            panic!("expected SOURCE PATH EXPECTED, found `{entry}`");
        };
        let mut values: Vec<&Value> = self.0.get(source).into_iter().flatten().collect();
        for step in path.replace("[]", ".[]").split('.') {
            let selected = values.into_iter().flat_map(|value| select(value, step));
            values = selected.collect();
        }
        values.iter().any(|value| match expected {
            "number" => value.is_number(),
            "string" => value.is_string(),
            "boolean" => value.is_boolean(),
            json => json.parse::<Value>().is_ok_and(|json| json == **value),
        })
    }
}

fn select<'a>(value: &'a Value, step: &str) -> Vec<&'a Value> {
    match (value, step) {
        (Value::Array(elements), "[]") => elements.iter().collect(),
        (Value::Object(fields), "*") => fields.values().collect(),
        _ => value.get(step).into_iter().collect(),
    }
}

/// Returns true if a path under `dir` matches `pattern`, in which a trailing `*` in a component
/// matches any suffix.
#[must_use]
pub fn path_exists(dir: &Path, pattern: &str) -> bool {
    if pattern.is_empty() {
        return dir.exists();
    }
    let (component, rest) = pattern.split_once('/').unwrap_or((pattern, ""));
    let Some(prefix) = component.strip_suffix('*') else {
        return path_exists(&dir.join(component), rest);
    };
    let mut entries = dir.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| {
        entry.file_name().to_string_lossy().starts_with(prefix) && path_exists(&entry.path(), rest)
    })
}
