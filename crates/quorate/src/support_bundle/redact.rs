//! Removes secrets from the config file and from all other text in a bundle.
//!
//! A string in the config is kept only if its key is known to be harmless, so a key that is added
//! or misspelled later is redacted by default.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_net::Endpoint;
use toml::{Table, Value};

const REDACTED: &str = "<redacted>";
/// The shortest redacted config value that is also removed from other text. Shorter values, such as
/// `-c`, would match everywhere.
const SCRUBBED_LEN_MIN: usize = 8;
/// The longest run of lowercase letters that counts as an ordinary word rather than as a token.
const WORD_LEN_MAX: usize = 12;

/// The config keys whose strings are paths, names or fixed values.
const HARMLESS_KEYS: [&str; 22] = [
    "applications.alter_table",
    "applications.balancers",
    "applications.cert",
    "applications.host_restrictions",
    "applications.key",
    "cluster_name",
    "dir",
    "log.file",
    "log.filter",
    "mysqld.binary",
    "mysqld.keyring",
    "mysqld.may_differ",
    "mysqld.buffer_pool",
    "mysqld.program",
    "mysqld.socket",
    "read_only.freshness",
    "repair.errant",
    "secrets",
    "tls.ca",
    "tls.cert",
    "tls.key",
    "verify.unsafe_ignore",
];
/// The config keys that hold an executable and its arguments. Only the executable is kept.
const COMMAND_KEYS: [&str; 4] = [
    "hooks.on_primary_change",
    "mysqld.kill",
    "mysqld.start",
    "mysqld.stop",
];

/// Replaces known secrets in text.
#[derive(Default)]
pub(super) struct SecretRedactor {
    /// Ordered longest first, so that a secret that contains another one is replaced as a whole.
    secrets: BTreeSet<(Reverse<usize>, String)>,
}

impl SecretRedactor {
    pub(super) fn add_password(&mut self, password: &str) {
        // JSON documents and log fields hold the escaped form.
        let quoted = serde_json::Value::from(password).to_string();
        for form in [password, &quoted[1..quoted.len() - 1]] {
            if !form.is_empty() {
                self.secrets.insert((Reverse(form.len()), form.to_owned()));
            }
        }
    }

    /// Adds a redacted config value and its parts, such as the token in a URL or in a header.
    fn add_config_value(&mut self, value: &str) {
        let parts = value.split([' ', '=', '&', '?', '/', ':', '@', '"', '\'']);
        for part in parts.chain([value]) {
            // Addresses and ordinary words also occur where they are needed, such as in the status.
            let is_word =
                part.len() <= WORD_LEN_MAX && part.bytes().all(|b| b.is_ascii_lowercase());
            if part.len() >= SCRUBBED_LEN_MIN && !is_address(part) && !is_word {
                self.add_password(part);
            }
        }
    }

    pub(super) fn scrub(&self, text: &str) -> String {
        let secrets = self.secrets.iter();
        secrets.fold(text.to_owned(), |text, (_, secret)| {
            text.replace(secret, REDACTED)
        })
    }
}

fn is_address(text: &str) -> bool {
    text == "localhost" || text.parse::<std::net::IpAddr>().is_ok()
}

/// Returns the text of `config` without comments and secrets. Adds the removed values to `scrubber`.
pub(super) fn redact_config(
    mut config: Table,
    scrubber: &mut SecretRedactor,
) -> anyhow::Result<String> {
    for (key, value) in &mut config {
        redact_value(key, value, scrubber);
    }
    Ok(toml::to_string(&config)?)
}

fn redact_value(key: &str, value: &mut Value, scrubber: &mut SecretRedactor) {
    match value {
        Value::Table(table) => {
            for (name, value) in table {
                redact_value(&format!("{key}.{name}"), value, scrubber);
            }
        }
        Value::Array(values) => {
            let executable = values.first().and_then(Value::as_str);
            let is_plain = executable.is_some_and(|text| !text.contains([' ', '=']));
            let kept = usize::from(COMMAND_KEYS.contains(&key) && is_plain);
            for value in values.iter_mut().skip(kept) {
                redact_value(key, value, scrubber);
            }
        }
        Value::String(text) if key == "mysqld.extra" => {
            *text = redact_mysqld_option(text, scrubber);
        }
        Value::String(text) if !is_harmless(key, text) => {
            scrubber.add_config_value(text);
            *value = REDACTED.into();
        }
        Value::Integer(_) if suggests_secret(key) => *value = REDACTED.into(),
        _ => {}
    }
}

fn is_harmless(key: &str, text: &str) -> bool {
    if key.starts_with("listen.") || key.starts_with("peers.") {
        return text.parse::<Endpoint>().is_ok() && !text.contains('@');
    }
    // Several lines would be the contents of a PEM file in place of its path.
    HARMLESS_KEYS.contains(&key) && !text.contains('\n')
}

fn suggests_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let words = ["pass", "pwd", "secret", "token", "key", "auth"];
    words.iter().any(|word| name.contains(word))
}

/// Keeps the name of a `--name=value` option, and its value only if that is a number, a size or a
/// switch.
fn redact_mysqld_option(option: &str, scrubber: &mut SecretRedactor) -> String {
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    if !name.starts_with("--") || name.contains(' ') {
        scrubber.add_config_value(option);
        return REDACTED.to_owned();
    }
    let number = value.strip_suffix(['K', 'M', 'G', 'k', 'm', 'g']);
    let is_number = number.unwrap_or(value).parse::<f64>().is_ok();
    let is_switch = ["", "on", "off", "true", "false"].contains(&&*value.to_ascii_lowercase());
    if is_switch || is_number && !suggests_secret(name) {
        return option.to_owned();
    }
    match suggests_secret(name) && value.len() >= SCRUBBED_LEN_MIN {
        true => scrubber.add_password(value),
        false => scrubber.add_config_value(value),
    }
    format!("{name}={REDACTED}")
}

/// Cuts off log lines at a value, or at a clause that sets a password or its hash, and redacts URLs. mysqld logs
/// a statement that fails on a replica.
pub(super) fn redact_log(log: &str) -> String {
    const CLAUSES: [&str; 6] = [
        "password '",
        "temporary password",
        "identified by",
        "identified with",
        "set password",
        "_password",
    ];
    let mut redacted = String::with_capacity(log.len());
    let mut is_in_value = false;
    for line in log.lines().map(redact_urls) {
        // A value can have line breaks. Every entry begins with its time, or is JSON.
        let is_entry = line.starts_with('{')
            || line
                .get(..10)
                .is_some_and(|date| date.parse::<chrono::NaiveDate>().is_ok());
        if is_in_value && !is_entry {
            continue;
        }
        let shown = quorate_types::without_values(&line);
        is_in_value = shown != line;
        let line = shown;
        let lowercase = line.to_ascii_lowercase();
        let ends = CLAUSES.iter().filter_map(|clause| {
            let mut ends = lowercase
                .match_indices(clause)
                .map(|(at, _)| at + clause.len());
            // `SOURCE_PASSWORD = ...` sets a password, but `caching_sha2_password` is only a name.
            ends.find(|end| !clause.starts_with('_') || line[*end..].trim_start().starts_with('='))
        });
        match ends.min() {
            Some(end) => redacted.extend([&line[..end], " ", REDACTED]),
            None => redacted.push_str(&line),
        }
        redacted.push('\n');
    }
    redacted
}

/// Keeps only the scheme of each URL. A log may hold the tokens of webhooks that are no longer in
/// the config file.
fn redact_urls(line: &str) -> String {
    let mut redacted = String::with_capacity(line.len());
    let mut rest = line;
    while let Some((before, url)) = rest.split_once("://") {
        redacted.extend([before, "://", REDACTED]);
        let end = url.find([' ', '"', '\'', '`', '\\']);
        rest = &url[end.unwrap_or(url.len())..];
    }
    redacted + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_keeps_only_harmless_values() {
        let config = r#"
            node = 1 # planted in a comment
            dir = "/var/lib/quorate"
            unknown = "planted-unknown"
            password = 918273
            listen = { grpc = "0.0.0.0:7013", http = "me:planted@db1:7014" }
            tls = { cert = "node.pem", key = "BEGIN\nplanted" }
            [hooks]
            on_primary_change = ["curl", "-H", "Authorization: Bearer planted-bearer"]
            webhook = "http://192.0.2.1/planted-path?token=planted-query"
            [mysqld]
            start = ["start --with planted"]
            extra = ["--max_connections=500", "--tmp_table_size=1G", "--skip-name-resolve",
                     "--report-password=918273", "--init-connect=SET @a='planted-sql'", "-pplanted"]
        "#;
        let mut scrubber = SecretRedactor::default();
        let text = redact_config(config.parse().unwrap(), &mut scrubber).unwrap();
        assert!(
            !text.contains("planted") && !text.contains("918273"),
            "{text}"
        );
        for kept in [
            "/var/lib/quorate",
            "0.0.0.0:7013",
            "node.pem",
            "curl",
            "--max_connections=500",
            "--tmp_table_size=1G",
            "--skip-name-resolve",
            "--init-connect=",
        ] {
            assert!(text.contains(kept), "{kept}: {text}");
        }
        let log = scrubber.scrub("192.0.2.1 planted-bearer planted-query planted-path planted-sql");
        assert!(
            !log.contains("planted") && log.contains("192.0.2.1"),
            "{log}"
        );
    }

    #[test]
    fn passwords_are_scrubbed_in_plain_and_escaped_form() {
        let mut scrubber = SecretRedactor::default();
        for password in ["", "abc", "abc-longer", "q\"uote"] {
            scrubber.add_password(password);
        }
        let text = scrubber.scrub(r#"abc-longer abc q"uote q\"uote"#);
        assert_eq!(text, [REDACTED; 4].join(" "));
    }

    #[test]
    fn log_keeps_no_url_or_server_password() {
        let log = "url=\"https://hooks.example/planted\" sent CONNECTION='mysql://u:planted@h/t'\n\
                   OPTIONS (PASSWORD 'planted')\nA temporary password is generated: planted";
        let text = redact_log(log);
        assert!(
            !text.contains("planted") && text.contains(" sent "),
            "{text}"
        );
    }

    #[test]
    fn ordinary_words_in_config_values_stay_in_other_text() {
        let mut scrubber = SecretRedactor::default();
        scrubber.add_config_value("http://192.0.2.1/failover");
        assert_eq!(scrubber.scrub("a failover"), "a failover");
    }

    #[test]
    fn log_lines_end_before_a_password() {
        let log = "SOURCE_PASSWORD = 'planted'\nCREATE USER é IDENTIFIED WITH 'x' AS 'planted'\n\
                   2027-01-08 Duplicate entry 'planted\nplanted' for key 'k'\n2027-01-08 plugin caching_sha2_password failed";
        let text = redact_log(log);
        assert!(!text.contains("planted"), "{text}");
        assert!(text.contains("CREATE USER é") && text.ends_with("password failed\n"));
    }
}
