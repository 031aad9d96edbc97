//! Prompts for a password.

use std::io::{IsTerminal, Write};
use std::os::fd::{AsFd, BorrowedFd};

use anyhow::{Context, ensure};
use quorate_client::files::password::read_password_line;
use quorate_types::Secret;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

/// Reads the password from the terminal with echo disabled, or from the first line of piped input.
/// It is never taken from the command line, which every user of the machine can read.
pub(crate) fn read_password(is_new: bool) -> anyhow::Result<Secret> {
    const SOURCE: &str = "standard input";
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return read_password_line(stdin.lock(), SOURCE);
    }
    let _echo_guard = TerminalEchoGuard::disable_echo(stdin.as_fd())
        .context("failed to disable terminal echo; pipe the password to standard input instead")?;
    let prompt = |label: &str| {
        eprint!("{label}: ");
        std::io::stderr().flush()?;
        let line = read_password_line(stdin.lock(), SOURCE);
        eprintln!();
        let line = line?;
        // With terminal signals disabled, Ctrl-C arrives as an ordinary character.
        ensure!(!line.expose().contains('\u{3}'), "interrupted");
        Ok(line)
    };
    let first = prompt("Password")?;
    ensure!(
        !is_new || prompt("Confirm password")? == first,
        "the passwords do not match"
    );
    Ok(first)
}

/// Guard that disables terminal echo, and restores the previous terminal settings when dropped.
struct TerminalEchoGuard<'a> {
    terminal: BorrowedFd<'a>,
    saved_settings: Termios,
}

impl<'a> TerminalEchoGuard<'a> {
    fn disable_echo(terminal: BorrowedFd<'a>) -> std::io::Result<Self> {
        let saved_settings = tcgetattr(terminal)?;
        let mut settings = saved_settings.clone();
        // Also disable signal keys, so that Ctrl-C cannot kill the process before echo is restored.
        settings
            .local_modes
            .remove(LocalModes::ECHO | LocalModes::ISIG);
        tcsetattr(terminal, OptionalActions::Drain, &settings)?;
        Ok(Self {
            terminal,
            saved_settings,
        })
    }
}

impl Drop for TerminalEchoGuard<'_> {
    fn drop(&mut self) {
        if let Err(error) = tcsetattr(self.terminal, OptionalActions::Drain, &self.saved_settings) {
            eprintln!("quorate: failed to restore terminal echo: {error}. Run `stty sane`");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echo_and_signal_keys_are_disabled_until_guard_is_dropped() {
        // Opening this device creates a new pseudoterminal.
        let terminal = std::fs::File::open("/dev/ptmx").unwrap();
        let modes = || tcgetattr(&terminal).unwrap().local_modes;
        let (before, disabled) = (modes(), LocalModes::ECHO | LocalModes::ISIG);
        assert!(before.contains(disabled));
        let guard = TerminalEchoGuard::disable_echo(terminal.as_fd()).unwrap();
        assert_eq!(modes(), before.difference(disabled));
        drop(guard);
        assert_eq!(modes(), before);
    }
}
