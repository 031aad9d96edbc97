//! A copy of the `quorate` binary that is built with the tests, so that they never run a stale or
//! installed version.

fn main() -> std::process::ExitCode {
    quorate::main()
}
