//! A server does not start on data that were made with another `lower_case_table_names` or page size.

use quorate_tests::{Cluster, Options};

const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate-under-test");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_servers_have_the_options_that_data_keep() {
    let options = Options {
        nodes: 2,
        mysqld_extra: vec![
            "--lower_case_table_names=1".to_owned(),
            "--innodb-page-size=8k".to_owned(),
        ],
        ..Options::default()
    };
    let cluster = Cluster::start("fixed", PROGRAM, options).await;
    for node in cluster.nodes.values() {
        let both = "SELECT CONCAT(@@lower_case_table_names, ' ', @@innodb_page_size)";
        assert_eq!(
            node.root().await.value(both).await.expect("variables"),
            "1 8192"
        );
    }
    cluster.stop();
}
