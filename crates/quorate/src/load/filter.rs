//! Decides which statements of a dump the cluster runs.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt as _;

use anyhow::{Context, bail, ensure};
use quorate_sql::{
    ClientCharset, DdlTarget, SqlToken, SqlTokenizer, StatementKind, contains_ignore_case,
    split_at_commas,
};

use super::completeness::Completeness;
use super::statements::{DumpStatement, DumpSyntax, StatementReader};

const SOURCE_DEPTH_MAX: usize = 16;
/// The number of user variables whose SQL mode is remembered.
const SAVED_MODES_MAX: usize = 100;
/// The SQL modes of 5.7 that MySQL 8.0 rejects, and that do not change the meaning of a dump.
const REMOVED_MODES: [&str; 4] = [
    "no_auto_create_user",
    "no_field_options",
    "no_key_options",
    "no_table_options",
];
/// The words that can precede the name of a statement's table or schema.
const BEFORE_NAME: [&str; 17] = [
    "data",
    "database",
    "delayed",
    "exists",
    "from",
    "high_priority",
    "if",
    "ignore",
    "into",
    "low_priority",
    "not",
    "quick",
    "schema",
    "table",
    "tables",
    "temporary",
    "local",
];

/// The schema that names without a qualifier refer to.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum DefaultSchema {
    /// The client's options decide.
    #[default]
    Unknown,
    Mysql,
    Other,
}

#[derive(Default)]
pub(super) struct DumpFilter {
    syntax: DumpSyntax,
    schema: DefaultSchema,
    /// Whether the server has confirmed the dialect's meaning of a backslash.
    is_dialect_confirmed: bool,
    /// Whether a backslash is an escape in the SQL mode that each user variable holds.
    saved_modes: BTreeMap<Vec<u8>, bool>,
    pub(super) has_skipped_mysql_schema: bool,
    pub(super) completeness: Completeness,
}

/// Recognizes the `ALTER TABLE name DISABLE KEYS` and `ENABLE KEYS` that a dump has around each table's rows.
fn only_switches_keys(tokens: SqlTokenizer<'_>) -> bool {
    let tokens: Vec<_> = tokens.take(6).collect();
    matches!(&tokens[..], [_, _, _, switch, keys] if switch.is_any(&["disable", "enable"]) && keys.is_word("keys"))
}

/// Returns the statement's text. If it sets `sql_mode`, that text omits the modes that MySQL 8.0 has removed.
fn without_removed_modes<'d>(statement: &DumpStatement<'d>) -> Cow<'d, [u8]> {
    let mut tokens = statement.tokens();
    let is_set = statement.command.is_none() && tokens.next().is_some_and(|it| it.is_word("set"));
    let is_target =
        |it: SqlToken<'_>| it.is_word("sql_mode") || it.is_system_variable(&["sql_mode"]);
    let mut text = Cow::Borrowed(statement.text);
    let tokens = Vec::from_iter(tokens.take_while(|_| is_set));
    for window in tokens.windows(3).rev() {
        if let [
            target,
            SqlToken::Symbol(b'='),
            SqlToken::Quoted([_, modes @ .., _]),
        ] = *window
            && is_target(target)
        {
            let kept = modes.split(|byte| *byte == b',');
            let kept = kept.filter(|mode| !SqlToken::Word(mode).is_any(&REMOVED_MODES));
            let start = modes.as_ptr().addr() - statement.text.as_ptr().addr();
            text.to_mut()
                .splice(start..start + modes.len(), Vec::from_iter(kept).join(&b','));
        }
    }
    text
}

impl DumpFilter {
    /// Copies `dump` to `out`. A skipped statement leaves its line breaks, so that the client's errors have the right line.
    pub(super) fn copy(
        &mut self,
        dump: &mut dyn Read,
        out: &mut impl Write,
        depth: usize,
    ) -> anyhow::Result<()> {
        let (mut statements, mut line) = (StatementReader::new(dump), 1);
        while let Some(statement) = statements
            .next(&self.syntax)
            .context("failed to read the dump")?
        {
            self.completeness.observe(&statement);
            let breaks: Vec<u8> = statement
                .text
                .iter()
                .copied()
                .filter(|byte| *byte == b'\n')
                .collect();
            line += breaks.len();
            let is_kept = match statement.command {
                _ if statement.is_cut_off => Ok(false),
                Some((name, argument)) => self.keeps_command(name, argument, out, depth),
                None => self.keeps_statement(&statement, out),
            };
            let is_kept = is_kept.with_context(|| {
                format!("stopped before line {line}, after loading the earlier statements")
            })?;
            match is_kept {
                true => out.write_all(&without_removed_modes(&statement))?,
                false => out.write_all(&breaks)?,
            }
        }
        Ok(())
    }

    fn keeps_command(
        &mut self,
        name: &str,
        argument: &[u8],
        out: &mut impl Write,
        depth: usize,
    ) -> anyhow::Result<bool> {
        let word = match argument {
            [quote @ (b'`' | b'\'' | b'"'), rest @ ..] => rest.split(|byte| byte == quote).next(),
            _ => argument.split(u8::is_ascii_whitespace).next(),
        };
        let word = word.unwrap_or_default();
        match name {
            "source" => {
                ensure!(
                    depth < SOURCE_DEPTH_MAX,
                    "the `source` commands are nested too deeply"
                );
                let path = OsStr::from_bytes(argument);
                let mut file = File::open(path)
                    .with_context(|| format!("failed to open {}", path.display()))?;
                out.write_all(b"\n")?;
                self.copy(&mut file, out, depth + 1)?;
                out.write_all(b"\n")?;
                return Ok(false);
            }
            _ if word.is_empty() || !["connect", "delimiter", "use"].contains(&name) => {}
            "delimiter" => self.syntax.delimiter = word.to_vec(),
            _ if self.is_mysql(word)? => {
                self.schema = DefaultSchema::Mysql;
                return Ok(false);
            }
            _ => self.schema = DefaultSchema::Other,
        }
        Ok(true)
    }

    fn keeps_statement(
        &mut self,
        statement: &DumpStatement<'_>,
        out: &mut impl Write,
    ) -> anyhow::Result<bool> {
        use StatementKind::{
            Alter, Begin, Commit, Create, Delete, Drop, Rename, Rollback, Set, Unlock, Update,
        };
        if !self.is_dialect_confirmed && statement.text.contains(&b'\\') {
            let is_wrong = format!(
                "(@@sql_mode LIKE '%NO_BACKSLASH_ESCAPES%') = {}",
                self.syntax.dialect.backslash_escapes
            );
            self.fail_if(&is_wrong, "quorate load cannot determine whether a backslash is an escape character: set sql_mode to a literal in the dump", out)?;
            self.is_dialect_confirmed = true;
        }
        let (kind, mut tokens) = (StatementKind::of(statement.tokens()), statement.tokens());
        let Some(first) = tokens.next() else {
            return Ok(true);
        };
        let (name, is_qualified) = target_of(kind, tokens.clone());
        let is_in_mysql = match (kind, name) {
            (Set, _) => return self.keeps_assignments(&tokens.collect::<Vec<_>>()),
            (Begin | Commit | Rollback | Unlock, _) => false,
            _ if first.is_word("change") => {
                return Ok(!tokens
                    .take(2)
                    .any(|token| token.is_any(&["master", "source"])));
            }
            (
                Create(DdlTarget::Schema) | Alter(DdlTarget::Schema) | Drop(DdlTarget::Schema),
                Some(name),
            ) => self.is_mysql(&name)?,
            (_, Some(schema)) if is_qualified && !kind.is_query() => self.is_mysql(&schema)?,
            _ if self.schema == DefaultSchema::Unknown => {
                self.fail_if("LOWER(DATABASE()) <=> 'mysql'", "quorate load does not change the mysql schema: create accounts with CREATE USER", out)?;
                self.schema = DefaultSchema::Other;
                false
            }
            _ => self.schema == DefaultSchema::Mysql,
        };
        // These can change further tables.
        if !is_in_mysql
            && (matches!(
                kind,
                Update
                    | Delete
                    | Drop(_)
                    | Rename
                    | Alter(DdlTarget::Table)
                    | Create(DdlTarget::Index)
                    | StatementKind::Load
                    | StatementKind::Query
            ))
        {
            let is_mysql = |name: SqlToken<'_>| {
                name.identifier()
                    .is_some_and(|name| name.eq_ignore_ascii_case(b"mysql"))
            };
            let names_mysql = statement
                .tokens()
                .pairs()
                .any(|(name, next)| next == SqlToken::Symbol(b'.') && is_mysql(name));
            ensure!(
                !names_mysql,
                "the statement may change the `mysql` schema: remove it from the dump"
            );
        }
        if !is_in_mysql && kind == Alter(DdlTarget::Table) && only_switches_keys(statement.tokens())
        {
            // InnoDB ignores the statement, but every server would log and apply it. Only its implicit commit matters.
            out.write_all(b"COMMIT AND NO CHAIN NO RELEASE ")?;
            out.write_all(&self.syntax.delimiter)?;
            return Ok(false);
        }
        Ok(!is_in_mysql)
    }

    fn is_mysql(&mut self, schema: &[u8]) -> anyhow::Result<bool> {
        let is_mysql = schema == b"mysql";
        ensure!(
            is_mysql || !schema.eq_ignore_ascii_case(b"mysql"),
            "the schema may be `mysql`: give it another name in the dump"
        );
        self.has_skipped_mysql_schema |= is_mysql;
        Ok(is_mysql)
    }

    /// Sends a statement that stops the client with `message` if the session meets `condition`, and otherwise does nothing.
    fn fail_if(&self, condition: &str, message: &str, out: &mut impl Write) -> std::io::Result<()> {
        write!(
            out,
            "SET sql_notes = IF({condition}, '{message}', IF(@@sql_notes, 'ON', 'OFF')) "
        )?;
        out.write_all(&self.syntax.delimiter)
    }

    /// Returns false for a `SET` that concerns only the source server.
    fn keeps_assignments(&mut self, tokens: &[SqlToken<'_>]) -> anyhow::Result<bool> {
        const GLOBAL_SCOPES: [&str; 3] = ["global", "persist", "persist_only"];
        let (mut is_global, mut has_kept, mut has_skipped) = (false, false, false);
        for assignment in split_at_commas(tokens) {
            let assignment = match assignment {
                [scope, rest @ ..]
                    if scope.is_any(&GLOBAL_SCOPES) || scope.is_any(&["session", "local"]) =>
                {
                    is_global = scope.is_any(&GLOBAL_SCOPES);
                    rest
                }
                assignment => assignment,
            };
            let [target, value @ ..] = assignment else {
                continue;
            };
            let is = |name| target.is_word(name) || target.is_system_variable(&[name]);
            let is_source_only = is("sql_log_bin")
                || match target {
                    SqlToken::Variable([b'@', name @ ..]) => name
                        .split(|byte| *byte == b'.')
                        .take(1)
                        .any(|scope| SqlToken::Word(scope).is_any(&GLOBAL_SCOPES)),
                    SqlToken::Variable(_) => false,
                    _ => is_global,
                };
            (has_skipped, has_kept) = (has_skipped || is_source_only, has_kept || !is_source_only);
            match (target, value) {
                _ if is_source_only => {}
                _ if is("sql_mode") => self.set_mode(value),
                (_, [SqlToken::Word(name), ..]) if is("names") => {
                    self.syntax.dialect.charset =
                        ClientCharset::from_name(&name.to_ascii_lowercase())
                }
                (SqlToken::Variable(name), [_, value])
                    if value.is_system_variable(&["sql_mode"])
                        && self.saved_modes.len() < SAVED_MODES_MAX =>
                {
                    self.saved_modes.insert(
                        name.to_ascii_lowercase(),
                        self.syntax.dialect.backslash_escapes,
                    );
                }
                _ => {}
            }
        }
        if has_skipped && has_kept {
            bail!("a SET changes both the session, and a global variable or sql_log_bin: split it");
        }
        Ok(!has_skipped)
    }

    /// Guesses the effect of a new SQL mode. The server checks the guess before it matters.
    fn set_mode(&mut self, value: &[SqlToken<'_>]) {
        let has_escapes = |token: &SqlToken<'_>| match token {
            SqlToken::Quoted(text) | SqlToken::Word(text) => {
                !contains_ignore_case(text, b"NO_BACKSLASH_ESCAPES")
            }
            SqlToken::Variable([b'@', ..]) => self.syntax.dialect.backslash_escapes,
            SqlToken::Variable(name) => {
                self.saved_modes.get(&name.to_ascii_lowercase()) != Some(&false)
            }
            _ => true,
        };
        let has_escapes = value.iter().all(has_escapes);
        (
            self.syntax.dialect.backslash_escapes,
            self.is_dialect_confirmed,
        ) = (has_escapes, false);
    }
}

/// Returns the first part of the name of a statement's object, and whether a second part follows. `tokens` begin after
/// the first word.
fn target_of(kind: StatementKind, mut tokens: SqlTokenizer<'_>) -> (Option<Vec<u8>>, bool) {
    use DdlTarget::{Index, Other};
    /// The number of tokens of an algorithm, a definer and a security clause.
    const CLAUSE_TOKENS_MAX: usize = 20;
    if let StatementKind::Create(Index | Other)
    | StatementKind::Alter(Other)
    | StatementKind::Drop(Index | Other) = kind
    {
        let mut rest = tokens.clone();
        let is_before_name = |token: SqlToken<'_>| {
            token.is_any(&[
                "event",
                "function",
                "on",
                "procedure",
                "table",
                "trigger",
                "view",
            ])
        };
        if rest.by_ref().take(CLAUSE_TOKENS_MAX).any(is_before_name) {
            tokens = rest;
        }
    }
    let mut name = tokens.skip_while(|token| token.is_any(&BEFORE_NAME));
    (
        name.next().and_then(|name| name.identifier()),
        name.next() == Some(SqlToken::Symbol(b'.')),
    )
}

#[cfg(test)]
mod tests;
