//! The text format of scripts, used in mismatch reports, in `found.txt` and for `--scripts`.

use crate::script::{ParameterValue, Script, ScriptStep};

// Saved scripts contain these texts, so they must not change.
const SPLIT_PORT_HEADER: &str = "at the one port";
const READ_WRITE_PORT_HEADER: &str = "at the read-write port";
const DURING_CHANGE_SUFFIX: &str = ", while the primary changes";
const CAPABILITIES_PREFIX: &str = ", abilities 0x";
const PRIMARY_CHANGE_LINE: &str = "-- the primary changes --";

impl Script {
    /// Formats the script as text, with the given responses below the first steps.
    pub(crate) fn to_text(&self, responses: &[String]) -> String {
        let port = match self.uses_split_port {
            true => SPLIT_PORT_HEADER,
            false => READ_WRITE_PORT_HEADER,
        };
        let suffix = match self.runs_during_change {
            true => DURING_CHANGE_SUFFIX,
            false => "",
        };
        let mut text = format!(
            "{port}{suffix}{CAPABILITIES_PREFIX}{:x}:\n",
            self.capabilities
        );
        for (index, step) in self.steps.iter().enumerate() {
            for _ in self
                .primary_changes
                .iter()
                .filter(|change| **change == index)
            {
                text += &format!("  {PRIMARY_CHANGE_LINE}\n");
            }
            text += &format!("  {step}\n");
            if let Some(response) = responses.get(index) {
                text += &format!("      {response}\n");
            }
        }
        text
    }

    /// Parses all scripts in `text`. Ignores responses, which are indented further than steps, and
    /// comment lines that start with `#`.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Self>, String> {
        let mut scripts: Vec<Self> = Vec::new();
        for line in text.lines() {
            if line.starts_with("at ") {
                scripts.push(
                    parse_header(line).ok_or_else(|| format!("invalid script header: {line}"))?,
                );
                continue;
            }
            let Some(content) = line
                .strip_prefix("  ")
                .filter(|content| !content.starts_with(' '))
            else {
                continue;
            };
            let script = scripts.last_mut().ok_or(
                "a script must start with a header that names \
                 the port, such as `at the read-write port, abilities 0x0:`",
            )?;
            match content {
                PRIMARY_CHANGE_LINE => script.primary_changes.push(script.steps.len()),
                _ => {
                    let step = parse_step(content)
                        .ok_or_else(|| format!("invalid script step: {line}"))?;
                    script.steps.push(step);
                }
            }
        }
        Ok(scripts)
    }
}

fn parse_header(line: &str) -> Option<Script> {
    let (port, capabilities) = line.strip_suffix(':')?.split_once(CAPABILITIES_PREFIX)?;
    Some(Script {
        capabilities: u32::from_str_radix(capabilities, 16).ok()?,
        uses_split_port: port.starts_with(SPLIT_PORT_HEADER),
        runs_during_change: port.ends_with(DURING_CHANGE_SUFFIX),
        ..Script::default()
    })
}

fn parse_step(content: &str) -> Option<ScriptStep> {
    let (command, rest) = content.split_once(": ").unwrap_or((content, ""));
    let (command, name) = command.split_once(' ').unwrap_or((command, "0"));
    let name = name.parse().ok()?;
    Some(match command {
        "query" => ScriptStep::Query(rest.to_owned()),
        "COM_INIT_DB" => ScriptStep::Use(rest.to_owned()),
        "COM_PING" => ScriptStep::Ping,
        "COM_RESET_CONNECTION" => ScriptStep::Reset,
        "COM_CHANGE_USER" => {
            let (user, schema) = rest.split_once(", ")?;
            ScriptStep::ChangeUser(user.to_owned(), schema.to_owned())
        }
        "COM_STMT_PREPARE" => ScriptStep::Prepare(name, rest.to_owned()),
        "COM_STMT_EXECUTE" => {
            let values = rest.split(", ").filter(|value| !value.is_empty());
            ScriptStep::Execute(name, values.map(parse_value).collect::<Option<_>>()?)
        }
        "COM_STMT_RESET" => ScriptStep::ResetStatement(name),
        "COM_STMT_CLOSE" => ScriptStep::Close(name),
        _ => return None,
    })
}

fn parse_value(text: &str) -> Option<ParameterValue> {
    let quoted = text
        .strip_prefix('\'')
        .and_then(|text| text.strip_suffix('\''));
    match (text, quoted) {
        ("NULL", _) => Some(ParameterValue::Null),
        (_, Some(text)) => Some(ParameterValue::Text(text.to_owned())),
        (number, None) => number.parse().ok().map(ParameterValue::Integer),
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::SplitMix64;

    use super::*;
    use crate::statements;

    #[test]
    fn script_round_trips_through_text() {
        let mut random = SplitMix64::new(9);
        for _ in 0..500 {
            let script = statements::random_script(&mut random, &[], &[]);
            let responses = vec!["OK".to_owned(); script.steps.len()];
            let parsed = Script::parse_all(&script.to_text(&responses));
            assert_eq!(parsed, Ok(vec![script]));
        }
    }
}
