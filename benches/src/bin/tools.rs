//! Times backups, restores, checks and copies beside the tools that a DBA would otherwise use.

fn main() -> std::process::ExitCode {
    quorate_benches::tools()
}
