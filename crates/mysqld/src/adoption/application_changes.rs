//! Lists what the applications of a standalone server will notice once it is a cluster.

use crate::session::inspection::ServerDescription;
use crate::session::preflight::{PreflightFinding, Severity};

/// A change that follows from a variable which a node sets.
struct ApplicationChange {
    variable: &'static str,
    /// Whether the change applies to a server on which the variable has this value.
    applies: fn(&str) -> bool,
    severity: Severity,
    effect: &'static str,
    remedy: &'static str,
}

const CHANGES: [ApplicationChange; 10] = [
    ApplicationChange {
        variable: "read_only",
        applies: |value| value == "ON",
        severity: Severity::Warning,
        effect: "the server is read-only, but the cluster will accept writes",
        remedy: "revoke the privileges of the accounts that must not write",
    },
    ApplicationChange {
        variable: "gtid_mode",
        applies: |mode| mode != "ON",
        severity: Severity::Warning,
        effect: "GTIDs will be on, so `mysqldump --single-transaction` fails with error 1227 for an application's account, and \
                 a dump sets GTID_PURGED when it is loaded",
        remedy: "add --set-gtid-purged=OFF to each mysqldump command, which already works now. Granting FLUSH_TABLES instead \
                 would widen the account: it could block all writes",
    },
    ApplicationChange {
        variable: "disabled_storage_engines",
        applies: |engines| !engines.to_ascii_uppercase().contains("MEMORY"),
        severity: Severity::Info,
        effect: "statements with ENGINE=MEMORY or MyISAM will fail with error 3161, also for temporary tables",
        remedy: "use InnoDB. Without NO_ENGINE_SUBSTITUTION in sql_mode, MySQL does so by itself",
    },
    ApplicationChange {
        variable: "secure_file_priv",
        applies: |dir| dir != "NULL",
        severity: Severity::Info,
        effect: "SELECT … INTO OUTFILE, LOAD DATA without LOCAL, and LOAD_FILE() will have no access to files",
        remedy: "add --secure-file-priv=DIR to mysqld.extra, with a directory that each node has. Accounts with FILE can then use it",
    },
    ApplicationChange {
        variable: "binlog_format",
        applies: |format| format != "ROW",
        severity: Severity::Warning,
        effect: "the binlog will have rows instead of statements, so a statement that changes many rows takes longer to commit",
        remedy: "split such statements, and give their tables primary keys",
    },
    ApplicationChange {
        variable: "max_binlog_cache_size",
        applies: |bytes| bytes.parse::<u64>().is_ok_and(|bytes| bytes > 2 << 30),
        severity: Severity::Info,
        effect: "a transaction with more than 2 GiB of changed rows will fail with error 1197",
        remedy: "split it",
    },
    ApplicationChange {
        variable: "log_bin_trust_function_creators",
        applies: |value| value == "OFF",
        severity: Severity::Info,
        effect: "creating functions and triggers will no longer need SUPER, which widens CREATE ROUTINE and TRIGGER",
        remedy: "to keep the restriction, add --log-bin-trust-function-creators=OFF to mysqld.extra",
    },
    ApplicationChange {
        variable: "mysqlx_port",
        applies: |_| true,
        severity: Severity::Info,
        effect: "clients of the X protocol will not be able to connect",
        remedy: "use the classic protocol, such as with `mysqlsh --mysql`",
    },
    ApplicationChange {
        variable: "ssl_cert",
        applies: |file| !["", "server-cert.pem"].contains(&file),
        severity: Severity::Warning,
        effect: "clients that verify the server's certificate will get another one",
        remedy: "give them ca.pem, or set applications.cert and applications.key to your certificate and its key on each node",
    },
    ApplicationChange {
        variable: "version_comment",
        applies: |comment| comment.contains("Percona"),
        severity: Severity::Warning,
        effect: "the features of Percona Server will be missing on a node that downloads MySQL",
        remedy: "install the same release of Percona Server on each node first",
    },
];

#[must_use]
pub fn application_changes(server: &ServerDescription) -> Vec<PreflightFinding> {
    let applies = |change: &&ApplicationChange| {
        let value = server.variables.get(change.variable);
        value.is_some_and(|value| (change.applies)(value))
    };
    let is_kept = |change: &&ApplicationChange| {
        change.variable == "log_bin_trust_function_creators"
            && server.configured.contains(change.variable)
    };
    let changes = CHANGES.iter().filter(applies).filter(|it| !is_kept(it));
    changes
        .map(|it| PreflightFinding::new(it.severity, it.effect, it.remedy))
        .collect()
}
