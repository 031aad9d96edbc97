//! The `--watch` mode of reporting commands.

use std::io::IsTerminal;
use std::time::Duration;

use super::print::write_stdout;

const INTERVAL: Duration = Duration::from_secs(1);

/// Prints the text that `render` returns every second, until standard output is closed. A failure is printed too, because
/// the node may return. Unless the text is JSON, it replaces the previous one on a terminal.
pub async fn print_repeatedly(
    is_json: bool,
    render: impl AsyncFn() -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    let clear_screen = match !is_json && std::io::stdout().is_terminal() {
        true => "\x1b[2J\x1b[H",
        false => "",
    };
    loop {
        let text = render().await;
        let shown = text.as_deref().unwrap_or_default();
        if !write_stdout(format_args!("{clear_screen}{shown}"))? {
            return Ok(());
        }
        if let Err(error) = text {
            eprintln!("quorate: {error:#}");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
