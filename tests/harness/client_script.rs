//! A client program from `tests/clients`, controlled line by line through its standard input and output.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

/// A running client. Every method panics if the client has failed.
pub struct ClientScript {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl ClientScript {
    /// Starts the Python script at `script`, relative to `tests/clients`, and waits until it is ready.
    #[must_use]
    pub fn python(python: &Path, script: &str, args: &[String]) -> Self {
        let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients");
        Self::start(Command::new(python).arg(clients.join(script)).args(args))
    }

    /// Starts a client and waits until it is ready.
    pub fn start(command: &mut Command) -> Self {
        let mut script = Self::spawn(command);
        script.wait_until_ready();
        script
    }

    /// Starts a client that does not announce that it is ready.
    pub fn spawn(command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("start the client");
        let output = BufReader::new(child.stdout.take().expect("stdout is piped"));
        Self { child, output }
    }

    /// Returns the next line of output, or an empty string once the client has exited.
    pub fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("read a line");
        line.trim_end().to_owned()
    }

    /// Skips output up to the line `ready`.
    pub fn wait_until_ready(&mut self) {
        loop {
            let line = self.read_line();
            assert_ne!(line, "", "the client failed");
            if line == "ready" {
                return;
            }
        }
    }

    pub fn send_line(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().expect("stdin is piped");
        writeln!(input, "{line}").expect("send a line");
    }

    /// Closes the client's input, waits for it to exit successfully, and returns its last line.
    #[expect(
        clippy::must_use_candidate,
        reason = "most clients report only by their exit status"
    )]
    pub fn finish(mut self) -> String {
        drop(self.child.stdin.take());
        let last = self.read_line();
        assert!(self.child.wait().expect("wait for the client").success());
        last
    }
}
