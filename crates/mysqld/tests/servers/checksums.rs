//! Tests the checksums of tables on a real server.

use quorate_mysqld::TableName;

use crate::fixture::ServerFixture;

/// A restore meets such a table if it was created while the backup was being taken.
#[tokio::test]
async fn missing_table_has_the_error_of_the_server() {
    let fixture = ServerFixture::new().await;
    let (process, mut root) = fixture.start_writable(&[]).await;
    for (schema, code) in [("mysql", 1146), ("missing", 1049)] {
        let checksum = root.checksum_table(&TableName::new(schema, "t")).await;
        assert_eq!(checksum.unwrap_err().server_code(), Some(code));
    }
    fixture.kill(&process).await;
}
