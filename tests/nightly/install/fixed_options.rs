//! Tests that new servers are initialized with the cluster's `lower_case_table_names` and InnoDB
//! page size. With other values, mysqld would not start on cloned data.

use quorate_tests::{Cluster, ClusterOptions};

use crate::BINARY;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_servers_use_the_clusters_page_size_and_name_case() {
    let options = ClusterOptions {
        nodes: 2,
        mysqld_extra: vec![
            "--lower_case_table_names=1".to_owned(),
            "--innodb-page-size=8k".to_owned(),
        ],
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start("fixed", BINARY, options).await;
    for node in cluster.nodes.values() {
        let query = "SELECT CONCAT(@@lower_case_table_names, ' ', @@innodb_page_size)";
        assert_eq!(
            node.root()
                .await
                .value(query)
                .await
                .expect("read the variables"),
            "1 8192"
        );
    }
    cluster.stop();
}
