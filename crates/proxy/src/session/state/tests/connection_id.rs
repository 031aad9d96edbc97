//! Tests of the tracking of `CONNECTION_ID()`.

use super::*;

#[test]
fn id_read_by_stored_program_is_remembered_across_reset() {
    let programs = StoredPrograms::default().with_connection_id_readers(["mine".to_owned()]);
    let programs = Arc::new(programs);
    for (text, reads_id) in [("DELETE FROM t", false), ("DELETE FROM app.`mine`", true)] {
        let mut session = TestSession::new();
        session.command(COM_QUERY, text);
        session.state.check_programs(&programs);
        session.server(1, OK);
        session.command_ok(COM_RESET_CONNECTION, "");
        assert!(!session.state.connection_id.has_changed(), "{text}");
        session.state.connection_id.on_migrated();
        assert_eq!(
            session.state.connection_id.has_changed(),
            reads_id,
            "{text}"
        );
    }
}
