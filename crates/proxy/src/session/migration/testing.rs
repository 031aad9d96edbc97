//! A scripted session for the tests of commands whose response was lost.

use std::sync::Arc;

use crate::StoredPrograms;
use crate::packets::protocol_tracker::ProtocolTracker;
use crate::session::state::SessionState;
use crate::testing::packet;

pub(super) const AUTOCOMMIT: u8 = 2;

/// Returns the state of a session that has these status flags, and is waiting for the response to
/// `text`. The table `audited` has a trigger.
///
/// With `parameters`, the statement is prepared and executed. They start at the NULL bitmap.
pub(super) fn in_flight(status: u8, text: &str, parameters: Option<&[u8]>) -> SessionState {
    let (mut framing, mut state) = (ProtocolTracker::default(), SessionState::default());
    framing.observe_server_bytes(&packet(0, &[10, 0]), &mut state);
    framing.observe_client_bytes(&packet(1, &[0; 36]), &mut state);
    framing.observe_server_bytes(&packet(2, &[0, 0, 0, status, 0, 0, 0]), &mut state);
    let command = match parameters {
        None => [b"\x03", text.as_bytes()].concat(),
        Some(parameters) => {
            let prepare = [b"\x16", text.as_bytes()].concat();
            framing.observe_client_bytes(&packet(0, &prepare), &mut state);
            let count = text.matches('?').count() as u8;
            let mut response = packet(1, &[0, 1, 0, 0, 0, 0, 0, count, 0, 0, 0, 0]);
            for number in 0..count {
                response.extend(packet(2 + number, b"\x03def"));
            }
            response.extend(packet(2 + count, &[0xfe, 0, 0, status, 0]));
            framing.observe_server_bytes(&response, &mut state);
            [&[0x17, 1, 0, 0, 0, 0, 1, 0, 0, 0], parameters].concat()
        }
    };
    assert!(framing.is_between_commands());
    framing.observe_client_bytes(&packet(0, &command), &mut state);
    let programs = StoredPrograms::new([], [], ["audited".to_owned()]);
    state.check_programs(&Arc::new(programs));
    state
}
