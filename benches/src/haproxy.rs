//! Runs HAProxy in front of a primary. Like Quorate's proxy, it gives clients an address that survives a failover.

use std::path::Path;
use std::process::{Child, Stdio};

use anyhow::Context;
use quorate_mysqld::{default_cache, fetch_debian_tool};
use quorate_tests::free_ports;

/// An HAProxy that forwards TCP connections, and so passes TLS through. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Haproxy {
    child: Child,
    pub(crate) port: u16,
}

impl Haproxy {
    /// Starts the process, with its config file in `dir`. Does not wait until it listens.
    pub(crate) async fn start(dir: &Path, primary_port: u16) -> anyhow::Result<Self> {
        let (port, file) = (free_ports(1)[0], dir.join("haproxy.cfg"));
        let config = format!(
            "global\n  maxconn 400\nlisten mysql\n  mode tcp\n  timeout connect 5s\n  timeout client 1h\n  \
             timeout server 1h\n  bind 127.0.0.1:{port}\n  server primary 127.0.0.1:{primary_port}\n"
        );
        std::fs::write(&file, config)?;
        let package =
            fetch_debian_tool("haproxy", &default_cache(), &|line| println!("{line}")).await?;
        let mut command = package.tool("haproxy");
        command.args(["-db", "-f"]).arg(file).stdin(Stdio::null());
        let child = command.spawn().context("failed to start HAProxy")?;
        Ok(Self { child, port })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
