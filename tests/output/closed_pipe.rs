//! A command whose output has no reader, as after `| head -1`, completes with its usual exit code.

use std::process::Command;

use crate::BINARY;
use crate::mock::start_grpc;

#[tokio::test(flavor = "multi_thread")]
async fn commands_complete_without_a_reader() {
    let (dir, (reader, writer)) = (tempfile::tempdir().unwrap(), std::io::pipe().unwrap());
    drop(reader);
    let watch = format!("status --watch --addr {}", start_grpc());
    for (args, code) in [
        ("init --hosts 10.0.0.1,10.0.0.2,10.0.0.3", 0),
        ("add-proxy web", 0),
        ("check --config no-such-file", 1),
        ("demo --faults none,crash -- true", 1),
        (&watch, 0),
    ] {
        let status = Command::new(BINARY)
            .args(args.split(' '))
            .current_dir(dir.path())
            .stdout(writer.try_clone().unwrap())
            .stderr(writer.try_clone().unwrap())
            .status();
        assert_eq!(status.unwrap().code(), Some(code), "{args}");
    }
}
