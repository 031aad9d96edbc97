//! TLS between nodes and on the client ports.

mod peers;
