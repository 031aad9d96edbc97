//! Allocates free TCP ports on loopback.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::Mutex;

use crate::slot::{SLOTS, current_slot};

/// The ports to allocate from. They are below the kernel's default ephemeral range, so that an
/// outgoing connection cannot take a port before its server binds it.
const PORT_RANGE: Range<u16> = 10_000..32_000;

/// Returns this slot's part of the range. Otherwise one cluster could take the port of another's stopped node.
fn slot_range() -> Range<u16> {
    let len = (PORT_RANGE.end - PORT_RANGE.start) / SLOTS;
    let start = PORT_RANGE.start + current_slot() * len;
    start..start + len
}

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
    let range = slot_range();
    let first = next.unwrap_or(range.start + (std::process::id() % 15) as u16 * 700);
    let mut ports = Vec::with_capacity(count);
    for port in (first..range.end).chain(range.start..first) {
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
