//! Entry point of the `quorate` binary. The implementation is in the crate's library.

fn main() -> std::process::ExitCode {
    quorate::main()
}
