//! The `[hooks]` section of the config file: a command and a webhook that announce a new primary.

use std::path::Path;
use std::time::Duration;

use http::Uri;
use http::uri::InvalidUri;
use serde::Deserialize;

/// The `[hooks]` section: the actions that a node runs when it has become the primary. `U` is
/// `String` until the file has been validated.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HooksConfig<U = Uri> {
    /// A command (executable and arguments) to run directly, without a shell. Default: none.
    pub on_primary_change: Option<Vec<String>>,
    /// An `http://` URL that receives a POST request with a JSON body. Default: none.
    pub webhook: Option<U>,
    /// Timeout for each hook, in seconds. Default: 10.
    #[serde(rename = "timeout_s", deserialize_with = "crate::units::seconds")]
    pub timeout: Duration,
}

impl<U> Default for HooksConfig<U> {
    fn default() -> Self {
        Self {
            on_primary_change: None,
            webhook: None,
            timeout: Duration::from_secs(10),
        }
    }
}

impl HooksConfig<String> {
    /// Returns the problems in this section, as pairs of config key and message.
    pub(super) fn problems(&self) -> Vec<(&'static str, String)> {
        let mut problems = Vec::new();
        let executable = self.on_primary_change.as_ref().map(|args| args.first());
        if executable.is_some_and(|executable| executable.is_none_or(String::is_empty)) {
            let message = "must name an executable and its arguments";
            problems.push(("hooks.on_primary_change", message.to_owned()));
        }
        if let Some(Err(error)) = self.webhook.as_deref().map(parse_webhook_url) {
            problems.push(("hooks.webhook", error.to_string()));
        }
        if self.timeout.is_zero() {
            let message = "must be greater than 0";
            problems.push(("hooks.timeout_s", message.to_owned()));
        }
        problems
    }

    /// Returns the parsed section, with the executable's path resolved against `base_dir` and an
    /// invalid webhook URL dropped.
    pub(super) fn resolve(self, base_dir: &Path) -> HooksConfig {
        let mut command = self.on_primary_change;
        make_absolute(&mut command, base_dir);
        HooksConfig {
            on_primary_change: command,
            webhook: self.webhook.and_then(|text| parse_webhook_url(&text).ok()),
            timeout: self.timeout,
        }
    }
}

/// The reason why a webhook URL is invalid, phrased to follow the config key. It does not quote the
/// URL, which may hold a password or a token in any of its parts.
#[derive(Debug, thiserror::Error)]
enum WebhookUrlError {
    #[error("must be http://HOST:PORT/PATH ({0})")]
    Malformed(InvalidUri),
    #[error("must be http://HOST:PORT/PATH: for HTTPS, run curl from hooks.on_primary_change")]
    Https,
    #[error(
        "must be http://HOST:PORT/PATH: to log in with a user and a password, run curl from \
         hooks.on_primary_change"
    )]
    Credentials,
    #[error("must be http://HOST:PORT/PATH")]
    Unsupported,
}

fn parse_webhook_url(text: &str) -> Result<Uri, WebhookUrlError> {
    let uri: Uri = text.parse().map_err(WebhookUrlError::Malformed)?;
    let has_userinfo = uri.authority().map(|at| at.as_str().contains('@'));
    match (uri.scheme_str(), has_userinfo) {
        (Some("http"), Some(false)) => Ok(uri),
        (Some("http"), Some(true)) => Err(WebhookUrlError::Credentials),
        (Some("https"), _) => Err(WebhookUrlError::Https),
        _ => Err(WebhookUrlError::Unsupported),
    }
}

/// Resolves the executable of `command` against `base_dir`. A name without a slash is left unchanged,
/// to be looked up in `PATH`.
pub(super) fn make_absolute(command: &mut Option<Vec<String>>, base_dir: &Path) {
    let executable = command.as_mut().and_then(|args| args.first_mut());
    if let Some(executable) = executable.filter(|executable| executable.contains('/'))
        && let Some(path) = base_dir.join(&executable).to_str()
    {
        *executable = path.to_owned();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use crate::tests::VALID_CONFIG;

    fn hooks(lines: &str) -> Result<HooksConfig, String> {
        let text = format!("{VALID_CONFIG}[hooks]\n{lines}\n");
        match Config::parse(&text, Path::new("/demo")) {
            Ok(config) => Ok(config.hooks),
            Err(problems) => Err(problems[0].to_string()),
        }
    }

    #[test]
    fn validates_hook_command_and_webhook_url() {
        assert_eq!(hooks("").unwrap(), HooksConfig::default());
        let all = hooks(
            "on_primary_change = [\"./told\", \"./as it is\"]\nwebhook = \"http://[::1]:80/a?b=c\"\n\
             timeout_s = 3",
        );
        let expected = HooksConfig {
            on_primary_change: Some(vec!["/demo/./told".to_owned(), "./as it is".to_owned()]),
            webhook: Some(Uri::from_static("http://[::1]:80/a?b=c")),
            timeout: Duration::from_secs(3),
        };
        assert_eq!(all.unwrap(), expected);
        for (lines, expected_text) in [
            ("on_primary_change = []", "must name an executable"),
            ("on_primary_change = [\"\"]", "must name an executable"),
            ("webhook = \"https://a/\"", "run curl"),
            ("webhook = \"http://me:secret@a/\"", "must be http://"),
            ("webhook = \"a.example:80\"", "must be http://"),
            ("webhook = \"http:///a\"", "must be http://"),
            ("timeout_s = 0", "must be greater than 0"),
        ] {
            let problem = hooks(lines).unwrap_err();
            assert!(
                problem.contains(expected_text) && problem.contains("line "),
                "{problem}"
            );
        }
    }

    #[test]
    fn errors_do_not_quote_urls() {
        for lines in [
            "webhook = \"http://me:planted@a/\"",
            "webhook = \"https://a/services/planted\"",
            "webhook = \"ftp://a/?token=planted\"",
            "webhook = \"http://me:planted @a/\"",
            "webhook = \"me:planted@a\"",
            "on_primary_change = 'curl \"https://me:planted@a/\"'",
        ] {
            let problem = hooks(lines).unwrap_err();
            assert!(
                !problem.contains("planted") && problem.contains("line "),
                "{problem}"
            );
        }
    }
}
