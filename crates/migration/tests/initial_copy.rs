//! Tests of the initial copy. A server is copied under write load, the copy then replicates from
//! it, and both must end up equal.

#[path = "../../mysqld/tests/fixture/mod.rs"]
mod fixture;

use std::sync::Arc;
use std::time::Duration;

use fixture::{ServerFixture, login_options, run};
use quorate_migration::{
    CopyProgress, InitialCopyError, InitialCopyOptions, InitialCopyReport, SessionFactory,
    SnapshotAttemptError,
};
use quorate_mysqld::{AdminSession, Version};
use quorate_net::TokioNet;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

const SOURCE_SQL: &str = include_str!("initial_copy_source.sql");
const USER_SCHEMAS: &str = "NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')";

/// Queries that must return the same rows on both servers. `?` is a placeholder for
/// [`USER_SCHEMAS`].
const COMPARED_QUERIES: [&str; 20] = [
    "SELECT * FROM information_schema.SCHEMATA JOIN information_schema.SCHEMATA_EXTENSIONS USING (SCHEMA_NAME)",
    "SELECT TABLE_NAME, ENGINE, TABLE_COLLATION, CREATE_OPTIONS, TABLE_COMMENT FROM information_schema.TABLES \
     WHERE TABLE_SCHEMA ?",
    "SELECT TABLE_NAME, COLUMN_NAME, ORDINAL_POSITION, COLUMN_TYPE, IS_NULLABLE, COLLATION_NAME, EXTRA, SRS_ID, \
     GENERATION_EXPRESSION, IF(DATA_TYPE = 'timestamp', '', COLUMN_DEFAULT) FROM information_schema.COLUMNS \
     WHERE TABLE_SCHEMA ?",
    "SELECT * FROM information_schema.TABLE_CONSTRAINTS WHERE TABLE_SCHEMA ?",
    "SELECT * FROM information_schema.VIEWS WHERE TABLE_SCHEMA ?",
    "SELECT ROUTINE_NAME, ROUTINE_DEFINITION, SQL_MODE, DEFINER, CHARACTER_SET_CLIENT, COLLATION_CONNECTION, \
     DATABASE_COLLATION FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA ?",
    "SELECT * FROM information_schema.PARAMETERS WHERE SPECIFIC_SCHEMA ?",
    "SELECT TRIGGER_NAME, ACTION_ORDER, ACTION_STATEMENT, SQL_MODE, DEFINER, CHARACTER_SET_CLIENT, \
     DATABASE_COLLATION FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA ?",
    "SELECT EVENT_NAME, DEFINER, TIME_ZONE, EVENT_DEFINITION, EXECUTE_AT, STARTS, SQL_MODE, EVENT_COMMENT, \
     STATUS = 'DISABLED', CHARACTER_SET_CLIENT, DATABASE_COLLATION FROM information_schema.EVENTS",
    "SELECT * FROM mysql.time_zone_name",
    "SELECT * FROM mysql.default_roles",
    "SELECT User, UNIX_TIMESTAMP(password_last_changed) FROM mysql.user WHERE User IN ('owner', 'root', 'aged')",
    "SELECT User, UNIX_TIMESTAMP(Password_timestamp), HEX(Password) FROM mysql.password_history",
    "SHOW GRANTS FOR `z'role`",
    "SHOW GRANTS FOR owner@localhost",
    "SHOW GRANTS FOR root@localhost",
    "SHOW CREATE USER owner@localhost",
    "SHOW CREATE USER `o'dd é`@`10.%`",
    "SELECT DEFAULT(v), DEFAULT(ts), face FROM app.texts, app.times",
    "SELECT * FROM app.a_outer",
];

fn session_opener(fixture: &ServerFixture, user: &str, password: &str) -> SessionFactory {
    let (endpoint, options) = (fixture.socket(), login_options(user, password));
    Arc::new(move || {
        let (endpoint, options) = (endpoint.clone(), options.clone());
        Box::pin(async move { AdminSession::open(&TokioNet, &endpoint, &options).await })
    })
}

async fn run_all(session: &mut AdminSession, statements: &str) {
    for sql in statements.split_terminator(";\n") {
        run(session, sql).await;
    }
}

/// The source and the target server of a copy, each with a root session.
struct ServerPair {
    from: ServerFixture,
    to: ServerFixture,
    source: AdminSession,
    target: AdminSession,
}

impl ServerPair {
    async fn start(statements: &str) -> Self {
        let mut from = ServerFixture::new().await;
        let all_engines = "disabled_storage_engines=".to_owned();
        from.settings.extra.push(all_engines);
        let to = from.second_server(8).await;
        let (source, target) = tokio::join!(from.start_writable(&[]), to.start_writable(&[]));
        let (source, target) = (source.1, target.1);
        let mut session = from.session("root", "").await.expect("log in");
        run_all(&mut session, statements).await;
        Self {
            from,
            to,
            source,
            target,
        }
    }

    fn options(&self, user: &str, password: &str) -> InitialCopyOptions {
        InitialCopyOptions {
            source: session_opener(&self.from, user, password),
            target: session_opener(&self.to, "root", ""),
            threads: 3,
            skip_accounts: vec!["skipped@%".to_owned()],
            time_zone: None,
            recompute: false,
            accept_stopwords: false,
        }
    }

    async fn copy(
        &self,
        user: &str,
        password: &str,
    ) -> Result<InitialCopyReport, InitialCopyError> {
        let progress = watch::Sender::new(CopyProgress::default());
        self.options(user, password).run(&progress).await
    }

    /// Starts a copy, suspends it when it enters `phase`, and runs `statements` on `server` before
    /// the copy continues. Returns the copy's error.
    async fn disturb_copy(
        &self,
        phase: &str,
        server: &ServerFixture,
        statements: &str,
    ) -> InitialCopyError {
        let (progress, mut current) = watch::channel(CopyProgress::default());
        let mut copy = Box::pin(self.options("owner", "secret").run(&progress));
        tokio::select! {
            biased;
            _ = current.wait_for(|current| current.phase == phase) => {}
            result = &mut copy => panic!("the copy ended before {phase:?}: {result:?}"),
        }
        let mut session = server.session("root", "").await.expect("log in");
        run_all(&mut session, statements).await;
        copy.await.expect_err("the copy must fail")
    }

    /// Runs the copy while two sessions write to the source. Also returns the duration of their
    /// slowest transaction.
    async fn copy_under_load(&self, user: &str, password: &str) -> (InitialCopyReport, Duration) {
        let (mut stops, mut writers) = (Vec::new(), Vec::new());
        for id in [1, 2] {
            let session = self.from.session("root", "").await.expect("log in");
            let (stop, stopped) = oneshot::channel::<()>();
            stops.push(stop);
            writers.push(tokio::spawn(write_until_stopped(session, id, stopped)));
        }
        let copied = self.copy(user, password).await.expect("copy the server");
        drop(stops);
        let mut longest = Duration::ZERO;
        for writer in writers {
            longest = longest.max(writer.await.expect("the writer task must not fail"));
        }
        (copied, longest)
    }

    /// Lets the target catch up by replication. If the copy had an extra or a missing transaction,
    /// replication stops or the checksums differ afterwards.
    async fn replicate(&mut self, copied: &InitialCopyReport) {
        let logged = self
            .target
            .gtid_executed()
            .await
            .expect("read the target's GTIDs");
        assert_eq!(
            logged.to_string(),
            "",
            "the copy must not be written to the binlog"
        );
        let executed = self
            .source
            .gtid_executed()
            .await
            .expect("read the source's GTIDs");
        assert_ne!(
            executed, copied.executed,
            "writes must continue after the snapshot"
        );
        let (port, from) = (self.from.settings.port, &copied.executed);
        let statements = format!(
            "SET GLOBAL gtid_purged='{from}';\nCHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', \
             SOURCE_PORT={port}, SOURCE_USER='replica', SOURCE_PASSWORD='secret', GET_SOURCE_PUBLIC_KEY=1, \
             SOURCE_AUTO_POSITION=1;\nSTART REPLICA"
        );
        run_all(&mut self.target, &statements).await;
        let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{executed}', 30)");
        let timed_out = run(&mut self.target, &wait).await.scalar();
        let status = run(&mut self.target, "SHOW REPLICA STATUS").await;
        assert_eq!(timed_out.as_deref(), Some("0"), "{status:?}");
    }

    async fn assert_same_result(&mut self, sql: &str) {
        let mut results = Vec::new();
        for session in [&mut self.source, &mut self.target] {
            let mut rows = run(session, sql).await.rows;
            rows.sort_by(|a, b| a.0.cmp(&b.0));
            results.push(rows);
        }
        assert_eq!(results[0].len(), results[1].len(), "{sql}");
        for (source, target) in results[0].iter().zip(&results[1]) {
            assert_eq!(source, target, "{sql}");
        }
    }

    async fn assert_same_rows(&mut self) {
        // Skip the table with JSON columns, whose checksum depends on the storage format.
        let sql = format!(
            "SELECT CONCAT(sys.quote_identifier(TABLE_SCHEMA), '.', sys.quote_identifier(TABLE_NAME)) FROM \
             information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' AND TABLE_SCHEMA {USER_SCHEMAS} \
             AND TABLE_NAME <> 'documents'"
        );
        for table in run(&mut self.source, &sql).await.rows {
            let table = table.text(0).expect("read the table name");
            self.assert_same_result(&format!("CHECKSUM TABLE {table}"))
                .await;
        }
    }
}

async fn write_until_stopped(
    mut session: AdminSession,
    id: u32,
    mut stopped: oneshot::Receiver<()>,
) -> Duration {
    let statements = format!(
        "BEGIN;\nINSERT INTO app.ledger (n) VALUES ({id});\nUPDATE app.total SET n = n + 1 WHERE id = {id};\nCOMMIT"
    );
    let mut longest = Duration::ZERO;
    while stopped.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
        let started = Instant::now();
        run_all(&mut session, &statements).await;
        longest = longest.max(started.elapsed());
        sleep(Duration::from_millis(2)).await;
    }
    longest
}

const REPLICA_USER_SQL: &str =
    "CREATE USER replica IDENTIFIED BY 'secret';\nGRANT REPLICATION SLAVE ON *.* TO replica;\n";
const SMALL_SOURCE_SQL: &str = "CREATE SCHEMA app;\nCREATE TABLE app.ledger (id INT AUTO_INCREMENT PRIMARY KEY, n INT);\n\
    CREATE TABLE app.total (id INT PRIMARY KEY, n INT);\nINSERT INTO app.total VALUES (1, 0), (2, 0);\n\
    CREATE ROLE reader;\nGRANT SELECT, SHOW VIEW, TRIGGER, EVENT, LOCK TABLES ON *.* TO reader;\n\
    CREATE USER owner IDENTIFIED BY 'secret';\n";

#[tokio::test]
async fn copies_all_values_and_objects_at_its_gtid_set() {
    let root = "REVOKE FILE, AUDIT_ADMIN, CREATE USER ON *.* FROM root@localhost";
    let mut pair = ServerPair::start(&format!("{SOURCE_SQL}{REPLICA_USER_SQL}{root}")).await;
    let (copied, _) = pair.copy_under_load("root", "").await;
    assert_eq!(
        copied.notes,
        [
            "The account `skipped`@`%` was not copied.",
            "The account `o'dd é`@`10.%` was not granted these privileges or roles, which do not \
             exist on the target: `skipped`@`%`.",
        ]
    );
    pair.replicate(&copied).await;
    pair.assert_same_rows().await;
    for query in COMPARED_QUERIES {
        pair.assert_same_result(&query.replace('?', USER_SCHEMAS))
            .await;
    }
    let types = "SELECT id, v, p, JSON_TYPE(v), JSON_TYPE(p->'$.d'), JSON_TYPE(v->'$.n'), JSON_TYPE(v->'$.\"\"[0]'), \
                 JSON_TYPE(v->'$.\"\"[1]'), JSON_TYPE(v->'$.\"\"[2]'), JSON_TYPE(v->'$.\"\"[3]') FROM app.documents";
    pair.assert_same_result(types).await;
    let enabled = "SELECT 1 FROM information_schema.EVENTS WHERE STATUS = 'ENABLED'";
    assert_eq!(run(&mut pair.target, enabled).await.rows, []);
}

#[tokio::test]
async fn lists_all_obstacles_and_works_with_cloud_account() {
    let mut pair = ServerPair::start(&format!("{SMALL_SOURCE_SQL}{REPLICA_USER_SQL}")).await;

    let setup_sql = "CREATE TABLE app.m1 (a INT NOT NULL) ENGINE=CSV;\nCREATE TABLE app.m2 (a INT NOT NULL) ENGINE=CSV;\n\
                  SET GLOBAL show_gipk_in_create_table_and_information_schema=OFF;\n\
                  GRANT SELECT ON *.* TO owner";
    run_all(&mut pair.source, setup_sql).await;
    let unlogged = "SET sql_log_bin=0;\nCREATE SCHEMA taken";
    run_all(&mut pair.target, unlogged).await;
    let error = pair
        .copy("owner", "secret")
        .await
        .expect_err("the copy must be refused");
    let error = error.to_string();
    for expected in [
        "app.m1, app.m2",
        "schemas: taken",
        "show_gipk",
        "SHOW VIEW, TRIGGER, EVENT ON *.*",
    ] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
    run(&mut pair.target, "DROP SCHEMA taken").await;

    let setup_sql = "DROP TABLE app.m1, app.m2;\n\
                  SET GLOBAL show_gipk_in_create_table_and_information_schema=ON;\n\
                  SET GLOBAL partial_revokes=ON;\nGRANT reader TO owner;\nREVOKE TRIGGER ON app.* FROM reader";
    run_all(&mut pair.source, setup_sql).await;
    let error = pair
        .copy("owner", "secret")
        .await
        .expect_err("the copy must be refused");
    assert!(error.to_string().contains("hides `app`.*"), "{error}");
    run(&mut pair.source, "GRANT TRIGGER ON app.* TO reader").await;
    let error = pair
        .copy("owner", "secret")
        .await
        .expect_err("the copy must be refused");
    assert!(error.to_string().contains("partial_revokes"), "{error}");
    run(&mut pair.target, "SET GLOBAL partial_revokes=ON").await;

    // The copy must wait for a prepared XA transaction, although its account is not allowed to list
    // those.
    let mut other = pair.from.session("root", "").await.expect("log in");
    let prepare =
        "XA START 'x';\nINSERT INTO app.total VALUES (3, 0);\nXA END 'x';\nXA PREPARE 'x'";
    run_all(&mut other, prepare).await;
    let commit = async {
        sleep(Duration::from_millis(2000)).await;
        run(&mut other, "XA COMMIT 'x'").await;
    };
    let ((copied, longest), _) = tokio::join!(pair.copy_under_load("owner", "secret"), commit);
    assert!(longest < Duration::from_secs(3), "{longest:?}");
    pair.replicate(&copied).await;
    pair.assert_same_rows().await;
}

#[tokio::test]
async fn long_select_blocks_no_writer_and_unread_label_fails() {
    let mut pair = ServerPair::start(&format!("{SMALL_SOURCE_SQL}{REPLICA_USER_SQL}")).await;
    let mut other = pair.from.session("root", "").await.expect("log in");
    let id = other.id();
    tokio::spawn(async move { other.run("wait", "SELECT SLEEP(20) FROM app.total").await });
    sleep(Duration::from_millis(1100)).await;
    let (copied, longest) = pair.copy_under_load("root", "").await;
    assert!(longest < Duration::from_secs(3), "{longest:?}");
    pair.source.kill_query(id).await.expect("kill the SELECT");
    pair.replicate(&copied).await;
    pair.assert_same_rows().await;

    // MySQL prints this ENUM label as a question mark, and the account cannot create the temporary
    // table that would reveal it.
    let empty = "STOP REPLICA;\nSET sql_log_bin=0;\nDROP SCHEMA app";
    run_all(&mut pair.target, empty).await;
    let label = "CREATE TABLE app.moods (mood ENUM('😀'));\nINSERT INTO app.moods VALUES (1);\n\
                 GRANT reader TO owner";
    run_all(&mut pair.source, label).await;
    let error = pair
        .copy("owner", "secret")
        .await
        .expect_err("the copied rows must differ");
    assert_eq!(error.to_string(), "failed to copy table `app`.`moods`");
    let causes = quorate_types::error_chain(&error);
    assert!(causes.contains("rows do not match"), "{causes}");
}

/// Definitions that `SHOW CREATE TABLE` prints inexactly, or that only a non-strict session accepts.
const AWKWARD_SQL: &str = "SET sql_mode='ALLOW_INVALID_DATES', innodb_strict_mode=0;\nCREATE SCHEMA app;\n\
    CREATE TABLE app.t (id INT PRIMARY KEY COMMENT 'sha1(name)', e ENUM('😀', '?', 'a') NOT NULL, \
    s SET('a', '🔥') DEFAULT '🔥', b ENUM(X'ff01') CHARSET binary, w ENUM('😀') CHARSET utf16 DEFAULT '😀', \
    f FLOAT NOT NULL DEFAULT 1.2345678, j VARCHAR(4) CHARSET cp932 DEFAULT X'ed40', d DATE DEFAULT '2020-02-31', \
    g VARCHAR(20) AS (CONCAT(id, '😀')) STORED, CHECK (j <> 'x')) ROW_FORMAT=COMPACT KEY_BLOCK_SIZE=4;\n\
    INSERT INTO app.t (id, e, s, b) VALUES (1, 1, 3, 1), (2, 2, 0, NULL);\n\
    CREATE TABLE app.child (id INT, inherited CHAR(1), own CHAR(1) COLLATE utf8mb4_bin, \
    FOREIGN KEY (id) REFERENCES app.t (id) MATCH FULL ON DELETE CASCADE) COLLATE utf8mb4_bin";

#[tokio::test]
async fn inexactly_printed_definitions_are_copied_exactly() {
    let mut pair = ServerPair::start(AWKWARD_SQL).await;
    let copied = pair.copy("root", "").await.expect("copy the server");
    assert!(copied.notes.is_empty(), "{:?}", copied.notes);
    for session in [&mut pair.source, &mut pair.target] {
        let defaults =
            "SET sql_log_bin=0, sql_mode='ALLOW_INVALID_DATES';\nINSERT INTO app.t (id) VALUES (3)";
        run_all(session, defaults).await;
    }
    let values = "SELECT id, HEX(e), HEX(s), HEX(b), HEX(w), f * 1e0, HEX(j), d, HEX(g) FROM app.t";
    pair.assert_same_result(values).await;
    pair.assert_same_result("SHOW CREATE TABLE app.child").await;
    pair.assert_same_result("SELECT * FROM information_schema.REFERENTIAL_CONSTRAINTS")
        .await;
}

#[tokio::test]
async fn one_report_lists_settings_and_rejected_objects() {
    let statements = "CREATE SCHEMA app;\nCREATE TABLE app.csv (a INT NOT NULL) ENGINE=CSV;\n\
        CREATE VIEW app.innocent AS SELECT a FROM app.csv;\nCREATE TABLE app.gone (a INT);\n\
        CREATE VIEW app.broken AS SELECT a FROM app.gone;\nCREATE VIEW app.dependent AS SELECT a FROM app.broken;\n\
        DROP TABLE app.gone;\nCREATE USER owner IDENTIFIED BY 'secret';\n\
        GRANT SELECT, SHOW VIEW, TRIGGER, EVENT ON *.* TO owner;\n\
        CREATE SERVER remote FOREIGN DATA WRAPPER mysql OPTIONS (USER 'u');\n\
        SET GLOBAL binlog_format=MIXED";
    let mut pair = ServerPair::start(statements).await;
    let Err(InitialCopyError::Refused(problems)) = pair.copy("owner", "secret").await else {
        panic!("the copy must be refused");
    };
    let expected = [
        "binlog_format",
        "app.csv",
        "LOCK TABLES",
        "remote",
        "view `app`.`broken`",
    ];
    assert_eq!(problems.len(), expected.len(), "{problems:#?}");
    for (problem, expected) in problems.iter().zip(expected) {
        assert!(problem.contains(expected), "{expected}: {problem}");
    }
    let leftovers = format!(
        "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME {USER_SCHEMAS} \
         UNION ALL SELECT 'owner' FROM mysql.user WHERE User = 'owner'"
    );
    assert_eq!(run(&mut pair.target, &leftovers).await.rows, []);
}

#[tokio::test]
#[ignore = "long tier"]
async fn failed_copy_resumes_and_keeps_only_unchanged_chunks() {
    // The tables are copied from the largest to the smallest, so `wide` fails last. Its rows are
    // too large for the target only as SQL text. `big` has two chunks, of 100,000 and 1,000 rows within one tenant.
    let statements = "CREATE SCHEMA app;\nUSE app;\nSET cte_max_recursion_depth=200000;\n\
        CREATE TABLE big (id INT AUTO_INCREMENT, u INT UNIQUE, tenant CHAR(2), KEY (id), PRIMARY KEY (tenant, id));\n\
        INSERT INTO big WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 101000) \
        SELECT i, i, 'é' FROM n;\nCREATE TABLE wide (b BLOB);\nINSERT INTO wide VALUES (REPEAT(X'27', 60000));\n\
        CREATE TABLE altered (a INT);\nCREATE TABLE dropped (a INT);\nCREATE VIEW v AS SELECT 1 AS a;\n\
        CREATE USER temporary;\nANALYZE TABLE big, wide";
    let mut pair = ServerPair::start(statements).await;
    let options = |pair: &ServerPair| InitialCopyOptions {
        source: session_opener(&pair.from, "root", ""),
        target: session_opener(&pair.to, "root", ""),
        threads: 1,
        skip_accounts: Vec::new(),
        time_zone: None,
        recompute: false,
        accept_stopwords: false,
    };
    run(&mut pair.target, "SET GLOBAL max_allowed_packet=102400").await;
    let progress = watch::Sender::new(CopyProgress::default());
    let failed = options(&pair).run(&progress).await;
    let Err(InitialCopyError::Object { source, .. }) = failed else {
        panic!("a table must fail: {failed:?}");
    };
    assert!(matches!(*source, InitialCopyError::RowTooLarge { .. }));

    run(&mut pair.target, "SET GLOBAL max_allowed_packet=DEFAULT").await;
    let changes = "UPDATE app.big SET u = -1 WHERE id = 100500;\nDELETE FROM app.big WHERE id = 101000;\n\
        ALTER TABLE app.big AUTO_INCREMENT=500000;\nALTER TABLE app.altered ADD b INT;\nDROP TABLE app.dropped;\n\
        ALTER VIEW app.v AS SELECT 2 AS a;\nDROP USER temporary";
    run_all(&mut pair.source, changes).await;
    let progress = watch::Sender::new(CopyProgress::default());
    let resumed = options(&pair).run(&progress).await;
    resumed.expect("resume the copy");
    let totals = progress.borrow().clone();
    assert_eq!((totals.reused_rows, totals.rows), (100_000, 999 + 1));
    pair.assert_same_rows().await;
    for query in [
        "SHOW SCHEMAS",
        "SHOW TABLES FROM app",
        "SHOW CREATE TABLE app.big",
        "SHOW CREATE TABLE app.altered",
        "SELECT * FROM app.v",
        "SELECT User FROM mysql.user WHERE User = 'temporary'",
    ] {
        pair.assert_same_result(query).await;
    }
}

#[tokio::test]
async fn one_report_lists_accounts_and_functions_that_the_target_cannot_have() {
    // The grant tables are edited to get what a source with other plugins would have.
    let statements = "CREATE USER legacy, corrupt;\nCREATE ROLE everyone;\n\
        UPDATE mysql.user SET plugin = 'absent_plugin' WHERE User = 'legacy';\n\
        UPDATE mysql.user SET User_attributes = '{\"metadata\": 1}' WHERE User = 'corrupt';\n\
        FLUSH PRIVILEGES;\nINSERT INTO mysql.func VALUES ('absent_function', 0, 'absent.so', 'function')";
    let mut pair = ServerPair::start(statements).await;
    // The refused copy cannot drop this role again, which must not count as a problem.
    run(&mut pair.target, "SET GLOBAL mandatory_roles='everyone'").await;
    let Err(InitialCopyError::Refused(problems)) = pair.copy("root", "").await else {
        panic!("the copy must be refused");
    };
    let expected = ["absent_plugin", "absent_function", "`corrupt`"];
    assert_eq!(problems.len(), expected.len(), "{problems:#?}");
    for (problem, expected) in problems.iter().zip(expected) {
        assert!(problem.contains(expected), "{expected}: {problem}");
    }

    let fixes = "DELETE FROM mysql.func;\nDROP USER legacy, corrupt";
    run_all(&mut pair.source, fixes).await;
    assert_rejected_grant_is_refused(&mut pair).await;
    assert_library_is_refused(&mut pair).await;
    pair.copy("root", "").await.expect("copy the server");
}

async fn assert_only_problem(pair: &ServerPair, expected: &str) {
    let result = pair.copy("root", "").await;
    let Err(InitialCopyError::Refused(problems)) = result else {
        panic!("the copy must be refused: {result:?}");
    };
    assert_eq!(problems.len(), 1, "{problems:#?}");
    assert!(problems[0].contains(expected), "{expected}: {problems:#?}");
}

async fn assert_rejected_grant_is_refused(pair: &mut ServerPair) {
    // No server accepts a GRANT on `information_schema`, so the grant table is edited.
    let grant = "CREATE USER grantee;\n\
        INSERT INTO mysql.db (Host, Db, User, Insert_priv) VALUES ('%', 'information_schema', 'grantee', 'Y');\n\
        FLUSH PRIVILEGES";
    run_all(&mut pair.source, grant).await;
    assert_only_problem(pair, "INSERT ON `information_schema`.* TO `grantee`@`%`").await;
    run(&mut pair.source, "DROP USER grantee").await;
}

async fn assert_library_is_refused(pair: &mut ServerPair) {
    let version = run(&mut pair.source, "SELECT @@version").await.scalar();
    let version = Version::parse(&version.expect("read the version")).expect("parse the version");
    // Older servers have no libraries, or may need the JavaScript component to create one.
    if version < Version::new(9, 7, 0) {
        return;
    }
    let library = "CREATE SCHEMA app;\n\
        CREATE LIBRARY app.helpers LANGUAGE JAVASCRIPT AS 'export const answer = 1'";
    run_all(&mut pair.source, library).await;
    assert_only_problem(pair, "app.helpers").await;
    run(&mut pair.source, "DROP LIBRARY app.helpers").await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn concurrent_ddl_and_prepared_transaction_fail_the_copy() {
    // The account has no BACKUP_ADMIN, so the copy cannot block DDL.
    let statements =
        format!("{SMALL_SOURCE_SQL}GRANT reader TO owner;\nCREATE VIEW app.v AS SELECT 1 AS a");
    let mut pair = ServerPair::start(&statements).await;
    let after_snapshot = "creating tables and accounts";
    for ddl in [
        "ALTER TABLE app.total ALTER n SET DEFAULT 1",
        "ALTER TABLE app.total FORCE",
    ] {
        let error = pair.disturb_copy(after_snapshot, &pair.from, ddl).await;
        assert!(
            matches!(&error, InitialCopyError::SchemaChanged(tables) if tables.concat().contains("total")),
            "{ddl}: {error:?}"
        );
    }
    let drop_view = "SET sql_log_bin=0;\nDROP VIEW app.v";
    let error = pair
        .disturb_copy("analyzing tables", &pair.to, drop_view)
        .await;
    assert!(
        matches!(error, InitialCopyError::NotCreated(_)),
        "{error:?}"
    );

    let mut other = pair.from.session("root", "").await.expect("log in");
    let prepare =
        "XA START 'x';\nINSERT INTO app.total VALUES (3, 0);\nXA END 'x';\nXA PREPARE 'x'";
    run_all(&mut other, prepare).await;
    let failed = pair.copy("root", "").await;
    let Err(InitialCopyError::NoSnapshot { reason, .. }) = failed else {
        panic!("the copy must get no snapshot: {failed:?}");
    };
    assert!(
        matches!(reason, SnapshotAttemptError::PreparedXa),
        "{reason}"
    );
    run(&mut other, "XA COMMIT 'x'").await;
    pair.copy("root", "").await.expect("resume the copy");
    pair.assert_same_rows().await;
}

/// Rows from both sides of midnight and from both occurrences of a repeated hour, written in a zone with daylight
/// saving time. One table has a document for which a pattern over its whole text would exceed `regexp_time_limit`.
const ZONED_SQL: &str = "INSERT INTO mysql.time_zone VALUES (1, 'N');\nINSERT INTO mysql.time_zone_name VALUES ('Test/Shift', 1);\n\
    INSERT INTO mysql.time_zone_transition_type VALUES (1, 0, 7200, 1, 'S'), (1, 1, 3600, 0, 'W');\n\
    INSERT INTO mysql.time_zone_transition VALUES (1, 1, 0), (1, 1792890000, 1);\n\
    SET time_zone='Test/Shift', sql_mode='', cte_max_recursion_depth=50000;\nCREATE SCHEMA app;\nUSE app;\n\
    CREATE TABLE indexed (ts TIMESTAMP(3) PRIMARY KEY, n FLOAT(5,2), KEY n (n, (DATE(ts))));\n\
    INSERT INTO indexed (ts) VALUES ('2026-05-01 23:30:00.5+00:00'), ('2026-10-25 00:30:00+00:00'), \
    ('2026-10-25 01:30:00+00:00'), (0);\n\
    CREATE TABLE computed (seconds INT, day DATE AS (FROM_UNIXTIME(seconds)) STORED);\n\
    INSERT INTO computed (seconds) SELECT UNIX_TIMESTAMP(ts) FROM indexed;\n\
    CREATE TABLE documents (doc JSON);\n\
    INSERT INTO documents WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40000) \
    SELECT JSON_ARRAY(1.50, JSON_ARRAYAGG(1000000 + i), JSON_ARRAYAGG(RAND(1))) FROM n";

#[tokio::test]
async fn rows_are_written_in_the_zone_that_reproduces_them() {
    let mut pair = ServerPair::start(ZONED_SQL).await;
    run(&mut pair.target, "SET GLOBAL time_zone='+00:00'").await;
    let Err(InitialCopyError::Refused(problems)) = pair.copy("root", "").await else {
        panic!("the copy must be refused");
    };
    let expected = ["column `day`", "index `n`"];
    assert_eq!(problems.len(), expected.len(), "{problems:#?}");
    for (problem, expected) in problems.iter().zip(expected) {
        assert!(problem.contains(expected), "{expected}: {problem}");
    }

    let options = InitialCopyOptions {
        time_zone: Some("Test/Shift".to_owned()),
        ..pair.options("root", "")
    };
    let progress = watch::Sender::new(CopyProgress::default());
    let copied = options.run(&progress).await.expect("copy the server");
    assert!(copied.notes.is_empty(), "{:?}", copied.notes);
    pair.assert_same_rows().await;
    for sql in [
        "SET time_zone='Test/Shift', sql_mode=''",
        "SELECT doc FROM app.documents",
        "SELECT ts FROM app.indexed FORCE INDEX (n) WHERE n IS NULL AND DATE(ts) = '2026-05-02'",
        "UPDATE app.indexed SET n = 1",
        "CHECK TABLE app.indexed",
    ] {
        pair.assert_same_result(sql).await;
    }

    // A row from another zone, after the sample and in a table without a dependent index.
    let mixed = "SET cte_max_recursion_depth=50000;\nINSERT INTO app.computed (seconds) WITH RECURSIVE n (i) AS \
        (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 10000) SELECT i FROM n;\n\
        SET time_zone='-12:00';\nINSERT INTO app.computed (seconds) VALUES (1)";
    run_all(&mut pair.source, mixed).await;
    run_all(&mut pair.target, "SET sql_log_bin=0;\nDROP SCHEMA app").await;
    for recompute in [false, true] {
        let options = InitialCopyOptions {
            time_zone: Some("Test/Shift".to_owned()),
            recompute,
            ..pair.options("root", "")
        };
        match options.run(&progress).await {
            Ok(copied) => assert!(recompute && copied.notes.concat().contains("computed")),
            Err(InitialCopyError::Object { source, .. }) if !recompute => {
                assert!(matches!(*source, InitialCopyError::OtherTimeZone { .. }));
            }
            Err(error) => panic!("{error:?}"),
        }
    }
}

#[tokio::test]
async fn other_stopwords_stop_the_copy_unless_accepted() {
    let setup = "CREATE SCHEMA app;\nCREATE TABLE app.usual (id INT PRIMARY KEY, body TEXT, FULLTEXT (body));\n\
        SET innodb_ft_enable_stopword=OFF;\nCREATE TABLE app.all_words (id INT PRIMARY KEY, body TEXT, FULLTEXT (body))";
    let pair = ServerPair::start(setup).await;
    assert_only_problem(&pair, "all_words").await;
    let options = InitialCopyOptions {
        accept_stopwords: true,
        ..pair.options("root", "")
    };
    let copied = options.run(&watch::Sender::default()).await;
    let notes = copied.expect("copy the server").notes;
    assert!(
        notes.len() == 1 && notes[0].contains("all_words"),
        "{notes:?}"
    );
}
