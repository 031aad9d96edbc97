//! Lists stored routines, triggers and views by their possible effects on a session.
//!
//! The definitions are searched here, because MySQL's own `REGEXP_LIKE` gives up on a long one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use quorate_mysql_wire::Row;
use quorate_sql::ExpressionSetting;
use regex::bytes::{RegexSet, RegexSetBuilder};

use crate::session::admin::{AdminSession, AdminSessionError};
use crate::session::dependent_tables::DependentTables;

/// The query for the rows of [`StoredObject`]. A trigger, and a default that depends on the connection, are listed
/// under the name of their table.
const STORED_OBJECTS_SQL: &str = "SELECT ROUTINE_NAME, ROUTINE_DEFINITION, ROUTINE_TYPE = 'PROCEDURE' \
    FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA <> 'sys' \
    UNION ALL SELECT EVENT_OBJECT_TABLE, ACTION_STATEMENT, 0 \
    FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA <> 'sys' \
    UNION ALL SELECT TABLE_NAME, VIEW_DEFINITION, 0 \
    FROM information_schema.VIEWS WHERE TABLE_SCHEMA <> 'sys' \
    UNION ALL SELECT TABLE_NAME, CONVERT(COLUMN_DEFAULT USING utf8mb4), 0 \
    FROM information_schema.COLUMNS WHERE COLUMN_DEFAULT LIKE '%connection_id(%'";

/// A regular expression for SQL that changes session state without being reported by MySQL's
/// session state trackers, or that hides the session's commits from the proxy's search of the log.
const UNTRACKED_EFFECTS_REGEX: &str = "get_lock|(create|drop)[[:space:]]+temporary|flush[[:space:]]|lock[[:space:]]+instance|\
                      handler[[:space:]]+[^[:space:]]+[[:space:]]+open|set[[:space:]]+(role|resource|names|char)|\
                      collation_connection|rand_seed|last_insert_id[[:space:]]*[(][[:space:]]*[^)[:space:]]|\
                      pseudo_(thread_id|replica_mode|slave_mode)|original_commit_timestamp|session_track|\
                      execute[[:space:]]|@[^@[:space:]]*[[:space:]]*:=|into[^;]*@";
/// A regular expression for `LAST_INSERT_ID()` and the two variables that have its value.
const INSERT_ID_REGEX: &str = "last_insert_id|@@([a-z]+[.])?identity";
/// A regular expression for `CONNECTION_ID()` and its variable. A column may have the same name, so
/// a parenthesis or a comment must follow.
const CONNECTION_ID_REGEX: &str = "connection_id[`[:space:]]*[(/#-]|pseudo_thread_id";

static EFFECTS: LazyLock<RegexSet> = LazyLock::new(|| {
    let patterns = [
        UNTRACKED_EFFECTS_REGEX,
        INSERT_ID_REGEX,
        CONNECTION_ID_REGEX,
    ];
    let mut set = RegexSetBuilder::new(patterns);
    let set = set.unicode(false).case_insensitive(true).build();
    set.expect("the patterns are constants")
});

/// The lowercase names, without schemas, of the routines, views and tables with triggers outside
/// `sys`. An object also has the effects of the objects that it mentions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredProgramNames {
    pub all: Vec<String>,
    pub procedures: Vec<String>,
    /// The objects that may change session state without the server reporting it.
    pub untracked: Vec<String>,
    /// The objects that use `LAST_INSERT_ID()`.
    pub insert_id_readers: Vec<String>,
    /// The objects that use `CONNECTION_ID()`.
    pub connection_id_readers: Vec<String>,
    /// The tables whose expressions depend on a setting, and the tables and objects through which a statement reaches them.
    pub setting_readers: Vec<(ExpressionSetting, String)>,
}

impl AdminSession {
    pub async fn stored_programs(&mut self) -> Result<StoredProgramNames, AdminSessionError> {
        let action = "list the stored routines, triggers and views";
        let rows = self.run(action, STORED_OBJECTS_SQL).await?.rows;
        let objects: Option<Vec<_>> = rows.iter().map(StoredObject::from_row).collect();
        let objects = objects.ok_or(AdminSessionError::UnexpectedResponse { action })?;
        Ok(classify(&objects, &self.dependent_tables().await?).await)
    }
}

struct StoredObject {
    name: String,
    /// `None` if the server does not show it, in which case it may have any effect.
    definition: Option<String>,
    is_procedure: bool,
}

impl StoredObject {
    fn from_row(row: &Row) -> Option<Self> {
        Some(Self {
            name: row.text(0)?.to_lowercase(),
            definition: row.text(1),
            is_procedure: row.text(2)? == "1",
        })
    }
}

/// Yields after each object, because a server can have many megabytes of definitions.
async fn classify(objects: &[StoredObject], tables: &DependentTables) -> StoredProgramNames {
    let all: BTreeSet<_> = objects.iter().map(|object| &*object.name).collect();
    let dependent = tables.by_setting.iter().map(|(_, table)| &**table);
    let parents = tables.cascades.iter().map(|(_, parent)| &**parent);
    let mut users: BTreeMap<_, _> = all
        .iter()
        .copied()
        .chain(dependent.chain(parents))
        .map(|name| (keyword(name), BTreeSet::new()))
        .collect();
    let mut direct: [Vec<&str>; 3] = Default::default();
    for object in objects {
        let text = object.definition.as_ref().map(|text| text.to_lowercase());
        let matches = text.as_ref().map(|text| EFFECTS.matches(text.as_bytes()));
        for (effect, names) in direct.iter_mut().enumerate() {
            if matches.as_ref().is_none_or(|found| found.matched(effect)) {
                names.push(&object.name);
            }
        }
        // The empty word stands for the names that consist of punctuation.
        for word in words(text.as_deref().unwrap_or_default()).chain([""]) {
            if let Some(names) = users.get_mut(word) {
                names.insert(&*object.name);
            }
        }
        tokio::task::yield_now().await;
    }
    let [untracked, insert_id_readers, connection_id_readers] =
        direct.map(|names| with_their_users(names, &users));
    for (child, parent) in &tables.cascades {
        users.entry(keyword(child)).or_default().insert(parent);
    }
    let readers = |setting| {
        let direct = tables.by_setting.iter().filter(|(one, _)| *one == setting);
        let all = with_their_users(direct.map(|(_, table)| &**table).collect(), &users);
        all.into_iter().map(move |name| (setting, name))
    };
    let procedures = objects.iter().filter(|object| object.is_procedure);
    StoredProgramNames {
        all: all.iter().map(|name| (*name).to_owned()).collect(),
        procedures: procedures.map(|object| object.name.clone()).collect(),
        untracked,
        insert_id_readers,
        connection_id_readers,
        setting_readers: ExpressionSetting::ALL
            .into_iter()
            .flat_map(readers)
            .collect(),
    }
}

/// Returns `names` and all objects that use one of them, directly or not. `users` has the objects
/// whose definitions contain each [`keyword`].
fn with_their_users<'n>(
    mut names: Vec<&'n str>,
    users: &BTreeMap<&str, BTreeSet<&'n str>>,
) -> Vec<String> {
    let mut found = BTreeSet::new();
    while let Some(name) = names.pop() {
        if found.insert(name) {
            names.extend(users.get(keyword(name)).into_iter().flatten());
        }
    }
    found.into_iter().map(str::to_owned).collect()
}

/// Returns a word that occurs in every mention of `name`, however it is quoted.
fn keyword(name: &str) -> &str {
    words(name)
        .max_by_key(|word| word.len())
        .unwrap_or_default()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|ch: char| !ch.is_alphanumeric() && !matches!(ch, '_' | '$'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn effects_reach_the_objects_that_mention_their_source() {
        let long = format!("BEGIN {} END", "INSERT INTO t VALUES (1) ".repeat(20_000));
        let objects = [
            ("take job", Some("RETURN Get_Lock('a', 0)")),
            ("größe", Some("CALL app.`Take Job`()")),
            ("outer", Some("SELECT GRÖßE(), outer()")),
            ("similar", Some("SELECT outer_2, größer")),
            ("long", Some(&long)),
            ("id", Some("RETURN LAST_INSERT_ID() + CONNECTION_ID ()")),
            ("hidden", None),
        ];
        let objects = objects.map(|(name, definition)| StoredObject {
            name: name.to_owned(),
            definition: definition.map(str::to_owned),
            is_procedure: name == "long",
        });
        let tables = DependentTables {
            by_setting: vec![(ExpressionSetting::TimeZone, "child".to_owned())],
            cascades: vec![
                ("child".to_owned(), "t".to_owned()),
                ("other".to_owned(), "u".to_owned()),
            ],
        };
        let names = classify(&objects, &tables).await;
        let readers = Vec::from_iter(names.setting_readers.iter().map(|(_, name)| name));
        assert_eq!(readers, ["child", "long", "t"]);
        assert_eq!(names.untracked, ["größe", "hidden", "outer", "take job"]);
        assert_eq!(names.insert_id_readers, ["hidden", "id"]);
        assert_eq!(names.connection_id_readers, ["hidden", "id"]);
        assert_eq!(names.procedures, ["long"]);
        assert_eq!(names.all.len(), objects.len());
    }
}
