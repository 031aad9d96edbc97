//! Measures memory and write pauses with many connections, many tables or a large log.

fn main() -> std::process::ExitCode {
    quorate_benches::scale()
}
