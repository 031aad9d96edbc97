//! Tests of TLS between nodes and on the client ports.

mod client_ports;
mod rotation;
