//! Replacements for the standard printing macros, which panic once the reader of a pipe has exited.
//!
//! A crate with commands imports them with `#[macro_use]`. After `| head -1`, a command still completes its work, and
//! its exit code keeps its meaning.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write as _};

/// Returns whether standard output still has a reader.
pub fn write_stdout(text: Arguments<'_>) -> io::Result<bool> {
    match io::stdout().write_fmt(text) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true),
    }
}

/// # Panics
/// If the output is lost for another reason, such as a full disk.
pub fn to_stdout(text: Arguments<'_>) {
    if let Err(error) = write_stdout(text) {
        panic!("failed to write to standard output: {error}");
    }
}

pub fn to_stderr(text: Arguments<'_>) {
    // There is no other place to report the error.
    let _ = io::stderr().write_fmt(text);
}

#[macro_export]
macro_rules! print {
    ($($text:tt)*) => { $crate::output::print::to_stdout(format_args!($($text)*)) };
}

#[macro_export]
macro_rules! println {
    () => { $crate::print!("\n") };
    ($($text:tt)*) => { $crate::print!("{}\n", format_args!($($text)*)) };
}

#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => { $crate::output::print::to_stderr(format_args!($($text)*)) };
}

#[macro_export]
macro_rules! eprintln {
    () => { $crate::eprint!("\n") };
    ($($text:tt)*) => { $crate::eprint!("{}\n", format_args!($($text)*)) };
}
