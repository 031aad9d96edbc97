//! The feed answers the schema queries of Debezium, Maxwell, canal and zongji, as prepared statements too, and refuses
//! writes.

use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder};
use quorate_config::Secrets;
use quorate_tests::{Cluster, ClusterOptions, SqlClient, assert_servers_equal};

use crate::BINARY;

#[tokio::test(flavor = "multi_thread")]
async fn feed_answers_schema_queries_and_refuses_writes() {
    let cluster = Cluster::start("one-address", BINARY, ClusterOptions::default()).await;
    let primary = cluster.wait_for_primary(Duration::from_secs(5)).await;
    let table = "CREATE TABLE app.t (id INT PRIMARY KEY, `größe` INT)";
    let mut sql = SqlClient::connect(cluster.node(primary).ports.read_write).await;
    let created = sql.as_mut().expect("failed to connect").run(table).await;
    created.expect("failed to create the table");
    assert_servers_equal(&cluster.sockets(), Duration::from_secs(20)).await;

    let secrets =
        Secrets::load(&cluster.dir.join("secrets.toml")).expect("failed to read the secrets file");
    for node in cluster.nodes.values() {
        let options = OptsBuilder::default()
            .ip_or_hostname("127.0.0.1")
            .tcp_port(node.ports.feed)
            .user(Some("quorate_feed"))
            .pass(Some(secrets.feed.expose()))
            .db_name(Some("app"))
            .prefer_socket(false);
        let mut feed = Conn::new(options)
            .await
            .expect("failed to log in to the feed");
        let columns = "SELECT COLUMN_NAME FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = ? \
                       AND TABLE_NAME = ? ORDER BY ORDINAL_POSITION";
        let columns: Vec<String> = feed
            .exec(columns, ("app", "t"))
            .await
            .expect("failed to list the columns");
        assert_eq!(columns, ["id", "größe"]);
        let definition: Option<(String, String)> = feed
            .query_first("SHOW CREATE TABLE t")
            .await
            .expect("SHOW CREATE TABLE failed");
        assert!(definition.is_some_and(|(_, definition)| definition.contains("`größe` int")));
        feed.query_drop("DELETE FROM t")
            .await
            .expect_err("the feed accepted a write");
    }
    assert_eq!(cluster.unexpected_log_lines(&[]), [] as [String; 0]);
    cluster.stop();
}
