//! JSON output for scripts: the `--json` flag that reporting commands share.

use anyhow::Context;
use serde::Serialize;

use super::print::write_stdout;

/// Selects between text for people and JSON for scripts.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct OutputArgs {
    /// Print the result as one line of JSON. The fields are stable, so scripts can rely on them.
    #[arg(long)]
    pub json: bool,
}

impl OutputArgs {
    /// Returns the text that [`Self::print`] would print.
    pub fn render<T: Serialize>(
        self,
        report: &T,
        format_text: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<String> {
        Ok(match self.json {
            true => {
                serde_json::to_string(report).context("failed to encode the result as JSON")? + "\n"
            }
            false => format_text(report),
        })
    }

    /// Prints a command's result to standard output, as JSON or as the text that `format_text`
    /// builds from it. The text must end with a newline.
    pub fn print<T: Serialize>(
        self,
        report: &T,
        format_text: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<()> {
        let text = self.render(report, format_text)?;
        let written = write_stdout(format_args!("{text}")).map(drop);
        written.context("failed to write to standard output")
    }
}
