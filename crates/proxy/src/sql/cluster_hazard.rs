//! Finds the administrative statements that would damage the cluster, which the ports refuse.
//!
//! This guards against mistakes. Dynamic SQL and mysqld's socket bypass it, and are left to the
//! node's own checks.

use quorate_sql::{DdlTarget, StatementKind, split_at_commas};

use crate::sql::{SqlDialect, SqlToken, SqlTokenizer};

const NODE_USERS: &[&str] = &[
    "quorate",
    "quorate_capture",
    "quorate_clone",
    "quorate_feed",
];
const ON: &[&str] = &["on", "1", "true"];
/// The global variables that the node depends on, with the values that a client may assign.
const REQUIRED_SETTINGS: &[(&str, &[&str])] = &[
    ("binlog_checksum", &["crc32", "default"]),
    ("binlog_encryption", &["off", "0", "false", "default"]),
    ("binlog_error_action", &["abort_server", "default"]),
    ("binlog_format", &["row", "default"]),
    ("binlog_order_commits", ON),
    ("binlog_row_image", &["full", "default"]),
    ("enforce_gtid_consistency", ON),
    ("gtid_mode", &["on"]),
    ("innodb_flush_log_at_trx_commit", &["1", "2", "default"]),
    ("max_binlog_cache_size", &[]),
    ("max_binlog_stmt_cache_size", &[]),
    ("rpl_semi_sync_source_enabled", &[]),
    ("rpl_semi_sync_source_timeout", &["1000000000000000000"]),
    ("rpl_semi_sync_source_wait_for_replica_count", &["1"]),
    ("rpl_semi_sync_source_wait_no_replica", ON),
    ("rpl_semi_sync_source_wait_point", &["after_sync"]),
    ("server_id", &[]),
    ("sql_replica_skip_counter", &["0"]),
    ("sql_slave_skip_counter", &["0"]),
];

/// The harm that a statement would do. Among several statements, the later variant prevails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClusterHazard {
    /// Harmless on the primary, so only the read-only port refuses it.
    ChangesReplica,
    ChangesRequiredSetting,
    /// InnoDB demands ascending values in an `FTS_DOC_ID` column, but replicas insert in the order of the commits.
    DefinesDocumentId,
    /// MySQL does not write the statement to the binlog.
    DefinesServer,
    /// The binlog has neither the files nor their rows.
    ImportsFiles,
    /// `REPAIR PARTITION NO_WRITE_TO_BINLOG` moves rows on one server only.
    MovesRowsUnlogged,
    /// MySQL stores an empty account on the primary, but writes the real one to the binlog.
    ProxiesCurrentUser,
    RemovesNodeAccount,
    StopsServer,
    ResetsGtids,
}

impl ClusterHazard {
    /// Classifies a single statement.
    pub(crate) fn of_statement(
        kind: StatementKind,
        text: &[u8],
        dialect: SqlDialect,
    ) -> Option<Self> {
        use StatementKind::{Alter, Create, Drop, Grant, Other, Rename, Set};
        if !matches!(
            kind,
            Alter(DdlTarget::Other | DdlTarget::Table)
                | Create(DdlTarget::Other | DdlTarget::Table)
                | Drop(DdlTarget::Other)
                | Grant
                | Other
                | Rename
                | Set
        ) {
            return None;
        }
        let tokens: Vec<_> = SqlTokenizer::with_dialect(text, dialect).collect();
        let (first, rest) = tokens.split_first()?;
        let is = |at: usize, names: &[&str]| rest.get(at).is_some_and(|token| spells(token, names));
        let has = |names: &[&str]| rest.iter().any(|token| token.is_any(names));
        let names_node_user_after = |keyword| {
            let mut after = rest.iter().skip_while(|token| !token.is_word(keyword));
            after.any(|token| spells(token, NODE_USERS))
        };
        Some(match &first.identifier()?.to_ascii_lowercase()[..] {
            b"set" => return Self::of_assignments(rest),
            b"reset" if has(&["master", "binary"]) => Self::ResetsGtids,
            b"shutdown" | b"restart" if rest.is_empty() => Self::StopsServer,
            b"clone" if is(0, &["instance"]) => Self::StopsServer,
            b"alter" if is(0, &["instance"]) && has(&["disable", "rollback"]) => {
                Self::ChangesRequiredSetting
            }
            b"create" | b"alter" | b"drop" if is(0, &["server"]) => Self::DefinesServer,
            b"create" | b"alter"
                if is(0, &["table"]) && rest.windows(2).any(defines_document_id) =>
            {
                Self::DefinesDocumentId
            }
            b"alter" if rest.windows(3).any(is_unlogged_repair) => Self::MovesRowsUnlogged,
            b"import" => Self::ImportsFiles,
            b"alter" if is(0, &["table"]) && ends_with_file_clause(rest) => Self::ImportsFiles,
            b"install" if is(1, &["group_replication"]) => Self::ChangesRequiredSetting,
            b"uninstall" if is(1, &["clone", "rpl_semi_sync_source"]) => {
                Self::ChangesRequiredSetting
            }
            b"change" if is(1, &["filter"]) => Self::ChangesRequiredSetting,
            b"change" => Self::ChangesReplica,
            b"start" if has(&["user", "password", "until"]) => Self::ChangesReplica,
            b"drop" | b"rename" if is(0, &["user"]) && names_node_user_after("user") => {
                Self::RemovesNodeAccount
            }
            b"revoke" if names_node_user_after("from") => Self::RemovesNodeAccount,
            b"grant" | b"revoke"
                if rest.windows(3).any(|words| {
                    words
                        .iter()
                        .zip(["proxy", "on", "current_user"])
                        .all(|(token, word)| token.is_word(word))
                }) =>
            {
                Self::ProxiesCurrentUser
            }
            _ => return None,
        })
    }

    fn of_assignments(tokens: &[SqlToken<'_>]) -> Option<Self> {
        // A keyword such as `GLOBAL` also applies to the later assignments that have no scope.
        let mut keyword = String::new();
        let each = split_at_commas(tokens).filter_map(|assignment| {
            let is_operator =
                |token: &SqlToken<'_>| matches!(token, SqlToken::Symbol(b'=') | SqlToken::Assign);
            let (target, value) = assignment.split_at(assignment.iter().position(is_operator)?);
            let target = match target {
                [SqlToken::Variable([b'@', ..]), ..] => target.iter().map(lowercase_text).collect(),
                [SqlToken::Variable(_), ..] => return None,
                [scope, name] => {
                    keyword = lowercase_text(scope);
                    format!("{keyword}.{}", lowercase_text(name))
                }
                [name] => format!("{keyword}.{}", lowercase_text(name)),
                _ => return None,
            };
            let (scope, name) = target.split_once('.').unwrap_or(("", &target));
            let is_allowed = |values| matches!(value, [_, value] if spells(value, values));
            match (scope, name) {
                // An empty transaction on a replica could take the GTID of a later commit.
                (_, "gtid_next") => {
                    (!is_allowed(&["automatic", "default"])).then_some(Self::ChangesReplica)
                }
                (_, "read_only" | "super_read_only") => {
                    (!is_allowed(ON)).then_some(Self::ChangesReplica)
                }
                ("global" | "persist", _) => {
                    let (_, values) = REQUIRED_SETTINGS.iter().find(|(known, _)| *known == name)?;
                    (!is_allowed(values)).then_some(Self::ChangesRequiredSetting)
                }
                _ => None,
            }
        });
        each.max()
    }

    /// Returns why the statement is refused, and what to do instead.
    pub(crate) fn explanation(self) -> &'static str {
        match self {
            Self::ChangesReplica => "it would change a replica. Use the read-write port",
            Self::ChangesRequiredSetting => {
                "it would change settings or plugins on which replication, crash recovery or TLS depend. \
                 Leave it out"
            }
            Self::DefinesDocumentId => {
                "replicas cannot apply the values of an FTS_DOC_ID column that commit out of order. Give the column another name"
            }
            Self::MovesRowsUnlogged => {
                "the replicas would keep the rows in other partitions. Leave out NO_WRITE_TO_BINLOG or LOCAL"
            }
            Self::DefinesServer => {
                "MySQL does not replicate it, so its effect would be lost at the next change of the primary"
            }
            Self::ImportsFiles => {
                "the replicas would not get the table's file. Import it into a server outside the cluster, and \
                 load a dump of it with `quorate load`"
            }
            Self::ProxiesCurrentUser => {
                "the primary and the replicas would store different accounts. Name the account"
            }
            Self::RemovesNodeAccount => {
                "the nodes need their accounts and privileges. Leave the quorate accounts out"
            }
            Self::StopsServer => {
                "only its node may stop or replace a server. Stop or restart the node instead"
            }
            Self::ResetsGtids => {
                "the server would forget which transactions it has. Load dumps with `quorate load`, \
                 and free space with PURGE BINARY LOGS"
            }
        }
    }
}

fn defines_document_id(pair: &[SqlToken<'_>]) -> bool {
    pair[1].is_any(&["bigint", "serial", "int8"]) && spells(&pair[0], &["fts_doc_id"])
}

fn is_unlogged_repair(words: &[SqlToken<'_>]) -> bool {
    words[0].is_word("repair")
        && words[1].is_word("partition")
        && words[2].is_any(&["local", "no_write_to_binlog"])
}

/// Returns whether an `ALTER TABLE` discards or imports the tablespace of the table or of some partitions.
fn ends_with_file_clause(tokens: &[SqlToken<'_>]) -> bool {
    let is_clause = |pair: &[SqlToken<'_>]| {
        pair[0].is_any(&["discard", "import"]) && pair[1].is_any(&["tablespace", "partition"])
    };
    let last = tokens
        .iter()
        .rfind(|token| **token != SqlToken::Symbol(b';'));
    last.is_some_and(|last| last.is_word("tablespace")) && tokens.windows(2).any(is_clause)
}

/// Returns a name or a literal without its quotes or its `@@`.
fn lowercase_text(token: &SqlToken<'_>) -> String {
    let text = match token {
        SqlToken::Word(text) | SqlToken::Number(text) => *text,
        SqlToken::Quoted([_, text @ .., _]) | SqlToken::Variable([b'@', text @ ..]) => text,
        SqlToken::Symbol(byte) => std::slice::from_ref(byte),
        _ => &[],
    };
    String::from_utf8_lossy(text).to_ascii_lowercase()
}

fn spells(token: &SqlToken<'_>, texts: &[&str]) -> bool {
    texts.contains(&lowercase_text(token).as_str())
}

#[cfg(test)]
mod tests {
    use super::ClusterHazard::*;
    use crate::sql::SqlDialect;
    use crate::sql::analysis::StatementInfo;

    #[test]
    fn finds_hazards_and_ignores_similar_statements() {
        for (text, expected) in [
            ("DO 0; /*!50000 reset master */;", Some(ResetsGtids)),
            ("RESET REPLICA, BINARY LOGS AND GTIDS", Some(ResetsGtids)),
            ("RESET REPLICA FOR CHANNEL 'master'", None),
            ("SHUTDOWN;", Some(StopsServer)),
            (
                "CREATE TABLE t (`FTS_DOC_ID` BIGINT UNSIGNED NOT NULL)",
                Some(DefinesDocumentId),
            ),
            (
                "ALTER TABLE t ADD FTS_DOC_ID SERIAL",
                Some(DefinesDocumentId),
            ),
            ("ALTER TABLE t CHANGE FTS_DOC_ID id BIGINT", None),
            (
                "ALTER TABLE t REPAIR PARTITION LOCAL ALL",
                Some(MovesRowsUnlogged),
            ),
            ("ALTER TABLE t REPAIR PARTITION ALL", None),
            ("CREATE PROCEDURE p() BEGIN DO 0; SHUTDOWN; END", None),
            (
                "CREATE PROCEDURE p() BEGIN DO 0; END; SHUTDOWN",
                Some(StopsServer),
            ),
            (
                "SET @@GLOBAL.`binlog_format` = MIXED",
                Some(ChangesRequiredSetting),
            ),
            (
                "SET GLOBAL wait_timeout = 1, binlog_format = @a",
                Some(ChangesRequiredSetting),
            ),
            ("SET GLOBAL wait_timeout = 1, @@binlog_format = MIXED", None),
            ("SET PERSIST binlog_format = 'ROW', @server_id = 1", None),
            ("SET binlog_row_image = MINIMAL", None),
            ("SET @@SESSION.GTID_NEXT= 'a:1'", Some(ChangesReplica)),
            ("SET gtid_next = 'AUTOMATIC'", None),
            (
                "DROP USER a, 'quorate'@'localhost'",
                Some(RemovesNodeAccount),
            ),
            ("REVOKE ALL ON quorate.* FROM app@quorate", None),
            ("RENAME TABLE user TO quorate", None),
            ("drop server if exists s", Some(DefinesServer)),
            ("CREATE USER server", None),
            ("ALTER TABLE t IMPORT TABLESPACE;", Some(ImportsFiles)),
            (
                "ALTER TABLE a.t ALGORITHM = COPY, DISCARD PARTITION p0, p1 TABLESPACE",
                Some(ImportsFiles),
            ),
            ("ALTER TABLE import TABLESPACE = innodb_system", None),
            ("ALTER TABLE import PARTITION BY HASH (id)", None),
        ] {
            let info = StatementInfo::analyze(text.as_bytes(), SqlDialect::DEFAULT);
            assert_eq!(info.hazard, expected, "{text}");
        }
    }
}
