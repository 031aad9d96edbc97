//! The mysqld launcher for this crate's tests. In production, a subcommand of the `quorate` binary
//! does the same job.

fn main() {
    let error = quorate_mysqld::exec_server(std::env::args_os().skip(2));
    eprintln!("exec-server: {error}");
    std::process::exit(1);
}
