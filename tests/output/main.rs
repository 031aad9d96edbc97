//! Snapshots of the text that users read, and tests of commands against a mock node.
//!
//! After an intended change, run `INSTA_UPDATE=always cargo test --workspace --test output` and review the diff of
//! `tests/output/snapshots`. `cargo insta review` also works, but is not required.

mod closed_pipe;
mod discovery;
mod help;
mod mock;
mod status;
mod support_bundle;

/// The `quorate` binary under test.
const BINARY: &str = env!("CARGO_BIN_EXE_quorate-under-test");

/// Compares `text` with `snapshots/<group>/<name>.snap`.
fn assert_snapshot(group: &str, name: &str, text: &str) {
    insta::with_settings!({
        snapshot_path => format!("snapshots/{group}"),
        prepend_module_to_snapshot => false,
        omit_expression => true,
    }, {
        insta::assert_snapshot!(name, text);
    });
}
