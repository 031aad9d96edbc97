//! The text format of scripts, used in mismatch reports, in `found.txt` and for `--scripts`.

use crate::script::{Script, Step, Value};

// Saved scripts contain these texts, so they must not change.
const ONE_PORT: &str = "at the one port";
const READ_WRITE_PORT: &str = "at the read-write port";
const RESTLESS: &str = ", while the primary changes";
const ABILITIES: &str = ", abilities 0x";
const CHANGE: &str = "-- the primary changes --";

impl Script {
    /// Formats the script as text, with the given responses below the first steps.
    pub(crate) fn with_answers(&self, answers: &[String]) -> String {
        let port = match self.is_split {
            true => ONE_PORT,
            false => READ_WRITE_PORT,
        };
        let pace = match self.is_restless {
            true => RESTLESS,
            false => "",
        };
        let mut text = format!("{port}{pace}{ABILITIES}{:x}:\n", self.abilities);
        for (index, step) in self.steps.iter().enumerate() {
            for _ in self.changes.iter().filter(|change| **change == index) {
                text += &format!("  {CHANGE}\n");
            }
            text += &format!("  {step}\n");
            if let Some(answer) = answers.get(index) {
                text += &format!("      {answer}\n");
            }
        }
        text
    }

    /// Parses all scripts in `text`. Ignores responses, which are indented further than steps, and
    /// comment lines that start with `#`.
    pub(crate) fn read(text: &str) -> Result<Vec<Self>, String> {
        let mut scripts: Vec<Self> = Vec::new();
        for line in text.lines() {
            if line.starts_with("at ") {
                scripts.push(head(line).ok_or_else(|| format!("invalid script header: {line}"))?);
                continue;
            }
            let Some(said) = line
                .strip_prefix("  ")
                .filter(|said| !said.starts_with(' '))
            else {
                continue;
            };
            let script = scripts.last_mut().ok_or("a script must start with a header that names \
                 the port, such as `at the read-write port, abilities 0x0:`")?;
            match said {
                CHANGE => script.changes.push(script.steps.len()),
                _ => {
                    let step = step(said).ok_or_else(|| format!("invalid script step: {line}"))?;
                    script.steps.push(step);
                }
            }
        }
        Ok(scripts)
    }
}

fn head(line: &str) -> Option<Script> {
    let (port, abilities) = line.strip_suffix(':')?.split_once(ABILITIES)?;
    Some(Script {
        abilities: u32::from_str_radix(abilities, 16).ok()?,
        is_split: port.starts_with(ONE_PORT),
        is_restless: port.ends_with(RESTLESS),
        ..Script::default()
    })
}

fn step(said: &str) -> Option<Step> {
    let (command, rest) = said.split_once(": ").unwrap_or((said, ""));
    let (command, name) = command.split_once(' ').unwrap_or((command, "0"));
    let name = name.parse().ok()?;
    Some(match command {
        "query" => Step::Query(rest.to_owned()),
        "COM_INIT_DB" => Step::Use(rest.to_owned()),
        "COM_PING" => Step::Ping,
        "COM_RESET_CONNECTION" => Step::Reset,
        "COM_CHANGE_USER" => {
            let (user, schema) = rest.split_once(", ")?;
            Step::ChangeUser(user.to_owned(), schema.to_owned())
        }
        "COM_STMT_PREPARE" => Step::Prepare(name, rest.to_owned()),
        "COM_STMT_EXECUTE" => {
            let values = rest.split(", ").filter(|value| !value.is_empty());
            Step::Execute(name, values.map(value).collect::<Option<_>>()?)
        }
        "COM_STMT_RESET" => Step::ResetStatement(name),
        "COM_STMT_CLOSE" => Step::Close(name),
        _ => return None,
    })
}

fn value(text: &str) -> Option<Value> {
    let quoted = text
        .strip_prefix('\'')
        .and_then(|text| text.strip_suffix('\''));
    match (text, quoted) {
        ("NULL", _) => Some(Value::Null),
        (_, Some(text)) => Some(Value::Text(text.to_owned())),
        (number, None) => number.parse().ok().map(Value::Integer),
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::SplitMix64;

    use super::*;
    use crate::statements;

    #[test]
    fn a_script_is_read_as_it_is_written() {
        let mut random = SplitMix64::new(9);
        for _ in 0..500 {
            let script = statements::script(&mut random, &[], &[]);
            let answers = vec!["OK".to_owned(); script.steps.len()];
            let read = Script::read(&script.with_answers(&answers));
            assert_eq!(read, Ok(vec![script]));
        }
    }
}
