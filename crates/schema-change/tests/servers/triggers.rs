//! A cutover keeps a table's triggers exactly, wherever it stops.

use quorate_mysqld::AdminSession;
use quorate_schema_change::{AlterTempSchemaSql, ForeignKeyCutover, ShadowTableCopy};
use quorate_types::SchemaChangeSpec;

use crate::fixture::{ServerFixture, run, run_all};
use crate::interrupted_cutover::copy_until_cutover;

const SETUP: &[&str] = &[
    "CREATE DATABASE app",
    "USE app",
    "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
    "CREATE TABLE child (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES t (id))",
    "CREATE TABLE audit (id INT AUTO_INCREMENT PRIMARY KEY, what TEXT CHARSET utf8mb4)",
    "INSERT INTO t VALUES (1, 1)",
    "SET NAMES utf8mb4 COLLATE utf8mb4_bin, sql_mode = 'ANSI_QUOTES,PIPES_AS_CONCAT,NO_BACKSLASH_ESCAPES'",
    "CREATE TRIGGER \"z\u{e4}\" AFTER INSERT ON t FOR EACH ROW INSERT INTO audit (what) VALUES ('\u{1f600}\\' || NEW.\"n\")",
    "CREATE TRIGGER c AFTER INSERT ON t FOR EACH ROW PRECEDES `z\u{e4}` DO 0",
    "SET NAMES latin1, sql_mode = ''",
    "CREATE TRIGGER b AFTER INSERT ON t FOR EACH ROW PRECEDES c BEGIN /* ; */ INSERT INTO audit (what) VALUES ('first'); END",
    "SET NAMES utf8mb4",
    "CREATE DEFINER = gone@nowhere TRIGGER a BEFORE DELETE ON t FOR EACH ROW SET @old = OLD.n",
];
const TRIGGERS: &str = "SELECT TRIGGER_SCHEMA, TRIGGER_NAME, EVENT_MANIPULATION, EVENT_OBJECT_TABLE, ACTION_ORDER, \
    ACTION_STATEMENT, ACTION_TIMING, SQL_MODE, DEFINER, CHARACTER_SET_CLIENT, COLLATION_CONNECTION, DATABASE_COLLATION \
    FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA <> 'sys' ORDER BY 1, 2";

async fn set_up(client: &mut AdminSession) {
    AlterTempSchemaSql::drop_all(client)
        .await
        .expect("drop the temporary schemas");
    run(client, "DROP DATABASE IF EXISTS app").await;
    run_all(client, SETUP).await;
}

#[tokio::test]
async fn triggers_are_the_same_wherever_the_cutover_stops() {
    let fixture = ServerFixture::new().await;
    let (process, mut client) = fixture.start_writable(&[]).await;
    for stop in ["before", "dropped", "swapped", "partly created", "never"] {
        set_up(&mut client).await;
        let before = run(&mut client, TRIGGERS).await.rows;
        let mut copier = fixture.wait_for_root(&process).await;
        let copy = copy_until_cutover(&mut copier, "app", "t").await;
        if stop == "dropped" {
            run(
                &mut copier,
                "CREATE TABLE quorate_altered.t (id INT PRIMARY KEY)",
            )
            .await;
        }
        copy.lock(&mut copier).await.expect("lock the tables");
        assert!(
            copy.check_before_cutover(&mut copier)
                .await
                .expect("check the table")
        );
        if stop != "before" {
            assert_eq!(copy.cut_over(&mut copier).await.is_ok(), stop != "dropped");
            assert_eq!(run(&mut client, TRIGGERS).await.rows, []);
        }
        if ["partly created", "never"].contains(&stop) {
            ForeignKeyCutover::settle(&mut copier)
                .await
                .expect("settle under the lock");
        }
        copy.unlock(&mut copier).await.expect("unlock the tables");
        if stop == "partly created" {
            let owe = "UPDATE quorate_alter.quorate_alter_triggers SET is_owed = TRUE";
            run_all(
                &mut client,
                &[owe, "DROP TRIGGER a", "DROP TRIGGER `z\u{e4}`"],
            )
            .await;
        }
        drop(copier);
        let mut node = fixture.wait_for_root(&process).await;
        ForeignKeyCutover::settle_before_writes(&mut node)
            .await
            .expect("settle the cutover");
        assert_eq!(run(&mut client, TRIGGERS).await.rows, before, "{stop}");
        run(&mut client, "INSERT INTO t VALUES (2, 7)").await;
        let audit = run(
            &mut client,
            "SELECT GROUP_CONCAT(what ORDER BY id) FROM audit",
        )
        .await;
        assert_eq!(
            audit.scalar().as_deref(),
            Some("first,\u{1f600}\\7"),
            "{stop}"
        );
        // A trigger that its owner drops afterwards does not return.
        run(&mut client, "DROP TRIGGER a").await;
        ForeignKeyCutover::settle(&mut node)
            .await
            .expect("settle again");
        assert_eq!(run(&mut client, TRIGGERS).await.rows.len(), 3, "{stop}");
    }
    fixture.kill(&process).await;
}

#[tokio::test]
async fn no_write_misses_a_trigger_that_cannot_be_moved() {
    let fixture = ServerFixture::new().await;
    let (process, mut client) = fixture.start_writable(&[]).await;
    let mut copier = fixture.wait_for_root(&process).await;
    ShadowTableCopy::prepare_session(&mut copier)
        .await
        .expect("prepare the session");
    for (preparation, change) in [
        ("DO 0", "DROP n"),
        ("ALTER DATABASE app COLLATE latin1_bin", "FORCE"),
    ] {
        set_up(&mut client).await;
        run(&mut client, preparation).await;
        let alteration = SchemaChangeSpec {
            schema: "app".to_owned(),
            table: "t".to_owned(),
            change: change.to_owned(),
            settings: [].into(),
        };
        let refusal = ShadowTableCopy::begin(&mut copier, &alteration, 0, "")
            .await
            .expect_err(change);
        assert!(refusal.to_string().contains("trigger `"), "{refusal}");
        run(&mut copier, "COMMIT").await;
        assert_eq!(run(&mut client, TRIGGERS).await.rows.len(), 4);
    }

    set_up(&mut client).await;
    let copy = copy_until_cutover(&mut copier, "app", "t").await;
    run(
        &mut client,
        "CREATE TRIGGER late BEFORE UPDATE ON t FOR EACH ROW DO 0",
    )
    .await;
    copy.check_before_cutover(&mut copier)
        .await
        .expect_err("the new trigger was not tried");
    run(&mut copier, "COMMIT").await;
    run(&mut client, "DROP TRIGGER late").await;
    copy.cut_over(&mut copier).await.expect("swap the tables");
    run(
        &mut client,
        "CREATE TRIGGER b BEFORE UPDATE ON audit FOR EACH ROW DO 0",
    )
    .await;
    ForeignKeyCutover::settle(&mut copier)
        .await
        .expect("settle the cutover");
    let refused = client.run("insert", "INSERT INTO t VALUES (2, 7)").await;
    assert_eq!(
        refused
            .expect_err("the name of a trigger is taken")
            .server_code(),
        Some(1644)
    );
    fixture.kill(&process).await;
}
