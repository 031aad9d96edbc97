use proptest::prelude::*;

use super::*;
use crate::ServerError;

#[test]
fn parses_responses_of_real_source() {
    let column = b"\x03def\x00\x00\x00\x10UNIX_TIMESTAMP()\x00\x0c?\x00\x15\x00\x00\x00\x08\x81\x00\x00\x00\x00";
    assert_eq!(
        column_name(&Bytes::from_static(column)).unwrap(),
        "UNIX_TIMESTAMP()"
    );
    let row = Row::parse(&Bytes::from_static(b"\n1795210922"), 1).unwrap();
    assert_eq!(row.text(0).as_deref(), Some("1795210922"));
    assert!(is_eof(b"\xfe\x00\x00\x02\x00\x00\x00"));
    assert_eq!(OK, *b"\x00\x00\x00\x02\x00\x00\x00");
    assert_eq!(ok_status(&Bytes::from_static(&OK)).unwrap(), 2);
}

#[test]
fn truncates_error_message_at_char_boundary() {
    let error = ServerError::new(1236, "HY000", "é".repeat(400));
    let parsed = ServerError::parse(&error.to_payload().into()).unwrap();
    assert_eq!((parsed.code, parsed.state.as_str()), (1236, "HY000"));
    assert_eq!(parsed.message, "é".repeat(255));
}

#[test]
fn error_before_handshake_has_no_sqlstate() {
    let error = ServerError::new(1040, "08004", "Too many connections");
    assert_eq!(
        &error.to_frame_before_handshake()[..],
        b"\x17\0\0\0\xff\x10\x04Too many connections"
    );
    assert_eq!(
        error.to_payload(),
        b"\xff\x10\x04#08004Too many connections"
    );
}

proptest! {
    #[test]
    fn rows_round_trip(
        values in prop::collection::vec(prop::option::of(prop::collection::vec(any::<u8>(), 0..300)), 1..8),
    ) {
        let row: Row = values.into_iter().collect();
        prop_assert_eq!(Row::parse(&row.to_payload().into(), row.0.len()).unwrap(), row);
    }

    #[test]
    fn any_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..64), columns in 0..9_usize) {
        let bytes = Bytes::from(bytes);
        let _ = Row::parse(&bytes, columns);
        let _ = ok_status(&bytes);
        let _ = column_name(&bytes);
        let _ = eof_status(&bytes);
        let _ = ServerError::parse(&bytes);
    }
}
