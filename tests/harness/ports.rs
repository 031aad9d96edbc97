//! Allocates free TCP ports on loopback.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::Mutex;

/// The ports to allocate from. They are below the kernel's default ephemeral range, so that an
/// outgoing connection cannot take a port before its server binds it.
const PORT_RANGE: Range<u16> = 10_000..32_000;

/// Returns `count` distinct loopback ports that are currently free. This process does not return a
/// port again until it has cycled through the range, because the earlier caller may not have bound
/// it yet.
///
/// # Panics
/// If there are not enough free ports.
#[must_use]
pub fn free_ports(count: usize) -> Vec<u16> {
    static NEXT: Mutex<Option<u16>> = Mutex::new(None);
    let mut next = NEXT.lock().expect("the port allocator's mutex is poisoned");
    // Each process starts at an offset derived from its PID, with room for a few clusters between
    // offsets.
    let first = next.unwrap_or(PORT_RANGE.start + (std::process::id() % 31) as u16 * 700);
    let mut ports = Vec::with_capacity(count);
    for port in (first..PORT_RANGE.end).chain(PORT_RANGE.start..first) {
        if ports.len() == count {
            break;
        }
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            ports.push(port);
        }
    }
    let enough = ports.len() == count;
    *next = ports.last().map(|last| last + 1).or(Some(first));
    drop(next);
    assert!(enough, "not enough free ports on loopback");
    ports
}
